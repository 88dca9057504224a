//! Mutation tests: each enables a deliberate bug in the store and checks that a crash test fails. Requires the
//! `mutants` feature.

use crate::crash::{backup, compaction, corruption, power, states};
use dunlin_core::base::Mutation;
use dunlin_core::base::mutation::activate;
use std::panic::catch_unwind;

/// Asserts that `test` passes normally and fails with `mutation`. Without the clean run, a test that always fails
/// would appear to detect every mutation.
fn assert_detected(mutation: Mutation, test: fn()) {
    test();
    activate(Some(mutation));
    let outcome = catch_unwind(test);
    activate(None);
    assert!(outcome.is_err(), "{mutation:?} was not detected");
}

#[test]
fn detects_skipped_directory_sync() {
    assert_detected(Mutation::SkipDirectorySync, power::every_crash_keeps_acknowledged_writes);
}

#[test]
fn crash_enumeration_detects_skipped_directory_sync() {
    assert_detected(Mutation::SkipDirectorySync, states::no_crash_state_loses_or_resurrects_data);
}

#[test]
fn detects_acknowledgement_before_sync() {
    assert_detected(Mutation::AnswerBeforeSync, states::no_crash_state_loses_or_resurrects_data);
    assert_detected(Mutation::AnswerBeforeSync, power::every_crash_keeps_acknowledged_writes);
}

#[test]
fn detects_retry_of_failed_sync() {
    assert_detected(Mutation::RetryFailedSync, corruption::nothing_is_acknowledged_after_a_failed_sync);
}

#[test]
fn detects_records_accepted_after_a_gap() {
    assert_detected(Mutation::DiskNoPrefix, power::every_crash_keeps_acknowledged_writes);
}

#[test]
fn detects_counters_lost_at_restart() {
    assert_detected(Mutation::CounterReuse, power::every_crash_keeps_acknowledged_writes);
}

#[test]
fn detects_counters_derived_from_pending_hints() {
    assert_detected(Mutation::CounterFromHints, power::every_crash_keeps_acknowledged_writes);
}

#[test]
fn detects_truncation_at_first_corrupt_record() {
    assert_detected(Mutation::TruncateAtFirstBadRecord, corruption::torn_tail_is_distinguished_from_earlier_corruption);
    assert_detected(
        Mutation::TruncateAtFirstBadRecord,
        corruption::every_flipped_byte_of_a_crashed_store_is_detected_or_harmless,
    );
}

#[test]
fn detects_checksum_without_position() {
    assert_detected(Mutation::ChecksumWithoutOffset, corruption::reader_rejects_a_misdirected_write);
}

#[test]
fn detects_resurrected_keys_of_dropped_partition() {
    assert_detected(Mutation::DropForgotten, compaction::every_crash_during_compaction_keeps_acknowledged_writes);
    assert_detected(Mutation::DropForgotten, states::no_crash_state_loses_or_resurrects_data);
}

#[test]
fn detects_copied_directory_that_keeps_its_actor() {
    assert_detected(Mutation::ReuseActorAfterWipe, corruption::copied_directory_resets_its_clocks);
}

#[test]
fn detects_clock_kept_after_corruption() {
    assert_detected(Mutation::DamageKeepClock, corruption::every_lost_file_is_detected);
    assert_detected(Mutation::DamageSubtractLive, corruption::every_lost_file_is_detected);
}

#[test]
fn detects_tombstone_dropped_too_early() {
    assert_detected(Mutation::CompactDropsDeletes, compaction::tombstone_is_kept_while_an_older_record_exists);
}

#[test]
fn detects_inputs_retired_before_output_is_durable() {
    assert_detected(
        Mutation::CompactBeforeDurable,
        compaction::every_crash_during_compaction_keeps_acknowledged_writes,
    );
}

#[test]
fn detects_copies_with_new_sequence_numbers() {
    assert_detected(Mutation::CompactByPosition, compaction::copies_keep_their_sequence_numbers);
}

#[test]
fn detects_backup_of_unsynced_records() {
    assert_detected(Mutation::BackupUnsynced, backup::backup_holds_only_durable_records);
}
