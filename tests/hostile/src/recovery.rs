//! Data directories that were damaged behind the store's back.

use super::Target;
use dunlin::base::Random;
use dunlin::store::{Disk, FileName};
use dunlin_sim::SimDisk;
use dunlin_sim::crash::{CorruptRange, EncryptionMode, ShutdownKind, WrittenStore};
use dunlin_sim::disk::SECTOR_BYTES;
use std::cell::LazyCell;

/// One piece of damage: its kind, the file, where in it in parts of 65,536, how much.
const CORRUPTION_BYTES: usize = 6;

/// Kinds of damage.
const KINDS: u8 = 6;

/// The kind that leaves a sector the disk cannot read.
const UNREADABLE: u8 = 3;

/// Pieces of damage that are inflicted: with more of them nothing need be left.
const MAX_CORRUPTIONS: usize = 4;

/// Longest stretch that is zeroed, or overwritten with what lies elsewhere: a block of a disk.
const BLOCK_BYTES: usize = 4096;

thread_local! {
    /// One that crashed and one that was closed, plain and encrypted.
    static WRITTEN: LazyCell<Vec<WrittenStore>> = const { LazyCell::new(written) };
}

/// What is read is what was written last, for each key whose record was not hit; for the others it is an older state of theirs,
/// or nothing. So it is in the second opening, too.
pub const RECOVERY: Target = Target { name: "recovery", check: judge, seeds };

fn written() -> Vec<WrittenStore> {
    let ways = EncryptionMode::ALL
        .into_iter()
        .flat_map(|secrecy| [(ShutdownKind::Crash, secrecy), (ShutdownKind::Close, secrecy)]);
    (1..)
        .zip(ways)
        .map(|(seed, (leaving, secrecy))| WrittenStore::new(&mut Random::from_seed(seed), leaving, secrecy))
        .collect()
}

fn judge(bytes: &[u8]) {
    let Some((which, damage)) = bytes.split_first() else { return };
    WRITTEN.with(|written| {
        let written = &written[usize::from(*which) % written.len()];
        let disk = written.disk();
        let (damage, _) = damage.as_chunks::<CORRUPTION_BYTES>();
        let hits: Vec<CorruptRange> =
            damage.iter().take(MAX_CORRUPTIONS).filter_map(|damage| corrupt(&disk, *damage)).collect();
        let is_unreadable = damage.iter().take(MAX_CORRUPTIONS).any(|damage| damage[0] % KINDS == UNREADABLE);
        match written.check(disk, &hits) {
            // A node does not guess what it cannot read: its operator has a disk to replace, or keys to put back.
            Err(what) if is_unreadable && what.contains("input/output error") => {}
            Err(what) if hits.iter().any(|hit| hit.file == "keys") && what.contains("the file `keys`") => {}
            Err(what) => panic!("after {hits:?}: {what}"),
            Ok(_) => {}
        }
    });
}

/// Damages a file; what of it is hit, if there is anything.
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
            // A misdirected block.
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

/// Each kind of damage to each store, and none.
fn seeds() -> Vec<(String, Vec<u8>)> {
    let kinds = ["flip", "zeros", "misdirected", "unreadable", "cut", "lost"];
    let one = |(kind, name): (usize, &&str)| (name.to_string(), vec![kind as u8, kind as u8, 3, 0, 100, 5, 0]);
    let both = ("two".to_owned(), vec![1, 0, 2, 0, 80, 1, 0, 5, 0, 0, 0, 0, 0]);
    kinds.iter().enumerate().map(one).chain([("none".to_owned(), vec![2]), both]).collect()
}
