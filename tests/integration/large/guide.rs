//! Runs the shell examples of the guide against `dunlin dev`.

use crate::support::dev_cluster::Cluster;
use std::process::Command;

const GUIDE: &str = include_str!("../../../docs/guide/large-values.md");

#[test]
fn examples_print_what_the_guide_says() {
    let script: String = GUIDE.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
    let expected: Vec<&str> = script.lines().filter_map(|line| Some(line.split_once("# prints ")?.1)).collect();
    // The generous timeout keeps a busy machine from failing the test.
    let cluster = Cluster::start(1, |dev| {
        dev.env("DUNLIN_DEFAULTS_TIMEOUT", "60s");
    });
    let (directory, binary) = (tempfile::tempdir().unwrap(), env!("CARGO_BIN_EXE_dunlin"));
    let mut shell = Command::new("sh");
    shell.args(["-euc", &format!("dunlin() {{ '{binary}' \"$@\"; }}\n{script}")]).current_dir(directory.path());
    let output =
        shell.envs(["url", "DUNLIN_URL"].map(|name| (name, &cluster.urls[0]))).env("no_proxy", "*").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(expected.len() > 5);
    assert_eq!(String::from_utf8(output.stdout).unwrap().lines().collect::<Vec<_>>(), expected);
}
