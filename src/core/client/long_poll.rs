//! The waits between the reads of a long poll.

use super::NodeClient;
use crate::replication::{ChangesCommand, ChangesExtent, Outcome, Positions, Wait, WatchedKeys};
use dunlin_model::base::{Key, Time, WallTime};
use std::collections::BTreeMap;
use std::time::Duration;

/// The longest wait of one request to the node, which keeps the request even if its client disconnects.
const MAX_REQUEST_WAIT: Duration = Duration::from_secs(15);

/// Time between two reads while changes cannot be followed. A read can work without a majority of the owners.
const FALLBACK_INTERVAL: Duration = Duration::from_secs(1);

/// The shortest wait for a value to expire. The expiry of a strong key depends on the clock of another node.
const MIN_EXPIRY_WAIT: Duration = Duration::from_millis(20);

/// Tells a client when to read a key again.
#[derive(Debug)]
pub struct LongPoll {
    started: Time,
    deadline: Time,
    positions: Option<Positions>,
}

impl LongPoll {
    /// Creates a long poll between two monotonic times.
    pub fn new(started: Time, deadline: Time) -> LongPoll {
        LongPoll { started, deadline, positions: None }
    }

    /// Returns whether the last read is the result, even if the key is unchanged.
    pub fn is_over(&self, node: &impl NodeClient) -> bool {
        node.now().time >= self.deadline
    }

    /// Makes the next read the last one.
    pub fn end(&mut self) {
        self.deadline = self.started;
    }

    /// Waits until `key` may have changed since the last call, but not beyond the deadline or the `expiry` of its value.
    pub async fn await_change(&mut self, node: &impl NodeClient, key: Key, expiry: Option<WallTime>) {
        let keys = WatchedKeys::Key(node.view().layouts.newest().place(key));
        let is_established = self.positions.is_some();
        loop {
            let now = node.now();
            // The cluster time can jump, so the lifetime is computed again for each request.
            let lifetime = expiry.map_or(Duration::MAX, |at| Duration::from_millis(at.0.saturating_sub(now.wall.0)));
            let wait = self.deadline.since(now.time).min(lifetime.max(MIN_EXPIRY_WAIT));
            let until = now.time + wait;
            let max_wait = if is_established { MAX_REQUEST_WAIT } else { FALLBACK_INTERVAL };
            let command = ChangesCommand {
                keys: keys.clone(),
                after: self.positions.take(),
                wait: Wait::ForChange,
                timeout_ms: wait.min(max_wait).as_millis() as u64 + 1,
                get_options: BTreeMap::new(),
            };
            // A failure or a new layout affects many long polls at once, so their next reads are spread at random.
            let Outcome::Changes(changes) = node.changes(command).await else {
                let spread = node.now().time + node.random_duration(FALLBACK_INTERVAL);
                return node.sleep_until(until.min(spread.max(now.time + FALLBACK_INTERVAL))).await;
            };
            if changes.extent == ChangesExtent::Unknown && is_established {
                // New long polls are already spread by their arrival, and may have begun without a node that was only late.
                let ended = node.now().time;
                let spread = node.random_duration(FALLBACK_INTERVAL).min(ended.since(self.started));
                node.sleep_until(until.min(ended + spread)).await;
            }
            self.positions = Some(changes.positions);
            if changes.extent != ChangesExtent::All || !changes.keys.is_empty() || node.now().time >= until {
                return;
            }
        }
    }
}
