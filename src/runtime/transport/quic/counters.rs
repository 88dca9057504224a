//! Counters for messages and connections since an endpoint was opened.

use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

/// The live counters of one endpoint.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) sent: Counter,
    pub(crate) received: Counter,
    pub(crate) dropped_full: Counter,
    pub(crate) dropped_unreachable: Counter,
    pub(crate) dropped_unknown: Counter,
    pub(crate) dropped_too_long: Counter,
    pub(crate) malformed: Counter,
    pub(crate) refused: Counter,
    pub(crate) failed_dials: Counter,
    pub(crate) abandoned_dials: Counter,
    pub(crate) connected: Counter,
    pub(crate) resets: Counter,
    pub(crate) shard_connected: Counter,
    pub(crate) shard_failed: Counter,
    pub(crate) shard_closed: Counter,
}

/// A snapshot of an endpoint's counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TransportCounters {
    /// Frames or datagrams written to a connection.
    pub sent: u64,
    /// Complete messages or datagrams received.
    pub received: u64,
    /// Messages dropped because the send queue for the peer was full.
    pub dropped_full: u64,
    /// Messages dropped because the peer was unreachable.
    pub dropped_unreachable: u64,
    /// Messages dropped because the peer's address is unknown.
    pub dropped_unknown: u64,
    /// Messages dropped because they exceed the size limit.
    pub dropped_too_long: u64,
    /// Connections closed because the peer sent malformed data.
    pub malformed: u64,
    /// Incoming connections refused because of a limit or an unacceptable certificate.
    pub refused: u64,
    /// Dials that failed.
    pub failed_dials: u64,
    /// Dials that were restarted because the peer showed signs of life.
    pub abandoned_dials: u64,
    /// Dials that succeeded.
    pub connected: u64,
    /// Outgoing connections ended by a stateless reset from a restarted peer.
    pub resets: u64,
    /// Dials of shard connections that succeeded.
    pub shard_connected: u64,
    /// Dials of shard connections that failed.
    pub shard_failed: u64,
    /// Outgoing shard connections that have ended.
    pub shard_closed: u64,
}

impl Counter {
    pub(crate) fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl Counters {
    pub(crate) fn snapshot(&self) -> TransportCounters {
        TransportCounters {
            sent: self.sent.get(),
            received: self.received.get(),
            dropped_full: self.dropped_full.get(),
            dropped_unreachable: self.dropped_unreachable.get(),
            dropped_unknown: self.dropped_unknown.get(),
            dropped_too_long: self.dropped_too_long.get(),
            malformed: self.malformed.get(),
            refused: self.refused.get(),
            failed_dials: self.failed_dials.get(),
            abandoned_dials: self.abandoned_dials.get(),
            connected: self.connected.get(),
            resets: self.resets.get(),
            shard_connected: self.shard_connected.get(),
            shard_failed: self.shard_failed.get(),
            shard_closed: self.shard_closed.get(),
        }
    }
}
