//! The rule that keeps Dunlin portable. It examines text, because some of the patterns occur in strings and attributes.

use super::{assert_no_violations, files, read};

/// The platform modules and this file.
const EXEMPT: &[&str] = &["src/host/platform/", "src/bench/platform/", "tests/integration/tidy/platform.rs"];

/// Calls and paths that exist only on Linux, or that give weaker guarantees on macOS.
const NOT_PORTABLE: &[&str] = &[
    "\"/proc",
    "\"/sys/",
    "eventfd",
    "fadvise",
    "fallocate(",
    "fs::fdatasync",
    "fs::fsync",
    "inotify",
    "libc::",
    "notsent_lowat",
    "os::linux",
    "prctl",
    "preadv2",
    "procfs",
    "rustix::thread",
    "statx",
    "target_os",
    "timerfd",
];

/// Reports code that is not portable. Tests may contain it if their file gates something on Linux.
fn platform_calls(path: &str, text: &str) -> Vec<String> {
    if EXEMPT.iter().any(|exempt| path.starts_with(exempt)) {
        return Vec::new();
    }
    let has_gate = text.contains("target_os = \"linux\"");
    let mut is_test = path.split('/').any(|part| part == "tests" || part == "tests.rs");
    let mut violations = Vec::new();
    for (line, number) in text.lines().zip(1..) {
        is_test |= line == "mod tests {";
        let is_allowed = line.trim_start().starts_with("//") || (is_test && has_gate);
        for pattern in NOT_PORTABLE.iter().filter(|pattern| !is_allowed && line.contains(**pattern)) {
            violations.push(format!("{path}:{number}: `{pattern}` is not portable; use src/host/platform/"));
        }
    }
    violations
}

#[test]
fn platform_calls_stay_in_the_platform_module() {
    let violations = files(&["rs"]).into_iter().flat_map(|path| platform_calls(&path, &read(&path)));
    assert_no_violations(&violations.collect::<Vec<_>>());
    let gated = "#[cfg(target_os = \"linux\")]\nfn f() { read(\"/proc/stat\"); }";
    for bad in ["use procfs::Current;", "fn f() { read(\"/proc/stat\"); }", gated] {
        assert!(!platform_calls("src/cli/lib.rs", bad).is_empty(), "{bad}");
        assert_no_violations(&platform_calls("src/host/platform/linux.rs", bad));
    }
    assert_eq!(platform_calls("tests/a.rs", "use procfs::Current;").len(), 1);
    assert_no_violations(&platform_calls("src/a.rs", &format!("// Uses preadv2.\nmod tests {{\n{gated}\n}}")));
}
