//! The network between nodes: cut, one-way, on and off, slow, lossy.

use crate::live::link::Link;
use crate::live::stage::Harness;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// How late a slow link is, each way: another continent.
pub(super) const SLOW: Link = Link { delay: Duration::from_millis(100), ..Link::HEALTHY };

/// A lossy link that still carries traffic.
pub(super) const LOSSY: Link = Link { loss: 0.05, ..Link::HEALTHY };

/// Less than what a node is sent at some thousand puts a second.
const CLOGGED: Link = Link { bytes_per_second: Some(64 << 10), ..Link::HEALTHY };

/// All that a bad network does, none of it so much that nothing goes through.
pub(super) const BAD: Link = Link {
    loss: 0.02,
    duplication: 0.05,
    delay: Duration::from_millis(2),
    jitter: Duration::from_millis(10),
    bytes_per_second: Some(4 << 20),
};

/// How long a flapping partition is there, or away: shorter and longer than it takes to give up a node.
const FLAP_MS: (u64, u64) = (500, 5_000);

pub(super) async fn partition(stage: &mut Harness) -> Result<(), String> {
    let side = stage.minority();
    stage.run_baseline().await;
    stage.cut_off(&side)?;
    let begun = Instant::now();
    stage.until_apart(&side).await?;
    sleep(stage.fault_duration().saturating_sub(begun.elapsed())).await;
    let healed_ms = stage.heal()?;
    stage.finish_and_verify(healed_ms).await
}

pub(super) async fn one_way(stage: &mut Harness) -> Result<(), String> {
    let from = stage.any_node();
    let others = stage.cluster.nodes.len() as u64 - 1;
    let to = (from + 1 + stage.random.below(others) as usize) % stage.cluster.nodes.len();
    stage.run_baseline().await;
    stage.cut_one_way(from, to)?;
    end_cut(stage).await
}

pub(super) async fn flapping(stage: &mut Harness) -> Result<(), String> {
    let side = stage.minority();
    stage.run_baseline().await;
    let begun = Instant::now();
    while begun.elapsed() < stage.fault_duration() {
        stage.cut_off(&side)?;
        sleep(Duration::from_millis(stage.random.between(FLAP_MS.0, FLAP_MS.1))).await;
        stage.heal()?;
        sleep(Duration::from_millis(stage.random.between(FLAP_MS.0, FLAP_MS.1))).await;
    }
    let healed_ms = stage.heal()?;
    stage.finish_and_verify(healed_ms).await
}

pub(super) async fn slow_link(stage: &mut Harness) -> Result<(), String> {
    let slow = stage.any_node();
    disturb(stage, &[slow], SLOW).await
}

pub(super) async fn clogged(stage: &mut Harness) -> Result<(), String> {
    let slow = stage.any_node();
    disturb(stage, &[slow], CLOGGED).await
}

pub(super) async fn bad_network(stage: &mut Harness) -> Result<(), String> {
    let all: Vec<usize> = (0..stage.cluster.nodes.len()).collect();
    disturb(stage, &all, BAD).await
}

pub(super) async fn bridge(stage: &mut Harness) -> Result<(), String> {
    stage.run_baseline().await;
    stage.cut_to_bridge()?;
    end_cut(stage).await
}

pub(super) async fn ring(stage: &mut Harness) -> Result<(), String> {
    stage.run_baseline().await;
    stage.cut_to_ring()?;
    end_cut(stage).await
}

pub(super) async fn lossy(stage: &mut Harness) -> Result<(), String> {
    let all: Vec<usize> = (0..stage.cluster.nodes.len()).collect();
    disturb(stage, &all, LOSSY).await
}

async fn disturb(stage: &mut Harness, nodes: &[usize], link: Link) -> Result<(), String> {
    stage.run_baseline().await;
    stage.disturb(nodes, link)?;
    end_cut(stage).await
}

async fn end_cut(stage: &mut Harness) -> Result<(), String> {
    sleep(stage.fault_duration()).await;
    let healed_ms = stage.heal()?;
    stage.finish_and_verify(healed_ms).await
}
