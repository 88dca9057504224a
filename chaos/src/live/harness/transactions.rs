//! Checks that ended and abandoned transactions leave nothing on the nodes.

use super::Harness;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Time allowed for locks and records to disappear: ten times the lease of a transaction.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);

/// Longer than the 200 ms for which a node caches its status.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until each register has been without pending writes, locks and records, and no transaction is open.
///
/// The registers need not be empty at the same time, because the idempotency records of an earlier load keep expiring.
pub(crate) async fn wait_for_cleanup(harness: &mut Harness) -> Result<(), String> {
    let begun = Instant::now();
    sleep(POLL_INTERVAL).await;
    let mut left = busy_registers(harness).await?;
    let count = left.len();
    loop {
        let open = harness.probe().open_transactions().await?;
        if left.is_empty() && open == 0 {
            let ms = begun.elapsed().as_millis();
            harness.log_event(&format!(
                "the pending writes, locks and records of {count} registers disappeared within {ms} ms"
            ));
            return Ok(());
        }
        if begun.elapsed() >= CLEANUP_TIMEOUT {
            let why = format!("{open} transactions are open, and these (node, partition) have entries: {left:?}");
            return Err(harness.fail_cluster(why));
        }
        sleep(POLL_INTERVAL).await;
        left = &left & &busy_registers(harness).await?;
    }
}

/// Returns the node and the partition of each register that has entries.
async fn busy_registers(harness: &Harness) -> Result<BTreeSet<(usize, u32)>, String> {
    let mut busy = BTreeSet::new();
    for node in 0..harness.cluster.nodes.len() {
        busy.extend(harness.probe().busy_registers(node).await?.into_iter().map(|partition| (node, partition)));
    }
    Ok(busy)
}
