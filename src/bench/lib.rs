//! The load generator behind `dunlin bench`, and the charts for HTML reports.
//!
//! The benchmark reaches nodes only as a client. Latency is measured from the time at which a request was scheduled, so
//! a slow response cannot hide the requests queued behind it (coordinated omission). Failed requests are counted but
//! excluded from the latency histograms.
//!
//! ```text
//! Plan -> Run -> for each Stage: Scheduler -> Connections -> StageStats -> Report
//! ```

mod connection;
mod error;
mod platform;
pub mod plot;
mod progress;
mod protocol;
pub mod report;
mod run;
mod scheduler;
mod target;
pub mod workload;

use dunlin_client::Client;
pub use error::BenchError;
use report::{FORMAT, LoadReport, Machine, Report};
use run::Run;
use std::pin::Pin;
use std::time::Duration;
use target::Target;
use tokio::task::LocalSet;
use workload::{Plan, StageRole};

/// Pause between turns on different clusters. Dunlin stores the last replica after it has responded, and etcd commits
/// its database every 100 ms. That work must not slow down the other cluster's turn.
const TURN_PAUSE: Duration = Duration::from_millis(200);

/// Runs `plan` against the nodes at `urls` and, in alternating turns, against those at `peer_urls` if there are any.
/// `client` supplies the credentials, and the cluster id for `urls`. `command` is copied into the report.
pub fn measure<'a>(
    plan: &'a Plan,
    urls: &'a [String],
    peer_urls: &'a [String],
    client: &'a Client,
    command: Vec<String>,
) -> Pin<Box<dyn Future<Output = Result<Report, BenchError>> + 'a>> {
    // Boxing compiles this large future once, instead of in each calling crate.
    Box::pin(async move {
        let target = Target::find(urls, plan, client.security(), client.cluster_id()).await?;
        let living_nodes = target.living_addresses.as_ref().map(Vec::len);
        let mut run = Run::new(plan, target);
        let mut peer = match peer_urls {
            [] => None,
            urls => Some(Run::new(plan, Target::find(urls, plan, client.security(), None).await?)),
        };
        LocalSet::new().run_until(run_stages(plan, std::iter::once(&mut run).chain(&mut peer).collect())).await?;
        let load = LoadReport {
            nodes: urls.to_vec(),
            living_nodes,
            watched_nodes: run.servers(),
            connections: plan.load.connections,
            keys: plan.load.keys,
            value_size: plan.load.sizes.text(),
            knobs: plan.load.query.clone(),
            route: format!("{:?}", plan.route).to_lowercase(),
            seed: plan.load.seed,
        };
        let version = env!("CARGO_PKG_VERSION").into();
        let stages = run.into_reports();
        let peer_stages = peer.map(Run::into_reports).unwrap_or_default();
        Ok(Report { format: FORMAT, version, command, machine: Machine::current(), load, stages, peer_stages })
    })
}

async fn run_stages(plan: &Plan, mut runs: Vec<&mut Run>) -> Result<(), BenchError> {
    let pause = if runs.len() > 1 { TURN_PAUSE } else { Duration::ZERO };
    for stage in &plan.stages {
        let turns = if stage.role == StageRole::Measure { plan.turns } else { 1 };
        for _ in 0..turns {
            for run in &mut runs {
                run.stage(stage).await?;
                tokio::time::sleep(pause).await;
            }
            // A gradual change in the machine's speed then favors neither cluster.
            runs.reverse();
        }
    }
    Ok(())
}
