//! Runs the shell examples of the guide against `dunlin dev`.

use crate::support::dev_cluster::Cluster;
use std::process::Command;

const GUIDE: &str = include_str!("../../../docs/guide/watch.md");

#[test]
fn examples_print_what_the_guide_says() {
    let blocks = GUIDE.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    let script: String = blocks.collect();
    let expected: Vec<&str> = script.lines().filter_map(|line| Some(line.split_once("# prints ")?.1)).collect();
    // The generous timeout keeps a busy machine from failing the test.
    let cluster = Cluster::start(1, |dev| {
        dev.env("DUNLIN_DEFAULTS_TIMEOUT", "60s");
    });
    let (mut shell, directory) = (Command::new("sh"), tempfile::tempdir().unwrap());
    shell.args(["-euc", &script]).current_dir(directory.path()).env("url", &cluster.urls[0]).env("no_proxy", "*");
    let output = shell.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(expected.len() >= 4);
    assert_eq!(String::from_utf8(output.stdout).unwrap().lines().collect::<Vec<_>>(), expected);
}
