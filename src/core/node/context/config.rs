//! A node's intervals, timeouts and size limits.

use crate::control::ActorGcMode;
use dunlin_store::Durability;
use std::time::Duration;

/// The transfer rate for which the delays before a repeated message allow, 12 Mbit/s.
const SLOW_LINK_BYTES_PER_MS: usize = 1_500;

/// Returns the time that `bytes` need on a slow link.
pub(crate) fn transfer_time(bytes: usize) -> Duration {
    Duration::from_millis((bytes / SLOW_LINK_BYTES_PER_MS) as u64)
}

/// Configuration of a node. The defaults suit a cluster in one data center.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeConfig {
    /// Time between two anti-entropy rounds, before up to 25% jitter is added.
    pub anti_entropy_interval: Duration,
    /// An anti-entropy session fails after this long without progress.
    pub session_timeout: Duration,
    /// How long a write waits for a primary's acknowledgement before it sends a hint to a fallback.
    pub hint_delay: Duration,
    /// Time between two attempts to deliver hints.
    pub hint_interval: Duration,
    /// A hint is sent again after this long without an acknowledgement or other progress.
    pub hint_timeout: Duration,
    /// A peer that has sent nothing for this long after a request is tried last. This only affects ordering, so it can
    /// be short.
    pub unresponsive_after: Duration,
    /// Minimum delay before a read is also sent to another replica.
    pub min_hedge_delay: Duration,
    /// From this size, a read response is announced. The default takes 5 ms at 50 Mbit/s, more than the shortest hedge delay.
    pub slow_transfer_bytes: usize,
    /// From this size, the owners store a strong write from their votes, so it is not sent again. Smaller writes gain
    /// less than 5% from that, and an owner that has missed the round would lack them until anti-entropy.
    pub store_from_vote_bytes: usize,
    /// A larger register is emptied as soon as its writes are stored, instead of with the next step or by the sweep.
    pub max_idle_register_bytes: usize,
    /// Maximum number of objects per anti-entropy page. A full page occupies its receiver for about 2 ms.
    pub page_objects: usize,
    /// Number of recent dots per partition that can be mapped to their keys, at most 128. A peer that lacks older dots
    /// needs a full sync.
    pub recent_dots: usize,
    /// A full sync adds no single dots to a clock with more ranges than this, and leaves them to its join record. They
    /// arrive in random order, and the cost of every request grows with the ranges.
    pub max_clock_ranges: usize,
    /// Number of keys per partition whose version metadata is cached, at most 128.
    pub cached_versions: usize,
    /// An upper bound for the rate at which the node pulls pages and delivers hints, in bytes per second as counted by
    /// [`super::transfer_cost`]. With or without it, the rate adapts to client latency.
    pub max_transfer_rate: Option<u64>,
    /// A burst of transfers up to this cost is too short to be worth measuring client latency.
    pub max_unmeasured_cost: u64,
    /// Whether and when dead actors are collected.
    pub actor_gc: ActorGcMode,
    /// Budget for hints, on disk and in memory together, in bytes. Above it, the node refuses new hints and the
    /// coordinator tries another fallback.
    pub hint_bytes: u64,
    /// Maximum size of the change log and of each copy of a log, in bytes. Values above 4 MiB count as 4 MiB.
    pub change_log_bytes: usize,
    /// Maximum number of scheduled expiries per shard, at about 25 bytes each, for clients' keys and again for internal ones.
    /// The latest ones are left to a sweep.
    pub max_scheduled_expiries: usize,
    /// When the store acknowledges appends.
    pub durability: Durability,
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
            slow_transfer_bytes: 32 << 10,
            store_from_vote_bytes: 8 << 10,
            max_idle_register_bytes: 64 << 10,
            page_objects: 128,
            recent_dots: 128,
            max_clock_ranges: 64,
            cached_versions: 128,
            actor_gc: ActorGcMode::Automatic,
            max_transfer_rate: None,
            max_unmeasured_cost: 1 << 20,
            hint_bytes: 256 << 20,
            change_log_bytes: 4 << 20,
            max_scheduled_expiries: 1 << 20,
            durability: Durability::Fsync,
        }
    }
}
