//! Scenarios with network faults: partitions and slow or lossy links.

use crate::live::cluster::link::Link;
use crate::live::faults::network::{self, BAD, LOSSY, SLOW};
use crate::live::harness::Harness;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// A link with less bandwidth than a node needs at a few thousand puts per second.
const CLOGGED: Link = Link { bytes_per_second: Some(64 << 10), ..Link::HEALTHY };

/// Range of the time between changes of a flapping partition, which spans the failure detection time.
const FLAP_MS: (u64, u64) = (500, 5_000);

pub(super) async fn partition(harness: &mut Harness) -> Result<(), String> {
    let side = harness.minority();
    harness.run_baseline().await;
    network::cut_off(harness, &side)?;
    let begun = Instant::now();
    network::wait_for_detection(harness, &side).await?;
    sleep(harness.fault_duration().saturating_sub(begun.elapsed())).await;
    let healed_ms = network::heal(harness)?;
    harness.finish_and_verify(healed_ms).await
}

pub(super) async fn one_way(harness: &mut Harness) -> Result<(), String> {
    let from = harness.any_node();
    let others = harness.cluster.nodes.len() as u64 - 1;
    let to = (from + 1 + harness.random.below(others) as usize) % harness.cluster.nodes.len();
    harness.run_baseline().await;
    network::cut_one_way(harness, from, to)?;
    end_cut(harness).await
}

pub(super) async fn flapping(harness: &mut Harness) -> Result<(), String> {
    let side = harness.minority();
    harness.run_baseline().await;
    let begun = Instant::now();
    while begun.elapsed() < harness.fault_duration() {
        network::cut_off(harness, &side)?;
        sleep(Duration::from_millis(harness.random.between(FLAP_MS.0, FLAP_MS.1))).await;
        network::heal(harness)?;
        sleep(Duration::from_millis(harness.random.between(FLAP_MS.0, FLAP_MS.1))).await;
    }
    let healed_ms = network::heal(harness)?;
    harness.finish_and_verify(healed_ms).await
}

pub(super) async fn slow_link(harness: &mut Harness) -> Result<(), String> {
    let slow = harness.any_node();
    disturb(harness, &[slow], SLOW).await
}

pub(super) async fn clogged(harness: &mut Harness) -> Result<(), String> {
    let slow = harness.any_node();
    disturb(harness, &[slow], CLOGGED).await
}

pub(super) async fn bad_network(harness: &mut Harness) -> Result<(), String> {
    let all: Vec<usize> = (0..harness.cluster.nodes.len()).collect();
    disturb(harness, &all, BAD).await
}

pub(super) async fn bridge(harness: &mut Harness) -> Result<(), String> {
    harness.run_baseline().await;
    network::cut_to_bridge(harness)?;
    end_cut(harness).await
}

pub(super) async fn ring(harness: &mut Harness) -> Result<(), String> {
    harness.run_baseline().await;
    network::cut_to_ring(harness)?;
    end_cut(harness).await
}

pub(super) async fn lossy(harness: &mut Harness) -> Result<(), String> {
    let all: Vec<usize> = (0..harness.cluster.nodes.len()).collect();
    disturb(harness, &all, LOSSY).await
}

async fn disturb(harness: &mut Harness, nodes: &[usize], link: Link) -> Result<(), String> {
    harness.run_baseline().await;
    network::degrade(harness, nodes, link)?;
    end_cut(harness).await
}

async fn end_cut(harness: &mut Harness) -> Result<(), String> {
    sleep(harness.fault_duration()).await;
    let healed_ms = network::heal(harness)?;
    harness.finish_and_verify(healed_ms).await
}
