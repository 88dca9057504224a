//! `chaos mutants`: the mutation gate.

use clap::Args;
use clap::builder::PossibleValuesParser;
use dunlin_core::base::Mutation;
#[cfg(feature = "mutants")]
use std::collections::BTreeSet;
use std::process::{Command, ExitCode};

/// What names of tests of the crash states begin with.
#[cfg(feature = "mutants")]
const CRASH: &str = "crash: ";

/// Break one rule of the core at a time: some seed must notice each.
#[derive(Args)]
#[cfg_attr(not(feature = "mutants"), allow(dead_code, reason = "read by the build that has the faults"))]
pub(crate) struct MutantsCommand {
    /// Only this one.
    #[arg(long, value_parser = PossibleValuesParser::new(Mutation::ALL.iter().map(|(_, name, _)| *name)))]
    only: Option<String>,
    /// Give up on one after so many seeds.
    #[arg(long, default_value_t = 2_000)]
    limit: u64,
    /// Which seed to begin with.
    #[arg(long, default_value_t = 0)]
    first: u64,
}

#[cfg(feature = "mutants")]
impl MutantsCommand {
    /// Prints a line per deliberate fault; fails if one survives that a seed or a test should notice.
    pub(crate) fn run(&self) -> ExitCode {
        use dunlin_sim::mutants::{ELSEWHERE, Hunt, elsewhere, hunt};

        let only = self.only.as_deref();
        let shown = match only {
            Some(_) => BTreeSet::new(),
            None => match passed(ELSEWHERE.iter().map(|(_, place)| *place)) {
                Ok(passed) => passed,
                Err(error) => return cannot_start(&error),
            },
        };
        let mut survivors = 0;
        println!("{:<30} {:<24} {:>6}  caught by", "fault", "rule", "seeds");
        for (mutation, name, rule) in Mutation::ALL.iter().filter(|(_, name, _)| only.is_none_or(|only| only == *name))
        {
            let (runs, caught_by) = match elsewhere(*mutation).filter(|_| only.is_none()) {
                Some(place) if shown.contains(place) => ("-".into(), Ok(place.to_owned())),
                Some(place) => ("-".into(), Err(format!("{place} has not passed"))),
                None => match hunt(*mutation, self.first, self.limit) {
                    Hunt::Caught { seed, runs, property: promise } => {
                        (runs.to_string(), Ok(format!("{promise} (seed {seed})")))
                    }
                    Hunt::Survived { runs } => (runs.to_string(), Err("no seed has noticed".into())),
                },
            };
            survivors += u64::from(caught_by.is_err());
            let caught_by = caught_by.unwrap_or_else(|why| format!("NOT CAUGHT: {why}"));
            println!("{name:<30} {rule:<24} {runs:>6}  {caught_by}");
        }
        if survivors == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

/// Runs these tests, of the core and, behind `crash: `, of the crash states. Those that passed.
#[cfg(feature = "mutants")]
fn passed<'a>(places: impl Iterator<Item = &'a str>) -> std::io::Result<BTreeSet<&'a str>> {
    let (of_crash, of_core): (Vec<&str>, Vec<&str>) = places.partition(|place| place.starts_with(CRASH));
    let core = &["test", "--package", "dunlin", "--lib"][..];
    let crash = &["test", "--package", "chaos", "--test", "crash"][..];
    let mut passed = BTreeSet::new();
    for (tests, places) in [(core, of_core), (crash, of_crash)] {
        let names = places.iter().map(|place| place.trim_start_matches(CRASH));
        let output =
            cargo(tests).args(["--", "--exact"]).args(names).stderr(std::process::Stdio::inherit()).output()?;
        let said = String::from_utf8_lossy(&output.stdout);
        let has_passed = |place: &&str| {
            let line = format!("test {} ... ok", place.trim_start_matches(CRASH));
            said.lines().any(|said| said == line)
        };
        passed.extend(places.into_iter().filter(has_passed));
    }
    Ok(passed)
}

#[cfg(not(feature = "mutants"))]
impl MutantsCommand {
    /// No ordinary build carries the faults: one that does is made, and asked the same.
    pub(crate) fn run(&self) -> ExitCode {
        match cargo(&["run", "--package", "chaos"]).arg("--").args(std::env::args_os().skip(1)).status() {
            Ok(status) if status.success() => ExitCode::SUCCESS,
            Ok(_) => ExitCode::FAILURE,
            Err(error) => cannot_start(&error),
        }
    }
}

/// Cargo, for a build with the faults in it, in a directory of its own. It is to be soon there rather than fast.
fn cargo(what: &[&str]) -> Command {
    let home = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(what).args(["--release", "--no-default-features", "--features", "mutants"]);
    cargo.env("CARGO_PROFILE_RELEASE_LTO", "off").env("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "16");
    cargo.arg("--manifest-path").arg(format!("{home}/Cargo.toml"));
    cargo.arg("--target-dir").arg(format!("{home}/target/mutants"));
    cargo
}

fn cannot_start(error: &std::io::Error) -> ExitCode {
    eprintln!("chaos: the faults are in builds of their own, and cargo cannot be started: {error}");
    ExitCode::FAILURE
}
