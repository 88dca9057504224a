//! `chaos mutants`: checks that the tests detect each deliberate bug in the core.
//!
//! A bug is either a [`Mutation`] hook, which a seed or a crash test must detect, or a [`Patch`], which a unit test
//! must detect.

mod patch;

use clap::Args;
use dunlin_core::base::Mutation;
use dunlin_core::base::mutation::Detector;
use patch::{Patch, ROOT, Scratch, cargo, expect_results};
use std::io;
use std::process::{Command, ExitCode};

/// Introduce one deliberate bug in the core at a time and check that a seed or a test detects it
#[derive(Args)]
pub(crate) struct MutantsCommand {
    /// Test only this bug: a hook from `chaos list`, or a patch in chaos/mutants/ without its extension
    #[arg(long)]
    only: Option<String>,
    /// Maximum number of seeds per mutation
    #[arg(long, default_value_t = 2_000)]
    limit: u64,
    /// First seed to run
    #[arg(long, default_value_t = 0)]
    first: u64,
}

impl MutantsCommand {
    /// Prints one line per bug. Fails if any bug is not detected.
    pub(crate) fn run(&self) -> ExitCode {
        let outcome = if cfg!(feature = "mutants") { self.check_all() } else { run_with_hooks() };
        match outcome.inspect_err(|error| eprintln!("chaos: {error}")) {
            Ok(true) => ExitCode::SUCCESS,
            _ => ExitCode::FAILURE,
        }
    }

    /// Returns whether every selected bug was detected.
    fn check_all(&self) -> io::Result<bool> {
        let is_selected = |name: &str| self.only.as_deref().is_none_or(|only| only == name);
        let hooks: Vec<_> = Mutation::ALL.iter().filter(|(_, name, ..)| is_selected(name)).collect();
        let patches: Vec<_> = Patch::all()?.into_iter().filter(|patch| is_selected(&patch.name)).collect();
        if hooks.is_empty() && patches.is_empty() {
            return Err(io::Error::other("--only names neither a hook nor a patch"));
        }
        let mut all_caught = true;
        let mut report = |name: &str, rule: &str, caught_by: io::Result<String>| {
            all_caught &= caught_by.is_ok();
            println!("{name:<34} {rule:<34} {}", caught_by.unwrap_or_else(|error| format!("NOT CAUGHT: {error}")));
        };
        report("mutation", "rule", Ok("caught by".into()));
        for &(mutation, name, rule, detector) in hooks {
            let caught_by = match detector {
                Detector::Seeds => run_seeds(mutation, self.first, self.limit),
                Detector::CrashTest => run_crash_test(name),
            };
            report(name, rule, caught_by);
        }
        if !patches.is_empty() {
            let scratch = Scratch::create(&patches)?;
            for patch in &patches {
                report(&patch.name, &patch.rule, scratch.check(patch).map(|()| patch.tests.join(", ")));
            }
        }
        Ok(all_caught)
    }
}

#[cfg(feature = "mutants")]
fn run_seeds(mutation: Mutation, first: u64, limit: u64) -> io::Result<String> {
    let found = dunlin_sim::mutants::find_failing_seed(mutation, first..first + limit);
    let (seed, property) = found.ok_or_else(|| io::Error::other(format!("none of {limit} seeds failed")))?;
    Ok(format!("{property} (seed {seed})"))
}

#[cfg(not(feature = "mutants"))]
fn run_seeds(_: Mutation, _: u64, _: u64) -> io::Result<String> {
    Err(io::Error::other("this program was built without the `mutants` feature"))
}

/// Runs a mutation's crash test, which activates the mutation itself and passes if it is detected.
fn run_crash_test(name: &str) -> io::Result<String> {
    let test = format!("crash::mutants::detects_{}", name.replace('-', "_"));
    let command = cargo_with_hooks(&["test", "--package", "dunlin-sim", "--test", "simulation"]);
    expect_results(command, std::slice::from_ref(&test), "ok").map(|()| test)
}

/// Builds this program with the `mutants` feature, runs it with the same arguments, and returns whether it succeeded.
fn run_with_hooks() -> io::Result<bool> {
    let mut command = cargo_with_hooks(&["run", "--package", "chaos"]);
    Ok(command.arg("--").args(std::env::args_os().skip(1)).status()?.success())
}

fn cargo_with_hooks(args: &[&str]) -> Command {
    let mut command = cargo(ROOT.as_ref(), args);
    command.args(["--release", "--no-default-features", "--features", "mutants"]);
    // A panic in the core counts as detection, so it must not abort the process.
    command.env("CARGO_PROFILE_RELEASE_PANIC", "unwind");
    command
}
