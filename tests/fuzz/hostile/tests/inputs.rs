//! Runs every fuzz target on its seeds, its regressions and random mutations of its seeds. Needs neither nightly Rust
//! nor a fuzzer.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests may panic")]

use bytes::BufMut;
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

/// Pins the wire encoding. Each golden file is the body of one frame.
#[test]
fn messages_encode_to_and_decode_from_the_golden_frames() {
    const REMEDY: &str = "if the change is intended, raise the protocol version and rerun with DUNLIN_BLESS=1";
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../golden/frames");
    let messages = hostile::messages();
    for (number, message) in messages.iter().enumerate() {
        let path = folder.join(format!("message-{number:02}"));
        let encoded = Encoder::default().encode(message, usize::MAX).unwrap();
        if std::env::var_os("DUNLIN_BLESS").is_some() {
            fs::write(&path, &encoded[size_of::<u32>()..]).unwrap();
        }
        let body = fs::read(&path).expect(REMEDY);
        let golden = [&(body.len() as u32).to_le_bytes(), &body[..]].concat();
        assert_eq!(encoded, golden, "{message:?}: {REMEDY}");
        let mut decoder = Decoder::new(golden.len());
        decoder.read_buffer().put_slice(&golden);
        assert_eq!(&decoder.next_message().unwrap().unwrap().0, message);
    }
    assert_eq!(files(&folder).len(), messages.len(), "a golden frame has no message");
}

/// The seeds of these targets are encoded by Dunlin, so their checksums reveal an accidental format change.
#[test]
fn encodings_of_the_seeds_are_unchanged() {
    let checksums = [
        (hostile::GOSSIP, 0x22e6_fce2),
        (hostile::LAYOUTS, 0x271b_37e3),
        (hostile::POLICIES, 0x33ce_b767),
        (hostile::RECORDS, 0xfe76_62f6),
        (hostile::TOKEN, 0x6858_cb98),
        (hostile::VALUES, 0xe244_0a8e),
    ];
    for (target, expected) in checksums {
        let bytes: Vec<u8> = BTreeMap::from_iter((target.seeds)()).into_values().flatten().collect();
        let checksum = crc32c::crc32c(&bytes);
        assert_eq!(checksum, expected, "{}: if the change is intended, expect {checksum:#x}", target.name);
    }
}
