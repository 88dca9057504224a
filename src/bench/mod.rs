//! The load generator behind `dunlin bench`, and the charts for HTML reports.
//!
//! The benchmark reaches nodes only over HTTP. Latency is measured from the time at which a request was scheduled, so a
//! slow response cannot hide the requests queued behind it (coordinated omission). Failed requests are counted but
//! excluded from the latency histograms.
//!
//! ```text
//! Plan -> Run -> for each Stage: Scheduler -> Connections -> StageStats -> Report
//! ```

mod connection;
mod history;
mod lane;
pub mod plot;
mod progress;
pub(crate) mod report;
mod run;
mod scheduler;
mod target;
mod verify;
pub(crate) mod workload;

use crate::client::Client;
use report::{FORMAT, LoadReport, Machine, Report};
use run::Run;
use target::Target;
use tokio::task::LocalSet;
use workload::Plan;

/// Runs `plan` against the nodes at `urls`. `client` must use the same URLs. `command` is copied into the report.
pub(crate) async fn measure(
    plan: &Plan,
    urls: &[String],
    client: Client,
    command: Vec<String>,
) -> Result<Report, String> {
    let target = Target::find(urls, plan.route, &client).await?;
    let living_nodes = target.living_addresses.as_ref().map(Vec::len);
    let (mut run, tasks) = (Run::new(plan, target), LocalSet::new());
    let watched_nodes = run.servers();
    let stages = tasks.run_until(run.stages(plan)).await?;
    let verification = match run.into_history() {
        Some(history) => Some(tasks.run_until(verify::verify(client, history)).await?),
        None => None,
    };
    let load = LoadReport {
        nodes: urls.to_vec(),
        living_nodes,
        watched_nodes,
        connections: plan.load.connections,
        keys: plan.load.keys,
        value_size: plan.load.sizes.text(),
        knobs: plan.load.query.clone(),
        route: format!("{:?}", plan.route).to_lowercase(),
        seed: plan.load.seed,
    };
    let version = env!("CARGO_PKG_VERSION").into();
    Ok(Report { format: FORMAT, version, command, machine: Machine::current(), load, stages, verification })
}
