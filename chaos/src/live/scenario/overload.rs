//! More clients than the nodes can carry.

use crate::live::harness::{Fraction, Harness};
use crate::live::report::summary::OverloadReport;
use crate::live::workload::outcome::FailureClass;
use std::time::Duration;
use tokio::time::sleep;

/// Further clients for each node: four times as many as a shard works for at once (docs/http-api.md).
const CLIENTS_PER_NODE: usize = 1_024;

/// How long a node may take for their requests: so little that it has to refuse some, up to 18,000 puts a second.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// Clients that come at once, and how long until the next do: a system lets only so many connections wait.
const CONNECT_BATCH: (usize, Duration) = (128, Duration::from_millis(20));

/// How long each of the three parts lasts.
const PHASE_DURATION: Duration = Duration::from_secs(10);

pub(super) async fn overload(harness: &mut Harness) -> Result<(), String> {
    let clients = CLIENTS_PER_NODE * harness.cluster.nodes.len();
    harness.begin_rounds(Fraction::WHOLE).await;
    let before = harness.measure(PHASE_DURATION).await;
    harness.log_event(&format!("before: {before}"));
    let refused = |harness: &Harness| harness.load.with_stats(|book| book.failures(FailureClass::NotWritten));
    let mut crowd = Vec::new();
    while crowd.len() * CONNECT_BATCH.0 < clients {
        crowd.push(harness.load.start_with_timeout(CONNECT_BATCH.0, Some(REQUEST_TIMEOUT)));
        sleep(CONNECT_BATCH.1).await;
    }
    let refused_before = refused(harness);
    let during = harness.measure(PHASE_DURATION).await;
    let refused = refused(harness) - refused_before;
    harness.log_event(&format!("{clients} more clients: {during}, {refused} requests refused"));
    drop(crowd);
    let after = harness.measure(PHASE_DURATION).await;
    harness.log_event(&format!("after: {after}"));
    harness.report.overload = Some(OverloadReport { clients, refused, before, during, after });
    harness.end_rounds().await
}
