//! The properties that the simulator checks, and their violations.

use std::fmt;

/// A guarantee (docs/reference/guarantees.md), a protocol rule (docs/internals/protocol-rules.md), or another
/// invariant that the simulator checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "`Property::ALL` describes each variant")]
pub enum Property {
    Durability,
    NoLostUpdates,
    ReadYourWrites,
    Convergence,
    NoResurrection,
    Availability,
    Integrity,
    SafeMembershipChanges,
    AccurateErrors,
    Expiry,
    Serializability,
    Watch,
    History,
    Locks,
    Idempotency,
    CounterSum,
    WholeValues,
    ChunkCollection,
    UniqueDot,
    ActorGc,
    PlainWrite,
    OneWinner,
    ForwardOnce,
    DataHash,
    SingleResponse,
    TimelyResponse,
    ListingOrder,
    SortedMap,
    WireEncoding,
    Compatibility,
    ValidEffects,
    BoundedWork,
    Scenario,
}

impl Property {
    /// Every property, with its name and a description of the check.
    pub const ALL: &[(Self, &str, &str)] = &[
        (Self::Durability, "durability", "an acknowledged write is on as many disks as requested"),
        (Self::NoLostUpdates, "no lost updates", "only a write that saw a value can supersede it"),
        (Self::ReadYourWrites, "read-your-writes", "a strict read covers earlier strict writes if R + W > N"),
        (Self::Convergence, "convergence", "replicas, views and policies become equal after faults end"),
        (Self::NoResurrection, "no resurrection", "a deleted or overwritten value never returns"),
        (Self::Availability, "availability", "requests succeed without faults, and while only a minority has them"),
        (Self::Integrity, "integrity", "reads and listings return only data that was written"),
        (Self::SafeMembershipChanges, "safe membership changes", "nodes agree on each layout, and changes complete"),
        (Self::AccurateErrors, "accurate errors", "a write that was reported as not written never appears"),
        (Self::Expiry, "expiry", "expired values are deleted, and a minority of wrong clocks cannot move the time"),
        (Self::Serializability, "serializability", "requests for strong keys are strictly serializable"),
        (Self::Watch, "watch", "a watcher's map ends equal to the store, and no key goes back to an older state"),
        (Self::History, "history", "each committed write appears once, in the commit order of its partition key"),
        (Self::Locks, "locks", "leases do not overlap, revisions increase, and waiters are served in order"),
        (
            Self::Idempotency,
            "idempotency",
            "one request per idempotency key applies, once, and repeats get its outcome",
        ),
        (Self::CounterSum, "counter sum", "a counter is one decimal value, in which no increment counts twice"),
        (Self::WholeValues, "whole values", "a visible value has all its chunks, and an upload is written only once"),
        (Self::ChunkCollection, "chunk-collection rule", "no unused chunk or upload record remains after faults end"),
        (Self::UniqueDot, "unique-dot rule", "a node's counter never falls behind its own dots"),
        (Self::ActorGc, "actor-GC rule", "a round of actor GC removes all dead actors from all clocks"),
        (Self::PlainWrite, "plain-write rule", "sequential writes without tokens create no siblings without faults"),
        (Self::OneWinner, "one winner", "only one of several racing conditional writes succeeds without faults"),
        (Self::ForwardOnce, "forward-once rule", "a write is never applied twice"),
        (Self::DataHash, "data-hash rule", "equal clocks imply equal data unless a disk was lost"),
        (Self::SingleResponse, "single response", "a request gets at most one response"),
        (Self::TimelyResponse, "timely response", "a running node responds within the request's timeout"),
        (Self::ListingOrder, "listing order", "a page is sorted and matches its query"),
        (Self::SortedMap, "sorted map", "listings agree with a sorted map, and strong pages in a group are snapshots"),
        (Self::WireEncoding, "wire encoding", "messages are unchanged by encoding and decoding"),
        (Self::Compatibility, "compatibility", "the old binary works until the cluster version is raised"),
        (Self::ValidEffects, "valid effects", "nodes address only known peers and accept valid admin requests"),
        (Self::BoundedWork, "bounded work", "a run ends within a fixed number of events"),
        (Self::Scenario, "scenario", "each step of a scenario has the expected result"),
    ];
}

impl fmt::Display for Property {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match Self::ALL.iter().find(|(property, ..)| property == self) {
            Some((_, name, _)) => f.write_str(name),
            None => write!(f, "{self:?}"),
        }
    }
}

/// A failed check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The property that does not hold.
    pub property: Property,
    /// The observation that contradicts it.
    pub detail: String,
}

impl Violation {
    pub(crate) fn new(property: Property, detail: String) -> Self {
        Self { property, detail }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.property, self.detail)
    }
}
