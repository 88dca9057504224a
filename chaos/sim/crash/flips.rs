//! Every byte of every file of a small store flipped, one at a time: what is read then is right, or nothing.

use super::{CorruptRange, EncryptionMode, Impact, ShutdownKind, WrittenStore};
use dunlin_core::base::Random;
use dunlin_core::store::{OpenOutcome, RotationReason};
use std::collections::BTreeMap;
use std::fmt;

/// Which bits of which bytes.
#[derive(Debug, Clone, Copy)]
pub struct Coverage {
    /// Every so many bytes, from a random one on; 1 for every byte.
    pub every: usize,
    /// In how many bytes, of those, all eight bits are flipped: one in so many; in the others a random one.
    pub all_bits_every: u64,
}

/// What the flips of one kind of file came to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FileFlips {
    /// Bytes flipped.
    pub bytes: u64,
    /// Bits flipped.
    pub bits: u64,
    /// Openings that noticed nothing that mattered.
    pub kept: u64,
    /// Openings that took the last batch for torn.
    pub torn: u64,
    /// Openings that reset the clocks.
    pub reset: u64,
    /// Keys whose own record was hit, or its segment's header, and that could not be read.
    pub gone: u64,
    /// Such keys of which an older state was read, to be set right by the other replicas.
    pub older: u64,
}

/// What all flips came to, by kind of file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Flips {
    /// By the first part of the file's name.
    pub files: BTreeMap<String, FileFlips>,
}

/// Flips bits of a store drawn from `seed`, one at a time; stops at the first that breaks a promise.
pub fn flip(seed: u64, leaving: ShutdownKind, secrecy: EncryptionMode, coverage: Coverage) -> (Flips, Option<String>) {
    let mut random = Random::from_seed(seed);
    let written = WrittenStore::new(&mut random, leaving, secrecy);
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
                match judge(&written, &name, at, bit) {
                    Ok(harm) => file.count(harm),
                    Err(what) => {
                        return (flips, Some(format!("{name}, byte {at}, bit {bit} (seed {seed}): {what}")));
                    }
                }
            }
        }
    }
    (flips, None)
}

fn judge(written: &WrittenStore, name: &str, at: usize, bit: u8) -> Result<Impact, String> {
    let disk = written.disk();
    if !disk.flip_bit(name, at, bit) {
        return Err("there is no such byte".into());
    }
    written.check(disk, &[CorruptRange { file: name.to_owned(), bytes: at..at + 1 }])
}

impl FileFlips {
    fn count(&mut self, harm: Impact) {
        match harm.opening {
            OpenOutcome::New | OpenOutcome::SameActor => self.kept += 1,
            OpenOutcome::NewActor { reason: RotationReason::TornTail } => self.torn += 1,
            OpenOutcome::NewActor { .. } => self.reset += 1,
        }
        self.gone += harm.gone;
        self.older += harm.older;
    }
}

impl Flips {
    /// Bits flipped in all.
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
