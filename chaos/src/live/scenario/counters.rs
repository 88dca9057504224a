//! The scenario that increments convergent counters through all nodes, beside the usual load.

use crate::live::config::options::Options;
use crate::live::faults::{admin, disk, network, process};
use crate::live::harness::Harness;
use crate::live::workload::counters::{COUNTER_PREFIX, COUNTERS, Copies, CounterClients};
use std::time::Duration;

/// Pause between two increments of a client.
const INTERVAL: Duration = Duration::from_millis(20);

/// One node more than there are replicas can leave the layout, and coordinates as a fallback when it is cut off.
const MIN_NODES: u64 = 4;

pub(super) fn adjust(options: &Options) -> Options {
    let mut options = options.clone();
    options.nodes = options.nodes.max(MIN_NODES);
    options
}

/// Each fault lasts until every running node has acknowledged increments.
pub(super) async fn counters(harness: &mut Harness) -> Result<(), String> {
    harness.cluster.operator().make_counters(&harness.cluster.nodes[0].url(), COUNTER_PREFIX).await?;
    let clients = &mut CounterClients::start(harness.cluster.client()?, INTERVAL, &mut harness.random);
    harness.run_baseline().await;
    wait_for_increments(harness, clients).await?;
    kill(harness, clients).await?;
    wipe(harness, clients).await?;
    change_layout(harness, clients).await?;
    // The partition comes last, because a lost disk may take increments with `w=1` with it.
    let healed_ms = partition(harness, clients).await?;
    clients.stop().await.map_err(|why| harness.fail_cluster(why))?;
    harness.report.counter_keys = COUNTERS;
    harness.finish_and_verify(healed_ms).await?;
    let summary = clients.read_back().await.map_err(|why| harness.fail_cluster(why))?;
    harness.log_event(&summary);
    Ok(())
}

/// Kills one node, and later the others. Then restarts all of them.
async fn kill(harness: &mut Harness, clients: &mut CounterClients) -> Result<(), String> {
    let mut nodes: Vec<usize> = (0..harness.cluster.nodes.len()).collect();
    harness.random.shuffle(&mut nodes);
    process::kill(harness, &nodes[..1])?;
    wait_for_increments(harness, clients).await?;
    process::kill(harness, &nodes[1..])?;
    // The clients of the usual load give up if no node is up. Let them retry instead.
    harness.load.tracker.mark_ready(0);
    process::restart(harness, &nodes)?;
    harness.wait_until_ready().await?;
    wait_for_increments(harness, clients).await
}

async fn wipe(harness: &mut Harness, clients: &mut CounterClients) -> Result<(), String> {
    let victim = harness.any_node();
    process::kill(harness, &[victim])?;
    disk::wipe(harness, victim)?;
    process::restart(harness, &[victim])?;
    harness.wait_until_ready().await?;
    wait_for_increments(harness, clients).await
}

/// Removes a node from the layout and adds it again, so that it drops its own subtotals while its actor continues.
async fn change_layout(harness: &mut Harness, clients: &mut CounterClients) -> Result<(), String> {
    for change in ["leave", "join"] {
        let version = admin::apply(harness, 0, &[change, "node2"]).await?;
        admin::wait_for_layout(harness, version).await?;
        wait_for_increments(harness, clients).await?;
    }
    Ok(())
}

/// Returns the run time at which the partition ended.
async fn partition(harness: &mut Harness, clients: &mut CounterClients) -> Result<u64, String> {
    clients.set_copies(Copies::One);
    network::cut_off(harness, &[0])?;
    network::wait_for_detection(harness, &[0]).await?;
    wait_for_increments(harness, clients).await?;
    let healed_ms = network::heal(harness)?;
    harness.wait_until_ready().await?;
    Ok(healed_ms)
}

async fn wait_for_increments(harness: &mut Harness, clients: &mut CounterClients) -> Result<(), String> {
    let mut running: Vec<usize> = (0..harness.cluster.nodes.len()).collect();
    running.retain(|node| harness.cluster.nodes[*node].is_running());
    clients.wait_for_progress(&running).await.map_err(|why| harness.fail_cluster(why))
}
