//! Limits how much data a background transfer has in flight to each peer.

use super::rate_limiter::IDLE_AFTER;
use dunlin_model::base::{NodeId, Time};
use std::collections::BTreeMap;
use std::time::Duration;

/// The size of a new window, about 60 small objects. Like all sizes here, it is a transfer cost.
const MIN_WINDOW: u64 = 256 << 10;

/// The limit for all windows of a shard together, about 2,000 small objects. It bounds how long the shard works on
/// transfers without interruption.
const MAX_PER_SHARD: u64 = 8 << 20;

/// The limit for all shards together, which keeps the transfers within the transport's queue for one peer.
const MAX_PER_NODE: u64 = 24 << 20;

/// A response that takes longer shrinks the window. It is well below the timeouts of sessions and hints, so that a slow
/// link or disk lowers the rate instead of causing retries.
const SLOW_RESPONSE: Duration = Duration::from_millis(500);

/// One window per peer, so that an unresponsive peer does not block the others. As in TCP slow start (RFC 5681), a
/// window doubles with each round trip, and starts again after a timeout or an idle period.
#[derive(Debug)]
pub(crate) struct TransferWindows {
    windows: BTreeMap<NodeId, Window>,
    limit: u64,
}

#[derive(Debug)]
struct Window {
    size: u64,
    in_flight: u64,
    used_at: Time,
}

/// The part of a window that one request occupies. It must be completed or abandoned exactly once.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reservation {
    peer: NodeId,
    pub(crate) cost: u64,
    pub(crate) sent_at: Time,
}

impl TransferWindows {
    /// Creates the windows for one of `shards` shards.
    pub(crate) fn new(shards: usize) -> Self {
        Self { windows: BTreeMap::new(), limit: (MAX_PER_NODE / shards as u64).clamp(MIN_WINDOW, MAX_PER_SHARD) }
    }

    /// Returns the limit for all windows together.
    pub(crate) fn limit(&self) -> u64 {
        self.limit
    }

    /// Returns the free part of a peer's window. A request may be sent if it is not zero, even a larger request.
    pub(crate) fn available(&self, peer: NodeId, now: Time) -> u64 {
        let Some(window) = self.windows.get(&peer).filter(|window| !window.is_idle(now)) else { return MIN_WINDOW };
        let busy_peers = self.windows.values().filter(|window| window.in_flight > 0).count();
        window.size.min(self.limit / busy_peers.max(1) as u64).saturating_sub(window.in_flight)
    }

    pub(crate) fn reserve(&mut self, peer: NodeId, cost: u64, now: Time) -> Reservation {
        self.windows.retain(|_, window| !window.is_idle(now));
        let window = self.windows.entry(peer).or_insert(Window { size: MIN_WINDOW, in_flight: 0, used_at: now });
        window.in_flight += cost;
        Reservation { peer, cost, sent_at: now }
    }

    /// Releases a reservation whose response has arrived.
    pub(crate) fn complete(&mut self, reservation: Reservation, now: Time) {
        let Reservation { peer, cost, sent_at } = reservation;
        let Some(window) = self.windows.get_mut(&peer) else { return };
        let is_slow = now.since(sent_at) > SLOW_RESPONSE;
        let size = if is_slow { window.size.saturating_sub(cost / 2) } else { window.size + cost };
        *window = Window { size: size.clamp(MIN_WINDOW, self.limit), in_flight: window.in_flight - cost, used_at: now };
    }

    /// Releases a reservation whose response is no longer expected.
    pub(crate) fn abandon(&mut self, reservation: Reservation) {
        if let Some(window) = self.windows.get_mut(&reservation.peer) {
            window.size = MIN_WINDOW;
            window.in_flight -= reservation.cost;
        }
    }
}

impl Window {
    fn is_idle(&self, now: Time) -> bool {
        self.in_flight == 0 && now.since(self.used_at) > IDLE_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(1);

    /// Fills the window, lets the response take `ms`, and returns the new room.
    fn round_trip(windows: &mut TransferWindows, now: &mut Time, ms: u64) -> u64 {
        let reservation = windows.reserve(PEER, windows.available(PEER, *now), *now);
        assert_eq!(windows.available(PEER, *now), 0);
        *now = *now + Duration::from_millis(ms);
        windows.complete(reservation, *now);
        windows.available(PEER, *now)
    }

    #[test]
    fn window_doubles_up_to_its_limit_and_halves_after_slow_responses() {
        let (mut windows, mut now) = (TransferWindows::new(1), Time(0));
        let sizes = [1, 1, 1, 1, 1, 1, 600, 600].map(|ms| round_trip(&mut windows, &mut now, ms) / MIN_WINDOW);
        assert_eq!(sizes, [2, 4, 8, 16, 32, 32, 16, 8]);
        assert_eq!(windows.available(PEER, now + 2 * IDLE_AFTER), MIN_WINDOW);
        let lost = windows.reserve(PEER, 1, now);
        windows.abandon(lost);
        assert_eq!(windows.available(PEER, now), MIN_WINDOW);
    }

    #[test]
    fn unresponsive_peer_does_not_block_another() {
        let (mut windows, mut now) = (TransferWindows::new(1), Time(0));
        windows.reserve(NodeId(2), MAX_PER_SHARD, now);
        assert_eq!(round_trip(&mut windows, &mut now, 1), 2 * MIN_WINDOW);
    }
}
