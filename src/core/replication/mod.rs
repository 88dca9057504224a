//! Floor 3: the decisions of replication, and nothing else.
//!
//! Owns: what a client asks and is answered ([`Command`], [`Outcome`]), what replicas say to one another
//! ([`Message`]), the quorum tallies of reads and writes. Must not know: shards, drivers, time-outs'
//! clocks. Invariant: an acknowledgement counts once per node and disk, and only a durable one counts.

mod command;
mod explanation;
mod layout_message;
mod listing_tally;
mod message;
mod policy_message;
mod read_tally;
mod write_tally;

pub use crate::policy::Quorum;
pub use command::{
    Command, Condition, Failure, ListCommand, NewContent, Operation, Options, Outcome, ReadResult, Sloppiness,
    WriteResult,
};
pub use explanation::{CallKind, CallResult, Explain, Explanation, ReplicaCall};
pub use layout_message::{LayoutDigest, LayoutMessage, LayoutTracker, LayoutUpdate, VoterCoverage};
pub use listing_tally::{ListingTally, MAX_PAGE_KEYS, Uncovered};
pub use message::{
    Clients, ClockEntry, ClockNeed, ClockReport, Eligibility, KnownState, Message, PulledObject, ReadReply, Refusal,
    StoreReply, Want,
};
pub use policy_message::PolicyMessage;
pub use read_tally::ReadTally;
pub use write_tally::{CopyKind, TallyRow, UnconfirmedCopy, WriteTally};
