//! Compares Dunlin's storage engine with other engines on the same machine.
//!
//! Each workload runs in its own child process, which prints its result as one line of JSON. The parent prints these
//! lines and then a table.

mod data;
mod engine;
mod engines;
mod measure;
mod plan;
mod report;
mod space;
mod workload;

use clap::{Args, Parser, Subcommand, ValueEnum};
use measure::Line;
use std::path::PathBuf;
use std::time::Duration;
use workload::{Task, Workload};

#[derive(Debug, Parser)]
#[command(about = "Compare Dunlin's storage engine with fjall, redb, RocksDB, a minimal Bitcask and raw file I/O")]
struct Program {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run all workloads on all engines.
    Compare(Compare),
    /// Measure Dunlin's memory per key at several key counts.
    Memory(Scene),
    /// Measure the time to open ten million keys, after a clean close or a kill, with a warm or cold page cache.
    Restart(Scene),
    /// Measure the log size while Zipfian overwrites of 20 times the data set run with compaction.
    Space(Scene),
    /// Run one workload. The other commands start this as a child process.
    #[command(hide = true)]
    Child(Child),
}

/// Options shared by all commands.
#[derive(Debug, Clone, Args)]
pub struct Scene {
    /// Parent of the temporary directory for the stores.
    #[arg(long, default_value = "/tmp")]
    pub directory: PathBuf,
    /// Use fewer keys and shorter runs: about two minutes instead of ten.
    #[arg(long)]
    pub quick: bool,
    /// Also append the JSON results to this file.
    #[arg(long)]
    pub json: Option<PathBuf>,
}

#[derive(Debug, Clone, Args)]
struct Compare {
    #[command(flatten)]
    scene: Scene,
    /// Run only these engines.
    #[arg(long, value_enum, value_delimiter = ',')]
    engines: Vec<EngineName>,
    /// Comma-separated data sets as KEYSxVALUE_BYTES, e.g. `1000000x100`.
    #[arg(long, value_delimiter = ',')]
    shapes: Vec<String>,
}

#[derive(Debug, Args)]
struct Child {
    #[arg(value_enum)]
    engine: EngineName,
    #[arg(value_enum)]
    workload: Workload,
    directory: PathBuf,
    keys: u64,
    value_bytes: usize,
    milliseconds: u64,
    threads: usize,
}

/// A storage engine under test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum EngineName {
    Dunlin,
    Fjall,
    Redb,
    #[cfg(feature = "rocksdb")]
    Rocksdb,
    Bitcask,
    Raw,
}

fn main() {
    match Program::parse().command {
        Command::Compare(Compare { scene, engines, shapes }) => plan::compare(&scene, &engines, &shapes),
        Command::Memory(scene) => plan::memory(&scene),
        Command::Restart(scene) => plan::restart(&scene),
        Command::Space(scene) => space::run(&scene),
        Command::Child(child) => work(child),
    }
}

fn work(child: Child) {
    let Child { engine, workload, directory, keys, value_bytes, milliseconds, threads } = child;
    let task = Task { directory, keys, value_bytes, duration: Duration::from_millis(milliseconds), threads };
    let figures = match engine {
        EngineName::Dunlin => workload::run::<engines::dunlin::Dunlin>(workload, &task),
        EngineName::Fjall => workload::run::<engines::fjall::Fjall>(workload, &task),
        EngineName::Redb => workload::run::<engines::redb::Redb>(workload, &task),
        #[cfg(feature = "rocksdb")]
        EngineName::Rocksdb => workload::run::<engines::rocksdb::Rocks>(workload, &task),
        EngineName::Bitcask => workload::run::<engines::bitcask::Bitcask>(workload, &task),
        EngineName::Raw => workload::run::<engines::raw::Raw>(workload, &task),
    };
    let line = Line { engine: name_of(engine), workload: name_of(workload), keys, value_bytes, figures };
    println!("{}", serde_json::to_string(&line).expect("cannot serialize the result"));
}

/// Returns the command-line name of an enum value.
fn name_of(value: impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}
