//! Counters for messages and connections since an endpoint was opened.

use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

/// The live counters of one endpoint.
pub(crate) type Counters = CounterSet<Counter>;

/// A snapshot of an endpoint's counters.
pub type TransportCounters = CounterSet<u64>;

/// One `T` for each kind of event that an endpoint counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CounterSet<T> {
    /// Frames or datagrams written to a connection.
    pub sent: T,
    /// Complete messages or datagrams received.
    pub received: T,
    /// Messages dropped because the send queue for the peer was full.
    pub dropped_full: T,
    /// Messages dropped because the peer was unreachable.
    pub dropped_unreachable: T,
    /// Messages dropped because the peer's address is unknown.
    pub dropped_unknown: T,
    /// Messages dropped because they exceed the size limit.
    pub dropped_too_long: T,
    /// Connections closed because the peer sent malformed data.
    pub malformed: T,
    /// Incoming connections refused because of a limit or an unacceptable certificate.
    pub refused: T,
    /// Dials that failed.
    pub failed_dials: T,
    /// Dials that were restarted because the peer showed signs of life.
    pub abandoned_dials: T,
    /// Dials that succeeded.
    pub connected: T,
    /// Outgoing connections ended by a stateless reset from a restarted peer.
    pub resets: T,
    /// Dials of shard connections that succeeded.
    pub shard_connected: T,
    /// Dials of shard connections that failed.
    pub shard_failed: T,
    /// Outgoing shard connections that have ended.
    pub shard_closed: T,
}

impl Counter {
    pub(crate) fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl CounterSet<Counter> {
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
