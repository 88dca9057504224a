//! Runs the shell examples of a guide.

use std::process::Command;

/// Runs the `sh` blocks of `guide` as one script in a temporary directory, with `dunlin` on the path and `$url` set.
/// Asserts that the script prints exactly what its `# prints` comments say, in which ", " separates lines. Returns the
/// number of lines.
pub(crate) fn run_examples(guide: &str, url: &str) -> usize {
    let script: String = guide.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
    let printed = script.lines().filter_map(|line| Some(line.split_once("# prints ")?.1));
    let expected: Vec<&str> = printed.flat_map(|lines| lines.split(", ")).collect();
    let binaries = std::path::Path::new(env!("CARGO_BIN_EXE_dunlin")).parent().unwrap().display();
    let (directory, path) = (tempfile::tempdir().unwrap(), format!("{binaries}:{}", std::env::var("PATH").unwrap()));
    let mut shell = Command::new("sh");
    shell.args(["-euc", &script]).current_dir(&directory).env("XDG_STATE_HOME", directory.path());
    let output = shell.envs([("url", url), ("DUNLIN_URL", url), ("PATH", &path), ("no_proxy", "*")]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(!expected.is_empty());
    assert_eq!(String::from_utf8(output.stdout).unwrap().lines().collect::<Vec<_>>(), expected);
    expected.len()
}
