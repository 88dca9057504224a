//! Observes hinted handoff, so that scenarios can time their faults by it.

use crate::live::checkers::convergence::CONVERGENCE_LIMIT;
use crate::live::harness::Harness;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Metric that counts the hints a fallback node refused for lack of space.
const REFUSED_HINTS: &str = "dunlin_events_total{event=\"hint_refused\"}";

/// Waits until `holder` has delivered some of its hints, but not all.
pub(crate) async fn wait_for_partial_handoff(harness: &mut Harness, holder: usize) -> Result<(), String> {
    let begun = Instant::now();
    let mut peak = 0;
    loop {
        let now = hints_of(harness, holder).await?;
        if 0 < now && now < peak {
            harness.log_event(&format!(
                "{} has delivered {} of {peak} hints",
                harness.names(&[holder]).join(""),
                peak - now
            ));
            return Ok(());
        }
        peak = peak.max(now);
        if (now == 0 && peak > 0) || begun.elapsed() >= CONVERGENCE_LIMIT {
            return Err(format!("cannot interrupt hinted handoff: {now} of {peak} hints are left; use more records"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the node that holds the most hints.
pub(crate) async fn largest_holder(harness: &mut Harness) -> Result<usize, String> {
    let mut peak = (0, 0);
    for node in harness.load.tracker.up() {
        peak = peak.max((hints_of(harness, node).await?, node));
    }
    if peak.0 > 0 { Ok(peak.1) } else { Err("no node holds a hint for the killed node".into()) }
}

/// Fails unless some node has refused a hint, which shows that the outage exceeded the hint limit.
pub(crate) async fn require_refused(harness: &mut Harness) -> Result<(), String> {
    let mut refused = 0;
    for node in harness.load.tracker.up() {
        refused += harness.probe().metric(node, REFUSED_HINTS).await?;
    }
    harness.log_event(&format!("{refused} hints were refused"));
    if refused > 0 { Ok(()) } else { Err("the hint limit was never reached; use more records".into()) }
}

async fn hints_of(harness: &Harness, node: usize) -> Result<u64, String> {
    Ok(harness.probe().cluster(node).await?.hints())
}
