//! Runs every fuzz target on its stored inputs and on random mutations of its seeds. Needs neither nightly Rust nor a
//! fuzzer.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests may panic")]

use hostile::{TARGETS, Target};
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::{Config, TestRunner};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// The command that regenerates the seed files.
const BLESS: &str = "DUNLIN_BLESS=1 cargo test -p hostile --test inputs seed_files";

/// Returns a target's directory under `seeds/` or `regressions/`. The latter holds inputs that once exposed a bug.
fn folder(kind: &str, target: &Target) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(kind).join(target.name)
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
        let places = bytes.len() + 1;
        let place = |at: &Index| at.index(places);
        match self {
            Change::Byte(at, byte) => bytes.iter_mut().skip(place(at)).take(1).for_each(|old| *old = *byte),
            Change::Bit(at, bit) => bytes.iter_mut().skip(place(at)).take(1).for_each(|old| *old ^= 1 << (bit % 8)),
            Change::Number(at, number) => {
                let at = place(at);
                bytes.iter_mut().skip(at).zip(number.to_be_bytes()).for_each(|(old, new)| *old = new);
            }
            Change::Insert(at, new) => drop(bytes.splice(place(at)..place(at), new.iter().copied())),
            Change::Remove(at, length) => drop(bytes.drain(place(at)..bytes.len().min(place(at) + length))),
            Change::Repeat(at, length) => bytes.extend_from_within(place(at)..bytes.len().min(place(at) + length)),
            Change::Cut(at) => bytes.truncate(place(at)),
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

/// Runs a target on all its stored inputs, then on `cases` mutated seeds.
fn holds(target: &Target, cases: u32) {
    let name = target.name;
    let (seeds, regressions) = (files(&folder("seeds", target)), files(&folder("regressions", target)));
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
    holds(&hostile::FRAMES, 1000);
}

#[test]
fn gossip_target_passes() {
    holds(&hostile::GOSSIP, 300);
}

#[test]
fn http_target_passes() {
    holds(&hostile::HTTP, 500);
}

#[test]
fn key_path_target_passes() {
    holds(&hostile::KEY_PATH, 500);
}

#[test]
fn layouts_target_passes() {
    holds(&hostile::LAYOUTS, 500);
}

#[test]
fn peer_target_passes() {
    holds(&hostile::PEER, 500);
}

#[test]
fn policies_target_passes() {
    holds(&hostile::POLICIES, 1000);
}

#[test]
fn records_target_passes() {
    holds(&hostile::RECORDS, 200);
}

#[test]
fn recovery_target_passes() {
    holds(&hostile::RECOVERY, 200);
}

#[test]
fn requests_target_passes() {
    holds(&hostile::REQUESTS, 500);
}

#[test]
fn settings_target_passes() {
    holds(&hostile::SETTINGS, 500);
}

#[test]
fn token_target_passes() {
    holds(&hostile::TOKEN, 1000);
}

#[test]
fn values_target_passes() {
    holds(&hostile::VALUES, 1000);
}

/// After a format change, regenerate the files with [`BLESS`].
#[test]
fn seed_files_are_up_to_date() {
    for target in TARGETS {
        let (folder, made) = (folder("seeds", target), (target.seeds)());
        if std::env::var_os("DUNLIN_BLESS").is_some() {
            if folder.exists() {
                fs::remove_dir_all(&folder).unwrap();
            }
            fs::create_dir_all(&folder).unwrap();
            made.iter().for_each(|(name, bytes)| fs::write(folder.join(name), bytes).unwrap());
        }
        let kept = files(&folder);
        let differs = made.iter().find(|(name, bytes)| kept.get(name) != Some(bytes)).map(|(name, _)| name);
        assert!(
            differs.is_none() && kept.len() == made.len(),
            "{}: stale seed {differs:?}; regenerate with: {BLESS}",
            target.name
        );
    }
}
