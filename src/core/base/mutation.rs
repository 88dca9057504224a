//! Deliberate bugs for mutation testing. Each breaks one protocol rule, to show that simulations or crash tests detect
//! it. Bugs that a unit test detects are patches in `chaos/mutants/` instead.
//!
//! The bugs are compiled only with the `mutants` feature. Otherwise [`broken`] is a constant `false`. A mutation is
//! activated per thread, so simulations can run in parallel.

/// The kind of test that must detect a mutation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detector {
    /// Simulations of a cluster with random seeds.
    Seeds,
    /// The simulator's test `crash::mutants::detects_<name>`.
    CrashTest,
}

macro_rules! mutations {
    ($($variant:ident: $name:literal, $rule:literal, $detector:ident;)*) => {
        /// A deliberate violation of one protocol rule.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Mutation {
            $(#[doc = concat!("Breaks: ", $rule, ".")] $variant,)*
        }

        impl Mutation {
            /// Every mutation with its command-line name, the rule or guarantee that it breaks, and its detector.
            pub const ALL: &[(Mutation, &str, &str, Detector)] =
                &[$((Mutation::$variant, $name, $rule, Detector::$detector),)*];
        }
    };
}

mutations! {
    ReadPendingClock: "read-pending-clock", "durable-state rule", Seeds;
    ClockNewerThanObject: "clock-newer-than-object", "durable-state rule", Seeds;
    ReportPendingClock: "report-pending-clock", "durable-state rule", Seeds;
    IgnoreClockGaps: "ignore-clock-gaps", "contexts are exact sets", Seeds;
    DeleteWithoutDot: "delete-without-dot", "deletes have dots", Seeds;
    JoinBeforeTransfer: "join-before-transfer", "anti-entropy commit rule", Seeds;
    JoinNewerClock: "join-newer-clock", "anti-entropy commit rule", Seeds;
    IgnoreAbsentKeys: "ignore-absent-keys", "absent-key rule", Seeds;
    ContextCoversSiblings: "context-covers-siblings", "write-context rule", Seeds;
    FailOnlyOneAppend: "fail-only-one-append", "failed-append rule", Seeds;
    AbortSentDots: "abort-sent-dots", "failed-append rule", Seeds;
    FailedAppendKeepsSessions: "failed-append-keeps-sessions", "failed-append rule", Seeds;
    DropHintUndelivered: "drop-hint-undelivered", "hint-retention rule", Seeds;
    KeepActorAtStart: "keep-actor-at-start", "unique-dot rule", Seeds;
    IgnoreRollback: "ignore-rollback", "rollback rule", Seeds;
    ReuseActor: "reuse-actor", "unique-dot rule", Seeds;
    CountFallbackTwice: "count-fallback-twice", "each node counts once", Seeds;
    NotFoundOnReadError: "not-found-on-read-error", "read errors are never 'not found'", Seeds;
    TimeoutAsNotWritten: "timeout-as-not-written", "accurate errors", Seeds;
    ConditionOnAnyPrimary: "condition-on-any-primary", "first-primary rule", Seeds;
    WriteNewestLayoutOnly: "write-newest-layout-only", "safe membership changes", Seeds;
    ReadNewestLayout: "read-newest-layout", "safe membership changes", Seeds;
    DropPartitionEarly: "drop-partition-early", "complete-replica rule", Seeds;
    ReuseCounter: "reuse-counter", "unique-dot rule", CrashTest;
    CounterFromHints: "counter-from-hints", "unique-dot rule", CrashTest;
    IgnorePromise: "ignore-promise", "acceptor rule", Seeds;
    StoreBeforeChosen: "store-before-chosen", "chosen-write rule", Seeds;
    IgnoreCoverage: "ignore-coverage", "coverage rule", Seeds;
    ReadWithoutQuorum: "read-without-quorum", "quorum-read rule", Seeds;
    RepeatDoubtfulSteps: "repeat-doubtful-steps", "at-most-once rule", Seeds;
    SkipReadLocks: "skip-read-locks", "lock rule", Seeds;
    ReadIgnoresLock: "read-ignores-lock", "reader rule", Seeds;
    WriteThroughLock: "write-through-lock", "wound-wait rule", Seeds;
    SkipReadValidation: "skip-read-validation", "validation rule", Seeds;
    AcknowledgeBeforeSync: "acknowledge-before-sync", "durability", CrashTest;
    RetryFailedSync: "retry-failed-sync", "durability", CrashTest;
    SkipDirectorySync: "skip-directory-sync", "durable file names", CrashTest;
    BackupUnsynced: "backup-unsynced", "durable-state rule", CrashTest;
    KeepClockAfterCorruption: "keep-clock-after-corruption", "clock-reset rule", CrashTest;
    TruncateAtCorruption: "truncate-at-corruption", "torn-tail rule", CrashTest;
    ChecksumWithoutOffset: "checksum-without-offset", "record framing", CrashTest;
    ReplayPastGap: "replay-past-gap", "log-ordering rule", CrashTest;
    IgnoreDropRecord: "ignore-drop-record", "log-ordering rule", CrashTest;
    CompactionDropsTombstones: "compaction-drops-tombstones", "log-ordering rule", CrashTest;
    CompactionSkipsSync: "compaction-skips-sync", "log-ordering rule", CrashTest;
    CompactionRenumbers: "compaction-renumbers", "log-ordering rule", CrashTest;
}

#[cfg(feature = "mutants")]
thread_local!(static ACTIVE: std::cell::Cell<Option<Mutation>> = const { std::cell::Cell::new(None) });

/// Activates a mutation on this thread, or deactivates the current one.
#[cfg(feature = "mutants")]
pub fn activate(mutation: Option<Mutation>) {
    ACTIVE.set(mutation);
}

/// Returns whether the mutation is active on this thread.
#[cfg(feature = "mutants")]
pub fn broken(mutation: Mutation) -> bool {
    ACTIVE.get() == Some(mutation)
}

/// Always returns false, because mutations are not compiled in.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub const fn broken(_: Mutation) -> bool {
    false
}
