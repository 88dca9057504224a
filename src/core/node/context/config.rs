//! How long a node waits for what, each with its reason.

use super::ActorGcMode;
use std::time::Duration;

/// The core's periods, patiences and sizes. All may be set; the defaults suit one data centre.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeConfig {
    /// Between two rounds of exchange. Short enough to heal in seconds, long enough to cost nothing idle.
    pub anti_entropy_interval: Duration,
    /// An exchange session without an answer for so long has lost its messages, and ends.
    pub session_timeout: Duration,
    /// How long an up primary may take to acknowledge before a fallback is asked to hold a hint.
    pub hint_delay: Duration,
    /// Between two looks at the hints that can be drained.
    pub hint_interval: Duration,
    /// A hint sent and not acknowledged for so long is sent again.
    pub hint_timeout: Duration,
    /// A peer that owes an answer for so long, without having been heard meanwhile, is passed over while
    /// others can be asked. It only re-orders, so it may be short: a forward sent to a node that has just
    /// died cannot be sent again, and under load a living one is heard every millisecond or two.
    pub unresponsive_after: Duration,
    /// The shortest wait before another replica is asked besides the first.
    pub min_hedge_delay: Duration,
    /// Most objects in one answer of an exchange, and so in one page of a listing: some milliseconds at
    /// either end, for which clients wait.
    pub page_objects: usize,
    /// Most recent dots remembered per partition, at most 128. An exchange that misses older ones falls back to a
    /// full listing.
    pub recent_dots: usize,
    /// Most keys of a partition of which a write knows what it supersedes without reading, at most 128.
    pub cached_versions: usize,
    /// Bytes a second that the filling replicas of a node take, their costs included (`node::pace`): a change of the
    /// layout must not be felt by clients. Twice as much goes to the repair of the others, and into hints handed over.
    pub bootstrap_bytes_per_second: u64,
    /// Whether dead actors are sealed.
    pub actor_gc: ActorGcMode,
    /// How many bytes of hints this node holds, on disk and in memory together; beyond, it refuses, and the coordinator asks another.
    pub hint_bytes: u64,
}

impl Default for NodeConfig {
    fn default() -> Self {
        Self {
            anti_entropy_interval: Duration::from_millis(1_000),
            session_timeout: Duration::from_secs(3),
            hint_delay: Duration::from_millis(300),
            hint_interval: Duration::from_millis(250),
            hint_timeout: Duration::from_secs(2),
            unresponsive_after: Duration::from_millis(10),
            min_hedge_delay: Duration::from_millis(2),
            page_objects: 64,
            recent_dots: 128,
            cached_versions: 128,
            actor_gc: ActorGcMode::Never,
            bootstrap_bytes_per_second: 8 << 20,
            hint_bytes: 256 << 20,
        }
    }
}
