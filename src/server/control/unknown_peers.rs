//! Decides how long a node that was alone in its backup waits for the nodes that may have joined since then.

use dunlin_core::control::View;
use dunlin_runtime::transport::Transport;
use dunlin_runtime::transport::limits::{DETECTOR_IDLE_TIMEOUT, IDLE_TIMEOUT, KEEP_ALIVE, MAX_BACKOFF};
use std::time::Duration;

/// A restored node cannot reset the connections of its last process, so peers dial it only once those have timed out.
const DIAL_TIME: Duration = IDLE_TIMEOUT.saturating_add(KEEP_ALIVE).saturating_add(MAX_BACKOFF);

/// The failure detector of a peer that has dialed takes longer, and only its gossip leads to the current layouts.
const GOSSIP_TIME: Duration = DETECTOR_IDLE_TIMEOUT.saturating_add(DIAL_TIME);

pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn is_alone(view: &View) -> bool {
    view.layouts.newest().nodes.iter().all(|node| node.id == view.me)
}

/// Returns whether a node that has run for `elapsed` must still expect other nodes to have newer data.
pub(super) fn may_appear(elapsed: Duration, view: &View, transport: &Transport) -> bool {
    is_alone(view) && elapsed < if transport.counters().received > 0 { GOSSIP_TIME } else { DIAL_TIME }
}
