//! Checks of the repository's conventions that rustc and clippy cannot express.
//!
//! Each rule is a function that returns its violations. Its test runs it on the repository, and on a bad example that
//! it must report. CONTRIBUTING.md lists the rules.

mod code;
mod platform;
mod references;
mod source;
mod structure;

use source::Source;
use std::fs;
use std::path::Path;

/// Directories that contain generated or downloaded files.
const IGNORED_DIRECTORIES: &[&str] = &["target", "__pycache__", "artifacts", "dist", "node_modules"];

/// A rule that looks at one file at a time.
type FileRule = fn(&Source) -> Vec<String>;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("cannot read {path}: {error}"))
}

/// Returns the sorted paths, relative to the repository, of all files with one of the extensions.
fn files(extensions: &[&str]) -> Vec<String> {
    let mut paths = Vec::new();
    let mut directories = vec![root().to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_string_lossy();
            if name.starts_with('.') || IGNORED_DIRECTORIES.contains(&&*name) {
                continue;
            }
            if path.is_dir() {
                directories.push(path);
            } else if path.extension().is_some_and(|extension| extensions.iter().any(|wanted| extension == *wanted)) {
                paths.push(path.strip_prefix(root()).unwrap().to_string_lossy().into_owned());
            }
        }
    }
    assert!(!paths.is_empty(), "no file with an extension in {extensions:?}");
    paths.sort();
    paths
}

/// Returns every Rust file of the repository, parsed once for all tests.
fn sources() -> &'static [Source] {
    static SOURCES: std::sync::OnceLock<Vec<Source>> = std::sync::OnceLock::new();
    SOURCES.get_or_init(|| files(&["rs"]).iter().map(|path| Source::parse(path, &read(path))).collect())
}

#[track_caller]
fn assert_no_violations(violations: &[String]) {
    assert!(violations.is_empty(), "\n{}\n", violations.join("\n"));
}

#[track_caller]
fn assert_repository_follows(rule: FileRule) {
    assert_no_violations(&sources().iter().flat_map(rule).collect::<Vec<_>>());
}

#[track_caller]
fn assert_reports(rule: FileRule, path: &str, text: &str) {
    assert!(!rule(&Source::parse(path, text)).is_empty(), "not reported in {path}:\n{text}");
}

#[track_caller]
fn assert_allows(rule: FileRule, path: &str, text: &str) {
    assert_no_violations(&rule(&Source::parse(path, text)));
}
