//! Runs the shell examples of the guide against `dunlin dev`.

use crate::support::dev_cluster::Cluster;
use std::path::Path;
use std::process::Command;

const GUIDE: &str = include_str!("../../../docs/guide/find.md");

#[test]
fn examples_print_what_the_guide_says() {
    let script: String = GUIDE.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
    let printed = script.lines().filter_map(|line| Some(line.split_once("# prints ")?.1));
    let expected: Vec<&str> = printed.flat_map(|lines| lines.split(", ")).collect();
    // The generous timeout keeps a busy machine from failing the test.
    let cluster = Cluster::start_with_strong_namespace(1, |dev| {
        dev.env("DUNLIN_DEFAULTS_TIMEOUT", "60s");
    });
    let binaries = Path::new(env!("CARGO_BIN_EXE_dunlin")).parent().unwrap();
    let mut shell = Command::new("sh");
    shell.env("PATH", format!("{}:{}", binaries.display(), std::env::var("PATH").unwrap()));
    let output =
        shell.args(["-euc", &script]).env("DUNLIN_URL", &cluster.urls[0]).env("no_proxy", "*").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(expected.len() > 15);
    assert_eq!(String::from_utf8(output.stdout).unwrap().lines().collect::<Vec<_>>(), expected);
}
