//! Models the size and latency of messages. The sizes are estimated from the protocol formats.

use super::links::DIAL_LIMIT;
use dunlin_core::base::Random;
use std::time::Duration;

/// Bytes per datagram: IPv4 20, UDP 8, QUIC short header 11, AEAD tag 16, frame header 3.
const DATAGRAM_OVERHEAD: u64 = 58;

/// The size of an ACK-only packet: the same headers without a frame, plus 6 bytes of ranges. One is counted per
/// message, although the ACK of a ping travels with its response.
const ACKNOWLEDGEMENT: u64 = 61;

/// The maximum payload of a stream packet.
const STREAM_PACKET: u64 = 1_140;

/// The total bytes of a mutual TLS handshake in both directions: three full packets, the client's last packet and its
/// ACK.
const HANDSHAKE: u64 = 5_000;

/// The number of handshake packets whose loss causes a retransmission timeout.
const HANDSHAKE_PACKETS: i32 = 4;

/// The first retransmission timeout, which is three times the transport's initial round-trip estimate.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(300);

/// The minimum and maximum one-way delay in microseconds.
const DELAY: (u64, u64) = (200, 10_000);

/// Totals of the network traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Traffic {
    /// The number of datagrams and full syncs.
    pub messages: u64,
    /// The payload bytes of these messages.
    pub payload: u64,
    /// Their bytes including all headers and acknowledgements.
    pub packets: u64,
    /// The number of handshakes started.
    pub handshakes: u64,
}

impl Traffic {
    /// Counts a datagram with `bytes` of payload.
    pub(super) fn datagram(&mut self, bytes: usize) {
        self.messages += 1;
        self.payload += bytes as u64;
        self.packets += bytes as u64 + DATAGRAM_OVERHEAD + ACKNOWLEDGEMENT;
    }

    /// Counts a stream message with `bytes` of payload.
    pub(super) fn stream(&mut self, bytes: usize) {
        let bytes = bytes as u64;
        self.messages += 1;
        self.payload += bytes;
        self.packets += bytes + bytes.div_ceil(STREAM_PACKET) * (DATAGRAM_OVERHEAD + ACKNOWLEDGEMENT);
    }

    /// Returns the total bytes of all handshakes.
    pub fn handshake_bytes(&self) -> u64 {
        self.handshakes * HANDSHAKE
    }
}

/// Draws a one-way delay.
pub(super) fn delay(random: &mut Random) -> Duration {
    Duration::from_micros(random.between(DELAY.0, DELAY.1))
}

/// Draws the duration of a handshake. Returns `None` if it times out.
pub(super) fn handshake(random: &mut Random, loss: f64) -> Option<Duration> {
    let mut took = delay(random) + delay(random);
    let mut timeout = HANDSHAKE_TIMEOUT;
    while random.chance(1.0 - (1.0 - loss).powi(HANDSHAKE_PACKETS)) {
        took += timeout;
        timeout *= 2;
        if took > DIAL_LIMIT {
            return None;
        }
    }
    Some(took)
}

/// Draws the delay of a stream message, including retransmissions.
pub(super) fn stream_delay(random: &mut Random, loss: f64) -> Duration {
    let mut took = delay(random);
    while random.chance(loss) {
        took += HANDSHAKE_TIMEOUT;
    }
    took
}
