//! Unsynced changes of the simulated disk, and the effect of a crash on them.

use dunlin_model::base::Random;
use std::collections::BTreeMap;

/// The unit of atomic writes in bytes. A crash keeps or loses each sector as a whole.
pub const SECTOR_BYTES: usize = 512;

/// The effect of a crash on one unsynced change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashOutcome {
    /// The change is lost.
    Dropped,
    /// The change is kept.
    Kept,
    /// The seed selects the sectors that are kept. Changes of names and lengths are kept or lost as a whole.
    Torn(u64),
}

/// A change of a file's contents.
#[derive(Debug, Clone)]
pub(super) enum DataChange {
    Length(usize),
    Bytes(usize, Vec<u8>),
}

/// A change of the directory.
#[derive(Debug, Clone)]
pub(super) enum NameChange {
    Link(String, u64),
    Unlink(String),
    Rename(String, String, u64),
}

impl DataChange {
    pub(super) fn apply(&self, bytes: &mut Vec<u8>) {
        match self {
            DataChange::Length(length) => bytes.resize((*length).max(bytes.len()), 0),
            DataChange::Bytes(offset, new) if *offset == bytes.len() => bytes.extend_from_slice(new),
            DataChange::Bytes(offset, new) => {
                let end = offset + new.len();
                bytes.resize(end.max(bytes.len()), 0);
                bytes.get_mut(*offset..end).unwrap_or_default().copy_from_slice(new);
            }
        }
    }

    pub(super) fn apply_after_crash(&self, bytes: &mut Vec<u8>, outcome: CrashOutcome) {
        match (self, outcome) {
            (DataChange::Bytes(offset, new), CrashOutcome::Torn(seed)) => {
                let mut random = Random::from_seed(seed);
                let mut at = *offset;
                let end = offset + new.len();
                while at < end {
                    let stop = ((at / SECTOR_BYTES + 1) * SECTOR_BYTES).min(end);
                    let piece = new.get(at - offset..stop - offset).unwrap_or_default();
                    if random.chance(0.5) {
                        DataChange::Bytes(at, piece.to_vec()).apply(bytes);
                    }
                    at = stop;
                }
            }
            (_, outcome) if survives(outcome) => self.apply(bytes),
            _ => {}
        }
    }
}

impl NameChange {
    pub(super) fn apply(self, names: &mut BTreeMap<String, u64>) {
        match self {
            NameChange::Link(name, inode) => {
                names.insert(name, inode);
            }
            NameChange::Unlink(name) => {
                names.remove(&name);
            }
            // A rename is atomic: after a crash, exactly one of the two names exists.
            NameChange::Rename(from, to, inode) => {
                names.remove(&from);
                names.insert(to, inode);
            }
        }
    }

    pub(super) fn inode(&self) -> Option<u64> {
        match self {
            NameChange::Link(_, inode) | NameChange::Rename(_, _, inode) => Some(*inode),
            NameChange::Unlink(_) => None,
        }
    }
}

/// Returns whether an atomic change survives the crash.
pub(super) fn survives(outcome: CrashOutcome) -> bool {
    match outcome {
        CrashOutcome::Kept => true,
        CrashOutcome::Dropped => false,
        CrashOutcome::Torn(seed) => seed % 2 == 0,
    }
}
