//! A congestion controller that keeps sending occasional datagrams while nothing is acknowledged.

use super::delay_window::DelayWindow;
use super::limits::{TRICKLE_AFTER, TRICKLE_INTERVAL};
use quinn::congestion::{Controller, ControllerFactory, CubicConfig};
use quinn_proto::RttEstimator;
use std::any::Any;
use std::sync::Arc;
use std::time::Instant;

/// Cubic, limited by a [`DelayWindow`], with a window that grows slowly while the path is silent.
///
/// With a full window, QUIC only sends probes with exponential backoff (RFC 9002, section 6.2.1). After a two-second
/// outage, the link could stay unused for two more seconds although the failure detector reports the peer as up.
struct Trickle {
    cubic: Box<dyn Controller>,
    delay: DelayWindow,
    datagram_bytes: u16,
    /// When the first packet after the last acknowledgement was sent.
    unanswered_since: Option<Instant>,
}

/// Creates the controller for each path.
pub(super) struct TrickleConfig;

impl ControllerFactory for TrickleConfig {
    fn build(self: Arc<Self>, now: Instant, datagram_bytes: u16) -> Box<dyn Controller> {
        Box::new(Trickle::new(now, datagram_bytes))
    }
}

impl Trickle {
    fn new(now: Instant, datagram_bytes: u16) -> Self {
        let cubic = Arc::new(CubicConfig::default()).build(now, datagram_bytes);
        Trickle { cubic, delay: DelayWindow::new(now), datagram_bytes, unanswered_since: None }
    }

    /// Returns the bytes allowed in flight beyond Cubic's window. The idle timeout bounds this value.
    fn extra_bytes(&self, now: Instant) -> u64 {
        let silence = self.unanswered_since.map(|since| now.duration_since(since)).unwrap_or_default();
        let datagrams = silence.saturating_sub(TRICKLE_AFTER).div_duration_f32(TRICKLE_INTERVAL) as u64;
        datagrams * u64::from(self.datagram_bytes)
    }
}

impl Controller for Trickle {
    fn window(&self) -> u64 {
        self.cubic.window().min(self.delay.bytes()) + self.extra_bytes(Instant::now())
    }

    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.unanswered_since.get_or_insert(now);
        self.cubic.on_sent(now, bytes, last_packet_number);
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, round_trip: &RttEstimator) {
        self.delay.on_ack(now, sent, bytes);
        self.cubic.on_ack(now, sent, bytes, app_limited, round_trip);
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, largest_acknowledged: Option<u64>) {
        self.unanswered_since = None;
        self.cubic.on_end_acks(now, in_flight, app_limited, largest_acknowledged);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        self.cubic.on_congestion_event(now, sent, is_persistent, lost_bytes);
    }

    fn on_mtu_update(&mut self, datagram_bytes: u16) {
        self.datagram_bytes = datagram_bytes;
        self.cubic.on_mtu_update(datagram_bytes);
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Trickle { cubic: self.cubic.clone_box(), ..*self })
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_grows_during_silence_and_resets_on_acknowledgement() {
        let start = Instant::now();
        let late = start + TRICKLE_AFTER + TRICKLE_INTERVAL * 7 / 2;
        let mut trickle = Trickle::new(start, 1200);
        assert_eq!(trickle.extra_bytes(late), 0, "nothing has been sent yet");

        trickle.on_sent(start, 1200, 0);
        trickle.on_sent(late, 1200, 1);
        assert_eq!([start + TRICKLE_AFTER, late].map(|now| trickle.extra_bytes(now)), [0, 3 * 1200]);

        trickle.on_end_acks(late, 0, false, Some(1));
        assert_eq!(trickle.extra_bytes(late), 0);
    }
}
