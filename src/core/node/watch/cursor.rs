//! The resumable position of a watch, and its text form.

use crate::replication::{Positions, WatchedPrefixes};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Everything that a node needs to continue a watch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchCursor {
    pub(super) positions: Positions,
    /// The lower bound of the existing keys that have not been sent yet, or `None` if there are none.
    pub(super) listing: Option<Bytes>,
    /// A Bloom filter of the keys that could hold the queue of a lock, but that the watcher has received with data
    /// (hidden-queue rule). It follows the other fields unless it is empty, where release 0.5.0 ignores it.
    #[serde(skip)]
    pub(super) data_at_queue_keys: u64,
}

impl WatchCursor {
    pub(super) fn new(positions: Positions, listing: Option<Bytes>) -> WatchCursor {
        WatchCursor { positions, listing, data_at_queue_keys: 0 }
    }

    /// Returns the layout version that reads used when the cursor was issued.
    pub fn layout_version(&self) -> u64 {
        self.positions.layout
    }

    /// Returns the cursor of a watch of `prefixes` as base64url of a checksum and the fields. It has about 20 characters
    /// per node that the watch follows.
    ///
    /// The checksum detects truncation and other prefixes. A signature is not needed, because a forged cursor only
    /// selects among the keys that the caller may read.
    pub fn encode(&self, prefixes: &WatchedPrefixes) -> String {
        // Serializing integers and bytes into a vector cannot fail.
        let mut fields = rmp_serde::to_vec(self).unwrap_or_default();
        if self.data_at_queue_keys != 0 {
            fields.extend(self.data_at_queue_keys.to_le_bytes());
        }
        URL_SAFE_NO_PAD.encode([checksum(&fields, prefixes).as_slice(), &fields].concat())
    }

    /// Parses the result of [`Self::encode`]. Returns `None` if it is malformed or belongs to other prefixes.
    pub fn decode(text: &[u8], prefixes: &WatchedPrefixes) -> Option<WatchCursor> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (expected, mut fields) = bytes.split_first_chunk::<4>()?;
        if *expected != checksum(fields, prefixes) {
            return None;
        }
        let cursor = rmp_serde::from_read(&mut fields).ok()?;
        Some(WatchCursor { data_at_queue_keys: fields.try_into().map_or(0, u64::from_le_bytes), ..cursor })
    }
}

fn checksum(fields: &[u8], prefixes: &WatchedPrefixes) -> [u8; 4] {
    let seed = prefixes.as_slice().iter().fold(0, |seed, prefix| xxh3_64_with_seed(prefix, seed));
    (xxh3_64_with_seed(fields, seed) as u32).to_le_bytes()
}
