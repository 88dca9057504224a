//! Runs every fuzz target on its seeds, its regressions and random mutations of its seeds. Needs neither nightly Rust
//! nor a fuzzer.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests may panic")]

use bytes::BufMut;
use dunlin_model::base::{ClusterVersion, VersionRange};
use dunlin_runtime::transport::{Decoder, Encoder};
use hostile::Target;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::{Config, TestRunner};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// Returns the saved inputs that once exposed a bug in a target, by file name.
fn regressions(target: &Target) -> BTreeMap<String, Vec<u8>> {
    files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("regressions").join(target.name))
}

fn files(folder: &Path) -> BTreeMap<String, Vec<u8>> {
    let entries = fs::read_dir(folder).into_iter().flatten().map(|entry| entry.unwrap().path());
    entries.map(|path| (path.file_name().unwrap().to_str().unwrap().to_owned(), fs::read(&path).unwrap())).collect()
}

/// A mutation of an input.
#[derive(Debug, Clone)]
enum Change {
    Byte(Index, u8),
    Bit(Index, u8),
    Number(Index, u64),
    Insert(Index, Vec<u8>),
    Remove(Index, usize),
    Repeat(Index, usize),
    Cut(Index),
}

impl Change {
    fn apply(&self, bytes: &mut Vec<u8>) {
        let offsets = bytes.len() + 1;
        let offset = |at: &Index| at.index(offsets);
        match self {
            Change::Byte(at, byte) => bytes.iter_mut().skip(offset(at)).take(1).for_each(|old| *old = *byte),
            Change::Bit(at, bit) => bytes.iter_mut().skip(offset(at)).take(1).for_each(|old| *old ^= 1 << (bit % 8)),
            Change::Number(at, number) => {
                let at = offset(at);
                bytes.iter_mut().skip(at).zip(number.to_be_bytes()).for_each(|(old, new)| *old = new);
            }
            Change::Insert(at, new) => drop(bytes.splice(offset(at)..offset(at), new.iter().copied())),
            Change::Remove(at, length) => drop(bytes.drain(offset(at)..bytes.len().min(offset(at) + length))),
            Change::Repeat(at, length) => bytes.extend_from_within(offset(at)..bytes.len().min(offset(at) + length)),
            Change::Cut(at) => bytes.truncate(offset(at)),
        }
    }
}

fn change() -> impl Strategy<Value = Change> {
    let number = prop_oneof![Just(u64::MAX), Just(0), any::<u64>(), (0..64u32).prop_map(|shift| 1 << shift)];
    prop_oneof![
        (any::<Index>(), any::<u8>()).prop_map(|(at, byte)| Change::Byte(at, byte)),
        (any::<Index>(), any::<u8>()).prop_map(|(at, bit)| Change::Bit(at, bit)),
        (any::<Index>(), number).prop_map(|(at, number)| Change::Number(at, number)),
        (any::<Index>(), prop::collection::vec(any::<u8>(), 1..9)).prop_map(|(at, new)| Change::Insert(at, new)),
        (any::<Index>(), 1..40usize).prop_map(|(at, length)| Change::Remove(at, length)),
        (any::<Index>(), 1..40usize).prop_map(|(at, length)| Change::Repeat(at, length)),
        any::<Index>().prop_map(Change::Cut),
    ]
}

/// Runs a target on its seeds and regressions, then on `cases` mutated seeds.
fn assert_passes(target: &Target, cases: u32) {
    let name = target.name;
    let (seeds, regressions) = (BTreeMap::from_iter((target.seeds)()), regressions(target));
    for (input, bytes) in seeds.iter().chain(&regressions) {
        println!("{name}/{input}");
        (target.check)(bytes);
    }
    let seeds: Vec<Vec<u8>> = seeds.into_values().collect();
    let inputs =
        (prop::sample::select(seeds), prop::collection::vec(change(), 1..6)).prop_map(|(mut bytes, changes)| {
            changes.iter().for_each(|change| change.apply(&mut bytes));
            bytes
        });
    let mut runner = TestRunner::new(Config { failure_persistence: None, ..Config::with_cases(cases) });
    runner
        .run(&inputs, |bytes| {
            (target.check)(&bytes);
            Ok(())
        })
        .unwrap_or_else(|broken| panic!("{name}: {broken}"));
}

#[test]
fn frames_target_passes() {
    assert_passes(&hostile::FRAMES, 1000);
}

#[test]
fn gossip_target_passes() {
    assert_passes(&hostile::GOSSIP, 300);
}

#[test]
fn http_target_passes() {
    assert_passes(&hostile::HTTP, 500);
}

#[test]
fn key_path_target_passes() {
    assert_passes(&hostile::KEY_PATH, 500);
}

#[test]
fn layouts_target_passes() {
    assert_passes(&hostile::LAYOUTS, 500);
}

#[test]
fn peer_target_passes() {
    assert_passes(&hostile::PEER, 500);
}

#[test]
fn policies_target_passes() {
    assert_passes(&hostile::POLICIES, 1000);
}

#[test]
fn records_target_passes() {
    assert_passes(&hostile::RECORDS, 200);
}

#[test]
fn recovery_target_passes() {
    assert_passes(&hostile::RECOVERY, 200);
}

#[test]
fn requests_target_passes() {
    assert_passes(&hostile::REQUESTS, 500);
}

#[test]
fn scoped_token_target_passes() {
    assert_passes(&hostile::SCOPED_TOKEN, 200);
}

#[test]
fn settings_target_passes() {
    assert_passes(&hostile::SETTINGS, 500);
}

#[test]
fn token_target_passes() {
    assert_passes(&hostile::TOKEN, 1000);
}

#[test]
fn values_target_passes() {
    assert_passes(&hostile::VALUES, 1000);
}

/// The files of cluster version 5 have these messages, which nodes sent only under version 4.
const RETIRED_MESSAGES: [&str; 3] = ["PermitRequest", "PermitGrant", "ConsentPrefetch"];

/// Compares encodings with `tests/golden/vN/NAME.txt`. `DUNLIN_BLESS=1` creates a missing file, but never changes one.
fn assert_golden(version: ClusterVersion, name: &str, encodings: impl IntoIterator<Item = (String, Vec<u8>)>) {
    const REMEDY: &str = "see \"Changing a format\" in CONTRIBUTING.md";
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../golden/v{version}/{name}.txt"));
    let text: String =
        encodings.into_iter().map(|(name, bytes)| format!("{name} {}\n", bytes.escape_ascii())).collect();
    if std::env::var_os("DUNLIN_BLESS").is_some() && !path.exists() {
        fs::write(&path, &text).unwrap();
    }
    let golden = fs::read_to_string(&path).expect(REMEDY);
    let pinned = golden.split('\n').filter(|line| !RETIRED_MESSAGES.iter().any(|message| line.contains(message)));
    // The labels are positions, which a retired message shifts.
    let bytes = |line: &str| line.split_once(' ').map(|(_, bytes)| bytes.to_owned());
    for (found, expected) in text.split('\n').zip(pinned) {
        assert_eq!(bytes(found), bytes(expected), "{name} of cluster version {version}: {REMEDY}");
    }
}

#[test]
fn messages_and_records_of_every_version_match_their_golden_files() {
    for version in VersionRange::SUPPORTED.iter() {
        let frame = |(number, message)| {
            let frame = Encoder::default().encode(&message, usize::MAX).unwrap();
            let mut decoder = Decoder::new(frame.len());
            decoder.read_buffer().put_slice(&frame);
            assert_eq!(decoder.next_message().unwrap().unwrap().0, message);
            (format!("message-{number:02}"), frame.to_vec())
        };
        assert_golden(version, "frames", hostile::messages().into_iter().enumerate().map(frame));
        assert_golden(version, "watches", hostile::watch_messages().into_iter().enumerate().map(frame));
        assert_golden(version, "counters", hostile::counter_messages().into_iter().enumerate().map(frame));
        assert_golden(version, "quotas", hostile::quota_messages().into_iter().enumerate().map(frame));
        assert_golden(version, "pages", hostile::page_messages().into_iter().enumerate().map(frame));
        assert_golden(version, "patches", hostile::patch_messages().into_iter().enumerate().map(frame));
        assert_golden(version, "records", hostile::segments(version));
        assert_golden(version, "metadata", hostile::metadata_messages().into_iter().enumerate().map(frame));
        assert_golden(version, "history", hostile::history_messages().into_iter().enumerate().map(frame));
        assert_golden(version, "updates", hostile::update_messages().into_iter().enumerate().map(frame));
        if version >= ClusterVersion::V6 {
            assert_golden(version, "added-fields", hostile::version_6_messages().into_iter().enumerate().map(frame));
        }
    }
}

#[test]
fn formats_that_all_versions_share_match_their_golden_files() {
    for target in [hostile::GOSSIP, hostile::LAYOUTS, hostile::POLICIES, hostile::TOKEN, hostile::VALUES] {
        assert_golden(VersionRange::SUPPORTED.oldest, target.name, (target.seeds)());
    }
}
