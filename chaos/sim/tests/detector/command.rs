//! The `chaos detector` command.

use super::case::{Case, Connections};
use super::results::TABLE_HEADER;
use super::table;
use super::world::World;
use clap::{Args, ValueEnum};
use dunlin_core::membership::Lifeguard;
use std::process::ExitCode;
use std::time::Duration;

/// The cluster must converge within this time after a partition ends.
const HEAL_LIMIT: Duration = Duration::from_secs(600);

/// The resolution of the measured convergence time.
const HEAL_STEP: Duration = Duration::from_millis(500);

/// Simulate only the failure detector and measure detection time, traffic and false positives
#[derive(Debug, Args)]
pub struct DetectorCommand {
    /// Number of nodes
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(2..=16_384))]
    nodes: u32,
    /// Duration in virtual hours
    #[arg(long, default_value_t = 1.0)]
    hours: f64,
    /// Packet loss in percent
    #[arg(long, default_value_t = 0.0)]
    loss: f64,
    /// Percentage of nodes that stall repeatedly
    #[arg(long, default_value_t = 0.0)]
    stall: f64,
    /// Maximum duration of a stall in seconds
    #[arg(long, default_value_t = 5.0)]
    stall_seconds: f64,
    /// Use the Lifeguard extensions, or plain SWIM
    #[arg(long, value_enum, default_value_t = Switch::On)]
    lifeguard: Switch,
    /// Connection model
    #[arg(long, value_enum, default_value_t = Connections::Dialled)]
    connections: Connections,
    /// Seconds between two crashes of healthy nodes
    #[arg(long, default_value_t = 60.0)]
    death_every: f64,
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Partition the network into halves for this many seconds and measure the time to converge afterwards
    #[arg(long, conflicts_with = "table")]
    partition: Option<f64>,
    /// Run a standard set of loss and stall rates, each without and with Lifeguard
    #[arg(long, conflicts_with_all = ["loss", "stall", "stall_seconds", "lifeguard"])]
    table: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Switch {
    On,
    Off,
}

impl DetectorCommand {
    /// Runs the simulation and prints the results.
    pub fn run(&self) -> ExitCode {
        if self.table {
            println!("{TABLE_HEADER}");
            table::cases(&self.case()).for_each(run_case);
            return ExitCode::SUCCESS;
        }
        match self.partition {
            Some(seconds) => self.run_partition(Duration::from_secs_f64(seconds)),
            None => {
                println!("{TABLE_HEADER}");
                run_case(self.case());
                ExitCode::SUCCESS
            }
        }
    }

    fn case(&self) -> Case {
        Case {
            nodes: self.nodes,
            length: Duration::from_secs_f64(self.hours * 3600.0),
            loss: self.loss / 100.0,
            stalling: self.stall / 100.0,
            longest_stall: Duration::from_secs_f64(self.stall_seconds),
            connections: self.connections,
            lifeguard: match self.lifeguard {
                Switch::On => Lifeguard::On,
                Switch::Off => Lifeguard::Off,
            },
            death_every: Duration::from_secs_f64(self.death_every),
            seed: self.seed,
        }
    }

    fn run_partition(&self, length: Duration) -> ExitCode {
        // Disable crashes, so that only the partition makes nodes appear down.
        let mut world = World::new(Case { death_every: length + HEAL_LIMIT * 2, ..self.case() });
        world.partition(self.nodes / 2);
        world.run(length);
        world.heal();
        let mut took = Duration::ZERO;
        while !world.has_converged() && took < HEAL_LIMIT {
            world.run(HEAL_STEP);
            took += HEAL_STEP;
        }
        let nodes = self.nodes;
        println!("{nodes} nodes, partitioned for {length:?}: converged {took:?} after the partition ended");
        if world.has_converged() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

/// Runs one case, and prints intermediate results after each virtual hour.
fn run_case(case: Case) {
    const HOUR: Duration = Duration::from_secs(3600);
    let mut left = case.length;
    let mut world = World::new(case);
    while left > HOUR {
        world.run(HOUR);
        left -= HOUR;
        eprintln!("{}", world.results());
    }
    world.run(left);
    println!("{}", world.results());
}
