//! Format compatibility: every checked-in golden data directory must open with its expected contents.

use dunlin_model::base::VersionRange;
use dunlin_sim::crash::golden::{EXPECTED, formats, make, read};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

/// Returns the files and the expected contents of the store in a golden directory.
fn golden(directory: &str) -> (BTreeMap<String, Vec<u8>>, String) {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(format!("../../tests/golden/{directory}/store"));
    let files = fs::read_dir(path).expect("run `chaos golden --dir tests/golden/vN/store`").map(|entry| entry.unwrap());
    let mut files: BTreeMap<String, Vec<u8>> =
        files.map(|file| (file.file_name().into_string().unwrap(), fs::read(file.path()).unwrap())).collect();
    let expected = String::from_utf8(files.remove(EXPECTED).unwrap()).unwrap();
    (files, expected)
}

#[test]
fn store_of_every_earlier_version_opens_with_all_keys_clocks_and_hints() {
    for directory in
        (3..=VersionRange::SUPPORTED.newest.0).map(|version| format!("v{version}")).chain(["upgraded".into()])
    {
        let (files, expected) = golden(&directory);
        assert_eq!(read(&files).unwrap(), expected, "{directory}");
        assert!(expected.starts_with("actor 0000000000000007, SameActor, found ["), "{directory}: {expected}");
        assert!(expected.contains("partition 0: complete") && expected.contains(" bytes, xxh3 "), "{directory}");
    }
}

#[test]
fn store_writes_the_formats_of_its_cluster_version() {
    for version in VersionRange::SUPPORTED.iter() {
        let written = formats(&make(version).0);
        let kinds: BTreeSet<&str> = written.iter().map(|(kind, _)| kind.as_str()).collect();
        assert_eq!(kinds, ["checkpoint", "frame", "keys", "manifest", "segment"].into());
        assert_eq!(written, formats(&golden(&format!("v{version}")).0), "see \"Changing a format\" in CONTRIBUTING.md");
    }
}

#[test]
fn changed_golden_directory_is_detected() {
    let (mut files, expected) = make(VersionRange::SUPPORTED.newest);
    assert_eq!(read(&files).unwrap(), expected);
    files.retain(|name, _| !name.starts_with("checkpoint-"));
    assert_ne!(read(&files).unwrap(), expected);
}
