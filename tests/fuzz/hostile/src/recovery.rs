//! Fuzz target for recovery from a corrupted data directory.

use super::Target;
use dunlin_model::base::Random;
use dunlin_sim::SimDisk;
use dunlin_sim::crash::{CorruptRange, EncryptionMode, ShutdownKind, WrittenStore};
use dunlin_sim::disk::SECTOR_BYTES;
use dunlin_store::{Disk, FileName};
use std::cell::LazyCell;

/// Input bytes per corruption: kind (1), file (1), offset in 65,536ths of the file (2) and length (2).
const CORRUPTION_BYTES: usize = 6;

/// Number of kinds of corruption.
const KINDS: u8 = 6;

/// The kind that makes a sector unreadable.
const UNREADABLE: u8 = 3;

/// Maximum number of corruptions per input. More could destroy the entire store.
const MAX_CORRUPTIONS: usize = 4;

/// Longest range that is zeroed or overwritten: one disk block.
const BLOCK_BYTES: usize = 4096;

thread_local! {
    /// Sample stores: crashed and cleanly closed, each with and without encryption.
    static WRITTEN: LazyCell<Vec<WrittenStore>> = const { LazyCell::new(written) };
}

/// Checks that every key with an intact record has its latest state after recovery, and that any other key has an older
/// state or none. The same must hold after a second open.
pub const RECOVERY: Target = Target { name: "recovery", check, seeds };

fn written() -> Vec<WrittenStore> {
    let ways = EncryptionMode::ALL
        .into_iter()
        .flat_map(|encryption| [(ShutdownKind::Crash, encryption), (ShutdownKind::Close, encryption)]);
    (1..)
        .zip(ways)
        .map(|(seed, (leaving, encryption))| WrittenStore::new(&mut Random::from_seed(seed), leaving, encryption))
        .collect()
}

fn check(bytes: &[u8]) {
    let Some((which, corruption)) = bytes.split_first() else { return };
    WRITTEN.with(|written| {
        let written = &written[usize::from(*which) % written.len()];
        let disk = written.disk();
        let (corruption, _) = corruption.as_chunks::<CORRUPTION_BYTES>();
        let hits: Vec<CorruptRange> =
            corruption.iter().take(MAX_CORRUPTIONS).filter_map(|corruption| corrupt(&disk, *corruption)).collect();
        let is_unreadable =
            corruption.iter().take(MAX_CORRUPTIONS).any(|corruption| corruption[0] % KINDS == UNREADABLE);
        match written.check(disk, &hits) {
            // Refusing to open is correct here: the operator must replace the disk or restore the key file.
            Err(what) if is_unreadable && what.contains("input/output error") => {}
            Err(what) if hits.iter().any(|hit| hit.file == "keys") && what.contains("the file `keys`") => {}
            Err(what) => panic!("after {hits:?}: {what}"),
            Ok(_) => {}
        }
    });
}

/// Corrupts one file and returns the affected range, or `None` if nothing was changed.
fn corrupt(disk: &SimDisk, [kind, file, low, high, much, more]: [u8; CORRUPTION_BYTES]) -> Option<CorruptRange> {
    let names = disk.file_names();
    let name = names.get(usize::from(file) % names.len().max(1))?.clone();
    let bytes = disk.contents(&name)?;
    let at = bytes.len() * usize::from(u16::from_le_bytes([low, high])) / (1 << 16);
    let amount = usize::from(u16::from_le_bytes([much, more]));
    let end = bytes.len().min(at + amount % BLOCK_BYTES + 1);
    let hit = match kind % KINDS {
        0 => disk.flip_bit(&name, at, much % 8).then_some(at..at + 1),
        1 => disk.overwrite(&name, at, &vec![0; end - at]).then_some(at..end),
        2 => {
            // A misdirected write: a block from another file.
            let other = disk.contents(&names[usize::from(much) % names.len()])?;
            let block = other.get(..BLOCK_BYTES.min(other.len()).min(bytes.len() - at))?;
            disk.overwrite(&name, at, block).then_some(at..at + block.len())
        }
        UNREADABLE => {
            disk.make_unreadable(&name, at);
            let sector = at - at % SECTOR_BYTES;
            Some(sector..sector + SECTOR_BYTES)
        }
        4 => {
            let file = disk.open(&FileName(name.clone())).ok()?;
            disk.allocate(&file, at as u64).ok()?;
            disk.sync(&file).ok()?;
            Some(at..bytes.len())
        }
        _ => {
            disk.lose_file(&name);
            Some(0..bytes.len())
        }
    };
    hit.filter(|hit| !hit.is_empty()).map(|bytes| CorruptRange { file: name, bytes })
}

/// Returns one input for each kind of corruption, one without corruption and one with two.
fn seeds() -> Vec<(String, Vec<u8>)> {
    let kinds = ["flip", "zeros", "misdirected", "unreadable", "cut", "lost"];
    let one = |(kind, name): (usize, &&str)| (name.to_string(), vec![kind as u8, kind as u8, 3, 0, 100, 5, 0]);
    let both = ("two".to_owned(), vec![1, 0, 2, 0, 80, 1, 0, 5, 0, 0, 0, 0, 0]);
    kinds.iter().enumerate().map(one).chain([("none".to_owned(), vec![2]), both]).collect()
}
