//! Encrypts the votes in a checkpoint, which contain keys and values.

use super::data_key::CipherPosition;
use super::ring::{DataKeys, SegmentKey};
use crate::format::checkpoint::StoredVotes;
use crate::{OpenError, Sequence};
use dunlin_model::register::RegisterVote;
use dunlin_model::ring::PartitionId;
use std::collections::BTreeMap;

type Votes = BTreeMap<PartitionId, RegisterVote>;

/// Serializes the votes for the checkpoint at `sequence`, and encrypts them if `key` is a data key.
pub(crate) fn encrypt_votes(votes: &Votes, sequence: Sequence, key: &SegmentKey) -> StoredVotes {
    if votes.is_empty() {
        return StoredVotes::default();
    }
    let mut bytes = rmp_serde::to_vec(votes).expect("votes are always serializable");
    if let Some(key) = &key.key {
        key.encrypt_part(position(sequence), &mut bytes);
    }
    StoredVotes { data_key: key.number, bytes }
}

/// Reverses [`encrypt_votes`]. Fails if the data key is missing or wrong.
pub(crate) fn decrypt_votes(stored: &StoredVotes, sequence: Sequence, keys: &DataKeys) -> Result<Votes, OpenError> {
    if stored.bytes.is_empty() {
        return Ok(Votes::new());
    }
    plain_votes(stored, sequence, keys)
        .and_then(|plain| rmp_serde::from_slice(&plain).ok())
        .ok_or(OpenError::CorruptKeys)
}

/// Returns the serialized votes, or `None` if the data key is missing or wrong.
pub(crate) fn plain_votes(stored: &StoredVotes, sequence: Sequence, keys: &DataKeys) -> Option<Vec<u8>> {
    match stored.data_key {
        0 => Some(stored.bytes.clone()),
        number => keys.get(number)?.decrypt_part(position(sequence), &stored.bytes),
    }
}

/// The associated data separates votes from key files, and GCM-SIV tolerates a nonce that repeats after a restore.
fn position(sequence: Sequence) -> CipherPosition<'static> {
    CipherPosition { generation: sequence.0, offset: 0, associated_data: b"votes" }
}
