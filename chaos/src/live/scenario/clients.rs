//! Clients that do what few expect of them: all want the same key, or nothing at all.

use crate::live::harness::Harness;
use crate::live::workload::idle::IdleConnections;
use std::collections::BTreeSet;
use tokio::time::sleep;

/// Clients of the one key, beside all others. Fewer than the siblings that a key may have at all: each may leave one.
const HOT_CLIENTS: usize = 32;

/// The record that they write.
const HOT_RECORD: usize = 0;

/// Connections that say nothing, to all nodes together (RELIABILITY section 5).
const IDLE_CONNECTIONS: usize = 10_000;

pub(super) async fn hot_key(harness: &mut Harness) -> Result<(), String> {
    harness.run_baseline().await;
    harness.log_event(&format!("{HOT_CLIENTS} more clients write one key"));
    let crowd = harness.load.start_hot_key(HOT_RECORD, HOT_CLIENTS);
    sleep(harness.fault_duration()).await;
    drop(crowd);
    let ended_ms = harness.log_event("they are gone");
    harness.note_disturbance();
    harness.finish_load().await;
    harness.wait_for_handoff(ended_ms).await;
    harness.wait_for_convergence(ended_ms).await;
    harness.check_siblings(HOT_RECORD, HOT_CLIENTS).await?;
    // Who has seen all of them leaves one.
    harness.put_again(HOT_RECORD).await;
    harness.wait_for_convergence(ended_ms).await;
    harness.read_back(&BTreeSet::new()).await
}

pub(super) async fn idle_connections(harness: &mut Harness) -> Result<(), String> {
    let nodes: Vec<_> = harness.cluster.nodes.iter().map(|node| node.http).collect();
    harness.run_baseline().await;
    let idle = IdleConnections::open(&nodes, IDLE_CONNECTIONS).await?;
    harness.log_event(&format!("{} idle connections", idle.count()));
    sleep(harness.fault_duration()).await;
    let left = idle.count();
    drop(idle);
    let ended_ms = harness.log_event(&format!("{left} of them were there to the end, and go"));
    harness.finish_and_verify(ended_ms).await
}
