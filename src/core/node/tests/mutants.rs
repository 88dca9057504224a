//! Checks that the tests in this directory catch the mutations that the simulator rarely or never catches.

use super::coordinator::{reads, writes};
use super::{actor_gc, anti_entropy, corruption, expiry, handoff, layout_changes};
use crate::base::Mutation;
use crate::base::mutation::activate;
use std::panic::catch_unwind;

fn caught(mutation: Mutation, by: fn()) {
    by();
    activate(Some(mutation));
    let outcome = catch_unwind(by);
    activate(None);
    assert!(outcome.is_err(), "{mutation:?} was not caught");
}

#[test]
fn join_after_the_first_page_is_caught() {
    caught(Mutation::JoinOnBudget, anti_entropy::clock_is_joined_only_after_the_last_page);
}

#[test]
fn one_record_per_hint_target_is_caught() {
    caught(Mutation::HintRecordEach, writes::coordinating_fallback_appends_one_record_for_all_primaries);
}

#[test]
fn counting_an_acknowledgement_from_a_lost_disk_is_caught() {
    caught(Mutation::AckOldDisk, anti_entropy::acknowledgement_from_a_lost_disk_does_not_count);
}

#[test]
fn dropping_a_hint_when_it_is_sent_is_caught() {
    caught(Mutation::HintDropOnSend, handoff::hint_is_kept_until_target_acknowledges);
}

#[test]
fn completing_after_one_source_is_caught() {
    caught(Mutation::OneSource, anti_entropy::wiped_replica_is_complete_after_two_sources);
}

#[test]
fn reading_from_a_bootstrapping_replica_is_caught() {
    caught(Mutation::WipedCountsAtOnce, reads::bootstrapping_replica_does_not_count_towards_r);
}

#[test]
fn ignoring_a_running_full_sync_is_caught() {
    caught(Mutation::ListingForgotten, anti_entropy::write_delayed_into_a_full_sync_stays_deleted);
}

#[test]
fn omitting_deleted_keys_from_a_full_sync_is_caught() {
    caught(Mutation::VanishedUnnamed, anti_entropy::full_sync_includes_a_delete_whose_residual_context_is_gone);
    caught(Mutation::VanishedUnnamed, anti_entropy::full_sync_includes_a_key_that_lost_its_last_sibling);
    caught(Mutation::VanishedUnnamed, anti_entropy::full_sync_includes_a_delete_after_the_clock_report);
    caught(Mutation::VanishedUnnamed, anti_entropy::full_sync_includes_a_delete_of_a_key_unknown_to_the_requester);
}

#[test]
fn keeping_the_clock_after_corruption_is_caught() {
    caught(Mutation::RepairKeepsClock, corruption::lost_record_is_restored_from_other_replicas);
}

#[test]
fn reading_by_an_incomplete_layout_is_caught() {
    caught(Mutation::ReadUnsynced, layout_changes::read_uses_the_layout_whose_replicas_are_complete);
}

#[test]
fn counting_a_gained_partition_immediately_is_caught() {
    caught(Mutation::GainedCountsAtOnce, layout_changes::gained_partition_counts_only_after_bootstrap);
}

#[test]
fn leaving_without_a_handover_is_caught() {
    caught(Mutation::LeaverUncovered, layout_changes::leaving_owner_waits_until_a_majority_has_its_data);
}

#[test]
fn continuing_a_session_after_a_source_reset_is_caught() {
    caught(Mutation::SessionOutlivesVoid, layout_changes::session_aborts_if_the_source_resets_its_clock);
}

#[test]
fn bootstrapping_by_dots_with_an_inexact_clock_is_caught() {
    caught(Mutation::RestUnsound, layout_changes::corrupt_replica_needs_a_full_sync_with_each_source);
    caught(Mutation::RestUnsound, layout_changes::regained_replica_needs_a_full_sync_with_each_source);
    caught(Mutation::RestUnsound, layout_changes::page_from_a_bootstrapping_source_forces_full_syncs);
}

#[test]
fn using_a_clock_from_an_earlier_layout_is_caught() {
    caught(Mutation::StaleRound, layout_changes::clock_from_an_earlier_layout_does_not_complete_a_source);
}

#[test]
fn draining_without_an_actor_rotation_is_caught() {
    caught(Mutation::SealUnrenewed, actor_gc::node_drains_only_after_rotating_to_the_new_epoch);
}

#[test]
fn closing_with_old_hints_is_caught() {
    caught(Mutation::SealIgnoresHints, actor_gc::old_hint_blocks_closing);
}

#[test]
fn collecting_before_all_nodes_have_closed_is_caught() {
    caught(Mutation::SealUnclosed, actor_gc::collection_waits_until_all_nodes_have_closed);
}

#[test]
fn collecting_with_only_a_majority_is_caught() {
    caught(Mutation::SealByMajority, actor_gc::collection_waits_for_all_owners);
}

#[test]
fn collecting_while_an_owner_is_behind_is_caught() {
    caught(Mutation::SealUnlevel, actor_gc::collection_waits_while_an_owner_lacks_a_write);
}

#[test]
fn adopting_a_watermark_during_bootstrap_is_caught() {
    caught(Mutation::SealCoversFilling, actor_gc::bootstrapping_replica_gets_the_watermark_after_all_objects);
}

#[test]
fn keeping_a_restored_clock_from_before_gc_is_caught() {
    caught(Mutation::SealedOverBackup, actor_gc::backup_from_before_gc_removes_no_data);
}

#[test]
fn joining_a_watermark_on_a_complete_replica_is_caught() {
    caught(Mutation::SealByListing, actor_gc::complete_replica_does_not_get_the_watermark_from_a_full_sync);
}

#[test]
fn collecting_over_an_unshared_residual_context_is_caught() {
    caught(Mutation::SealIgnoresLeftovers, actor_gc::complete_replica_does_not_get_the_watermark_from_a_full_sync);
}

#[test]
fn accepting_collected_dots_from_live_nodes_is_caught() {
    caught(Mutation::SealFencesOne, actor_gc::collected_dots_are_refused_from_any_node);
}

#[test]
fn accepting_collected_dots_from_any_node_is_caught() {
    caught(Mutation::SealNoFence, actor_gc::collected_dots_are_refused_from_any_node);
}

#[test]
fn holding_hints_outside_the_layout_is_caught() {
    caught(Mutation::HintToAny, handoff::node_outside_the_layout_refuses_hints);
}

#[test]
fn following_a_far_future_clock_is_caught() {
    caught(Mutation::FutureClockAdopted, writes::clock_a_century_ahead_is_not_followed);
}

#[test]
fn keeping_the_residual_context_of_a_collected_version_is_caught() {
    caught(Mutation::SealKeepsLeftover, actor_gc::residual_context_is_dropped_with_a_collected_version);
    caught(Mutation::SealKeepsLeftover, actor_gc::delete_that_only_a_backup_has_yields_to_the_watermark);
}

#[test]
fn skipping_the_restore_fence_is_caught() {
    caught(Mutation::BackupUndated, actor_gc::restored_replica_refuses_writes_until_it_has_compared_clocks);
}

#[test]
fn accepting_a_context_from_a_future_epoch_is_caught() {
    caught(Mutation::ContextOfLater, actor_gc::context_from_before_a_cluster_restore_is_refused);
}

#[test]
fn expiring_on_one_replica_only_is_caught() {
    caught(Mutation::ExpiryDropsLocally, expiry::expiry_deletes_only_the_expired_version_on_all_replicas);
}

#[test]
fn expiring_live_siblings_is_caught() {
    caught(Mutation::ExpiryTakesAll, expiry::expiry_deletes_only_the_expired_version_on_all_replicas);
}

#[test]
fn stripping_the_dot_of_a_delete_is_caught() {
    caught(Mutation::DeleteForgetsDot, corruption::delete_that_only_the_corrupt_node_has_reaches_the_others);
    caught(Mutation::DeleteForgetsDot, corruption::delete_keeps_its_dot_through_corruption_at_runtime);
}
