//! Clients that do what few expect of them: all want the same key, or nothing at all.

use crate::live::idle::IdleConnections;
use crate::live::stage::Stage;
use std::collections::BTreeSet;
use tokio::time::sleep;

/// Clients of the one key, beside all others. Fewer than the siblings that a key may have at all: each may leave one.
const HOT_CLIENTS: usize = 32;

/// The record that they write.
const HOT_RECORD: usize = 0;

/// Connections that say nothing, to all nodes together (RELIABILITY section 5).
const IDLE_CONNECTIONS: usize = 10_000;

pub(super) async fn hot_key(stage: &mut Stage) -> Result<(), String> {
    stage.begin().await;
    stage.tell(&format!("{HOT_CLIENTS} more clients write one key"));
    let crowd = stage.load.start_on(HOT_RECORD, HOT_CLIENTS);
    sleep(stage.cut_length()).await;
    drop(crowd);
    let ended_ms = stage.tell("they are gone");
    stage.note_disturbance();
    stage.finish_load().await;
    stage.until_no_hints(ended_ms).await;
    stage.until_converged(ended_ms).await;
    stage.judge_siblings(HOT_RECORD, HOT_CLIENTS).await?;
    // Who has seen all of them leaves one.
    stage.put_again(HOT_RECORD).await;
    stage.until_converged(ended_ms).await;
    stage.read_back(&BTreeSet::new()).await
}

pub(super) async fn idle_connections(stage: &mut Stage) -> Result<(), String> {
    let nodes: Vec<_> = stage.cluster.nodes.iter().map(|node| node.http).collect();
    stage.begin().await;
    let idle = IdleConnections::open(&nodes, IDLE_CONNECTIONS).await?;
    stage.tell(&format!("{} idle connections", idle.count()));
    sleep(stage.cut_length()).await;
    let left = idle.count();
    drop(idle);
    let ended_ms = stage.tell(&format!("{left} of them were there to the end, and go"));
    stage.settle(ended_ms).await
}
