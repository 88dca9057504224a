//! Scenarios with layout changes: without faults, with faults, and concurrent.

use crate::live::faults::{admin, network, process};
use crate::live::harness::{Fraction, Harness};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Range of a fault's duration, which spans the duration of an undisturbed layout change.
const FAULT_MS: (u64, u64) = (500, 6_000);

/// Length of each baseline measurement. Latency spikes recur about every 25 s, so a shorter one would be unreliable.
const BASELINE: Duration = Duration::from_secs(40);

pub(super) async fn layout_changes(harness: &mut Harness) -> Result<(), String> {
    harness.begin_rounds(Fraction::WHOLE).await;
    let joining: Vec<String> = (1..=3).map(|more| format!("node{}", harness.cluster.nodes.len() + more)).collect();
    let [fourth, fifth, sixth] = [0, 1, 2].map(|at| joining[at].as_str());
    // Start the new nodes before the baseline: clients use them at once, and the extra hop is not a cost of the change.
    admin::join(harness, &[fourth, fifth]).await?;
    admin::measure_baseline(harness, BASELINE).await;
    admin::measure_change(harness, &[&["join", fourth], &["join", fifth]]).await?;
    admin::measure_baseline(harness, BASELINE).await;
    admin::measure_change(harness, &[&["leave", "node2"]]).await?;
    admin::measure_baseline(harness, BASELINE).await;
    admin::measure_change(harness, &[&["leave", fourth]]).await?;
    // Start the sixth node after this baseline, so that its cost counts toward the next change.
    admin::measure_baseline(harness, BASELINE).await;
    admin::join(harness, &[sixth]).await?;
    admin::measure_change(harness, &[&["replace", "node1", sixth]]).await?;
    admin::measure_baseline(harness, BASELINE).await;
    harness.end_rounds().await
}

/// Makes one node leave and rejoin repeatedly. In successive rounds a minority is killed, partitioned or left alone,
/// just before or just after the change is applied.
pub(super) async fn layout_faults(harness: &mut Harness) -> Result<(), String> {
    harness.run_baseline().await;
    let begun = Instant::now();
    let mut round = 0;
    let mut healed_ms = 0;
    let mut gone = None::<String>;
    while begun.elapsed() < harness.fault_duration() || gone.is_some() {
        let mut side = harness.minority();
        if gone.is_some() {
            // The layout has one node fewer now, so a larger group might not be a minority of its nodes.
            side.truncate(1);
        }
        let at = (0..harness.cluster.nodes.len())
            .find(|node| !side.contains(node))
            .ok_or("no node is outside the minority")?;
        let name = gone.clone().unwrap_or_else(|| harness.names(&[harness.cluster.nodes.len() - 1]).join(""));
        let word = if gone.is_some() { "join" } else { "leave" };
        let is_first = harness.random.chance(0.5);
        if is_first {
            inject_fault(harness, round, &side)?;
        }
        let version = admin::apply(harness, at, &[word, &name]).await?;
        if !is_first {
            inject_fault(harness, round, &side)?;
        }
        sleep(Duration::from_millis(harness.random.between(FAULT_MS.0, FAULT_MS.1))).await;
        healed_ms = recover(harness, &side)?;
        harness.wait_until_ready().await?;
        admin::wait_for_layout(harness, version).await?;
        gone = gone.is_none().then_some(name);
        round += 1;
    }
    harness.finish_and_verify(healed_ms).await
}

fn inject_fault(harness: &mut Harness, round: u32, side: &[usize]) -> Result<(), String> {
    match round % 3 {
        0 => process::kill(harness, side),
        1 => network::cut_off(harness, side),
        _ => Ok(()),
    }
}

fn recover(harness: &mut Harness, side: &[usize]) -> Result<u64, String> {
    let ended: Vec<usize> = side.iter().copied().filter(|node| !harness.cluster.nodes[*node].is_running()).collect();
    if !ended.is_empty() {
        process::restart(harness, &ended)?;
    }
    network::heal(harness)
}

pub(super) async fn two_operators(harness: &mut Harness) -> Result<(), String> {
    harness.run_baseline().await;
    let begun = Instant::now();
    while begun.elapsed() < harness.fault_duration() {
        let gone = admin::race_changes(harness).await?;
        let version = admin::apply(harness, 0, &["join", &gone]).await?;
        admin::wait_for_layout(harness, version).await?;
    }
    let ended_ms = harness.log_event("layout changes finished");
    harness.finish_and_verify(ended_ms).await
}
