//! Format compatibility: every checked-in golden data directory must open with its expected contents.

use dunlin_sim::crash::golden::{EXPECTED, formats, make, read};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

/// Size limit for all golden directories together.
const MAX_BYTES: usize = 256 << 10;

/// Instructions for a format change. Existing golden directories must never be rewritten.
const NEXT: &str =
    "the store format has changed; add a golden directory with `chaos golden --dir tests/golden/store-vN`";

/// Returns the files and expected contents of each golden directory, by name.
fn golden() -> BTreeMap<String, (BTreeMap<String, Vec<u8>>, String)> {
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden");
    let directories = fs::read_dir(root).unwrap().map(|entry| entry.unwrap()).filter(|entry| {
        entry.file_type().unwrap().is_dir() && entry.file_name().to_string_lossy().starts_with("store-")
    });
    let load = |path: PathBuf| {
        let files = fs::read_dir(path).unwrap().map(|entry| entry.unwrap());
        let mut files: BTreeMap<String, Vec<u8>> =
            files.map(|file| (file.file_name().into_string().unwrap(), fs::read(file.path()).unwrap())).collect();
        let expected = String::from_utf8(files.remove(EXPECTED).unwrap()).unwrap();
        (files, expected)
    };
    directories.map(|entry| (entry.file_name().into_string().unwrap(), load(entry.path()))).collect()
}

#[test]
fn golden_directories_have_their_expected_contents() {
    let golden = golden();
    assert!(!golden.is_empty(), "no golden directory was found");
    for (name, (files, expected)) in &golden {
        assert_eq!(&read(files).unwrap(), expected, "{name}");
        assert!(expected.starts_with("actor 0000000000000007, SameActor, found ["), "{name}: {expected}");
        assert!(expected.contains("partition 0: complete") && expected.contains(" bytes, xxh3 "), "{name}");
    }
    let bytes: usize = golden.values().flat_map(|(files, _)| files.values()).map(Vec::len).sum();
    assert!(bytes < MAX_BYTES, "{bytes} bytes");
}

#[test]
fn current_format_has_a_golden_directory() {
    let (files, _) = make();
    let kinds: BTreeSet<String> = formats(&files).into_iter().map(|(kind, _)| kind).collect();
    assert_eq!(kinds, ["checkpoint", "frame", "keys", "manifest", "segment"].map(str::to_owned).into());
    let known = golden().values().any(|(golden, _)| formats(golden) == formats(&files));
    assert!(known, "{NEXT}: {:?}", formats(&files));
}

#[test]
fn oldest_supported_format_has_a_golden_directory() {
    let oldest = golden().values().any(|(files, _)| formats(files).contains(&("manifest".to_owned(), 2)));
    assert!(oldest, "no golden directory has manifest format 2");
}

#[test]
fn changed_golden_directory_is_detected() {
    let (mut files, expected) = make();
    assert_eq!(read(&files).unwrap(), expected);
    files.retain(|name, _| !name.starts_with("checkpoint-"));
    assert_ne!(read(&files).unwrap(), expected);
}
