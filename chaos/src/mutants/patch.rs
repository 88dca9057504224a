//! Deliberate bugs that are stored as patches in `chaos/mutants/`. docs/internals/testing.md describes their header.

use dunlin_sim::checkers::Property;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The root of the repository.
pub(super) const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// A unified diff that introduces one bug. Either `tests` or `violations` is empty.
#[derive(Default)]
pub(super) struct Patch {
    pub(super) name: String,
    pub(super) rule: String,
    /// The package that contains the tests, followed by the cargo arguments that select their target.
    pub(super) package: Vec<String>,
    /// The tests that must all fail.
    pub(super) tests: Vec<Test>,
    /// The properties of which a simulator seed must violate one.
    pub(super) violations: Vec<Property>,
    hunks: Vec<Hunk>,
}

/// A test that detects a bug.
pub(super) struct Test {
    pub(super) name: String,
    /// Text that the test must print when it fails. Empty if any failure counts.
    pub(super) panic: String,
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
        let invalid = |problem: &str| io::Error::other(format!("{} {problem}", path.display()));
        let mut file = PathBuf::new();
        for line in fs::read_to_string(path)?.split_inclusive('\n') {
            if let Some(rule) = line.strip_prefix("Rule: ") {
                patch.rule = rule.trim().into();
            } else if let Some(test) = line.strip_prefix("Test: ") {
                patch.tests.push(Test { name: test.trim().into(), panic: String::new() });
            } else if let Some(text) = line.strip_prefix("Panic: ") {
                patch.tests.last_mut().ok_or_else(|| invalid("has `Panic:` before `Test:`"))?.panic =
                    text.trim().into();
            } else if let Some(package) = line.strip_prefix("Package: ") {
                patch.package = package.split_whitespace().map(String::from).collect();
            } else if let Some(name) = line.strip_prefix("Violation: ") {
                let named = Property::ALL.iter().filter(|(_, known, _)| ["any", known].contains(&name.trim()));
                patch.violations = named.map(|(property, ..)| *property).collect();
            } else if let Some(name) = line.strip_prefix("--- a/").or(line.strip_prefix("+++ b/")) {
                file = name.trim().into();
            } else if line.starts_with("@@") {
                patch.hunks.push(Hunk { file: file.clone(), ..Hunk::default() });
            } else if let Some(hunk) = patch.hunks.last_mut() {
                hunk.before.extend(line.strip_prefix([' ', '-']));
                hunk.after.extend(line.strip_prefix([' ', '+']));
            }
        }
        let by_seeds = !patch.violations.is_empty();
        let has_one_detector = patch.tests.is_empty() == by_seeds && patch.package.is_empty() == by_seeds;
        if patch.rule.is_empty() || patch.hunks.is_empty() || !has_one_detector {
            return Err(invalid("needs `Rule:`, a diff, and either `Package:` with `Test:`, or a known `Violation:`"));
        }
        if patch.tests.iter().any(|test| test.name.starts_with("crash::") && test.panic.is_empty()) {
            return Err(invalid("needs `Panic:` after each crash test"));
        }
        Ok(patch)
    }

    /// Returns the original and the patched text of each affected file under `root`, without writing anything.
    ///
    /// Line numbers are ignored. Each hunk must match exactly once, so that it cannot change the wrong code.
    pub(super) fn apply(&self, root: &Path) -> io::Result<BTreeMap<PathBuf, (String, String)>> {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a file under `path` that may hold the test's module defines it.
    fn is_defined(test: &str, path: &Path) -> bool {
        if path.is_dir() {
            return fs::read_dir(path).unwrap().any(|entry| is_defined(test, &entry.unwrap().path()));
        }
        let Some((module, name)) = test.rsplit_once("::") else { return false };
        let module = module.replace("::", "/");
        let parent = module.trim_end_matches("/tests");
        let files = [module.as_str(), parent].map(|path| [format!("{path}.rs"), format!("{path}/mod.rs")]).concat();
        files.iter().any(|file| path.ends_with(file))
            && fs::read_to_string(path).unwrap().contains(&format!("fn {name}()"))
    }

    #[test]
    fn every_patch_applies_and_names_existing_tests() {
        let exists = |test: &Test| {
            ["chaos/sim", "src", "tests/fuzz/hostile/tests"]
                .iter()
                .any(|top| is_defined(&test.name, &Path::new(ROOT).join(top)))
        };
        let mut problems = Vec::new();
        for patch in Patch::all().unwrap() {
            problems.extend(patch.apply(ROOT.as_ref()).err().map(|error| format!("{}: {error}", patch.name)));
            let missing = patch.tests.iter().filter(|test| !exists(test));
            problems.extend(missing.map(|test| format!("{}: {} does not exist", patch.name, test.name)));
        }
        assert!(problems.is_empty(), "update these patches in chaos/mutants/:\n{}", problems.join("\n"));
    }
}
