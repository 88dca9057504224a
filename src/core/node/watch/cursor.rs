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
}

impl WatchCursor {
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
        let fields = rmp_serde::to_vec(self).unwrap_or_default();
        URL_SAFE_NO_PAD.encode([checksum(&fields, prefixes).as_slice(), &fields].concat())
    }

    /// Parses the result of [`Self::encode`]. Returns `None` if it is malformed or belongs to other prefixes.
    pub fn decode(text: &[u8], prefixes: &WatchedPrefixes) -> Option<WatchCursor> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (expected, fields) = bytes.split_first_chunk::<4>()?;
        (*expected == checksum(fields, prefixes)).then(|| rmp_serde::from_slice(fields).ok())?
    }
}

fn checksum(fields: &[u8], prefixes: &WatchedPrefixes) -> [u8; 4] {
    let seed = prefixes.as_slice().iter().fold(0, |seed, prefix| xxh3_64_with_seed(prefix, seed));
    (xxh3_64_with_seed(fields, seed) as u32).to_le_bytes()
}
