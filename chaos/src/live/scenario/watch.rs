//! The scenario that compares the maps of watchers with the store after each kind of fault.

use crate::live::faults::{admin, network, process};
use crate::live::harness::Harness;
use crate::live::workload::watchers::{Watchers, random_write};
use dunlin_client::Cluster;
use dunlin_model::base::Random;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Pause between two writes.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

/// The duration of each fault, which exceeds the failure detection time. Writes run a third of it before and after.
const STEP_TIME: Duration = Duration::from_secs(6);

#[derive(Debug, Clone, Copy)]
enum Step {
    Kill,
    Partition,
    Pause,
    KillAll,
    ChangeLayout,
}

/// Runs one watcher per node. The layout changes only if there are more nodes than replicas.
pub(super) async fn watch(harness: &mut Harness) -> Result<(), String> {
    harness.run_baseline().await;
    let urls: Vec<String> = harness.cluster.nodes.iter().map(|node| node.url()).collect();
    let cluster = Cluster::connect(urls.clone()).await.map_err(|error| error.to_string())?;
    let watchers = Watchers::start(&cluster, urls.len()).await?;
    let mut healed_ms = 0;
    let layout_change = (urls.len() > harness.cluster.replicas).then_some(Step::ChangeLayout);
    for step in [Step::Kill, Step::Partition, Step::Pause, Step::KillAll].into_iter().chain(layout_change) {
        let mut writer = JoinSet::new();
        writer.spawn(write(cluster.clone(), harness.random.fork()));
        healed_ms = disturb(harness, step).await?;
        harness.wait_until_ready().await?;
        sleep(STEP_TIME / 3).await;
        writer.shutdown().await;
        match watchers.compare().await {
            Ok(summary) => _ = harness.log_event(&format!("after {step:?}: {summary}")),
            Err(difference) => harness.report.violations.push(format!("after {step:?}: {difference}")),
        }
    }
    harness.wait_for_handoff(healed_ms).await;
    watchers.delete_keys().await.map_err(|why| harness.fail_cluster(why))?;
    harness.finish_and_verify(healed_ms).await
}

/// Injects and heals one fault. Returns the run time at which it ended.
async fn disturb(harness: &mut Harness, step: Step) -> Result<u64, String> {
    let all: Vec<usize> = (0..harness.cluster.nodes.len()).collect();
    let victim = harness.any_node();
    sleep(STEP_TIME / 3).await;
    match step {
        Step::Kill => process::kill(harness, &[victim])?,
        Step::Partition => network::cut_off(harness, &[victim])?,
        Step::Pause => process::pause(harness, victim)?,
        Step::KillAll => {
            process::kill(harness, &all)?;
            // The clients of the usual load give up if no node is up. Let them retry instead.
            harness.load.tracker.mark_ready(0);
        }
        Step::ChangeLayout => {
            let name = harness.names(&[victim]).join("");
            for change in ["leave", "join"] {
                let version = admin::apply(harness, 0, &[change, &name]).await?;
                admin::wait_for_layout(harness, version).await?;
            }
            return Ok(harness.log_event("layout changes finished"));
        }
    }
    sleep(STEP_TIME).await;
    match step {
        Step::Partition => network::heal(harness),
        Step::KillAll => process::restart(harness, &all),
        _ => process::recover(harness, victim),
    }
}

/// Writes and deletes random keys. Failures do not matter, because the watchers are compared with the store.
async fn write(cluster: Cluster, mut random: Random) {
    loop {
        let _ = cluster.send(random_write(&mut random)).await;
        sleep(WRITE_INTERVAL).await;
    }
}
