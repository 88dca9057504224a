//! The copy of the work tree in which patches are built and tested.

use super::patch::{Patch, ROOT};
use dunlin_sim::{DunlinMachine, Verbosity};
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{fs, io};

/// The directory of the copy and of its build output, relative to the repository.
const TARGET: &str = "target/mutants";

/// A copy of the work tree. Patches are applied only there.
pub(super) struct Scratch(PathBuf);

impl Scratch {
    /// Copies the files that git does not ignore, and checks that the tests of `patches` pass without any patch.
    pub(super) fn create(patches: &[Patch]) -> io::Result<Scratch> {
        let scratch = Scratch(Path::new(ROOT).join(TARGET).join("tree"));
        if scratch.0.exists() {
            fs::remove_dir_all(&scratch.0)?;
        }
        let mut git = Command::new("git");
        git.current_dir(ROOT).args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]);
        for file in String::from_utf8_lossy(&git.stderr(Stdio::inherit()).output()?.stdout).split('\0') {
            let from = Path::new(ROOT).join(file);
            let to = scratch.0.join(file);
            if let Some(directory) = to.parent()
                && from.is_file()
            {
                fs::create_dir_all(directory)?;
                // Unlike `fs::copy` on macOS, this renews the modification time, so cargo cannot reuse a patched build.
                fs::write(&to, fs::read(from)?)?;
            }
        }
        let tests = patches.iter().flat_map(|patch| patch.tests.iter().map(|test| (&patch.package, &test.name)));
        for (package, test) in tests.collect::<BTreeSet<_>>() {
            scratch
                .run_test(package, test, "ok", "")
                .map_err(|error| io::Error::other(format!("without any patch, {error}")))?;
        }
        Ok(scratch)
    }

    /// Applies a patch, runs its tests or `seeds`, and reverts it. Returns the tests or the violation that detected it.
    pub(super) fn check(&self, patch: &Patch, seeds: Range<u64>) -> io::Result<String> {
        let files = patch.apply(&self.0)?;
        files.iter().try_for_each(|(path, (_, patched))| fs::write(path, patched))?;
        let outcome = if patch.tests.is_empty() { self.run_seeds(patch, seeds) } else { self.run_tests(patch) };
        files.iter().try_for_each(|(path, (original, _))| fs::write(path, original))?;
        outcome
    }

    fn run_tests(&self, patch: &Patch) -> io::Result<String> {
        patch.tests.iter().try_for_each(|test| self.run_test(&patch.package, &test.name, "FAILED", &test.panic))?;
        Ok(patch.tests.iter().map(|test| test.name.as_str()).collect::<Vec<_>>().join(", "))
    }

    /// Checks that a test reports `result`, which is `ok` or `FAILED`, and prints `message`.
    ///
    /// The exit status is not enough: a compile error also fails, and a filter that matches no test passes.
    fn run_test(&self, package: &[String], test: &str, result: &str, message: &str) -> io::Result<()> {
        let mut command = self.cargo("test");
        // Without optimization, the full sweeps take ten times as long.
        if package.first().is_some_and(|name| name == "dunlin-sim") {
            command.arg("--profile=sim");
        }
        command.arg("--package").args(package).args(["--", "--include-ignored", "--exact", test]);
        let output = command.env("DUNLIN_EXHAUSTIVE", "1").env_remove("RUST_TEST_NOCAPTURE").output()?;
        let stdout = String::from_utf8_lossy(&output.stdout);
        let stderr = String::from_utf8_lossy(&output.stderr);
        let status = format!("test {test} ... {result}\n");
        match [&status, message].into_iter().find(|text| !stdout.contains(text)) {
            Some(text) => Err(io::Error::other(format!("{test} did not print {text:?}:\n{stderr}{stdout}"))),
            None => Ok(()),
        }
    }

    /// Searches for a seed that has an expected violation in the patched simulator, and passes in this unpatched one.
    fn run_seeds(&self, patch: &Patch, seeds: Range<u64>) -> io::Result<String> {
        let build =
            self.cargo("build").args(["--profile=sim", "--package", "chaos", "--no-default-features"]).output()?;
        if !build.status.success() {
            return Err(io::Error::other(format!("the build failed:\n{}", String::from_utf8_lossy(&build.stderr))));
        }
        let mut problem = format!("no seed in {seeds:?} failed");
        for seed in seeds {
            // Each seed has its own process, so that a panic does not end the search.
            let mut simulator = Command::new(Path::new(ROOT).join(TARGET).join("sim/chaos"));
            let output = simulator.args(["sim", "--seed", &seed.to_string()]).output()?;
            if output.status.success() {
                continue;
            }
            let report = String::from_utf8_lossy(&output.stdout);
            if let Some(property) =
                patch.violations.iter().find(|property| report.contains(&format!("\n  {property}: ")))
                && dunlin_sim::run(seed, &DunlinMachine::build, Verbosity::Quiet).passed()
            {
                return Ok(format!("{property} (seed {seed})"));
            }
            let stderr = String::from_utf8_lossy(&output.stderr);
            problem = format!("seeds failed only for other reasons, for example seed {seed}:\n{stderr}{report}");
        }
        Err(io::Error::other(problem))
    }

    fn cargo(&self, subcommand: &str) -> Command {
        let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        command.current_dir(&self.0).env("CARGO_INCREMENTAL", "1");
        // With link-time optimization, each patch would optimize most of the code again.
        command.env("CARGO_PROFILE_SIM_LTO", "off");
        command.args([subcommand, "--target-dir"]).arg(Path::new(ROOT).join(TARGET));
        command
    }
}
