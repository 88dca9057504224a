//! Mutation testing: enables one deliberate bug in the core at a time and runs seeds until one fails.
//!
//! This shows that the simulator's faults and checkers can detect violations of each protocol rule.

use super::{DunlinMachine, Report, Verbosity, run};
use dunlin_core::base::Mutation;
use dunlin_core::base::mutation::activate;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The mutations that seeds detect rarely or never, each with the unit test or crash test that detects it.
pub const ELSEWHERE: &[(Mutation, &str)] = &[
    (Mutation::JoinOnBudget, "node::tests::mutants::a_join_after_the_first_answer_is_noticed"),
    (Mutation::ListingForgotten, "node::tests::mutants::a_listing_forgotten_before_its_join_is_noticed"),
    (Mutation::VanishedUnnamed, "node::tests::mutants::a_vanished_delete_that_no_listing_names_is_noticed"),
    (Mutation::DeleteForgetsDot, "node::tests::mutants::a_delete_that_outlives_its_dot_is_noticed"),
    (Mutation::HintDropOnSend, "node::tests::mutants::a_hint_dropped_when_sent_is_noticed"),
    (Mutation::HintRecordEach, "node::tests::mutants::a_record_for_each_hint_is_noticed"),
    (Mutation::WipedCountsAtOnce, "node::tests::mutants::a_filling_replica_that_counts_is_noticed"),
    (Mutation::AckOldDisk, "node::tests::mutants::an_acknowledgement_of_a_lost_disk_is_noticed"),
    (Mutation::OneSource, "node::tests::mutants::a_replica_complete_after_one_source_is_noticed"),
    (Mutation::DamageKeepClock, "crash: mutants::a_clock_kept_after_damage_is_noticed"),
    (Mutation::DamageSubtractLive, "crash: mutants::a_clock_kept_after_damage_is_noticed"),
    (Mutation::DiskPositionOrder, "store::open::tests::recovery_by_position_is_noticed"),
    (Mutation::DiskNoPrefix, "crash: mutants::records_taken_from_behind_a_gap_are_noticed"),
    (Mutation::TruncateAtFirstBadRecord, "crash: mutants::a_log_cut_at_its_first_bad_record_is_noticed"),
    (Mutation::ChecksumWithoutOffset, "crash: mutants::a_checksum_that_does_not_know_its_place_is_noticed"),
    (Mutation::SkipDirectorySync, "crash: mutants::names_that_are_never_synced_are_noticed"),
    (Mutation::AnswerBeforeSync, "crash: mutants::an_answer_before_the_sync_is_noticed"),
    (Mutation::CompactDropsDeletes, "crash: mutants::a_delete_dropped_over_an_older_record_is_noticed"),
    (Mutation::CompactBeforeDurable, "crash: mutants::records_dropped_before_their_copies_are_durable_are_noticed"),
    (Mutation::CompactByPosition, "crash: mutants::copies_that_pass_for_new_records_are_noticed"),
    (Mutation::BackupUnsynced, "crash: mutants::a_backup_of_what_is_not_yet_durable_is_noticed"),
    (Mutation::DropForgotten, "crash: mutants::keys_of_a_dropped_partition_that_come_back_are_noticed"),
    (Mutation::RepairKeepsActor, "store::renewal::tests::an_actor_kept_by_a_repair_is_noticed"),
    (Mutation::RepairKeepsClock, "node::tests::mutants::a_clock_kept_after_a_repair_is_noticed"),
    (Mutation::GainedCountsAtOnce, "node::tests::mutants::a_gained_partition_that_counts_at_once_is_noticed"),
    (Mutation::LeaverUncovered, "node::tests::mutants::a_leaver_that_does_not_wait_for_the_others_is_noticed"),
    (Mutation::SessionOutlivesVoid, "node::tests::mutants::a_session_that_outlives_its_clock_is_noticed"),
    (Mutation::StaleRound, "node::tests::mutants::an_answer_of_before_that_counts_is_noticed"),
    (
        Mutation::RestUnsound,
        "node::tests::mutants::a_replica_that_takes_dots_alone_although_it_claims_too_much_is_noticed",
    ),
    (Mutation::SealUnrenewed, "node::tests::mutants::an_acknowledgement_by_who_mints_in_an_older_epoch_is_noticed"),
    (Mutation::SealUnclosed, "node::tests::mutants::a_seal_before_everyone_has_closed_is_noticed"),
    (Mutation::SealIgnoresHints, "node::tests::mutants::a_version_closed_over_a_hint_is_noticed"),
    (Mutation::SealByMajority, "node::tests::mutants::a_seal_by_a_majority_is_noticed"),
    (Mutation::SealUnlevel, "node::tests::mutants::a_seal_over_what_an_owner_lacks_is_noticed"),
    (Mutation::SealCoversFilling, "node::tests::mutants::a_floor_without_its_objects_is_noticed"),
    (Mutation::SealedOverBackup, "node::tests::mutants::a_clock_of_before_a_seal_that_is_kept_is_noticed"),
    (Mutation::SealByListing, "node::tests::mutants::a_floor_that_comes_before_a_leftover_is_known_is_noticed"),
    (Mutation::SealIgnoresLeftovers, "node::tests::mutants::a_floor_over_a_leftover_that_others_lack_is_noticed"),
    (Mutation::SealFencesOne, "node::tests::mutants::what_is_sealed_and_taken_from_whoever_lives_is_noticed"),
    (Mutation::SealNoFence, "node::tests::mutants::what_is_sealed_and_taken_from_anybody_is_noticed"),
    (Mutation::HintToAny, "node::tests::mutants::a_hint_at_a_node_that_nobody_would_miss_is_noticed"),
    (Mutation::FutureClockAdopted, "node::tests::mutants::a_clock_a_century_ahead_that_is_followed_is_noticed"),
    (Mutation::RetryFailedSync, "crash: mutants::a_failed_sync_that_is_tried_again_is_noticed"),
    (Mutation::SealKeepsLeftover, "node::tests::mutants::a_leftover_that_outlives_its_version_is_noticed"),
    (Mutation::BackupUndated, "node::tests::mutants::a_backup_that_takes_writes_before_it_knows_its_time_is_noticed"),
    (Mutation::ContextOfLater, "node::tests::mutants::a_context_of_a_later_time_that_is_taken_is_noticed"),
    (Mutation::ExpiryDropsLocally, "node::tests::mutants::a_version_dropped_by_one_replica_alone_is_noticed"),
    (Mutation::ExpiryTakesAll, "node::tests::mutants::an_expiry_that_takes_what_lives_beside_it_is_noticed"),
    (Mutation::ListingSkips, "replication::listing_tally::tests::mutation_listing_skips_is_detected"),
    (Mutation::TokenNotVerified, "causal::token::tests::mutation_token_not_verified_is_detected"),
];

/// The result of searching for a seed that detects a mutation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Hunt {
    /// A seed detected the mutation.
    Caught {
        /// The first seed that failed.
        seed: u64,
        /// The number of seeds that were run.
        runs: u64,
        /// The name of the violated property, or "panic".
        property: String,
    },
    /// No seed detected the mutation.
    Survived {
        /// The number of seeds that were run.
        runs: u64,
    },
}

/// Runs the seeds `first..first + limit` until one fails with `mutation` and passes without it.
pub fn hunt(mutation: Mutation, first: u64, limit: u64) -> Hunt {
    let found = (first..first + limit).find_map(|seed| {
        let property = attempt(Some(mutation), seed)?;
        attempt(None, seed).is_none().then_some((seed, property))
    });
    match found {
        Some((seed, property)) => Hunt::Caught { seed, runs: seed - first + 1, property },
        None => Hunt::Survived { runs: limit },
    }
}

/// Runs a seed with an optional mutation. Returns the name of the first violated property.
fn attempt(mutation: Option<Mutation>, seed: u64) -> Option<String> {
    activate(mutation);
    // A panic in the core also counts as detection.
    let outcome = catch_unwind(AssertUnwindSafe(|| run(seed, &DunlinMachine::build, Verbosity::Quiet)));
    activate(None);
    first_violation(outcome.ok())
}

fn first_violation(report: Option<Report>) -> Option<String> {
    match report {
        None => Some("panic".into()),
        Some(report) => report.violations.first().map(|violation| violation.property.to_string()),
    }
}

/// Returns the test that detects `mutation`, if seeds are not expected to.
pub fn elsewhere(mutation: Mutation) -> Option<&'static str> {
    ELSEWHERE.iter().find(|(other, _)| *other == mutation).map(|(_, place)| *place)
}
