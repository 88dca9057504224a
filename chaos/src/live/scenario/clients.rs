//! Scenarios with unusual client behavior: a hot key, and many idle connections.

use crate::live::harness::Harness;
use crate::live::workload::idle::IdleConnections;
use std::collections::BTreeSet;
use tokio::time::sleep;

/// Additional clients that write the hot key. Each can leave one sibling, so this stays below the sibling limit.
const HOT_CLIENTS: usize = 32;

/// The record used as the hot key.
const HOT_RECORD: usize = 0;

/// Total number of idle connections across all nodes.
const IDLE_CONNECTIONS: usize = 10_000;

pub(super) async fn hot_key(harness: &mut Harness) -> Result<(), String> {
    harness.run_baseline().await;
    harness.log_event(&format!("started {HOT_CLIENTS} more clients that write one key"));
    let hot_clients = harness.load.start_hot_key(HOT_RECORD, HOT_CLIENTS);
    sleep(harness.fault_duration()).await;
    drop(hot_clients);
    let ended_ms = harness.log_event("stopped the hot-key clients");
    harness.note_disturbance();
    harness.finish_load().await;
    harness.wait_for_handoff(ended_ms).await;
    harness.wait_for_convergence(ended_ms).await;
    harness.check_siblings(HOT_RECORD, HOT_CLIENTS).await?;
    // One more write supersedes all siblings, so that the read-back check finds a single value.
    harness.put_again(HOT_RECORD).await;
    harness.wait_for_convergence(ended_ms).await;
    harness.read_back(&BTreeSet::new()).await
}

pub(super) async fn idle_connections(harness: &mut Harness) -> Result<(), String> {
    let nodes: Vec<_> = harness.cluster.nodes.iter().map(|node| node.http).collect();
    harness.run_baseline().await;
    let idle = IdleConnections::open(&nodes, IDLE_CONNECTIONS).await?;
    harness.log_event(&format!("opened {} idle connections", idle.count()));
    sleep(harness.fault_duration()).await;
    let left = idle.count();
    drop(idle);
    let ended_ms = harness.log_event(&format!("closed the {left} idle connections that were still open"));
    harness.finish_and_verify(ended_ms).await
}
