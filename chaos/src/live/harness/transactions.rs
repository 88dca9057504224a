//! Checks that ended and abandoned transactions leave nothing on the nodes.

use super::Harness;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Time allowed for locks and records to disappear: ten times the lease of a transaction.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);

/// Longer than the 200 ms for which a node caches its status.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The metric that counts a node's pending writes, locks and transaction records.
const ENTRIES: &str = "dunlin_register_entries";

/// Waits until no node has a pending write, a lock, a transaction record or an open transaction.
pub(crate) async fn wait_for_cleanup(harness: &mut Harness) -> Result<(), String> {
    let begun = Instant::now();
    let mut peak = 0;
    loop {
        sleep(POLL_INTERVAL).await;
        let mut left = 0;
        for node in 0..harness.cluster.nodes.len() {
            left += harness.probe().metric(node, ENTRIES).await?;
        }
        let open = harness.probe().open_transactions().await?;
        peak = peak.max(left);
        if left == 0 && open == 0 {
            let ms = begun.elapsed().as_millis();
            harness.log_event(&format!("{peak} pending writes, locks and records disappeared within {ms} ms"));
            return Ok(());
        }
        if begun.elapsed() >= CLEANUP_TIMEOUT {
            let why = format!("{left} pending writes, locks and records and {open} open transactions remain");
            return Err(harness.fail_cluster(why));
        }
    }
}
