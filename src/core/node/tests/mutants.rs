//! Rules of the protocol broken in turn that whole simulated clusters show rarely or never: the tests of this
//! directory must notice.

use super::{damage, exchange, expiry, hints, layout_changes, reads, seals, writes};
use crate::base::Mutation;
use crate::base::mutation::activate;
use std::panic::catch_unwind;

fn caught(mutation: Mutation, by: fn()) {
    by();
    activate(Some(mutation));
    let outcome = catch_unwind(by);
    activate(None);
    assert!(outcome.is_err(), "{mutation:?} went unnoticed");
}

#[test]
fn a_join_after_the_first_answer_is_noticed() {
    caught(Mutation::JoinOnBudget, exchange::nothing_is_joined_before_the_last_of_many_answers);
}

#[test]
fn a_record_for_each_hint_is_noticed() {
    caught(Mutation::HintRecordEach, writes::a_fallback_coordinates_when_no_primary_is_up_with_one_record_for_all);
}

#[test]
fn an_acknowledgement_of_a_lost_disk_is_noticed() {
    caught(Mutation::AckOldDisk, exchange::an_acknowledgement_of_a_disk_lost_since_is_dropped);
}

#[test]
fn a_hint_dropped_when_sent_is_noticed() {
    caught(Mutation::HintDropOnSend, hints::a_hint_goes_when_its_target_says_durable_and_not_before);
}

#[test]
fn a_replica_complete_after_one_source_is_noticed() {
    caught(Mutation::OneSource, exchange::a_wiped_replica_is_complete_after_two_full_listings);
}

#[test]
fn a_filling_replica_that_counts_is_noticed() {
    caught(Mutation::WipedCountsAtOnce, reads::a_filling_replica_does_not_count);
}

#[test]
fn a_listing_forgotten_before_its_join_is_noticed() {
    caught(Mutation::ListingForgotten, exchange::a_write_that_comes_late_into_a_listing_stays_deleted);
}

#[test]
fn a_vanished_delete_that_no_listing_names_is_noticed() {
    caught(Mutation::VanishedUnnamed, exchange::a_delete_that_vanishes_behind_the_shown_clock_is_listed);
    caught(Mutation::VanishedUnnamed, exchange::a_key_whose_last_sibling_goes_behind_the_shown_clock_is_listed);
    caught(Mutation::VanishedUnnamed, exchange::a_delete_between_clock_and_listing_is_named);
    caught(Mutation::VanishedUnnamed, exchange::a_delete_between_clock_and_listing_is_named_to_who_never_had_the_key);
}

#[test]
fn a_clock_kept_after_a_repair_is_noticed() {
    caught(Mutation::RepairKeepsClock, damage::a_lost_record_comes_back_from_the_others);
}

#[test]
fn a_read_by_a_version_that_is_not_complete_is_noticed() {
    caught(Mutation::ReadUnsynced, layout_changes::a_read_goes_by_the_version_whose_data_is_complete);
}

#[test]
fn a_gained_partition_that_counts_at_once_is_noticed() {
    caught(Mutation::GainedCountsAtOnce, layout_changes::what_is_gained_counts_only_once_it_was_filled_anew);
}

#[test]
fn a_leaver_that_does_not_wait_for_the_others_is_noticed() {
    caught(Mutation::LeaverUncovered, layout_changes::a_leaver_stays_until_a_majority_of_the_others_has_what_it_had);
}

#[test]
fn a_session_that_outlives_its_clock_is_noticed() {
    caught(Mutation::SessionOutlivesVoid, layout_changes::a_session_does_not_outlive_the_clock_it_was_begun_with);
}

#[test]
fn a_replica_that_takes_dots_alone_although_it_claims_too_much_is_noticed() {
    caught(Mutation::RestUnsound, layout_changes::what_survived_damage_is_listed_from_each_source);
    caught(Mutation::RestUnsound, layout_changes::what_is_left_of_another_time_is_listed_from_each_source);
    caught(Mutation::RestUnsound, layout_changes::after_a_page_of_a_filling_source_each_source_is_listed);
}

#[test]
fn an_answer_of_before_that_counts_is_noticed() {
    caught(Mutation::StaleRound, layout_changes::a_clock_of_before_does_not_make_its_source_count);
}

#[test]
fn an_acknowledgement_by_who_mints_in_an_older_epoch_is_noticed() {
    caught(Mutation::SealUnrenewed, seals::who_mints_in_an_older_epoch_does_not_acknowledge);
}

#[test]
fn a_version_closed_over_a_hint_is_noticed() {
    caught(Mutation::SealIgnoresHints, seals::a_hint_of_before_keeps_its_holder_from_closing);
}

#[test]
fn a_seal_before_everyone_has_closed_is_noticed() {
    caught(Mutation::SealUnclosed, seals::nobody_seals_before_everyone_has_closed);
}

#[test]
fn a_seal_by_a_majority_is_noticed() {
    caught(Mutation::SealByMajority, seals::nobody_seals_without_having_heard_of_all_owners);
}

#[test]
fn a_seal_over_what_an_owner_lacks_is_noticed() {
    caught(Mutation::SealUnlevel, seals::nobody_seals_while_an_owner_lacks_something);
}

#[test]
fn a_floor_without_its_objects_is_noticed() {
    caught(Mutation::SealCoversFilling, seals::a_filling_replica_gets_the_floor_behind_every_object);
}

#[test]
fn a_clock_of_before_a_seal_that_is_kept_is_noticed() {
    caught(Mutation::SealedOverBackup, seals::a_backup_of_before_a_seal_takes_nothing_away);
}

#[test]
fn a_floor_that_comes_before_a_leftover_is_known_is_noticed() {
    caught(Mutation::SealByListing, seals::a_complete_replica_does_not_get_the_floor_by_a_listing);
}

#[test]
fn a_floor_over_a_leftover_that_others_lack_is_noticed() {
    caught(Mutation::SealIgnoresLeftovers, seals::a_complete_replica_does_not_get_the_floor_by_a_listing);
}

#[test]
fn what_is_sealed_and_taken_from_whoever_lives_is_noticed() {
    caught(Mutation::SealFencesOne, seals::what_is_sealed_is_taken_from_nobody);
}

#[test]
fn what_is_sealed_and_taken_from_anybody_is_noticed() {
    caught(Mutation::SealNoFence, seals::what_is_sealed_is_taken_from_nobody);
}

#[test]
fn a_hint_at_a_node_that_nobody_would_miss_is_noticed() {
    caught(Mutation::HintToAny, hints::who_is_not_in_the_layout_holds_no_hint);
}

#[test]
fn a_clock_a_century_ahead_that_is_followed_is_noticed() {
    caught(Mutation::FutureClockAdopted, writes::a_clock_a_century_ahead_is_not_followed);
}

#[test]
fn a_leftover_that_outlives_its_version_is_noticed() {
    caught(Mutation::SealKeepsLeftover, seals::a_leftover_goes_with_the_version_that_a_floor_takes);
    caught(Mutation::SealKeepsLeftover, seals::a_delete_that_only_a_backup_has_yields_to_a_floor);
}

#[test]
fn a_backup_that_takes_writes_before_it_knows_its_time_is_noticed() {
    caught(Mutation::BackupUndated, seals::a_backup_takes_no_writes_before_it_was_compared);
}

#[test]
fn a_context_of_a_later_time_that_is_taken_is_noticed() {
    caught(Mutation::ContextOfLater, seals::a_token_from_before_the_cluster_went_back_supersedes_nothing);
}

#[test]
fn a_version_dropped_by_one_replica_alone_is_noticed() {
    caught(Mutation::ExpiryDropsLocally, expiry::an_expired_version_goes_by_a_delete_that_has_seen_it_alone);
}

#[test]
fn an_expiry_that_takes_what_lives_beside_it_is_noticed() {
    caught(Mutation::ExpiryTakesAll, expiry::an_expired_version_goes_by_a_delete_that_has_seen_it_alone);
}

#[test]
fn a_delete_that_outlives_its_dot_is_noticed() {
    caught(Mutation::DeleteForgetsDot, damage::a_delete_that_only_the_damaged_node_has_reaches_the_others);
    caught(Mutation::DeleteForgetsDot, damage::a_delete_keeps_its_dot_through_damage_met_while_running);
}
