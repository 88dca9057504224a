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
mod lane;
mod platform;
pub mod plot;
mod progress;
pub(crate) mod report;
mod run;
mod scheduler;
mod target;
pub(crate) mod workload;

use crate::client::{Client, Request};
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
    if let Some(prefix) = plan.load.strong_prefix {
        check_strong(&client, prefix).await?;
    }
    let living_nodes = target.living_addresses.as_ref().map(Vec::len);
    let (mut run, tasks) = (Run::new(plan, target), LocalSet::new());
    let watched_nodes = run.servers();
    let stages = tasks.run_until(run.stages(plan)).await?;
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
    Ok(Report { format: FORMAT, version, command, machine: Machine::current(), load, stages })
}

/// Fails unless the keys under `prefix` are strong. Otherwise the run would silently measure eventual keys.
async fn check_strong(client: &Client, prefix: &str) -> Result<(), String> {
    let mut failure = String::new();
    for node in 0..client.nodes() {
        failure = match client.send(Request::get(connection::key_text(prefix, 0).as_bytes()).at(node)).await {
            Ok(response) if response.header("dunlin-consistency") == Some("strong") => return Ok(()),
            Ok(response) if matches!(response.status.as_u16(), 200 | 404 | 409) => {
                return Err(format!("--strong needs a namespace: dunlin namespace set {prefix} --consistency strong"));
            }
            Ok(response) => format!("status {}", response.status),
            Err(error) => error.to_string(),
        };
    }
    Err(format!("cannot read the keys under {prefix}: {failure}"))
}
