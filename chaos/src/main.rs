//! The `chaos` command line: simulation, crash testing, mutation testing, and fault injection into real processes.

#![allow(clippy::indexing_slicing, reason = "the harness indexes only its own tables; a panic is a harness bug")]

mod chart;
mod mutants;
mod sim;

#[cfg(feature = "live")]
use chaos::live::{ClockedNode, Live, Scenario};
use clap::{Parser, Subcommand};
use dunlin_model::ring::Partitioning;
use dunlin_sim::checkers::Property;
use dunlin_sim::crash::{Coverage, EncryptionMode, ShutdownKind, enumerate, flip, golden};
use dunlin_sim::{Part, ScalingOptions, example_steps, scaling, state_files};
use mimalloc::MiMalloc;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The same allocator as in `dunlin`, because this binary runs as a node in the live scenario `clocks`. It also speeds
/// up simulations.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

#[derive(Parser)]
#[command(name = "chaos", about = "Test Dunlin with simulated and real faults", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    Sim(Box<sim::SimCommand>),
    Mutants(mutants::MutantsCommand),
    /// Cut the power of a simulated store and the state files at every disk call and check the recovered state
    Crash {
        /// Stop after this many distinct crash states of the store
        #[arg(long, default_value_t = 300_000)]
        states: u64,
        /// Seed of the first workload
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Corrupt each byte of a small store and the state files in turn and check that no read returns wrong data
    Flips {
        /// Seed of the store's contents
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Flip all eight bits of every Nth byte, and one random bit of the other bytes
        #[arg(long, default_value_t = 8)]
        all_bits_every: u64,
    },
    /// Simulate clusters of several sizes to count their traffic, and fail if it exceeds its limits
    Scaling {
        /// Cluster sizes
        #[arg(long, value_delimiter = ',', default_value = "3,12,30,100")]
        #[arg(value_parser = clap::value_parser!(u16).range(3..=200))]
        nodes: Vec<u16>,
        /// Seed of each cluster
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Number of partitions
        #[arg(long, default_value_t = Partitioning::DEFAULT_COUNT, value_parser = parse_partitions)]
        partitions: u32,
        /// Number of requests in a measurement
        #[arg(long, default_value_t = 160, value_parser = clap::value_parser!(u16).range(10..=1000))]
        requests: u16,
    },
    /// Read a table like that of `scaling` from standard input, and print it as an SVG chart
    Chart {
        /// Title of the chart
        title: String,
    },
    /// Create a golden data directory in the current storage format
    Golden {
        /// Directory to create; it must not exist
        #[arg(long)]
        dir: PathBuf,
    },
    #[cfg(feature = "live")]
    Live(Box<Live>),
    #[cfg(feature = "live")]
    #[command(hide = true)]
    Node(ClockedNode),
    /// List the live scenarios, simulator features and faults, scenario steps and checked properties
    List,
}

fn main() -> ExitCode {
    match Arguments::parse().command {
        Command::Sim(series) => series.run(),
        Command::Mutants(gate) => gate.run(),
        Command::Crash { states, seed } => crash(seed, states),
        Command::Flips { seed, all_bits_every } => flips(seed, all_bits_every),
        Command::Scaling { nodes, seed, partitions, requests } => {
            scaling_table(nodes, ScalingOptions { seed, partitions, requests: requests.into() })
        }
        Command::Chart { title } => print_chart(&title),
        Command::Golden { dir } => match write_golden(&dir) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("chaos: {}: {error}", dir.display());
                ExitCode::FAILURE
            }
        },
        #[cfg(feature = "live")]
        Command::Live(live) => live.run(),
        #[cfg(feature = "live")]
        Command::Node(node) => node.run(),
        Command::List => list(),
    }
}

/// Checks crash states until the first violation.
fn crash(seed: u64, states: u64) -> ExitCode {
    let begun = std::time::Instant::now();
    let (checked, violation) = enumerate(seed, states);
    println!("{checked}");
    let states = checked.total();
    let scripts = checked.scripts;
    let seconds = begun.elapsed().as_secs_f64();
    let bad = u64::from(violation.is_some());
    println!("{states} distinct states of {scripts} scripts, {bad} failed, {seconds:.1} s, from seed {seed}");
    if let Some(violation) = &violation {
        println!(
            "script {}, after {} calls, in {}: {}",
            violation.seed, violation.calls, violation.step, violation.what
        );
    }
    if violation.is_some() { ExitCode::FAILURE } else { report_state_files(state_files::interrupt(seed, 1)) }
}

fn report_state_files(result: Result<u64, String>) -> ExitCode {
    match result {
        Ok(states) => {
            println!("state files: {states} states, 0 failed");
            ExitCode::SUCCESS
        }
        Err(violation) => {
            println!("state files: {violation}");
            ExitCode::FAILURE
        }
    }
}

/// Corrupts each byte of the state files, and of a crashed and a cleanly closed store, each with and without encryption.
fn flips(seed: u64, all_bits_every: u64) -> ExitCode {
    let coverage = Coverage { every: 1, all_bits_every: all_bits_every.max(1) };
    let mut exit = report_state_files(state_files::damage(seed, coverage));
    let shutdowns = [ShutdownKind::Crash, ShutdownKind::Close];
    for (shutdown, encryption) in
        shutdowns.into_iter().flat_map(|shutdown| EncryptionMode::ALL.map(|encryption| (shutdown, encryption)))
    {
        let begun = std::time::Instant::now();
        let (flips, violation) = flip(seed, shutdown, encryption, coverage);
        let bad = u64::from(violation.is_some());
        let bits = flips.bits();
        let seconds = begun.elapsed().as_secs_f64();
        println!("{flips}\n{shutdown:?}, {encryption:?}: {bits} flips, {bad} failed, {seconds:.1} s");
        if let Some(violation) = violation {
            println!("{violation}");
            exit = ExitCode::FAILURE;
        }
    }
    exit
}

/// Prints a Markdown table with one column per cluster size, and the limits that were exceeded.
fn scaling_table(sizes: Vec<u16>, options: ScalingOptions) -> ExitCode {
    let mut sizes: Vec<usize> = sizes.into_iter().map(usize::from).collect();
    sizes.sort_unstable();
    let errors = match scaling(&sizes, options) {
        Ok(report) => {
            println!("{report}");
            report.exceeded_limits()
        }
        Err(error) => vec![error],
    };
    for error in &errors {
        eprintln!("chaos: {error}");
    }
    if errors.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn print_chart(title: &str) -> ExitCode {
    let table = std::io::read_to_string(std::io::stdin());
    match table.map_err(Into::into).and_then(|table| chart::draw(title, &table)) {
        Ok(svg) => {
            print!("{svg}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("chaos: cannot draw the chart: {error}");
            ExitCode::FAILURE
        }
    }
}

fn parse_partitions(text: &str) -> Result<u32, Box<dyn std::error::Error + Send + Sync>> {
    Ok(Partitioning::new(text.parse()?)?.count())
}

/// Writes a golden data directory, including the expected result of opening it.
fn write_golden(directory: &Path) -> std::io::Result<()> {
    let (files, expected) = golden::make(dunlin_model::base::VersionRange::SUPPORTED.newest);
    directory.parent().map(std::fs::create_dir_all).transpose()?;
    std::fs::create_dir(directory)?;
    for (name, bytes) in files {
        std::fs::write(directory.join(name), bytes)?;
    }
    std::fs::write(directory.join(golden::EXPECTED), expected)
}

fn list() -> ExitCode {
    let mut text = String::new();
    #[cfg(feature = "live")]
    for (scenario, what) in Scenario::listed() {
        text += &format!("live {scenario}: {what}\n");
    }
    text += "Features and, from \"crash\" on, classes of faults (chaos sim --without):\n";
    Part::all().for_each(|part| text += &format!("  {part}\n"));
    text += "Scenario steps (chaos sim --scenario):\n";
    example_steps().for_each(|sentence| text += &format!("  {sentence}\n"));
    text += "Properties that the simulator checks:\n";
    Property::ALL.iter().for_each(|(_, name, check)| text += &format!("  {name:<30} {check}\n"));
    match std::io::stdout().write_all(text.as_bytes()) {
        // A broken pipe is normal, for example with `chaos list | head`.
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            eprintln!("chaos: cannot write to standard output: {error}");
            ExitCode::FAILURE
        }
        _ => ExitCode::SUCCESS,
    }
}
