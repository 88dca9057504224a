//! Deliberate bugs for mutation testing. Each breaks one protocol rule, to show that the tests detect it.
//!
//! The bugs are compiled only with the `mutants` feature and in this crate's unit tests. Otherwise [`broken`] is a
//! constant `false`. A mutation is activated per thread, so simulations can run in parallel.

/// A deliberate violation of one protocol rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "`Mutation::ALL` lists the rule that each variant breaks")]
pub enum Mutation {
    SendBeforeDurable,
    BaseOverclaim,
    NoClockOnDelete,
    ClockNewerThanObject,
    LateJoinClock,
    CounterReuse,
    DropHintEarly,
    ReadPendingClock,
    ExchangePendingClock,
    JoinFirst,
    JoinOnBudget,
    NoAbsentKeys,
    ListingForgotten,
    VanishedUnnamed,
    DeleteForgetsDot,
    PutTokenFull,
    AppendFailMiddle,
    AppendFailKeepsSessions,
    HintDropOnSend,
    HintRecordEach,
    CounterFromHints,
    ReuseActorAfterWipe,
    WipedCountsAtOnce,
    AckOldDisk,
    OneSource,
    DamageKeepClock,
    DamageSubtractLive,
    DiskPositionOrder,
    DiskNoPrefix,
    CountHintHolderTwice,
    NotFoundOnReadError,
    TruncateAtFirstBadRecord,
    ChecksumWithoutOffset,
    SkipDirectorySync,
    AnswerBeforeSync,
    CompactDropsDeletes,
    CompactBeforeDurable,
    CompactByPosition,
    BackupUnsynced,
    TimeoutAsNotWritten,
    TokenNotVerified,
    RepairKeepsActor,
    RepairKeepsClock,
    ListingSkips,
    WriteNewestOnly,
    ReadUnsynced,
    GiveUpUnconfirmed,
    GainedCountsAtOnce,
    LeaverUncovered,
    SessionOutlivesVoid,
    RestUnsound,
    StaleRound,
    DropForgotten,
    SealUnrenewed,
    SealUnclosed,
    SealIgnoresHints,
    SealByMajority,
    SealUnlevel,
    SealCoversFilling,
    SealedOverBackup,
    ContextOfLater,
    BackupUndated,
    SealKeepsLeftover,
    SealByListing,
    SealIgnoresLeftovers,
    SealFencesOne,
    SealNoFence,
    HintToAny,
    FutureClockAdopted,
    RetryFailedSync,
    ExpiryDropsLocally,
    ExpiryTakesAll,
}

impl Mutation {
    /// Every mutation with its command-line name and the rule or guarantee that it breaks.
    pub const ALL: &'static [(Mutation, &'static str, &'static str)] = &[
        (Mutation::SendBeforeDurable, "send-before-durable", "durable-state rule"),
        (Mutation::BaseOverclaim, "base-overclaim", "contexts are exact sets"),
        (Mutation::NoClockOnDelete, "no-clock-on-delete", "deletes have dots"),
        (Mutation::ClockNewerThanObject, "clock-newer-than-object", "durable-state rule"),
        (Mutation::LateJoinClock, "late-join-clock", "anti-entropy commit rule"),
        (Mutation::CounterReuse, "counter-reuse", "unique-dot rule"),
        (Mutation::DropHintEarly, "drop-hint-early", "hint-retention rule"),
        (Mutation::ReadPendingClock, "read-pending-clock", "durable-state rule"),
        (Mutation::ExchangePendingClock, "exchange-pending-clock", "durable-state rule"),
        (Mutation::JoinFirst, "join-first", "anti-entropy commit rule"),
        (Mutation::JoinOnBudget, "join-on-budget", "anti-entropy commit rule"),
        (Mutation::NoAbsentKeys, "no-absent-keys", "absent-key rule"),
        (Mutation::ListingForgotten, "listing-forgotten", "absent-key rule"),
        (Mutation::VanishedUnnamed, "vanished-unnamed", "absent-key rule"),
        (Mutation::DeleteForgetsDot, "delete-forgets-dot", "clock-reset rule"),
        (Mutation::PutTokenFull, "put-token-full", "write-context rule"),
        (Mutation::AppendFailMiddle, "append-fail-middle", "failed-append rule"),
        (Mutation::AppendFailKeepsSessions, "append-fail-keeps-sessions", "failed-append rule"),
        (Mutation::HintDropOnSend, "hint-drop-on-send", "hint-retention rule"),
        (Mutation::HintRecordEach, "hint-record-each", "fallback-record rule"),
        (Mutation::CounterFromHints, "counter-from-hints", "unique-dot rule"),
        (Mutation::ReuseActorAfterWipe, "reuse-actor-after-wipe", "unique-dot rule"),
        (Mutation::WipedCountsAtOnce, "wiped-counts-at-once", "complete-replica rule"),
        (Mutation::AckOldDisk, "ack-old-disk", "acknowledgement-counting rule"),
        (Mutation::OneSource, "one-source", "complete-replica rule"),
        (Mutation::DamageKeepClock, "damage-keep-clock", "clock-reset rule"),
        (Mutation::DamageSubtractLive, "damage-subtract-live", "clock-reset rule"),
        (Mutation::DiskPositionOrder, "disk-position-order", "log-ordering rule"),
        (Mutation::DiskNoPrefix, "disk-no-prefix", "log-ordering rule"),
        (Mutation::CountHintHolderTwice, "count-hint-holder-twice", "each node counts once"),
        (Mutation::NotFoundOnReadError, "not-found-on-read-error", "read errors are never 'not found'"),
        (Mutation::TruncateAtFirstBadRecord, "truncate-at-first-bad-record", "torn-tail rule"),
        (Mutation::ChecksumWithoutOffset, "checksum-without-offset", "record framing"),
        (Mutation::SkipDirectorySync, "skip-directory-sync", "durable file names"),
        (Mutation::AnswerBeforeSync, "answer-before-sync", "durability"),
        (Mutation::CompactDropsDeletes, "compact-drops-deletes", "log-ordering rule"),
        (Mutation::CompactBeforeDurable, "compact-before-durable", "log-ordering rule"),
        (Mutation::CompactByPosition, "compact-by-position", "log-ordering rule"),
        (Mutation::BackupUnsynced, "backup-unsynced", "durable-state rule"),
        (Mutation::TimeoutAsNotWritten, "timeout-as-not-written", "accurate errors"),
        (Mutation::TokenNotVerified, "token-not-verified", "tokens are authenticated"),
        (Mutation::RepairKeepsActor, "repair-keeps-actor", "clock-reset rule"),
        (Mutation::RepairKeepsClock, "repair-keeps-clock", "clock-reset rule"),
        (Mutation::ListingSkips, "listing-skips", "read-your-writes"),
        (Mutation::WriteNewestOnly, "write-newest-only", "safe membership changes"),
        (Mutation::ReadUnsynced, "read-unsynced", "safe membership changes"),
        (Mutation::GiveUpUnconfirmed, "give-up-unconfirmed", "complete-replica rule"),
        (Mutation::GainedCountsAtOnce, "gained-counts-at-once", "complete-replica rule"),
        (Mutation::LeaverUncovered, "leaver-uncovered", "complete-replica rule"),
        (Mutation::SessionOutlivesVoid, "session-outlives-void", "absent-key rule"),
        (Mutation::RestUnsound, "rest-unsound", "complete-replica rule"),
        (Mutation::StaleRound, "stale-round", "complete-replica rule"),
        (Mutation::DropForgotten, "drop-forgotten", "log-ordering rule"),
        (Mutation::SealUnrenewed, "seal-unrenewed", "actor-GC rule"),
        (Mutation::SealUnclosed, "seal-unclosed", "actor-GC rule"),
        (Mutation::SealIgnoresHints, "seal-ignores-hints", "actor-GC rule"),
        (Mutation::SealByMajority, "seal-by-majority", "actor-GC rule"),
        (Mutation::SealUnlevel, "seal-unlevel", "actor-GC rule"),
        (Mutation::SealCoversFilling, "seal-covers-filling", "actor-GC rule"),
        (Mutation::SealedOverBackup, "sealed-over-backup", "actor-GC rule"),
        (Mutation::ContextOfLater, "context-of-later", "actor-GC rule"),
        (Mutation::BackupUndated, "backup-undated", "clock-reset rule"),
        (Mutation::SealKeepsLeftover, "seal-keeps-leftover", "clock-reset rule"),
        (Mutation::SealByListing, "seal-by-listing", "actor-GC rule"),
        (Mutation::SealIgnoresLeftovers, "seal-ignores-leftovers", "actor-GC rule"),
        (Mutation::SealFencesOne, "seal-fences-one", "actor-GC rule"),
        (Mutation::SealNoFence, "seal-no-fence", "actor-GC rule"),
        (Mutation::HintToAny, "hint-to-any", "fallback-record rule"),
        (Mutation::FutureClockAdopted, "future-clock-adopted", "clock independence"),
        (Mutation::RetryFailedSync, "retry-failed-sync", "durability"),
        (Mutation::ExpiryDropsLocally, "expiry-drops-locally", "expiry rule"),
        (Mutation::ExpiryTakesAll, "expiry-takes-all", "expiry rule"),
    ];

    /// Returns the mutation with this command-line name.
    pub fn named(name: &str) -> Option<Mutation> {
        Self::ALL.iter().find(|(_, n, _)| *n == name).map(|(m, _, _)| *m)
    }
}

#[cfg(any(test, feature = "mutants"))]
mod switch {
    use super::Mutation;
    use std::cell::Cell;

    thread_local!(static ACTIVE: Cell<Option<Mutation>> = const { Cell::new(None) });

    /// Activates a mutation on this thread, or deactivates the current one.
    pub fn activate(mutation: Option<Mutation>) {
        ACTIVE.set(mutation);
    }

    /// Returns whether the mutation is active on this thread.
    pub fn broken(mutation: Mutation) -> bool {
        ACTIVE.get() == Some(mutation)
    }
}

#[cfg(any(test, feature = "mutants"))]
pub use switch::{activate, broken};

/// Always returns false, because mutations are not compiled in.
#[cfg(not(any(test, feature = "mutants")))]
#[inline(always)]
pub const fn broken(_: Mutation) -> bool {
    false
}
