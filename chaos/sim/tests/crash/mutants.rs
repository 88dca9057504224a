//! Mutation tests: each enables a deliberate bug in the store and checks that a crash test fails.
//!
//! `chaos mutants` finds each test by the name of its mutation.

use crate::crash::{backup, compaction, corruption, power, states};
use dunlin_core::base::Mutation;
use dunlin_core::base::mutation::activate;
use std::panic::catch_unwind;

/// Asserts that `test` fails with `mutation`. It must be a `#[test]` itself, which shows that it passes otherwise.
fn assert_detected(mutation: Mutation, test: fn()) {
    activate(Some(mutation));
    let outcome = catch_unwind(test);
    activate(None);
    assert!(outcome.is_err(), "{mutation:?} was not detected");
}

#[test]
fn detects_skip_directory_sync() {
    assert_detected(Mutation::SkipDirectorySync, power::every_crash_keeps_acknowledged_writes);
    assert_detected(Mutation::SkipDirectorySync, states::no_crash_state_loses_or_resurrects_data);
}

#[test]
fn detects_acknowledge_before_sync() {
    assert_detected(Mutation::AcknowledgeBeforeSync, states::no_crash_state_loses_or_resurrects_data);
    assert_detected(Mutation::AcknowledgeBeforeSync, power::every_crash_keeps_acknowledged_writes);
}

#[test]
fn detects_retry_failed_sync() {
    assert_detected(Mutation::RetryFailedSync, corruption::nothing_is_acknowledged_after_a_failed_sync);
}

#[test]
fn detects_replay_past_gap() {
    assert_detected(Mutation::ReplayPastGap, power::every_crash_keeps_acknowledged_writes);
}

#[test]
fn detects_reuse_counter() {
    assert_detected(Mutation::ReuseCounter, power::every_crash_keeps_acknowledged_writes);
}

#[test]
fn detects_counter_from_hints() {
    assert_detected(Mutation::CounterFromHints, power::every_crash_keeps_acknowledged_writes);
}

#[test]
fn detects_truncate_at_corruption() {
    assert_detected(Mutation::TruncateAtCorruption, corruption::torn_tail_is_distinguished_from_earlier_corruption);
    assert_detected(
        Mutation::TruncateAtCorruption,
        corruption::every_flipped_byte_of_a_crashed_store_is_detected_or_harmless,
    );
}

#[test]
fn detects_checksum_without_offset() {
    assert_detected(Mutation::ChecksumWithoutOffset, corruption::reader_rejects_a_misdirected_write);
}

#[test]
fn detects_ignore_drop_record() {
    assert_detected(Mutation::IgnoreDropRecord, compaction::every_crash_during_compaction_keeps_acknowledged_writes);
    assert_detected(Mutation::IgnoreDropRecord, states::no_crash_state_loses_or_resurrects_data);
}

#[test]
fn detects_keep_clock_after_corruption() {
    assert_detected(Mutation::KeepClockAfterCorruption, corruption::every_lost_file_is_detected);
}

#[test]
fn detects_compaction_drops_tombstones() {
    assert_detected(Mutation::CompactionDropsTombstones, compaction::tombstone_is_kept_while_an_older_record_exists);
}

#[test]
fn detects_compaction_skips_sync() {
    assert_detected(Mutation::CompactionSkipsSync, compaction::every_crash_during_compaction_keeps_acknowledged_writes);
}

#[test]
fn detects_compaction_renumbers() {
    assert_detected(Mutation::CompactionRenumbers, compaction::copies_keep_their_sequence_numbers);
}

#[test]
fn detects_backup_unsynced() {
    assert_detected(Mutation::BackupUnsynced, backup::backup_holds_only_durable_records);
}
