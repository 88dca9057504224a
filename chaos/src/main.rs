//! The command line of the chaos harness: `chaos sim`, `chaos mutants`, `chaos placement`, `chaos list`.

#![allow(clippy::indexing_slicing, reason = "see the library's page")]

mod mutants;
mod sim;

#[cfg(feature = "live")]
use chaos::live::{ClockedNode, Inject, Live, Scenario};
use clap::{Parser, Subcommand};
use dunlin_core::base::Mutation;
use dunlin_core::ring::Partitioning;
use dunlin_sim::checkers::Property;
use dunlin_sim::crash::{Coverage, EncryptionMode, ShutdownKind, enumerate, flip, golden};
use dunlin_sim::detector::DetectorCommand;
use dunlin_sim::placement::{SIZE_CLASSES, measure};
use dunlin_sim::{Part, example_steps};
use mimalloc::MiMalloc;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// As in `dunlin`, whose part this program plays in the scenario `clocks`. Simulations allocate all the time, too.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

#[derive(Parser)]
#[command(name = "chaos", about = "Breaks Dunlin on purpose", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    Sim(Box<sim::SimCommand>),
    Mutants(mutants::MutantsCommand),
    /// Take the power from one store at every call of its disk, and judge what recovery makes of it.
    Crash {
        /// Stop after so many different states.
        #[arg(long, default_value_t = 300_000)]
        states: u64,
        /// Which script to begin with.
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Flip every byte of a small store, one at a time, and read all of it each time.
    Flips {
        /// Which store.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// All eight bits of one byte in so many; of the others a random one.
        #[arg(long, default_value_t = 8)]
        all_bits_every: u64,
    },
    /// Change layouts again and again at random, and measure how even, how far apart and how little moved they are.
    Placement {
        /// So many histories of each class of sizes.
        #[arg(long, default_value_t = 50)]
        histories: u64,
        /// So many changes in each.
        #[arg(long, default_value_t = 20)]
        changes: u64,
        /// Slices of the hash space, a power of two.
        #[arg(long, default_value_t = Partitioning::DEFAULT_COUNT)]
        partitions: u32,
        /// Seed of the first history.
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Make a golden data directory of the present formats; never over one that is there.
    Golden {
        /// A new directory.
        #[arg(long)]
        dir: PathBuf,
    },
    Detector(DetectorCommand),
    #[cfg(feature = "live")]
    Live(Box<Live>),
    #[cfg(feature = "live")]
    Inject(Inject),
    #[cfg(feature = "live")]
    #[command(hide = true)]
    Node(ClockedNode),
    /// List the classes of faults, the promises judged, and the deliberate faults of the core.
    List,
}

fn main() -> ExitCode {
    match Arguments::parse().command {
        Command::Sim(series) => series.run(),
        Command::Mutants(gate) => gate.run(),
        Command::Crash { states, seed } => crash(seed, states),
        Command::Flips { seed, all_bits_every } => flips(seed, all_bits_every),
        Command::Placement { histories, changes, partitions, seed } => placement(histories, changes, partitions, seed),
        Command::Golden { dir } => match write_golden(&dir) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("chaos: {}: {error}", dir.display());
                ExitCode::FAILURE
            }
        },
        Command::Detector(trial) => trial.run(),
        #[cfg(feature = "live")]
        Command::Live(live) => live.run(),
        #[cfg(feature = "live")]
        Command::Inject(inject) => inject.run(),
        #[cfg(feature = "live")]
        Command::Node(node) => node.run(),
        Command::List => list(),
    }
}

/// Counts crash states; fails at the first that breaks a promise.
fn crash(seed: u64, states: u64) -> ExitCode {
    let begun = std::time::Instant::now();
    let (judged, broken) = enumerate(seed, states);
    println!("{judged}");
    let (states, scripts, seconds) = (judged.total(), judged.scripts, begun.elapsed().as_secs_f64());
    let bad = u64::from(broken.is_some());
    println!("{states} different states of {scripts} scripts, {bad} broken, {seconds:.1} s, from seed {seed}");
    if let Some(broken) = &broken {
        println!("script {}, after {} calls, in {}: {}", broken.seed, broken.calls, broken.step, broken.what);
    }
    if broken.is_some() { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// Flips every byte of a crashed and of a closed store, and of such that are encrypted; fails at the first wrong value.
fn flips(seed: u64, all_bits_every: u64) -> ExitCode {
    let mut exit = ExitCode::SUCCESS;
    let coverage = Coverage { every: 1, all_bits_every: all_bits_every.max(1) };
    let leavings = [ShutdownKind::Crash, ShutdownKind::Close];
    for (leaving, secrecy) in
        leavings.into_iter().flat_map(|leaving| EncryptionMode::ALL.map(|secrecy| (leaving, secrecy)))
    {
        let begun = std::time::Instant::now();
        let (flips, broken) = flip(seed, leaving, secrecy, coverage);
        let bad = u64::from(broken.is_some());
        let (bits, seconds) = (flips.bits(), begun.elapsed().as_secs_f64());
        println!("{flips}\n{leaving:?}, {secrecy:?}: {bits} flips, {bad} broken, {seconds:.1} s");
        if let Some(broken) = broken {
            println!("{broken}");
            exit = ExitCode::FAILURE;
        }
    }
    exit
}

/// Measures one class of sizes after the other; fails if one misses a target.
fn placement(histories: u64, changes: u64, partitions: u32, seed: u64) -> ExitCode {
    let mut exit = ExitCode::SUCCESS;
    let measured = |class| {
        let partitioning = Partitioning::new(partitions).map_err(|error| error.to_string())?;
        let seeds = seed..seed.saturating_add(histories);
        measure(class, seeds, changes, partitioning).map_err(|error| error.to_string())
    };
    for class in SIZE_CLASSES {
        match measured(class) {
            Ok(report) => {
                println!("{report}");
                if !report.meets_targets() {
                    println!("  MISSES A TARGET");
                    exit = ExitCode::FAILURE;
                }
            }
            Err(error) => {
                eprintln!("chaos: {error}");
                exit = ExitCode::FAILURE;
            }
        }
    }
    exit
}

/// Writes a golden directory and what opening it gives.
fn write_golden(directory: &Path) -> std::io::Result<()> {
    let (files, expected) = golden::make();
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
    text += "parts of a run (chaos sim --without), and from \"crash\" on the classes of faults:\n";
    Part::all().for_each(|part| text += &format!("  {part}\n"));
    text += "sentences of a scenario (chaos sim --scenario):\n";
    example_steps().for_each(|sentence| text += &format!("  {sentence}\n"));
    text += "promises judged:\n";
    Property::ALL.iter().for_each(|(_, name, check)| text += &format!("  {name:<30} {check}\n"));
    text += "deliberate faults of the core (chaos mutants):\n";
    Mutation::ALL.iter().for_each(|(_, name, rule)| text += &format!("  {name:<30} {rule}\n"));
    match std::io::stdout().write_all(text.as_bytes()) {
        // Whoever reads only the first lines has what it wanted.
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            eprintln!("chaos: cannot print it: {error}");
            ExitCode::FAILURE
        }
        _ => ExitCode::SUCCESS,
    }
}
