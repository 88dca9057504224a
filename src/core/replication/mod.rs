//! The vocabulary and quorum logic of replication.
//!
//! Defines client requests ([`Command`], [`Outcome`]), messages between nodes ([`Message`]), and the tallies that
//! decide when a read, write or listing has reached its quorum. Scheduling and timeouts are in [`crate::node`].
//!
//! Invariant: only durable acknowledgements count, and each node counts at most once.

mod anti_entropy_message;
mod command;
mod compact;
mod explanation;
mod history;
mod key_request;
mod key_view;
mod layout_message;
mod listing_tally;
mod message;
mod options;
mod policy_message;
mod quota_message;
mod read_tally;
mod request;
mod run_message;
mod snapshot;
mod strong_message;
mod transaction;
mod transaction_error;
mod update;
mod watch;
mod write_tally;

pub use anti_entropy_message::{
    AntiEntropyMessage, ClockEntry, ClockNeed, ClockReport, PullRequest, PullResponse, PulledObject,
};
pub use command::{
    ChangesCommand, Command, Condition, ContentPatch, CounterOperation, Failure, IfAbsent, ListCommand, NewContent,
    NewExpiry, Operation, Outcome, ReadResult, WriteResult,
};
pub use dunlin_model::policy::Quorum;
pub use explanation::{CallKind, CallResult, CallRound, Explain, Explanation, ReplicaCall};
pub use history::{HistoryCursor, HistoryKeys, HistoryPage, HistoryQuery, HistoryStart, LogReport};
pub(crate) use key_request::{KeyKind, KeyRoute};
pub use key_request::{KeyRequest, Session};
pub use key_view::{KeyView, Sibling};
pub use layout_message::{Ballot, LayoutDigest, LayoutMessage, LayoutTracker, LayoutUpdate, VoterCoverage};
pub use listing_tally::{Assignment, ListingTally, MAX_PAGE_KEYS, Uncovered};
pub use message::{
    ClientLoad, Eligibility, Forwarding, HandoffId, HintCheckMessage, KnownState, ListMessage, Message, ReadId,
    ReadReply, ReadRequest, Refusal, ReplicateRequest, ReportMessage, RequestId, StoreReply, TimeMessage, Want,
    WriteId,
};
pub use options::{Options, Overlap, ReadRepair, Sloppiness};
pub use policy_message::PolicyMessage;
pub use quota_message::{AllowanceRequest, AllowanceResponse, MeasurePurpose, QuotaMessage};
pub use read_tally::ReadTally;
pub use request::ClientRequest;
pub use run_message::{DiskPosition, Run, RunReport};
pub use snapshot::{Hold, SnapshotOperation};
pub use strong_message::{
    KeyGroup, KeyReport, Opening, RecordStep, Step, StepResult, StrongMessage, StrongRequest, StrongResponse,
    UnstoredSummary, VoteReport,
};
pub use transaction::{
    CommitPause, Comparison, FirstUse, Idempotency, IdempotencyKey, InteractiveOperation, InteractiveRequest,
    KeyOperation, OpenTransaction, OtherWriters, SMALL_RECORD_BYTES, StrongCommand, StrongOperation, StrongOutcome,
    Transaction, TransactionId,
};
pub(crate) use transaction::{MAX_STORED_BYTES, MAX_STORED_VALUE_BYTES};
pub use transaction_error::TransactionError;
pub use update::KeyUpdate;
pub use watch::{
    Changes, ChangesExtent, KeyPattern, LogPosition, LogRequest, LogUpdate, MAX_WATCHED_PREFIXES, NodePosition,
    Positions, SessionBatch, Wait, WatchMessage, WatchScope, WatchedKeys, WatchedPrefixes,
};
pub use write_tally::{CopyKind, TallyRow, UnconfirmedCopy, WriteTally};

/// Lets serde omit a field that has its default value.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
