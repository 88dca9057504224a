//! Nodes that are killed, stopped in their tracks, or restarted.

use crate::live::book::RecordState;
use crate::live::link::Link;
use crate::live::stage::{Fraction, Harness};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;

/// How long hints may take to show after a node was killed. Above the wait before one is asked for
/// (300 ms) and the age of what nodes show.
const HINTS_SEEN_TIMEOUT: Duration = Duration::from_secs(15);

/// How late all datagrams of the holder of hints are, so that handing them over takes long enough to be broken.
const HANDOFF_DELAY: Duration = Duration::from_millis(100);

pub(super) async fn kill_one(stage: &mut Harness) -> Result<(), String> {
    let victim = stage.any_node();
    kill(stage, &[victim]).await
}

pub(super) async fn kill_minority(stage: &mut Harness) -> Result<(), String> {
    let victims = stage.minority();
    kill(stage, &victims).await
}

async fn kill(stage: &mut Harness, victims: &[usize]) -> Result<(), String> {
    stage.run_baseline().await;
    stage.kill(victims)?;
    stage.monitor.reset_max();
    stage.wait_for_progress(Fraction(2, 3)).await;
    let hints = stage.monitor.wait_for(HINTS_SEEN_TIMEOUT, |hints| hints.max > 0).await;
    stage.report.hints.max_while_away = Some(hints.map_or(0, |hints| hints.max));
    let restarted_ms = stage.restart(victims)?;
    stage.finish_and_verify(restarted_ms).await
}

pub(super) async fn kill_majority(stage: &mut Harness) -> Result<(), String> {
    let survivors = stage.minority();
    let victims: Vec<usize> = (0..stage.cluster.nodes.len()).filter(|node| !survivors.contains(node)).collect();
    stage.run_baseline().await;
    stage.kill(&victims)?;
    sleep(stage.fault_duration()).await;
    let restarted_ms = stage.restart(&victims)?;
    stage.finish_and_verify(restarted_ms).await
}

pub(super) async fn kill_all(stage: &mut Harness) -> Result<(), String> {
    let all: Vec<usize> = (0..stage.cluster.nodes.len()).collect();
    stage.start_load(Fraction::WHOLE);
    stage.wait_for_progress(Fraction(1, 2)).await;
    stage.load.halt();
    stage.kill(&all)?;
    stage.join_clients().await;
    let restarted_ms = stage.restart(&all)?;
    stage.wait_until_ready().await?;
    // What only hints hold is not read from replicas yet.
    stage.wait_for_handoff(restarted_ms).await;
    stage.wait_for_convergence(restarted_ms).await;
    stage.read_back(&BTreeSet::new()).await?;
    let read = stage.load.with_stats(|book| book.attempted());
    let acknowledged = read.into_iter().filter(|(_, state)| *state == RecordState::Acknowledged);
    let read: BTreeSet<usize> = acknowledged.map(|(record, _)| record).collect();
    stage.load.requeue_unacknowledged();
    stage.start_load(Fraction(1, 2));
    stage.join_clients().await;
    stage.wait_for_handoff(restarted_ms).await;
    stage.wait_for_convergence(restarted_ms).await;
    stage.read_back(&read).await
}

pub(super) async fn pause(stage: &mut Harness) -> Result<(), String> {
    let victim = stage.any_node();
    stage.run_baseline().await;
    stage.pause(victim)?;
    sleep(stage.fault_duration()).await;
    let resumed_ms = stage.resume(victim)?;
    stage.finish_and_verify(resumed_ms).await
}

pub(super) async fn slow_cpu(stage: &mut Harness) -> Result<(), String> {
    let victim = stage.any_node();
    stage.run_baseline().await;
    let throttle = stage.throttle(victim)?;
    sleep(stage.fault_duration()).await;
    drop(throttle);
    let ended_ms = stage.end_slowness();
    stage.finish_and_verify(ended_ms).await
}

pub(super) async fn long_absence(stage: &mut Harness) -> Result<(), String> {
    let victim = stage.any_node();
    stage.run_baseline().await;
    stage.kill(&[victim])?;
    stage.wait_for_progress(Fraction(2, 3)).await;
    stage.demand_refused_hints().await?;
    let restarted_ms = stage.restart(&[victim])?;
    stage.finish_and_verify(restarted_ms).await
}

pub(super) async fn rolling_restart(stage: &mut Harness) -> Result<(), String> {
    stage.begin_rounds(Fraction::WHOLE).await;
    restart_in_turn(stage).await?;
    stage.end_rounds().await
}

pub(super) async fn certificates(stage: &mut Harness) -> Result<(), String> {
    stage.begin_rounds(Fraction::WHOLE).await;
    for node in 0..stage.cluster.nodes.len() {
        stage.renew_certificate(node).await?;
    }
    // Connections that stand go on with the old ones.
    restart_in_turn(stage).await?;
    stage.end_rounds().await
}

async fn restart_in_turn(stage: &mut Harness) -> Result<(), String> {
    for node in 0..stage.cluster.nodes.len() {
        stage.stop(node).await?;
        stage.restart(&[node])?;
        stage.wait_until_ready().await?;
    }
    Ok(())
}

pub(super) async fn hints(stage: &mut Harness) -> Result<(), String> {
    let victim = stage.any_node();
    stage.run_baseline().await;
    stage.kill(&[victim])?;
    stage.wait_for_progress(Fraction(2, 3)).await;
    let holder = stage.holder().await?;
    stage.disturb(&[holder], Link { delay: HANDOFF_DELAY, ..Link::HEALTHY })?;
    stage.restart(&[victim])?;
    stage.until_handing_over(holder).await?;
    stage.kill(&[holder])?;
    stage.heal()?;
    let restarted_ms = stage.restart(&[holder])?;
    stage.finish_and_verify(restarted_ms).await
}
