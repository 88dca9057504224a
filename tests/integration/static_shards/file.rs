//! `dunlin cluster init --sharding` with valid and invalid files.

use crate::support::process::dunlin;
use std::fs;
use std::path::Path;

const FILE: &str = r#"[[shard]]
name = "a"
idx = 0
address = "127.0.0.1:8080"
replicas = ["127.0.0.1:8081"]

[[shard]]
name = "b"
idx = 1
address = "127.0.0.1:8082"
replicas = ["127.0.0.1:60000"]
"#;

/// Returns the exit status and standard error.
fn init(directory: &Path, text: &str) -> (Option<i32>, String) {
    fs::write(directory.join("s.toml"), text).unwrap();
    let arguments = ["cluster", "init", "--sharding", "s.toml", "--partitions", "8", "--dir", "out"];
    let output = dunlin().args(arguments).current_dir(directory).output().unwrap();
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn invalid_file_is_refused_with_its_line() {
    let directory = tempfile::tempdir().unwrap();
    for (old, new, message) in [
        ("\"b\"", "\"a\"", "s.toml:8: duplicate name \"a\", first used on line 2"),
        ("idx = 1", "idx = 0", "s.toml:9: duplicate idx 0, first used on line 3"),
        ("127.0.0.1:60000", "localhost:8080", "s.toml:11: duplicate address 127.0.0.1:8080, first used on line 4"),
        ("\"127.0.0.1:60000\"", "", "s.toml:11: shard \"b\" has 1 node(s), but shard \"a\" has 2"),
        ("127.0.0.1:60000", "127.0.0.1:18080", "s.toml:11: 127.0.0.1:18080 is used by both node1 and node4"),
        ("127.0.0.1:8082", "localhost:18081", "s.toml:10: localhost:18081 is used by both node2 and node3"),
        ("127.0.0.1:8082", "8082", "s.toml:10: \"8082\" is not host:port"),
        ("idx = 1", "index = 1", "s.toml:9: unknown field `index`"),
        ("idx = 1", "idx = -1", "s.toml:9: "),
        ("\"b\"", "\"\"", "s.toml:8: invalid shard name"),
        (FILE, "", "s.toml:1: the file has no [[shard]] table"),
    ] {
        let (status, errors) = init(directory.path(), &FILE.replace(old, new));
        assert!(status == Some(2) && errors.contains(message), "{message}: {status:?}: {errors}");
        assert!(!directory.path().join("out").exists());
    }
}

#[test]
fn nodes_listen_at_the_addresses_of_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let (status, errors) = init(directory.path(), FILE);
    assert!(status == Some(0) && errors.contains("but no strong keys"), "{errors}");
    let settings = fs::read_to_string(directory.path().join("out/node4/node.toml")).unwrap();
    for line in ["http_address = \"127.0.0.1:60000\"", "address = \"127.0.0.1:50000\"", "replicas = 2"] {
        assert!(settings.lines().any(|found| found == line), "{line}: {settings}");
    }
}
