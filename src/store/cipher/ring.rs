//! The key ring: all data keys of a directory, and their rotation.

use super::data_key::{first_nonce, unwrap, wrap};
use super::file::{self, COPIES, WrappedKey};
use super::{DataKey, Encryption, SecretKey};
use crate::{Disk, DiskError, OpenError};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The data keys of a directory. Empty if encryption is off.
#[derive(Default)]
pub(crate) struct DataKeys {
    keys: BTreeMap<u8, Arc<DataKey>>,
    /// The keys as stored in the `keys` file, oldest first.
    wrapped: Vec<WrappedKey>,
    next_nonce: AtomicU64,
}

/// The data key of one segment and its key file.
#[derive(Clone, Default)]
pub(crate) struct SegmentKey {
    /// The key's number, or 0 if the segment is not encrypted.
    pub(crate) number: u8,
    /// `None` if the segment is not encrypted or the key is unavailable.
    pub(crate) key: Option<Arc<DataKey>>,
}

impl SegmentKey {
    /// Returns whether the segment is encrypted with an unavailable key.
    pub(crate) fn is_locked(&self) -> bool {
        self.number > 0 && self.key.is_none()
    }
}

impl DataKeys {
    /// Unwraps the directory's data keys without writing anything. Fails if one of the `needed` keys is missing.
    pub(crate) fn read<D: Disk>(
        disk: &D,
        encryption: Option<&Encryption>,
        needed: &BTreeSet<u8>,
    ) -> Result<DataKeys, OpenError> {
        let found = file::read(disk)?;
        let Some(encryption) = encryption else {
            let plain = found.is_none() && needed.is_empty();
            return if plain { Ok(DataKeys::default()) } else { Err(OpenError::KeyNeeded) };
        };
        let mut ring = DataKeys::default();
        for WrappedKey { number, wrapped } in found.map(|found| found.keys).unwrap_or_default() {
            let opened = encryption.master_keys.iter().find_map(|master| unwrap(master, number, &wrapped));
            ring.add(number, &opened.ok_or(OpenError::WrongKey { number })?, wrapped);
        }
        match needed.iter().find(|number| !ring.keys.contains_key(number)) {
            Some(number) => Err(OpenError::MissingKey { number: *number }),
            None => Ok(ring),
        }
    }

    /// Checks that the `keys` file has all `needed` keys, without unwrapping them. Returns an empty key ring.
    pub(crate) fn locked<D: Disk>(disk: &D, needed: &BTreeSet<u8>) -> Result<DataKeys, OpenError> {
        let found = file::read(disk)?.map(|found| found.keys).unwrap_or_default();
        let is_there = |number: &u8| found.iter().any(|key| key.number == *number);
        match needed.iter().find(|number| !is_there(number)) {
            Some(number) => Err(OpenError::MissingKey { number: *number }),
            None => Ok(DataKeys::default()),
        }
    }

    /// Like [`DataKeys::read`], but prepares for writing. After a master key rotation, it rewraps all data keys and
    /// adds a new one, so that the old master key cannot decrypt new data.
    pub(crate) fn open<D: Disk>(
        disk: &D,
        encryption: Option<&Encryption>,
        needed: &BTreeSet<u8>,
    ) -> Result<DataKeys, OpenError> {
        let mut ring = DataKeys::read(disk, encryption, needed)?;
        let Some((encryption, master)) =
            encryption.and_then(|encryption| Some((encryption, encryption.master_keys.first()?)))
        else {
            return Ok(ring);
        };
        ring.next_nonce = first_nonce(&encryption.fresh_data_key).into();
        file::remove_unfinished(disk)?;
        let wrapped_before = ring.wrapped.iter().all(|key| unwrap(master, key.number, &key.wrapped).is_some());
        if ring.wrapped.is_empty() || !wrapped_before {
            ring.wrap_by(master, &encryption.master_keys);
            let number = ring.free_number().ok_or(OpenError::TooManyKeys)?;
            let fresh = &encryption.fresh_data_key;
            ring.add(number, fresh, wrap(master, number, fresh));
        } else if file::read(disk)?.is_some_and(|found| found.copies == COPIES) {
            return Ok(ring);
        }
        // This also repairs a file with only one intact copy.
        file::replace(disk, &ring.wrapped)?;
        Ok(ring)
    }

    /// Rewraps all data keys with `master`, using `masters` to unwrap them.
    fn wrap_by(&mut self, master: &SecretKey, masters: &[SecretKey]) {
        for WrappedKey { number, wrapped } in &mut self.wrapped {
            if let Some(key) = masters.iter().find_map(|master| unwrap(master, *number, wrapped)) {
                *wrapped = wrap(master, *number, &key);
            }
        }
    }

    /// Returns the number of the key for new data, or 0 if encryption is off.
    pub(crate) fn current(&self) -> u8 {
        self.wrapped.last().map_or(0, |key| key.number)
    }

    /// Returns a nonce to store with a payload. Each process counts from a random value.
    pub(crate) fn next_nonce(&self) -> u64 {
        self.next_nonce.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns data key `number`.
    pub(crate) fn get(&self, number: u8) -> Option<&DataKey> {
        self.keys.get(&number).map(Arc::as_ref)
    }

    /// Returns an owned handle to data key `number`.
    pub(crate) fn segment_key(&self, number: u8) -> SegmentKey {
        SegmentKey { number, key: self.keys.get(&number).cloned() }
    }

    /// Removes the `unused` keys from the file. They stay available in memory.
    pub(crate) fn remove<D: Disk>(&self, disk: &D, unused: &BTreeSet<u8>) -> Result<(), DiskError> {
        let kept = self.wrapped.iter().filter(|key| !unused.contains(&key.number));
        file::replace(disk, &kept.cloned().collect::<Vec<_>>())
    }

    /// Returns the numbers of all data keys.
    pub(crate) fn numbers(&self) -> BTreeSet<u8> {
        self.keys.keys().copied().collect()
    }

    fn add(&mut self, number: u8, secret: &SecretKey, wrapped: Vec<u8>) {
        self.keys.insert(number, Arc::new(DataKey::new(secret)));
        self.wrapped.push(WrappedKey { number, wrapped });
    }

    /// Returns the first unused number after the current one, wrapping around.
    fn free_number(&self) -> Option<u8> {
        let after = (1..=u8::MAX).cycle().skip(usize::from(self.current())).take(usize::from(u8::MAX));
        after.into_iter().find(|number| !self.keys.contains_key(number))
    }
}

/// Shows only the key number.
impl fmt::Debug for SegmentKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Seal({})", self.number)
    }
}

/// Shows only the key numbers.
impl fmt::Debug for DataKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.keys.keys()).finish()
    }
}
