//! Observes hinted handoff, so that scenarios can time their faults by it.

use crate::live::checkers::convergence::CONVERGENCE_LIMIT;
use crate::live::harness::Harness;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Counted by a node that was to hold a write for another, and had no room.
const REFUSED_HINTS: &str = "dunlin_events_total{event=\"hint_refused\"}";

/// The node that holds most hints, which begins to hand them over: returns while some are left.
pub(crate) async fn wait_for_partial_handoff(harness: &mut Harness, holder: usize) -> Result<(), String> {
    let (begun, mut most) = (Instant::now(), 0);
    loop {
        let now = hints_of(harness, holder).await?;
        if 0 < now && now < most {
            harness.log_event(&format!(
                "{} has handed over {} of {most} hints",
                harness.names(&[holder]).join(""),
                most - now
            ));
            return Ok(());
        }
        most = most.max(now);
        if (now == 0 && most > 0) || begun.elapsed() >= CONVERGENCE_LIMIT {
            return Err(format!("{now} of {most} hints left: no hand-over to be broken; more records make it longer"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The node that holds most hints.
pub(crate) async fn largest_holder(harness: &mut Harness) -> Result<usize, String> {
    let mut most = (0, 0);
    for node in harness.load.tracker.up() {
        most = most.max((hints_of(harness, node).await?, node));
    }
    if most.0 > 0 { Ok(most.1) } else { Err("no node holds a hint for the killed one".into()) }
}

/// Some node must have had no room for a hint: otherwise nobody was away for long.
pub(crate) async fn require_refused(harness: &mut Harness) -> Result<(), String> {
    let mut refused = 0;
    for node in harness.load.tracker.up() {
        refused += harness.probe().metric(node, REFUSED_HINTS).await?;
    }
    harness.log_event(&format!("{refused} hints were refused"));
    if refused > 0 { Ok(()) } else { Err("every hint found room; more records make the absence longer".into()) }
}

async fn hints_of(harness: &Harness, node: usize) -> Result<u64, String> {
    Ok(harness.probe().cluster(node).await?.hints())
}
