//! Admin operations under load: layout changes, namespaces and certificate renewal.

use crate::live::cluster::probe::{Probe, Transferred};
use crate::live::harness::Harness;
use crate::live::report::summary::{ChangeReport, Latencies};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Time allowed for a layout change: three times what moving 200,000 keys to one node takes at the lowest rate.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(600);

/// Time allowed for a node to load a new certificate. Nodes check the file every two seconds.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(30);

/// Metric with the expiry time of a node's peer certificate.
const CERTIFICATE_EXPIRY: &str = "dunlin_certificate_expiration_timestamp_seconds{certificate=\"peer\"}";

/// Parts of the errors that `cluster apply` prints when a concurrent change won or is already applied.
const CONFLICT_MESSAGES: [&str; 2] = ["another change came first", "plan the change again"];

/// Removed nodes stay members, because clients keep using them and later rounds add them again.
const APPLY: [&str; 2] = ["apply", "--keep"];

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Starts new nodes that join with tickets. They own no partitions yet.
pub(crate) async fn join(harness: &mut Harness, names: &[&str]) -> Result<(), String> {
    let operator = harness.cluster.operator();
    for name in names {
        let ticket = operator.invite(name).await?;
        harness.cluster.add(name, ticket)?;
    }
    harness.log_event(&format!("{} joining with tickets", names.join(", ")));
    harness.wait_until_ready().await
}

/// Stages `changes` on a random node, applies them, waits for the transition to finish and reports its cost.
pub(crate) async fn measure_change(harness: &mut Harness, changes: &[&[&str]]) -> Result<(), String> {
    let at = harness.random.below(harness.cluster.nodes.len() as u64) as usize;
    let operator = harness.cluster.operator();
    let url = harness.cluster.nodes[at].url();
    for words in changes {
        operator.cluster_command(&url, words).await?;
    }
    let planned = harness.probe().plan(at).await?;
    let moves = planned.moves as u64;
    let copies = u64::from(planned.partitions) * planned.copies.after as u64;
    let what = changes.iter().map(|words| words.join(" ")).collect::<Vec<_>>().join(", ");
    harness.log_event(&format!("{what}: {moves} of {copies} partition replicas move"));
    let before = transferred(harness).await?;
    let begun = Instant::now();
    let first = harness.load.with_stats(|stats| stats.latencies_us.len());
    operator.cluster_command(&url, &APPLY).await?;
    poll_layouts(harness.probe(), harness.cluster.nodes.len(), planned.version.after)
        .await
        .map_err(|why| harness.fail_cluster(why))?;
    let ms = begun.elapsed().as_millis() as u64;
    let puts = harness.load.with_stats(|stats| Latencies::of(&stats.latencies_us[first..], begun.elapsed()));
    let after = transferred(harness).await?;
    let transferred = Transferred { objects: after.objects - before.objects, bytes: after.bytes - before.bytes };
    let keys = harness.load.with_stats(|stats| stats.acknowledged);
    let ideal = (moves as f64 * keys as f64 / planned.partitions as f64).max(1.0);
    let objects_to_ideal = transferred.objects as f64 / ideal;
    let bytes_to_ideal = transferred.bytes as f64 / (ideal * harness.load.records.mean_bytes());
    let sent =
        format!("transferred {objects_to_ideal:.2} times the minimum in objects, {bytes_to_ideal:.2} times in bytes");
    harness
        .log_event(&format!("transition to layout {} finished after {ms} ms; {puts}; {sent}", planned.version.after));
    let change = ChangeReport { what, ms, moves, copies, transferred, objects_to_ideal, bytes_to_ideal, puts };
    harness.report.layout.get_or_insert_default().changes.push(change);
    Ok(())
}

/// Stages and applies one change on the node `at`. Returns the new layout version.
pub(crate) async fn apply(harness: &mut Harness, at: usize, words: &[&str]) -> Result<u64, String> {
    let operator = harness.cluster.operator();
    let url = harness.cluster.nodes[at].url();
    operator.cluster_command(&url, words).await?;
    let replicas = harness.cluster.replicas;
    if harness.cluster.nodes.len() == replicas {
        // Without a spare node, each key loses a replica until the node joins again.
        match words {
            ["leave", _] => {
                operator.cluster_command(&url, &["replicas", &(replicas - 1).to_string()]).await.map(drop)?
            }
            ["join", _] => operator.cluster_command(&url, &["replicas", &replicas.to_string()]).await.map(drop)?,
            _ => {}
        }
    }
    let version = harness.probe().plan(at).await?.version.after;
    operator.cluster_command(&url, &APPLY).await?;
    harness.log_event(&format!("{}: applied layout {version}", words.join(" ")));
    Ok(version)
}

/// Creates the strong namespace `prefix`.
pub(crate) async fn make_strong(harness: &mut Harness, prefix: &str) -> Result<(), String> {
    harness.cluster.operator().make_strong(&harness.cluster.nodes[0].url(), prefix).await?;
    harness.log_event(&format!("created the strong namespace {prefix}"));
    Ok(())
}

/// Pauses and resumes transfers, which makes every node persist a layout update without moving data.
pub(crate) async fn pause_and_resume(harness: &mut Harness, at: usize) -> Result<(), String> {
    let operator = harness.cluster.operator();
    let url = harness.cluster.nodes[at].url();
    operator.cluster_command(&url, &["pause"]).await?;
    operator.cluster_command(&url, &["resume"]).await?;
    harness.log_event("paused and resumed transfers");
    Ok(())
}

/// Applies two conflicting `leave` changes concurrently and checks that exactly one succeeds. Returns the name of the
/// node that left.
pub(crate) async fn race_changes(harness: &mut Harness) -> Result<String, String> {
    let mut nodes: Vec<usize> = (0..harness.cluster.nodes.len()).collect();
    harness.random.shuffle(&mut nodes);
    let at_nodes = [nodes[0], nodes[1]];
    let leaving = harness.names(&nodes[1..3]);
    let operator = harness.cluster.operator();
    let urls = at_nodes.map(|node| harness.cluster.nodes[node].url());
    for (url, name) in urls.iter().zip(&leaving) {
        operator.cluster_command(url, &["leave", name]).await?;
    }
    let version = harness.probe().plan(at_nodes[0]).await?.version.after;
    let one = operator.cluster_command(&urls[0], &APPLY);
    let other = operator.cluster_command(&urls[1], &APPLY);
    let (one, other) = tokio::join!(one, other);
    let (winner, message) = match (one, other) {
        (Ok(()), Err(message)) => (0, message),
        (Err(message), Ok(())) => (1, message),
        (Ok(()), Ok(())) => {
            harness.report.violations.push(format!("two concurrent changes were both accepted as layout {version}"));
            return Ok(leaving[0].clone());
        }
        (Err(one), Err(other)) => {
            return Err(harness.fail_cluster(format!("both concurrent changes failed: {one}; {other}")));
        }
    };
    if !CONFLICT_MESSAGES.iter().any(|response| message.contains(response)) {
        return Err(harness.fail_cluster(format!("the losing change failed with an unexpected error: {message}")));
    }
    harness
        .log_event(&format!("{} leaves in layout {version}; the other change failed with: {message}", leaving[winner]));
    // Discard the losing change, or it would be applied with the next one.
    operator.cluster_command(&urls[1 - winner], &["abort"]).await?;
    wait_for_layout(harness, version).await?;
    let owners: BTreeSet<String> = harness.probe().ring(at_nodes[0]).await?.into_values().flatten().collect();
    if owners.contains(&leaving[winner]) || !owners.contains(&leaving[1 - winner]) {
        harness
            .report
            .violations
            .push(format!("layout {version} does not match the accepted change: its owners are {owners:?}"));
    }
    Ok(leaving[winner].clone())
}

/// Waits until all nodes use only the layout `version`, or the same later one.
pub(crate) async fn wait_for_layout(harness: &mut Harness, version: u64) -> Result<(), String> {
    let begun = Instant::now();
    poll_layouts(harness.probe(), harness.cluster.nodes.len(), version)
        .await
        .map_err(|why| harness.fail_cluster(why))?;
    harness.log_event(&format!("transition to layout {version} finished after {} ms", begun.elapsed().as_millis()));
    Ok(())
}

/// Issues a new certificate for a node and waits until the node has loaded it.
pub(crate) async fn renew_certificate(harness: &mut Harness, node: usize) -> Result<(), String> {
    let name = harness.names(&[node]).join("");
    let begun = Instant::now();
    let before = harness.probe().metric(node, CERTIFICATE_EXPIRY).await?;
    harness.cluster.operator().renew_certificate(&name).await?;
    while harness.probe().metric(node, CERTIFICATE_EXPIRY).await? <= before {
        if begun.elapsed() >= RENEWAL_TIMEOUT {
            return Err(harness.fail_cluster(format!("{name} did not load its new certificate")));
        }
        sleep(POLL_INTERVAL).await;
    }
    harness.log_event(&format!("{name} loaded its new certificate after {} ms", begun.elapsed().as_millis()));
    Ok(())
}

/// Returns the transfer totals of all nodes. A restart resets these counters, so callers must not restart nodes.
async fn transferred(harness: &Harness) -> Result<Transferred, String> {
    let mut all = Transferred::default();
    for node in 0..harness.cluster.nodes.len() {
        let of = harness.probe().cluster(node).await?.transferred();
        all = Transferred { objects: all.objects + of.objects, bytes: all.bytes + of.bytes };
    }
    Ok(all)
}

/// Measures put latency for `length` as a baseline for the layout changes.
pub(crate) async fn measure_baseline(harness: &mut Harness, length: Duration) {
    let puts = harness.measure(length).await;
    harness.log_event(&format!("baseline: {puts}"));
    harness.report.layout.get_or_insert_default().quiet.push(puts);
}

/// Polls until all nodes use only one layout for writes and reads: `version`, or the newest that any node has.
///
/// Actor GC also adds layouts, which can come between the plan and the change, or directly after the change.
async fn poll_layouts(probe: &Probe, nodes: usize, mut version: u64) -> Result<(), String> {
    let begun = Instant::now();
    loop {
        let mut responses = Vec::new();
        for node in 0..nodes {
            responses.push(probe.layouts(node).await);
        }
        for layouts in responses.iter().flatten() {
            version = layouts.live.iter().copied().fold(version, u64::max);
        }
        let mut behind = Vec::new();
        for (node, response) in responses.into_iter().enumerate() {
            match response {
                Ok(layouts) if layouts.live == [version] && layouts.read_version == version => {}
                Ok(layouts) => behind.push(format!(
                    "node{} writes to layouts {:?} and reads from {}",
                    node + 1,
                    layouts.live,
                    layouts.read_version
                )),
                Err(error) => behind.push(format!("node{}: {error}", node + 1)),
            }
        }
        if behind.is_empty() {
            return Ok(());
        }
        if begun.elapsed() >= CHANGE_TIMEOUT {
            return Err(format!(
                "the layout change did not finish within {} s: {}",
                CHANGE_TIMEOUT.as_secs(),
                behind.join("; ")
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}
