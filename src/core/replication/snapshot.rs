//! The requests with which a listing reads a snapshot of strong keys.

use super::Outcome;
use dunlin_model::base::{Key, WallTime};
use dunlin_model::causal::DotSet;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A request of a listing whose page must be a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SnapshotOperation {
    /// Checks that the partition has exactly these revisions. The outcome is [`super::StrongOutcome::IsSnapshot`].
    Validate(DotSet),
    /// Delays writes for at most about this long. The outcome is [`super::StrongOutcome::Held`].
    Hold(Duration),
    /// Ends the hold with this id. The outcome is [`super::StrongOutcome::IsSnapshot`].
    EndHold(u64),
    /// Lets the proposer delete a key if it has expired, which a listing has seen with this expiry time. The outcome is
    /// [`super::StrongOutcome::IsSnapshot`], which is true if the key still has a value.
    Expire(Key, WallTime),
}

/// The difference between the stored keys of a prefix and its snapshot, while writes are delayed (hold rule).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    /// A random id.
    pub id: u64,
    /// A replica with these revisions has the state of all keys that the other fields do not name.
    pub stored: DotSet,
    /// Keys with the outcome of reading them. The last entry of a key applies.
    pub states: Vec<(Key, Outcome)>,
    /// Keys that must be read, unless they are in `states`.
    pub unstored: Vec<Key>,
}
