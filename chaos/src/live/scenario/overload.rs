//! The scenario with more clients than the nodes can serve.

use crate::live::harness::{Fraction, Harness};
use crate::live::report::summary::OverloadReport;
use crate::live::workload::outcome::FailureClass;
use std::time::Duration;
use tokio::time::sleep;

/// Additional clients per node: four times the number of requests that a shard processes concurrently.
const CLIENTS_PER_NODE: usize = 1_024;

/// Request timeout of the additional clients. It is short enough to force refusals at up to 18,000 puts per second.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// Clients started per batch, and the pause between batches, to stay within the listen backlog.
const CONNECT_BATCH: (usize, Duration) = (128, Duration::from_millis(20));

/// Length of each measurement: before, during and after the overload.
const PHASE_DURATION: Duration = Duration::from_secs(10);

pub(super) async fn overload(harness: &mut Harness) -> Result<(), String> {
    let clients = CLIENTS_PER_NODE * harness.cluster.nodes.len();
    harness.begin_rounds(Fraction::WHOLE).await;
    let before = harness.measure(PHASE_DURATION).await;
    harness.log_event(&format!("before overload: {before}"));
    let refused = |harness: &Harness| harness.load.with_stats(|stats| stats.failures(FailureClass::NotWritten));
    let mut extra_clients = Vec::new();
    while extra_clients.len() * CONNECT_BATCH.0 < clients {
        extra_clients.push(harness.load.start_with_timeout(CONNECT_BATCH.0, Some(REQUEST_TIMEOUT)));
        sleep(CONNECT_BATCH.1).await;
    }
    let refused_before = refused(harness);
    let during = harness.measure(PHASE_DURATION).await;
    let refused = refused(harness) - refused_before;
    harness.log_event(&format!("with {clients} more clients: {during}, {refused} requests refused"));
    drop(extra_clients);
    let after = harness.measure(PHASE_DURATION).await;
    harness.log_event(&format!("after overload: {after}"));
    harness.report.overload = Some(OverloadReport { clients, refused, before, during, after });
    harness.end_rounds().await
}
