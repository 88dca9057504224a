//! `chaos mutants`: checks that the tests detect each deliberate bug in the core.

use clap::Args;
use clap::builder::PossibleValuesParser;
use dunlin_core::base::Mutation;
#[cfg(feature = "mutants")]
use std::collections::BTreeSet;
use std::process::{Command, ExitCode};

/// The prefix that marks a crash test in the table of detecting tests.
#[cfg(feature = "mutants")]
const CRASH: &str = "crash: ";

/// Enable one deliberate bug in the core at a time and check that a seed or a test detects it
#[derive(Args)]
#[cfg_attr(not(feature = "mutants"), allow(dead_code, reason = "the fields are read only with the `mutants` feature"))]
pub(crate) struct MutantsCommand {
    /// Test only this mutation, and only with seeds
    #[arg(long, value_parser = PossibleValuesParser::new(Mutation::ALL.iter().map(|(_, name, _)| *name)))]
    only: Option<String>,
    /// Maximum number of seeds per mutation
    #[arg(long, default_value_t = 2_000)]
    limit: u64,
    /// First seed to run
    #[arg(long, default_value_t = 0)]
    first: u64,
}

#[cfg(feature = "mutants")]
impl MutantsCommand {
    /// Prints one line per mutation. Fails if any mutation is not detected.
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
        println!("{:<30} {:<24} {:>6}  caught by", "mutation", "rule", "seeds");
        for (mutation, name, rule) in Mutation::ALL.iter().filter(|(_, name, _)| only.is_none_or(|only| only == *name))
        {
            let (runs, caught_by) = match elsewhere(*mutation).filter(|_| only.is_none()) {
                Some(place) if shown.contains(place) => ("-".into(), Ok(place.to_owned())),
                Some(place) => ("-".into(), Err(format!("{place} did not pass"))),
                None => match hunt(*mutation, self.first, self.limit) {
                    Hunt::Caught { seed, runs, property } => {
                        (runs.to_string(), Ok(format!("{property} (seed {seed})")))
                    }
                    Hunt::Survived { runs } => (runs.to_string(), Err("no seed failed".into())),
                },
            };
            survivors += u64::from(caught_by.is_err());
            let caught_by = caught_by.unwrap_or_else(|reason| format!("NOT CAUGHT: {reason}"));
            println!("{name:<30} {rule:<24} {runs:>6}  {caught_by}");
        }
        if survivors == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

/// Runs the named unit tests and crash tests, and returns the names of those that passed.
#[cfg(feature = "mutants")]
fn passed<'a>(places: impl Iterator<Item = &'a str>) -> std::io::Result<BTreeSet<&'a str>> {
    let (of_crash, of_core): (Vec<&str>, Vec<&str>) = places.partition(|place| place.starts_with(CRASH));
    let core = &["test", "--package", "dunlin-core", "--lib"][..];
    let crash = &["test", "--package", "dunlin-sim", "--test", "simulation"][..];
    let mut passed = BTreeSet::new();
    for (tests, places) in [(core, of_core), (crash, of_crash)] {
        let names = places.iter().map(|place| place.replace(CRASH, "crash::"));
        let output =
            cargo(tests).args(["--", "--exact"]).args(names).stderr(std::process::Stdio::inherit()).output()?;
        let output = String::from_utf8_lossy(&output.stdout);
        let has_passed = |place: &&str| {
            let line = format!("test {} ... ok", place.replace(CRASH, "crash::"));
            output.lines().any(|printed| printed == line)
        };
        passed.extend(places.into_iter().filter(has_passed));
    }
    Ok(passed)
}

#[cfg(not(feature = "mutants"))]
impl MutantsCommand {
    /// Builds this program with the `mutants` feature and runs it with the same arguments.
    pub(crate) fn run(&self) -> ExitCode {
        match cargo(&["run", "--package", "chaos"]).arg("--").args(std::env::args_os().skip(1)).status() {
            Ok(status) if status.success() => ExitCode::SUCCESS,
            Ok(_) => ExitCode::FAILURE,
            Err(error) => cannot_start(&error),
        }
    }
}

/// Returns a cargo command with the `mutants` feature, a separate target directory, and settings for a fast build.
fn cargo(args: &[&str]) -> Command {
    let home = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(args).args(["--release", "--no-default-features", "--features", "mutants"]);
    cargo.env("CARGO_PROFILE_RELEASE_LTO", "off").env("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "16");
    cargo.arg("--manifest-path").arg(format!("{home}/Cargo.toml"));
    cargo.arg("--target-dir").arg(format!("{home}/target/mutants"));
    cargo
}

fn cannot_start(error: &std::io::Error) -> ExitCode {
    eprintln!("chaos: cannot run cargo to build with the `mutants` feature: {error}");
    ExitCode::FAILURE
}
