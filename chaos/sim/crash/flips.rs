//! Flips bits in the files of a small store, one at a time, and checks that the store never returns wrong data.

use super::{CorruptRange, EncryptionMode, Impact, ShutdownKind, WrittenStore};
use dunlin_model::base::Random;
use dunlin_store::{OpenOutcome, RotationReason};
use std::collections::BTreeMap;
use std::fmt;

/// Selects the bits to flip.
#[derive(Debug, Clone, Copy)]
pub struct Coverage {
    /// The distance between flipped bytes, starting at a random offset. 1 selects every byte.
    pub every: usize,
    /// One selected byte in this many has each of its eight bits flipped. The others have one random bit flipped.
    pub all_bits_every: u64,
}

/// The results for one kind of file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FileFlips {
    /// The number of bytes tested.
    pub bytes: u64,
    /// The number of bits flipped.
    pub bits: u64,
    /// Recoveries that kept the actor.
    pub kept: u64,
    /// Recoveries that treated the last batch as a torn tail.
    pub torn: u64,
    /// Recoveries that reset the clocks.
    pub reset: u64,
    /// Keys that became unreadable because their record or its segment header was corrupted.
    pub gone: u64,
    /// Keys that reverted to an older state for the same reason. Other replicas would repair them.
    pub older: u64,
}

/// The results for all files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Flips {
    /// Results by kind of file, which is the first word of the file name.
    pub files: BTreeMap<String, FileFlips>,
}

/// Builds a store from `seed` and flips its bits one at a time. Stops at the first violation and returns its
/// description.
pub fn flip(
    seed: u64,
    shutdown: ShutdownKind,
    encryption: EncryptionMode,
    coverage: Coverage,
) -> (Flips, Option<String>) {
    let mut random = Random::from_seed(seed);
    let written = WrittenStore::new(&mut random, shutdown, encryption);
    let mut flips = Flips::default();
    let disk = written.disk();
    for name in disk.file_names() {
        let length = disk.contents(&name).map_or(0, |bytes| bytes.len());
        let kind = name.split(['-', '.']).next().unwrap_or_default().to_owned();
        let first = random.below(coverage.every as u64) as usize;
        for at in (first..length).step_by(coverage.every) {
            let file = flips.files.entry(kind.clone()).or_default();
            file.bytes += 1;
            let one = random.below(8) as u8;
            let all = random.below(coverage.all_bits_every) == 0;
            for bit in if all { 0..8 } else { one..one + 1 } {
                file.bits += 1;
                match check(&written, &name, at, bit) {
                    Ok(impact) => file.count(impact),
                    Err(what) => {
                        return (flips, Some(format!("{name}, byte {at}, bit {bit} (seed {seed}): {what}")));
                    }
                }
            }
        }
    }
    (flips, None)
}

fn check(written: &WrittenStore, name: &str, at: usize, bit: u8) -> Result<Impact, String> {
    let disk = written.disk();
    if !disk.flip_bit(name, at, bit) {
        return Err("the offset is past the end of the file".into());
    }
    written.check(disk, &[CorruptRange { file: name.to_owned(), bytes: at..at + 1 }])
}

impl FileFlips {
    fn count(&mut self, impact: Impact) {
        match impact.opening {
            OpenOutcome::New | OpenOutcome::SameActor => self.kept += 1,
            OpenOutcome::NewActor { reason: RotationReason::TornTail } => self.torn += 1,
            OpenOutcome::NewActor { .. } => self.reset += 1,
        }
        self.gone += impact.gone;
        self.older += impact.older;
    }
}

impl Flips {
    /// Returns the total number of bits flipped.
    pub fn bits(&self) -> u64 {
        self.files.values().map(|file| file.bits).sum()
    }
}

impl fmt::Display for Flips {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let title = ["bytes", "bits", "kept", "torn tail", "reset", "keys gone", "keys older"];
        write!(f, "{:<12}", "file")?;
        title.iter().try_for_each(|word| write!(f, "{word:>11}"))?;
        self.files.iter().try_for_each(|(name, file)| {
            let FileFlips { bytes, bits, kept, torn, reset, gone, older } = file;
            write!(f, "\n{name:<12}")?;
            [bytes, bits, kept, torn, reset, gone, older].iter().try_for_each(|figure| write!(f, "{figure:>11}"))
        })
    }
}
