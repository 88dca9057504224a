//! QUIC acknowledgement frequency: few acknowledgements under load, each with a short maximum delay.

use super::endpoint::Purpose;
use super::limits::{MAX_ACK_DELAY, MAX_UNACKNOWLEDGED_PACKETS};
use quinn::{AckFrequencyConfig, VarInt};

/// Returns the acknowledgement frequency to request from the peer (draft-ietf-quic-ack-frequency).
pub(super) fn ack_frequency(purpose: Purpose) -> AckFrequencyConfig {
    let mut frequency = AckFrequencyConfig::default();
    match purpose {
        // Tune these together: with a congestion window below the packet threshold, the sender waits for the delay.
        Purpose::Data | Purpose::Shard => frequency
            .ack_eliciting_threshold(VarInt::from_u32(MAX_UNACKNOWLEDGED_PACKETS))
            .max_ack_delay(Some(MAX_ACK_DELAY)),
        // No packet follows a probe response, so delaying the acknowledgement would only cost a wake-up.
        Purpose::Detection => frequency.ack_eliciting_threshold(VarInt::from_u32(0)),
    };
    frequency
}

#[cfg(test)]
mod tests {
    use crate::transport::{Purpose, configs};
    use dunlin_host::tls::certificates::{Authority, TlsFiles, node_name};
    use dunlin_model::base::{ClusterId, NodeId};
    use quinn_proto::{Connection, DatagramEvent, Dir, Endpoint, StreamId};
    use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
    use std::sync::Arc;
    use std::time::{Duration, Instant};

    /// The address of both sides. No socket is bound.
    const ADDRESS: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 1));

    const STEP: Duration = Duration::from_micros(100);

    #[test]
    fn eight_packets_share_an_acknowledgement() {
        let mut link = Link::settled();
        let before = link.near.connection().stats().frame_rx.acks;
        for _ in 0..800 {
            link.write();
            link.run(STEP);
        }
        // quinn occasionally skips a packet number, and a gap is acknowledged immediately.
        let acks = link.near.connection().stats().frame_rx.acks - before;
        assert!((95..125).contains(&acks), "{acks}");
    }

    #[test]
    fn lost_tail_packet_is_retransmitted_within_ten_milliseconds() {
        let mut link = Link::settled();
        link.write();
        assert!(link.near.next_datagram(link.now).is_some(), "this datagram is dropped");
        link.run(Duration::from_millis(1));
        assert_eq!(link.far.connection().stats().frame_rx.stream, 0);
        link.run(Duration::from_millis(9));
        assert!(link.far.connection().stats().frame_rx.stream > 0);
    }

    /// A data connection with simulated time and no sockets.
    struct Link {
        near: Side,
        far: Side,
        now: Instant,
        stream: Option<StreamId>,
    }

    struct Side {
        endpoint: Endpoint,
        connection: Option<Connection>,
    }

    impl Link {
        /// Returns an idle link that has completed its handshake.
        fn settled() -> Link {
            let (cluster, node, now) = (ClusterId(1), NodeId(1), Instant::now());
            let authority = Authority::generate(cluster).unwrap();
            let issued = authority.issue(node).unwrap();
            let tls = TlsFiles::from_pem(authority.certificate_pem(), &issued.certificate_pem, &issued.key_pem);
            let (server, client) = configs(&tls.unwrap(), Purpose::Data).unwrap();
            let endpoint = |server| Endpoint::new(Arc::default(), server, false, Some([1; 32]));
            let [mut near, far] =
                [None, Some(Arc::new(server))].map(|server| Side { endpoint: endpoint(server), connection: None });
            near.connection = Some(near.endpoint.connect(now, client, ADDRESS, &node_name(node, cluster)).unwrap().1);
            let mut link = Link { near, far, now, stream: None };
            link.run(Duration::from_millis(200));
            link.stream = link.near.connection().streams().open(Dir::Uni);
            link
        }

        fn write(&mut self) {
            self.near.connection().send_stream(self.stream.unwrap()).write(b"a frame").unwrap();
        }

        fn run(&mut self, duration: Duration) {
            let end = self.now + duration;
            while self.now < end {
                self.now += STEP;
                self.near.send_to(&mut self.far, self.now);
                self.far.send_to(&mut self.near, self.now);
            }
        }
    }

    impl Side {
        fn connection(&mut self) -> &mut Connection {
            self.connection.as_mut().unwrap()
        }

        fn next_datagram(&mut self, now: Instant) -> Option<Vec<u8>> {
            let mut datagram = Vec::new();
            self.connection().handle_timeout(now);
            self.connection().poll_transmit(now, 1, &mut datagram).map(|_| datagram)
        }

        fn send_to(&mut self, other: &mut Side, now: Instant) {
            while let Some(datagram) = self.next_datagram(now) {
                match other.endpoint.handle(now, ADDRESS, None, None, datagram.as_slice().into(), &mut Vec::new()) {
                    Some(DatagramEvent::ConnectionEvent(_, event)) => other.connection().handle_event(event),
                    Some(DatagramEvent::NewConnection(incoming)) => {
                        other.connection = Some(other.endpoint.accept(incoming, now, &mut Vec::new(), None).unwrap().1);
                    }
                    Some(DatagramEvent::Response(_)) | None => panic!("the endpoint rejected a datagram"),
                }
            }
        }
    }
}
