//! Clients that do what few expect of them: all want the same key, or nothing at all.

use crate::live::idle::IdleConnections;
use crate::live::stage::Harness;
use std::collections::BTreeSet;
use tokio::time::sleep;

/// Clients of the one key, beside all others. Fewer than the siblings that a key may have at all: each may leave one.
const HOT_CLIENTS: usize = 32;

/// The record that they write.
const HOT_RECORD: usize = 0;

/// Connections that say nothing, to all nodes together (RELIABILITY section 5).
const IDLE_CONNECTIONS: usize = 10_000;

pub(super) async fn hot_key(stage: &mut Harness) -> Result<(), String> {
    stage.run_baseline().await;
    stage.log_event(&format!("{HOT_CLIENTS} more clients write one key"));
    let crowd = stage.load.start_hot_key(HOT_RECORD, HOT_CLIENTS);
    sleep(stage.fault_duration()).await;
    drop(crowd);
    let ended_ms = stage.log_event("they are gone");
    stage.note_disturbance();
    stage.finish_load().await;
    stage.wait_for_handoff(ended_ms).await;
    stage.wait_for_convergence(ended_ms).await;
    stage.check_siblings(HOT_RECORD, HOT_CLIENTS).await?;
    // Who has seen all of them leaves one.
    stage.put_again(HOT_RECORD).await;
    stage.wait_for_convergence(ended_ms).await;
    stage.read_back(&BTreeSet::new()).await
}

pub(super) async fn idle_connections(stage: &mut Harness) -> Result<(), String> {
    let nodes: Vec<_> = stage.cluster.nodes.iter().map(|node| node.http).collect();
    stage.run_baseline().await;
    let idle = IdleConnections::open(&nodes, IDLE_CONNECTIONS).await?;
    stage.log_event(&format!("{} idle connections", idle.count()));
    sleep(stage.fault_duration()).await;
    let left = idle.count();
    drop(idle);
    let ended_ms = stage.log_event(&format!("{left} of them were there to the end, and go"));
    stage.finish_and_verify(ended_ms).await
}
