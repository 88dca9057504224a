//! A hash table in a temporary file, with a digest of the stored line of each key.
//!
//! The nodes also report keys that have not changed, and all keys of a rebuilt replica. Those must not be stored again.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// A hash of a key and one of its line. An unused slot has only zeros.
type Slot = [u8; SLOT_BYTES];

const SLOT_BYTES: usize = 32;
const HASH_BYTES: usize = SLOT_BYTES / 2;
const UNUSED: Slot = [0; SLOT_BYTES];

/// The table doubles when one bucket is full, at which point about half of all slots are used.
const BUCKET_SLOTS: usize = 64;
const BUCKET_BYTES: u64 = (BUCKET_SLOTS * SLOT_BYTES) as u64;

pub(super) struct Digests {
    file: File,
    /// A power of two.
    buckets: u64,
    /// The hashes are keyed, so that clients cannot fill one bucket, and the file reveals nothing.
    hash_key: [u8; 32],
}

impl Digests {
    pub(super) fn new(directory: &Path) -> io::Result<Digests> {
        let file = tempfile::tempfile_in(directory)?;
        file.set_len(BUCKET_BYTES)?;
        Ok(Digests { file, buckets: 1, hash_key: rand::random() })
    }

    /// Records the line of `key`, or that it has none. Returns whether that is a change.
    pub(super) fn replace(&mut self, key: &[u8], line: Option<&str>) -> io::Result<bool> {
        let mut slot: Slot = blake3::keyed_hash(&self.hash_key, key).into();
        let digest = blake3::keyed_hash(&self.hash_key, line.unwrap_or_default().as_bytes());
        slot[HASH_BYTES..].copy_from_slice(&digest.as_bytes()[HASH_BYTES..]);
        let wanted = if line.is_some() { slot } else { UNUSED };
        loop {
            let index = self.bucket_of(&slot);
            let bucket = self.read(index)?;
            let own = bucket.iter().position(|other| other[..HASH_BYTES] == slot[..HASH_BYTES]);
            if own.and_then(|position| bucket.get(position)).unwrap_or(&UNUSED) == &wanted {
                return Ok(false);
            }
            if let Some(position) = own.or_else(|| bucket.iter().position(|other| *other == UNUSED)) {
                self.file.write_all_at(&wanted, index * BUCKET_BYTES + (position * SLOT_BYTES) as u64)?;
                return Ok(true);
            }
            self.double()?;
        }
    }

    fn bucket_of(&self, slot: &Slot) -> u64 {
        u64::from_le_bytes(slot.first_chunk().copied().unwrap_or_default()) % self.buckets
    }

    fn read(&self, index: u64) -> io::Result<[Slot; BUCKET_SLOTS]> {
        let mut bucket = [UNUSED; BUCKET_SLOTS];
        self.file.read_exact_at(bucket.as_flattened_mut(), index * BUCKET_BYTES)?;
        Ok(bucket)
    }

    fn double(&mut self) -> io::Result<()> {
        let before = self.buckets;
        self.buckets *= 2;
        for index in 0..before {
            let bucket = self.read(index)?;
            for target in [index, index + before] {
                let half = bucket.map(|slot| if self.bucket_of(&slot) == target { slot } else { UNUSED });
                self.file.write_all_at(half.as_flattened(), target * BUCKET_BYTES)?;
            }
        }
        Ok(())
    }
}
