//! Scenarios that kill, pause, throttle or restart nodes, also with faulty clocks.

use crate::live::cluster::clock::WrongClock;
use crate::live::cluster::link::Link;
use crate::live::faults::{admin, hints, network, process, slowness};
use crate::live::harness::{Fraction, Harness};
use crate::live::workload::stats::RecordState;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;

/// Time allowed for hints to appear after a kill. It exceeds the delay before a write goes to a fallback plus the
/// status refresh interval.
const HINTS_SEEN_TIMEOUT: Duration = Duration::from_secs(15);

/// Delay on the links of the hint holder, which makes hinted handoff slow enough to interrupt.
const HANDOFF_DELAY: Duration = Duration::from_millis(100);

/// Duration of the load before an outage, so that every client has a request in flight when the node is killed.
const WARM_UP: Duration = Duration::from_secs(5);

pub(super) async fn kill_one(harness: &mut Harness) -> Result<(), String> {
    let victim = harness.any_node();
    kill(harness, &[victim]).await
}

/// Counts only the requests that end while the node is down, so that the healthy phases do not dilute the failures.
pub(super) async fn outage(harness: &mut Harness) -> Result<(), String> {
    let victim = harness.any_node();
    harness.begin_rounds(Fraction::WHOLE).await;
    let before = harness.measure(WARM_UP).await;
    harness.log_event(&format!("before the outage: {before}"));
    let earlier = harness.load.tracker.tally();
    process::kill(harness, &[victim])?;
    let during = harness.measure(harness.fault_duration()).await;
    harness.load.halt();
    harness.join_clients().await;
    let outage = harness.load.tracker.tally().since(&earlier);
    harness.log_event(&format!("during the outage: {during}; {outage}"));
    harness.report.outage = Some(outage);
    let restarted_ms = process::restart(harness, &[victim])?;
    harness.finish_and_verify(restarted_ms).await
}

pub(super) async fn kill_minority(harness: &mut Harness) -> Result<(), String> {
    let victims = harness.minority();
    kill(harness, &victims).await
}

async fn kill(harness: &mut Harness, victims: &[usize]) -> Result<(), String> {
    harness.run_baseline().await;
    process::kill(harness, victims)?;
    harness.monitor.reset_max();
    harness.wait_for_progress(Fraction(2, 3)).await;
    let hints = harness.monitor.wait_for(HINTS_SEEN_TIMEOUT, |hints| hints.max > 0).await;
    harness.report.hints.max_while_away = Some(hints.map_or(0, |hints| hints.max));
    let restarted_ms = process::restart(harness, victims)?;
    harness.finish_and_verify(restarted_ms).await
}

pub(super) async fn kill_majority(harness: &mut Harness) -> Result<(), String> {
    let survivors = harness.minority();
    let victims: Vec<usize> = (0..harness.cluster.nodes.len()).filter(|node| !survivors.contains(node)).collect();
    harness.run_baseline().await;
    process::kill(harness, &victims)?;
    sleep(harness.fault_duration()).await;
    let restarted_ms = process::restart(harness, &victims)?;
    harness.finish_and_verify(restarted_ms).await
}

pub(super) async fn kill_all(harness: &mut Harness) -> Result<(), String> {
    let all: Vec<usize> = (0..harness.cluster.nodes.len()).collect();
    harness.start_load(Fraction::WHOLE);
    harness.wait_for_progress(Fraction(1, 2)).await;
    harness.load.halt();
    process::kill(harness, &all)?;
    harness.join_clients().await;
    let restarted_ms = process::restart(harness, &all)?;
    harness.wait_until_ready().await?;
    // Writes that exist only as hints are not visible on the primaries until they are delivered.
    harness.wait_for_handoff(restarted_ms).await;
    harness.wait_for_convergence(restarted_ms).await;
    harness.read_back(&BTreeSet::new()).await?;
    let read = harness.load.with_stats(|stats| stats.attempted());
    let acknowledged = read.into_iter().filter(|(_, state)| *state == RecordState::Acknowledged);
    let read: BTreeSet<usize> = acknowledged.map(|(record, _)| record).collect();
    harness.load.requeue_unacknowledged();
    harness.start_load(Fraction(1, 2));
    harness.join_clients().await;
    harness.wait_for_handoff(restarted_ms).await;
    harness.wait_for_convergence(restarted_ms).await;
    harness.read_back(&read).await
}

pub(super) async fn pause(harness: &mut Harness) -> Result<(), String> {
    let victim = harness.any_node();
    harness.run_baseline().await;
    process::pause(harness, victim)?;
    sleep(harness.fault_duration()).await;
    let resumed_ms = process::resume(harness, victim)?;
    harness.finish_and_verify(resumed_ms).await
}

pub(super) async fn slow_cpu(harness: &mut Harness) -> Result<(), String> {
    let victim = harness.any_node();
    harness.run_baseline().await;
    let throttle = slowness::throttle(harness, victim)?;
    sleep(harness.fault_duration()).await;
    drop(throttle);
    let ended_ms = slowness::end(harness);
    harness.finish_and_verify(ended_ms).await
}

pub(super) async fn long_absence(harness: &mut Harness) -> Result<(), String> {
    let victim = harness.any_node();
    harness.run_baseline().await;
    process::kill(harness, &[victim])?;
    harness.wait_for_progress(Fraction(2, 3)).await;
    hints::require_refused(harness).await?;
    let restarted_ms = process::restart(harness, &[victim])?;
    harness.finish_and_verify(restarted_ms).await
}

pub(super) async fn rolling_restart(harness: &mut Harness) -> Result<(), String> {
    harness.begin_rounds(Fraction::WHOLE).await;
    for node in 0..harness.cluster.nodes.len() {
        admin::renew_certificate(harness, node).await?;
    }
    // Existing connections keep the old certificates, so restart the nodes to test the new ones.
    restart_in_turn(harness).await?;
    harness.end_rounds().await
}

async fn restart_in_turn(harness: &mut Harness) -> Result<(), String> {
    for node in 0..harness.cluster.nodes.len() {
        process::stop(harness, node).await?;
        process::restart(harness, &[node])?;
        harness.wait_until_ready().await?;
    }
    Ok(())
}

pub(super) async fn hints(harness: &mut Harness) -> Result<(), String> {
    let victim = harness.any_node();
    harness.run_baseline().await;
    process::kill(harness, &[victim])?;
    harness.wait_for_progress(Fraction(2, 3)).await;
    let holder = hints::largest_holder(harness).await?;
    network::degrade(harness, &[holder], Link { delay: HANDOFF_DELAY, ..Link::HEALTHY })?;
    process::restart(harness, &[victim])?;
    hints::wait_for_partial_handoff(harness, holder).await?;
    process::kill(harness, &[holder])?;
    network::heal(harness)?;
    let restarted_ms = process::restart(harness, &[holder])?;
    harness.finish_and_verify(restarted_ms).await
}

/// Every node starts with a clock fault. One node is killed and restarted with a newly drawn clock fault, so its clock
/// may disagree with the timestamps in its files.
pub(super) async fn clocks(harness: &mut Harness) -> Result<(), String> {
    harness.run_baseline().await;
    sleep(harness.fault_duration() / 2).await;
    let victim = harness.any_node();
    process::kill(harness, &[victim])?;
    let clock = *harness.random.pick(&WrongClock::ALL).ok_or("no clock faults are defined")?;
    harness.cluster.nodes[victim].set_clock(clock);
    harness.log_event(&format!("the killed node's clock is now {clock:?}"));
    sleep(harness.fault_duration() / 2).await;
    let restarted_ms = process::restart(harness, &[victim])?;
    harness.finish_and_verify(restarted_ms).await
}
