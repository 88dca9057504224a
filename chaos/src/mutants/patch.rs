//! Deliberate bugs that are stored as patches in `chaos/mutants/`, and the scratch copy in which they are tested.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{fs, io};

/// The root of the repository.
pub(super) const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// A unified diff that introduces one bug. Its header has a `Rule:` line and at least one `Test:` line.
#[derive(Default)]
pub(super) struct Patch {
    pub(super) name: String,
    pub(super) rule: String,
    /// The full names of the core's unit tests that must fail.
    pub(super) tests: Vec<String>,
    hunks: Vec<Hunk>,
}

#[derive(Default)]
struct Hunk {
    file: PathBuf,
    before: String,
    after: String,
}

impl Patch {
    /// Returns all patches, sorted by name.
    pub(super) fn all() -> io::Result<Vec<Patch>> {
        let entries = fs::read_dir(Path::new(ROOT).join("chaos/mutants"))?;
        let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
        paths.retain(|path| path.extension().is_some_and(|extension| extension == "patch"));
        paths.sort();
        paths.iter().map(|path| Patch::read(path)).collect()
    }

    fn read(path: &Path) -> io::Result<Patch> {
        let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let mut patch = Patch { name, ..Patch::default() };
        let mut file = PathBuf::new();
        for line in fs::read_to_string(path)?.split_inclusive('\n') {
            if let Some(rule) = line.strip_prefix("Rule: ") {
                patch.rule = rule.trim().into();
            } else if let Some(test) = line.strip_prefix("Test: ") {
                patch.tests.push(test.trim().into());
            } else if let Some(name) = line.strip_prefix("--- a/").or(line.strip_prefix("+++ b/")) {
                file = name.trim().into();
            } else if line.starts_with("@@") {
                patch.hunks.push(Hunk { file: file.clone(), ..Hunk::default() });
            } else if let Some(hunk) = patch.hunks.last_mut() {
                hunk.before.extend(line.strip_prefix([' ', '-']));
                hunk.after.extend(line.strip_prefix([' ', '+']));
            }
        }
        if patch.rule.is_empty() || patch.tests.is_empty() || patch.hunks.is_empty() {
            return Err(io::Error::other(format!(
                "{} needs a `Rule:` line, a `Test:` line and a diff",
                path.display()
            )));
        }
        Ok(patch)
    }

    /// Returns the original and the patched text of each affected file under `root`, without writing anything.
    ///
    /// Line numbers are ignored. Each hunk must match exactly once, so that it cannot change the wrong code.
    fn apply(&self, root: &Path) -> io::Result<BTreeMap<PathBuf, (String, String)>> {
        let mut files = BTreeMap::new();
        for Hunk { file, before, after } in &self.hunks {
            let original = fs::read_to_string(root.join(file))?;
            let (_, patched) = files.entry(root.join(file)).or_insert((original.clone(), original));
            let count = patched.matches(before).count();
            if count != 1 {
                return Err(io::Error::other(format!("a hunk matches {} {count} times, not once", file.display())));
            }
            *patched = patched.replace(before, after);
        }
        Ok(files)
    }
}

/// A copy of the work tree under `target/`. Patches are applied only there.
pub(super) struct Scratch(PathBuf);

impl Scratch {
    /// Copies the files that git does not ignore, and checks that the tests of `patches` pass without any patch.
    pub(super) fn create(patches: &[Patch]) -> io::Result<Scratch> {
        let scratch = Scratch(Path::new(ROOT).join("target/mutants/tree"));
        if scratch.0.exists() {
            fs::remove_dir_all(&scratch.0)?;
        }
        let mut git = Command::new("git");
        git.current_dir(ROOT).args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]);
        for file in String::from_utf8_lossy(&git.stderr(Stdio::inherit()).output()?.stdout).split('\0') {
            let (from, to) = (Path::new(ROOT).join(file), scratch.0.join(file));
            if let Some(directory) = to.parent().filter(|_| from.is_file()) {
                fs::create_dir_all(directory)?;
                // Unlike `fs::copy` on macOS, this renews the modification time, so cargo cannot reuse a patched build.
                fs::write(&to, fs::read(from)?)?;
            }
        }
        let tests: Vec<String> = patches.iter().flat_map(|patch| patch.tests.clone()).collect();
        scratch.expect(&tests, "ok").map_err(|error| io::Error::other(format!("without any patch, {error}")))?;
        Ok(scratch)
    }

    /// Checks that all of a patch's tests run and fail with the patch, then reverts it.
    pub(super) fn check(&self, patch: &Patch) -> io::Result<()> {
        let files = patch.apply(&self.0)?;
        files.iter().try_for_each(|(path, (_, patched))| fs::write(path, patched))?;
        let outcome = self.expect(&patch.tests, "FAILED");
        files.iter().try_for_each(|(path, (original, _))| fs::write(path, original))?;
        outcome
    }

    fn expect(&self, tests: &[String], result: &str) -> io::Result<()> {
        let mut command = cargo(&self.0, &["test", "--package", "dunlin-core", "--lib"]);
        command.args(["--config", "profile.dev.package.dunlin-core.opt-level=0"]).env("CARGO_INCREMENTAL", "1");
        expect_results(command, tests, result)
    }
}

/// Returns a cargo command that runs in `directory` and builds into `target/mutants`.
pub(super) fn cargo(directory: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(directory).args(args).arg("--target-dir").arg(Path::new(ROOT).join("target/mutants"));
    command
}

/// Runs `cargo test` and checks that it prints `result`, which is `ok` or `FAILED`, for each of `tests`.
///
/// The exit status is not enough: a compile error also fails, and a filter that matches no test passes.
pub(super) fn expect_results(mut cargo_test: Command, tests: &[String], result: &str) -> io::Result<()> {
    let output = cargo_test.args(["--", "--exact"]).args(tests).env_remove("RUST_TEST_NOCAPTURE").output()?;
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    match tests.iter().find(|test| !stdout.contains(&format!("test {test} ... {result}\n"))) {
        Some(test) => Err(io::Error::other(format!("{test} did not report `{result}`:\n{stderr}{stdout}"))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether one of the files that may hold the test's module defines it.
    fn is_defined(test: &str) -> bool {
        let Some((module, name)) = test.rsplit_once("::") else { return false };
        let module = module.replace("::", "/");
        let parent = module.trim_end_matches("/tests");
        let files = [format!("{module}.rs"), format!("{parent}.rs"), format!("{parent}/mod.rs")];
        let mut texts = files.iter().filter_map(|file| fs::read_to_string(format!("{ROOT}/src/core/{file}")).ok());
        texts.any(|text| text.contains(&format!("fn {name}()")))
    }

    #[test]
    fn every_patch_applies_and_names_existing_tests() {
        let mut problems = Vec::new();
        for patch in Patch::all().unwrap() {
            problems.extend(patch.apply(ROOT.as_ref()).err().map(|error| format!("{}: {error}", patch.name)));
            let missing = patch.tests.iter().filter(|test| !is_defined(test));
            problems.extend(missing.map(|test| format!("{}: {test} does not exist", patch.name)));
        }
        assert!(problems.is_empty(), "update these patches in chaos/mutants/:\n{}", problems.join("\n"));
    }
}
