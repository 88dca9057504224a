//! Waits for the conditions that a healthy cluster must reach.

use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Far longer than a slow machine needs, so that only a stalled cluster reaches it.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(180);

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Repeats `attempt` until it succeeds. Returns its last error after [`STALL_TIMEOUT`].
pub(super) async fn eventually<T>(mut attempt: impl AsyncFnMut() -> Result<T, String>) -> Result<T, String> {
    let begun = Instant::now();
    loop {
        match attempt().await {
            Ok(result) => return Ok(result),
            Err(why) if begun.elapsed() >= STALL_TIMEOUT => {
                return Err(format!("after {} s without faults: {why}", STALL_TIMEOUT.as_secs()));
            }
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}
