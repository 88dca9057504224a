//! The state that the owners of a partition agree on for its strong keys and conditional writes.
//!
//! Each partition has one [`Register`], replicated with CASPaxos (Rystsov, "CASPaxos: Replicated State Machines without
//! logs", 2018). The register numbers the partition's decided writes and holds each one until a majority has stored it
//! as an ordinary object. It also holds the locks and records of transactions in progress.
//!
//! This module contains only data. The protocol is in `dunlin_core::node`. See docs/internals/strong-consistency.md.

mod history;
mod lock_keys;
mod receipts;
mod state;
mod transaction;
mod vote;

pub use history::{Author, Change, ChangeKind, HistoryLog, HistoryLogs, RecordedValue};
pub use lock_keys::{LOCK_QUEUE_SUFFIX, LOCK_TYPE, is_hidden, is_lock, is_lock_queue, is_lock_renewal, is_queue_key};
pub use receipts::{MAX_RESULT_BYTES, Receipt, Receipts, StepId};
pub use state::{
    ADOPTED_REVISION, BatchWrite, KeyChange, PendingWrite, Register, highest_revision, revision_at, revision_dot,
    revision_of, revisions_up_to, state_of,
};
pub use transaction::{
    Attempt, Decision, KeyLock, PrefixLock, TransactionRecord, are_several, decided_keys, decision_bytes,
};
pub use vote::{RegisterBallot, RegisterHead, RegisterVote, Stamp, VoterId};
