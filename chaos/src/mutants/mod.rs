//! `chaos mutants`: checks that the tests detect each deliberate bug in the core.

mod patch;
mod scratch;

use clap::Args;
use patch::Patch;
use scratch::Scratch;
use std::io;
use std::process::ExitCode;

/// Introduce one deliberate bug in the core at a time and check that a seed or a test detects it
#[derive(Args)]
pub(crate) struct MutantsCommand {
    /// Test only these bugs: patches in chaos/mutants/ without their extension
    #[arg(long, value_name = "NAME,NAME...", value_delimiter = ',')]
    only: Vec<String>,
    /// Test only the bugs that the tests of this package detect
    #[arg(long)]
    package: Option<String>,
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
        match self.check_all().inspect_err(|error| eprintln!("chaos: {error}")) {
            Ok(true) => ExitCode::SUCCESS,
            _ => ExitCode::FAILURE,
        }
    }

    /// Returns whether every selected bug was detected.
    fn check_all(&self) -> io::Result<bool> {
        let mut patches = Patch::all()?;
        for name in &self.only {
            if !patches.iter().any(|patch| patch.name == *name) {
                return Err(io::Error::other(format!("chaos/mutants/{name}.patch does not exist")));
            }
        }
        patches.retain(|patch| self.only.is_empty() || self.only.contains(&patch.name));
        patches.retain(|patch| self.package.is_none() || self.package.as_ref() == patch.package.first());
        if patches.is_empty() {
            return Err(io::Error::other("no patch in chaos/mutants/ matches the options"));
        }
        // Each package has its own build, which would otherwise be repeated after the patches of the other packages.
        patches.sort_by(|first, second| first.package.cmp(&second.package));
        let scratch = Scratch::create(&patches)?;
        let mut all_caught = true;
        let mut report = |name: &str, rule: &str, caught_by: io::Result<String>| {
            all_caught &= caught_by.is_ok();
            println!("{name:<34} {rule:<34} {}", caught_by.unwrap_or_else(|error| format!("NOT CAUGHT: {error}")));
        };
        report("mutation", "rule", Ok("caught by".into()));
        for patch in &patches {
            report(&patch.name, &patch.rule, scratch.check(patch, self.first..self.first + self.limit));
        }
        Ok(all_caught)
    }
}
