//! Messages that measure the clock skew between nodes. See docs/internals/cluster-time.md.

use dunlin_model::base::WallTime;
use serde::{Deserialize, Serialize};

/// A clock measurement between nodes. The protocol tolerates loss, delay, duplication and reordering.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TimeMessage {
    /// Requests the receiver's clock readings.
    Request {
        /// The sender's monotonic time in microseconds.
        sent_at: u64,
    },
    /// The response to [`TimeMessage::Request`].
    Response {
        /// The time from the request.
        sent_at: u64,
        /// The reading of the sender's own wall clock.
        wall: WallTime,
        /// The sender's estimate of the cluster time, if it has one.
        cluster: Option<WallTime>,
    },
}
