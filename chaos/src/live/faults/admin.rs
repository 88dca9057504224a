//! What operators do while clients write: they change the layout, which is followed until one version alone is left, and renew
//! certificates.

use crate::live::cluster::probe::{Probe, Transferred};
use crate::live::harness::Harness;
use crate::live::report::summary::{ChangeReport, Latencies};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// How long a change may take: three times as long as 200,000 keys do where they move to one node, at the usual `repair.bootstrap_rate`.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(1_800);

/// How long a node may take to use a new certificate: it looks every two seconds.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(30);

/// When the certificate expires by which others know a node.
const CERTIFICATE_EXPIRY: &str = "dunlin_certificate_expiration_timestamp_seconds{certificate=\"peer\"}";

/// What an operator who was too late is told: the other's change won, or is in force already.
const CONFLICT_MESSAGES: [&str; 2] = ["another change came first", "plan the change again"];

/// Between two looks how far it is.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// New processes join the cluster by tickets. They own nothing yet.
pub(crate) async fn join(harness: &mut Harness, names: &[&str]) -> Result<(), String> {
    let operator = harness.cluster.operator();
    for name in names {
        let ticket = operator.invite(name).await?;
        harness.cluster.add(name, ticket)?;
    }
    harness.log_event(&format!("{} join with tickets", names.join(", ")));
    harness.wait_until_ready().await
}

/// Stages all of this at a random node, applies it, and waits until every node goes by the new version alone.
pub(crate) async fn measure_change(harness: &mut Harness, changes: &[&[&str]]) -> Result<(), String> {
    let at = harness.random.below(harness.cluster.nodes.len() as u64) as usize;
    let (operator, url) = (harness.cluster.operator(), harness.cluster.nodes[at].url());
    for words in changes {
        operator.cluster_command(&url, words).await?;
    }
    let planned = harness.probe().plan(at).await?;
    let what = changes.iter().map(|words| words.join(" ")).collect::<Vec<_>>().join(", ");
    harness.log_event(&format!("{what}: {} of {} copies move", planned.moves, planned.copies()));
    let before = transferred(harness).await?;
    let (begun, first) = (Instant::now(), harness.load.with_stats(|book| book.latencies_us.len()));
    operator.cluster_command(&url, &["apply"]).await?;
    poll_layouts(harness.probe(), harness.cluster.nodes.len(), planned.version())
        .await
        .map_err(|why| harness.fail_cluster(why))?;
    let ms = begun.elapsed().as_millis() as u64;
    let puts = harness.load.with_stats(|book| Latencies::of(&book.latencies_us[first..], begun.elapsed()));
    let after = transferred(harness).await?;
    let transferred = Transferred { objects: after.objects - before.objects, bytes: after.bytes - before.bytes };
    let (moves, copies) = (planned.moves, planned.copies());
    let keys = harness.load.with_stats(|book| book.acknowledged);
    let ideal = (moves as f64 * keys as f64 / planned.partitions as f64).max(1.0);
    let objects_to_ideal = transferred.objects as f64 / ideal;
    let bytes_to_ideal = transferred.bytes as f64 / (ideal * harness.load.records.mean_bytes());
    let sent =
        format!("sent {objects_to_ideal:.2} times the objects that moved, {bytes_to_ideal:.2} times their bytes");
    harness.log_event(&format!("layout {} alone after {ms} ms; {puts}; {sent}", planned.version()));
    let change = ChangeReport { what, ms, moves, copies, transferred, objects_to_ideal, bytes_to_ideal, puts };
    harness.report.layout.get_or_insert_default().changes.push(change);
    Ok(())
}

/// Stages this at a node and applies it there; the version that it makes.
pub(crate) async fn apply(harness: &mut Harness, at: usize, words: &[&str]) -> Result<u64, String> {
    let (operator, url) = (harness.cluster.operator(), harness.cluster.nodes[at].url());
    operator.cluster_command(&url, words).await?;
    let version = harness.probe().plan(at).await?.version();
    operator.cluster_command(&url, &["apply"]).await?;
    harness.log_event(&format!("{}: layout {version} is in force", words.join(" ")));
    Ok(version)
}

/// Transfers are paused and resumed at a node: news of the layouts that moves nothing, and that every node has to keep.
pub(crate) async fn pause_and_resume(harness: &mut Harness, at: usize) -> Result<(), String> {
    let (operator, url) = (harness.cluster.operator(), harness.cluster.nodes[at].url());
    operator.cluster_command(&url, &["pause"]).await?;
    operator.cluster_command(&url, &["resume"]).await?;
    harness.log_event("transfers are paused and resumed");
    Ok(())
}

/// Two operators let different nodes leave at the same time. One must win, and the other be told; the node that leaves.
pub(crate) async fn race_changes(harness: &mut Harness) -> Result<String, String> {
    let mut nodes: Vec<usize> = (0..harness.cluster.nodes.len()).collect();
    harness.random.shuffle(&mut nodes);
    let (asked, leaving) = ([nodes[0], nodes[1]], harness.names(&nodes[1..3]));
    let (operator, urls) = (harness.cluster.operator(), asked.map(|node| harness.cluster.nodes[node].url()));
    for (url, name) in urls.iter().zip(&leaving) {
        operator.cluster_command(url, &["leave", name]).await?;
    }
    let version = harness.probe().plan(asked[0]).await?.version();
    let [one, other] = [&urls[0], &urls[1]].map(|url| operator.cluster_command(url, &["apply"]));
    let (one, other) = tokio::join!(one, other);
    let (winner, told) = match (one, other) {
        (Ok(()), Err(told)) => (0, told),
        (Err(told), Ok(())) => (1, told),
        (Ok(()), Ok(())) => {
            harness.report.violations.push(format!("two operators were told that theirs is layout {version}"));
            return Ok(leaving[0].clone());
        }
        (Err(one), Err(other)) => return Err(harness.fail_cluster(format!("no operator won: {one}; {other}"))),
    };
    if !CONFLICT_MESSAGES.iter().any(|answer| told.contains(answer)) {
        return Err(harness.fail_cluster(format!("one operator won, and the other was not told so: {told}")));
    }
    harness.log_event(&format!("{} leaves with layout {version}; the other operator: {told}", leaving[winner]));
    // What the other one has staged would come with the next change.
    operator.cluster_command(&urls[1 - winner], &["abort"]).await?;
    wait_for_layout(harness, version).await?;
    let owners: BTreeSet<String> = harness.probe().ring(asked[0]).await?.into_values().flatten().collect();
    if owners.contains(&leaving[winner]) || !owners.contains(&leaving[1 - winner]) {
        harness.report.violations.push(format!("layout {version} is not the winner's: {owners:?} own partitions"));
    }
    Ok(leaving[winner].clone())
}

/// Waits until all nodes go by this version alone.
pub(crate) async fn wait_for_layout(harness: &mut Harness, version: u64) -> Result<(), String> {
    let begun = Instant::now();
    poll_layouts(harness.probe(), harness.cluster.nodes.len(), version)
        .await
        .map_err(|why| harness.fail_cluster(why))?;
    harness.log_event(&format!("layout {version} alone after {} ms", begun.elapsed().as_millis()));
    Ok(())
}

/// Gives a node a new certificate, and waits until it has taken it.
pub(crate) async fn renew_certificate(harness: &mut Harness, node: usize) -> Result<(), String> {
    let (name, begun) = (harness.names(&[node]).join(""), Instant::now());
    let before = harness.probe().metric(node, CERTIFICATE_EXPIRY).await?;
    harness.cluster.operator().renew_certificate(&name).await?;
    while harness.probe().metric(node, CERTIFICATE_EXPIRY).await? <= before {
        if begun.elapsed() >= RENEWAL_TIMEOUT {
            return Err(harness.fail_cluster(format!("{name} has not taken its new certificate")));
        }
        sleep(POLL_INTERVAL).await;
    }
    harness.log_event(&format!("{name} has a new certificate after {} ms", begun.elapsed().as_millis()));
    Ok(())
}

/// By all nodes together. None is started anew in this scenario.
async fn transferred(harness: &Harness) -> Result<Transferred, String> {
    let mut all = Transferred::default();
    for node in 0..harness.cluster.nodes.len() {
        let of = harness.probe().cluster(node).await?.transferred();
        all = Transferred { objects: all.objects + of.objects, bytes: all.bytes + of.bytes };
    }
    Ok(all)
}

/// Lets the load run for a while with nothing else happening, to compare with.
pub(crate) async fn measure_baseline(harness: &mut Harness, length: Duration) {
    let puts = harness.measure(length).await;
    harness.log_event(&format!("quiet: {puts}"));
    harness.report.layout.get_or_insert_default().quiet.push(puts);
}

/// Waits until all nodes write and read by this version alone.
async fn poll_layouts(probe: &Probe, nodes: usize, version: u64) -> Result<(), String> {
    let begun = Instant::now();
    loop {
        let mut behind = Vec::new();
        for node in 0..nodes {
            match probe.layouts(node).await {
                Ok(layouts) if layouts.live == [version] && layouts.reading == version => {}
                Ok(layouts) => {
                    behind.push(format!("node{} goes by {:?}, reads by {}", node + 1, layouts.live, layouts.reading))
                }
                Err(error) => behind.push(format!("node{}: {error}", node + 1)),
            }
        }
        if behind.is_empty() {
            return Ok(());
        }
        if begun.elapsed() >= CHANGE_TIMEOUT {
            return Err(format!("the change is not over after {} s: {}", CHANGE_TIMEOUT.as_secs(), behind.join("; ")));
        }
        sleep(POLL_INTERVAL).await;
    }
}
