//! Tests of the data transport and the detector endpoint over loopback: delivery, authentication and reconnection.

mod shards;

use crate::support::process::runtime;
use bytes::Bytes;
use dunlin_core::membership::DetectorInput;
use dunlin_core::node::Sharding;
use dunlin_core::replication::{AntiEntropyMessage, ClockEntry, Message, ReplicateRequest, RequestId, WriteId};
use dunlin_host::tls::certificates::{Authority, IssuedCertificate, TlsFiles, cluster_name, node_name};
use dunlin_model::base::{
    ClusterId, ClusterVersion, HybridTime, Key, NodeId, NodeVersions, VersionError, VersionRange,
};
use dunlin_model::causal::{Actor, Content, Dot, DotSet, Filled, Version, WriteMode};
use dunlin_runtime::transport::detector::{DetectorEndpoint, Payload};
use dunlin_runtime::transport::limits::{IDLE_TIMEOUT, KEEP_ALIVE, max_frame_bytes};
use dunlin_runtime::transport::{
    Preamble, Received, StreamKind, Transport, TransportConfig, TransportCounters, TransportError,
};
use quinn::crypto::rustls::QuicClientConfig;
use rcgen::{CertificateParams, Issuer, KeyPair, date_time_ymd};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc::Receiver;
use tokio::time::timeout;

const CLUSTER: ClusterId = ClusterId(0xc1);
const A: NodeId = NodeId(0xa);
const B: NodeId = NodeId(0xb);
const C: NodeId = NodeId(0xc);

/// Only a hung test reaches this timeout.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);

struct TestCluster {
    authority: Authority,
}

struct Running {
    transport: Transport,
    received: Receiver<Received>,
}

impl TestCluster {
    fn new() -> Self {
        Self { authority: Authority::generate(CLUSTER).unwrap() }
    }

    fn tls(&self, node: NodeId) -> TlsFiles {
        let issued = self.authority.issue(node).unwrap();
        TlsFiles::from_pem(self.authority.certificate_pem(), &issued.certificate_pem, &issued.key_pem).unwrap()
    }

    fn config(&self, node: NodeId, address: SocketAddr) -> TransportConfig {
        config(self.tls(node), node, CLUSTER, address)
    }

    /// Returns a raw QUIC client that trusts this cluster's CA and can violate the protocol.
    fn raw_client(&self, credentials: Option<&IssuedCertificate>, protocol: &[u8]) -> quinn::Endpoint {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(self.authority.certificate_pem().as_bytes()).unwrap()).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = rustls::ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_root_certificates(roots);
        let mut tls = match credentials {
            None => builder.with_no_client_auth(),
            Some(credentials) => {
                let certificate = CertificateDer::from_pem_slice(credentials.certificate_pem.as_bytes()).unwrap();
                let key = PrivateKeyDer::from_pem_slice(credentials.key_pem.as_bytes()).unwrap();
                builder.with_client_auth_cert(vec![certificate], key).unwrap()
            }
        };
        tls.alpn_protocols = vec![protocol.to_vec()];
        let tls = QuicClientConfig::try_from(tls).unwrap();
        let mut endpoint = quinn::Endpoint::client(loopback()).unwrap();
        endpoint.set_default_client_config(quinn::ClientConfig::new(Arc::new(tls)));
        endpoint
    }

    async fn start(&self, node: NodeId) -> Running {
        started(self.config(node, loopback())).unwrap()
    }
}

impl Running {
    fn address(&self) -> String {
        self.transport.local_address().unwrap().to_string()
    }

    fn add_peer(&self, node: NodeId, other: &Running) {
        self.transport.set_address(node, other.address());
    }

    async fn connected(&self, node: NodeId) {
        let mut links = self.transport.connected();
        within(links.wait_for(|links| links.contains_key(&node))).await.unwrap();
    }

    async fn connected_to_boot_id(&self, node: NodeId, boot_id: u64) {
        let mut links = self.transport.connected();
        within(links.wait_for(|links| links.get(&node) == Some(&boot_id))).await.unwrap();
    }

    /// Receives at least `count` messages, all from `from`, and returns their numbers.
    async fn numbers(&mut self, from: NodeId, count: usize) -> Vec<u64> {
        let mut numbers = Vec::new();
        while numbers.len() < count {
            let received = within(self.received.recv()).await.unwrap();
            assert_eq!(received.from, from);
            // The transport adds progress reports if a large message takes long to arrive.
            numbers.extend(received.messages.iter().filter(|message| **message != Message::BulkProgress).map(number));
        }
        numbers
    }

    async fn counts(&self, what: impl Fn(TransportCounters) -> bool) {
        within(async {
            while !what(self.transport.counters()) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        })
        .await;
    }
}

fn loopback() -> SocketAddr {
    "127.0.0.1:0".parse().unwrap()
}

fn config(tls: TlsFiles, node: NodeId, cluster: ClusterId, address: SocketAddr) -> TransportConfig {
    let key = u8::try_from(node.0 & 0xff).unwrap();
    TransportConfig {
        node,
        cluster,
        address,
        tls,
        reset_key: [key; 64],
        connection_key: node.0,
        boot_id: node.0,
        versions: NodeVersions::default(),
        max_frame_bytes: max_frame_bytes(1 << 20),
    }
}

fn started(config: TransportConfig) -> Result<Running, TransportError> {
    let (transport, mut received) = Transport::bind(config, Sharding::one())?;
    Ok(Running { transport, received: received.remove(0) })
}

/// Starts a transport, retrying until the previous one has released the port.
async fn restarted(config: impl Fn() -> TransportConfig) -> Running {
    within(async {
        loop {
            if let Ok(running) = started(config()) {
                return running;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await
}

async fn within<T>(future: impl Future<Output = T>) -> T {
    timeout(TEST_TIMEOUT, future).await.expect("the test timed out")
}

fn small(number: u64) -> Message {
    Message::AntiEntropy(AntiEntropyMessage::ClockQuery { session: number, clocks: Vec::<ClockEntry>::new() })
}

fn with_value(number: u64, bytes: usize) -> Message {
    let content = Content {
        value: Bytes::from(vec![7; bytes]),
        content_type: "application/octet-stream".into(),
        metadata: Vec::new(),
        written_at: HybridTime::default(),
        expires_at: None,
        mode: WriteMode::WithContext,
        chunks: None,
    };
    let dot = Dot { actor: Actor(1), counter: 1 };
    Message::Replicate(ReplicateRequest {
        request: Some(RequestId::Write(WriteId(number))),
        key: Key::new(&b"key"[..]).unwrap(),
        state: Filled { versions: [Version { dot, content: content.into() }].into(), context: DotSet::EMPTY },
        dots: DotSet::EMPTY,
        hint_for: Vec::new(),
        layout: 1,
    })
}

fn number(message: &Message) -> u64 {
    match message {
        Message::AntiEntropy(AntiEntropyMessage::ClockQuery { session, .. }) => *session,
        Message::Replicate(ReplicateRequest { request: Some(request), .. }) => request.number(),
        other => panic!("unexpected message: {other:?}"),
    }
}

#[tokio::test]
async fn messages_arrive_in_order_in_both_directions() {
    let cluster = TestCluster::new();
    let (mut a, mut b) = (cluster.start(A).await, cluster.start(B).await);
    a.add_peer(B, &b);
    b.add_peer(A, &a);
    for number in 0..10_000 {
        a.transport.send(&[B], &small(number));
        b.transport.send(&[A], &small(number));
    }
    let expected: Vec<u64> = (0..10_000).collect();
    let (at_b, at_a) = tokio::join!(b.numbers(A, 10_000), a.numbers(B, 10_000));
    assert_eq!(at_b, expected);
    assert_eq!(at_a, expected);
}

#[tokio::test]
async fn no_messages_are_lost_under_load_on_loopback() {
    let cluster = TestCluster::new();
    let (a, mut b) = (cluster.start(A).await, cluster.start(B).await);
    a.add_peer(B, &b);
    a.connected(B).await;
    for round in 0..20 {
        for number in 0..1_000 {
            a.transport.send(&[B], &with_value(round * 1_000 + number, 1024));
        }
        let expected: Vec<u64> = (round * 1_000..(round + 1) * 1_000).collect();
        assert_eq!(b.numbers(A, 1_000).await, expected);
    }
    assert_eq!(a.transport.counters().dropped_full, 0);
}

#[tokio::test]
async fn message_reaches_all_recipients_except_the_sender() {
    let cluster = TestCluster::new();
    let (mut a, mut b, mut c) = (cluster.start(A).await, cluster.start(B).await, cluster.start(C).await);
    a.add_peer(A, &b);
    a.add_peer(B, &b);
    a.add_peer(C, &c);
    a.transport.send(&[A, B, C], &small(5));
    assert_eq!(b.numbers(A, 1).await, [5]);
    assert_eq!(c.numbers(A, 1).await, [5]);
    assert_eq!(a.transport.counters().dropped_unknown, 1);
    assert!(a.received.try_recv().is_err());
}

#[tokio::test]
async fn large_value_is_delivered_and_oversized_value_is_dropped() {
    let cluster = TestCluster::new();
    let mut limited = cluster.config(A, loopback());
    limited.max_frame_bytes = 8 << 20;
    let (a, mut b) = (started(limited).unwrap(), cluster.start(B).await);
    a.add_peer(B, &b);
    a.transport.send(&[B], &with_value(1, 9 << 20));
    a.transport.send(&[B], &with_value(2, 7 << 20));
    assert_eq!(b.numbers(A, 1).await, [2]);
    assert_eq!(a.transport.counters().dropped_too_long, 1);
}

#[tokio::test]
async fn oversized_frame_disconnects_only_its_sender() {
    let cluster = TestCluster::new();
    let mut limited = cluster.config(B, loopback());
    limited.max_frame_bytes = 1000;
    let (a, mut b, c) = (cluster.start(A).await, started(limited).unwrap(), cluster.start(C).await);
    a.add_peer(B, &b);
    c.add_peer(B, &b);
    c.connected(B).await;
    a.transport.send(&[B], &small(1));
    assert_eq!(b.numbers(A, 1).await, [1]);
    a.transport.send(&[B], &with_value(2, 2000));
    b.counts(|counters| counters.malformed == 1).await;
    c.transport.send(&[B], &small(3));
    assert_eq!(b.numbers(C, 1).await, [3]);
    assert_eq!(c.transport.counters().connected, 1, "the other peer stayed connected");
}

#[tokio::test]
async fn malformed_frame_disconnects_only_its_sender() {
    let cluster = TestCluster::new();
    let (mut b, c) = (cluster.start(B).await, cluster.start(C).await);
    c.add_peer(B, &b);
    c.connected(B).await;
    let raw = cluster.raw_client(Some(&cluster.authority.issue(A).unwrap()), b"dunlin/1");
    let dialled = raw.connect(b.transport.local_address().unwrap(), &node_name(B, CLUSTER)).unwrap();
    let connection = within(dialled).await.unwrap();
    let mut stream = connection.open_uni().await.unwrap();
    stream
        .write_all(&Preamble { kind: StreamKind::Foreground, boot_id: 1, versions: NodeVersions::default() }.encode())
        .await
        .unwrap();
    stream.write_all(&[9, 0, 0, 0, 0xc1, 1, 2, 3, 4, 5, 6, 7, 8]).await.unwrap();
    let closed = within(connection.closed()).await;
    assert!(matches!(closed, quinn::ConnectionError::ApplicationClosed(close) if close.error_code == 2u32.into()));
    assert_eq!(b.transport.counters().malformed, 1);
    c.transport.send(&[B], &small(3));
    assert_eq!(b.numbers(C, 1).await, [3]);
    assert_eq!(c.transport.counters().connected, 1, "the other peer stayed connected");
}

#[tokio::test]
async fn unauthenticated_clients_are_refused_and_nothing_is_delivered() {
    let cluster = TestCluster::new();
    let mut b = cluster.start(B).await;
    let ours = &cluster.authority;
    let other_authority = Authority::generate(CLUSTER).unwrap();
    let other_cluster = Authority::from_pem(ClusterId(0xc2), ours.certificate_pem(), &ours.key_pem()).unwrap();
    let clients = [
        ("without a certificate", None, "dunlin/1"),
        ("self-signed", Some(self_signed(A)), "dunlin/1"),
        ("signed by another authority", Some(other_authority.issue(A).unwrap()), "dunlin/1"),
        ("from another cluster", Some(other_cluster.issue(A).unwrap()), "dunlin/1"),
        ("with the server's own node id", Some(ours.issue(B).unwrap()), "dunlin/1"),
        ("expired", Some(expired(ours, A)), "dunlin/1"),
        ("an HTTPS client certificate", Some(ours.issue_client("ada").unwrap()), "dunlin/1"),
        ("an HTTPS server certificate", Some(ours.issue_http(&["localhost".to_owned()]).unwrap()), "dunlin/1"),
        ("with the detector protocol", Some(ours.issue(A).unwrap()), "dunlin-detector/1"),
    ];
    for (who, credentials, protocol) in clients {
        let refused = b.transport.counters().refused;
        let client = cluster.raw_client(credentials.as_ref(), protocol.as_bytes());
        let dialled = client.connect(b.transport.local_address().unwrap(), &node_name(B, CLUSTER)).unwrap();
        // In TLS 1.3 the refusal may come after the handshake. Data written before that must not be delivered.
        if let Ok(connection) = within(dialled).await {
            send_message(&connection).await;
            within(connection.closed()).await;
        }
        b.counts(|counters| counters.refused > refused).await;
        assert!(b.received.try_recv().is_err(), "{who}");
    }
    assert_eq!(b.transport.counters().received, 0);
}

/// Sends a valid message if the connection is still open.
async fn send_message(connection: &quinn::Connection) {
    let Ok(mut stream) = connection.open_uni().await else { return };
    let preamble = Preamble { kind: StreamKind::Foreground, boot_id: 1, versions: NodeVersions::default() }.encode();
    let _ = stream.write_all(&preamble).await;
    let body = rmp_serde::to_vec(&small(1)).unwrap();
    let _ = stream.write_all(&u32::try_from(body.len()).unwrap().to_le_bytes()).await;
    let _ = stream.write_all(&body).await;
}

/// Returns an expired certificate signed by `authority`.
fn expired(authority: &Authority, node: NodeId) -> IssuedCertificate {
    let issuer = KeyPair::from_pem(&authority.key_pem()).unwrap();
    let issuer = Issuer::from_ca_cert_pem(authority.certificate_pem(), issuer).unwrap();
    let mut params = CertificateParams::new(vec![node_name(node, CLUSTER), cluster_name(CLUSTER)]).unwrap();
    (params.not_before, params.not_after) = (date_time_ymd(2020, 1, 1), date_time_ymd(2021, 1, 1));
    let key = KeyPair::generate().unwrap();
    IssuedCertificate { certificate_pem: params.signed_by(&key, &issuer).unwrap().pem(), key_pem: key.serialize_pem() }
}

fn self_signed(node: NodeId) -> IssuedCertificate {
    let names = vec![node_name(node, CLUSTER), cluster_name(CLUSTER)];
    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::new(names).unwrap().self_signed(&key).unwrap();
    IssuedCertificate { certificate_pem: certificate.pem(), key_pem: key.serialize_pem() }
}

#[tokio::test]
async fn dial_fails_if_the_address_belongs_to_another_node() {
    let cluster = TestCluster::new();
    let (a, mut b) = (cluster.start(A).await, cluster.start(B).await);
    a.add_peer(C, &b);
    a.transport.send(&[C], &small(1));
    a.counts(|counters| counters.failed_dials >= 2 && counters.dropped_unreachable == 1).await;
    assert_eq!(a.transport.counters().connected, 0);
    assert!(b.received.try_recv().is_err());
}

#[tokio::test]
async fn bind_fails_with_a_certificate_of_another_node_or_cluster() {
    let cluster = TestCluster::new();
    let mut other = cluster.config(A, loopback());
    other.node = B;
    assert!(matches!(started(other), Err(TransportError::Certificate(_))));
    let mut other = cluster.config(A, loopback());
    other.cluster = ClusterId(0xc2);
    assert!(matches!(started(other), Err(TransportError::Certificate(_))));
}

#[tokio::test]
async fn old_binary_is_disconnected_and_told_once_the_version_is_raised() {
    let (cluster, old) = (TestCluster::new(), NodeVersions::default());
    let next = ClusterVersion(old.current.0 + 1);
    let versions = NodeVersions { supported: VersionRange { newest: next, ..old.supported }, ..old };
    let (a, mut b) =
        (cluster.start(A).await, started(TransportConfig { versions, ..cluster.config(B, loopback()) }).unwrap());
    a.add_peer(B, &b);
    a.transport.send(&[B], &small(1));
    assert_eq!(b.numbers(A, 1).await, [1]);
    b.transport.versions().raise(next);
    a.transport.send(&[B], &small(2));
    let error = *within(a.transport.versions().error().wait_for(Option::is_some)).await.unwrap();
    assert_eq!(error, Some(VersionError::TooOld { supported: old.supported, version: next }));
    assert!(b.received.try_recv().is_err() && b.transport.versions().error().borrow().is_none());
}

#[tokio::test]
async fn restarted_peer_is_reconnected() {
    let cluster = TestCluster::new();
    let (a, mut b) = (cluster.start(A).await, cluster.start(B).await);
    let address = b.transport.local_address().unwrap();
    a.add_peer(B, &b);
    a.transport.send(&[B], &small(1));
    assert_eq!(b.numbers(A, 1).await, [1]);
    b.transport.shutdown().await;
    drop(b.transport);
    let mut b = restarted(|| TransportConfig { boot_id: 99, ..cluster.config(B, address) }).await;
    a.connected_to_boot_id(B, 99).await;
    a.transport.send(&[B], &small(2));
    assert_eq!(b.numbers(A, 1).await, [2]);
}

#[tokio::test]
async fn stale_dial_is_restarted_when_the_peer_connects() {
    let cluster = TestCluster::new();
    let a = cluster.start(A).await;
    // This socket never responds, so a dial to it continues until it times out.
    let black_hole = tokio::net::UdpSocket::bind(loopback()).await.unwrap();
    let address = black_hole.local_addr().unwrap();
    a.transport.set_address(B, address.to_string());
    let mut packet = [0; 2048];
    within(black_hole.recv_from(&mut packet)).await.unwrap();
    drop(black_hole);
    let mut b = restarted(|| cluster.config(B, address)).await;
    a.transport.send(&[B], &small(1));
    b.add_peer(A, &a);
    assert_eq!(b.numbers(A, 1).await, [1]);
    assert_eq!(a.transport.counters().abandoned_dials, 1);
}

#[tokio::test]
async fn killed_peer_resets_its_old_connections_after_restart() {
    let cluster = TestCluster::new();
    let a = cluster.start(A).await;
    let doomed = cluster.config(B, loopback());
    let (address_tx, address) = tokio::sync::oneshot::channel();
    let (kill, killed) = tokio::sync::oneshot::channel::<()>();
    let life = std::thread::spawn(move || {
        let runtime = runtime();
        let running = runtime.block_on(async {
            let running = started(doomed).unwrap();
            address_tx.send(running.transport.local_address().unwrap()).unwrap();
            killed.await.unwrap();
            running
        });
        // Drop the runtime first, so that the connection close is never sent.
        drop(runtime);
        drop(running);
    });
    let address = address.await.unwrap();
    a.transport.set_address(B, address.to_string());
    a.connected(B).await;
    kill.send(()).unwrap();
    let death = Instant::now();
    life.join().unwrap();
    let mut b = restarted(|| TransportConfig { boot_id: 99, ..cluster.config(B, address) }).await;
    a.transport.send(&[B], &small(1));
    a.connected_to_boot_id(B, 99).await;
    let resets = a.transport.counters().resets;
    assert!(
        resets == 1 || death.elapsed() >= IDLE_TIMEOUT,
        "only a reset can detect the restart before the idle timeout"
    );
    a.transport.send(&[B], &small(2));
    while b.numbers(A, 1).await != [2] {}
}

#[tokio::test]
async fn suspended_node_reconnects_before_sending() {
    let cluster = TestCluster::new();
    let a = cluster.start(A).await;
    let awake = cluster.config(B, loopback());
    let (address_tx, address) = tokio::sync::oneshot::channel();
    let first_received = tokio::task::spawn_blocking(move || {
        runtime().block_on(async {
            let mut b = started(awake).unwrap();
            address_tx.send(b.address()).unwrap();
            b.numbers(A, 1).await[0]
        })
    });
    a.transport.set_address(B, address.await.unwrap());
    a.connected(B).await;
    // This suspends all of A, which runs on this thread.
    std::thread::sleep(IDLE_TIMEOUT + 2 * KEEP_ALIVE);
    a.transport.send(&[B], &small(1));
    a.counts(|counters| counters.connected >= 2).await;
    a.transport.send(&[B], &small(2));
    assert_eq!(first_received.await.unwrap(), 1);
}

#[tokio::test]
async fn moved_peer_is_dialed_at_its_new_address() {
    let cluster = TestCluster::new();
    let (a, b) = (cluster.start(A).await, cluster.start(B).await);
    a.add_peer(B, &b);
    a.connected(B).await;
    let moved = started(TransportConfig { boot_id: 99, ..cluster.config(B, loopback()) }).unwrap();
    a.add_peer(B, &moved);
    a.connected_to_boot_id(B, 99).await;
}

#[tokio::test]
async fn certificates_can_be_replaced_only_with_the_same_identity() {
    let cluster = TestCluster::new();
    let (mut a, b) = (cluster.start(A).await, cluster.start(B).await);
    assert!(a.transport.replace_tls(&cluster.tls(B)).is_err());
    let renewed = TestCluster::new();
    a.transport.replace_tls(&renewed.tls(A)).unwrap();
    b.transport.replace_tls(&renewed.tls(B)).unwrap();
    b.add_peer(A, &a);
    b.transport.send(&[A], &small(1));
    assert_eq!(a.numbers(B, 1).await, [1]);
}

#[tokio::test]
async fn removed_peer_is_sent_nothing() {
    let cluster = TestCluster::new();
    let (a, b) = (cluster.start(A).await, cluster.start(B).await);
    a.add_peer(B, &b);
    a.connected(B).await;
    a.transport.remove_peer(B);
    a.transport.send(&[B], &small(1));
    assert_eq!(a.transport.counters().dropped_unknown, 1);
    assert!(a.transport.connected().borrow().is_empty());
}

#[tokio::test]
async fn slow_receiver_applies_backpressure_with_a_bounded_send_queue() {
    let cluster = TestCluster::new();
    let (a, mut b) = (cluster.start(A).await, cluster.start(B).await);
    a.add_peer(B, &b);
    a.connected(B).await;
    within(async {
        while a.transport.counters().dropped_full == 0 {
            for _ in 0..100 {
                a.transport.send(&[B], &with_value(1, 32 << 10));
            }
            tokio::task::yield_now().await;
        }
    })
    .await;
    // Once the receiver reads again, the queued messages arrive.
    assert_eq!(b.numbers(A, 100).await[..100], [1; 100]);
}

fn detector(cluster: &TestCluster, node: NodeId) -> DetectorEndpoint {
    DetectorEndpoint::bind(CLUSTER, loopback(), &cluster.tls(node), [1; 64], 1).unwrap()
}

#[tokio::test]
async fn detectors_exchange_maximum_size_datagrams_and_full_syncs() {
    let cluster = TestCluster::new();
    let (mut a, mut b) = (detector(&cluster, A), detector(&cluster, B));
    let (at_a, at_b) = (a.local_address().unwrap().to_string(), b.local_address().unwrap().to_string());
    let datagram = Bytes::from(vec![3; 1100]);
    a.send(at_b.clone(), Payload::Datagram(datagram.clone()));
    assert_eq!(
        within(b.recv()).await,
        Some(DetectorInput::Datagram { sender: A, from: at_a.clone(), bytes: datagram.clone() })
    );
    b.send(at_a.clone(), Payload::Datagram(datagram.clone()));
    assert_eq!(
        within(a.recv()).await,
        Some(DetectorInput::Datagram { sender: B, from: at_b.clone(), bytes: datagram })
    );
    let whole = Bytes::from(vec![4; dunlin_core::membership::MAX_FULL_SYNC_BYTES]);
    a.send(at_b, Payload::FullSync(whole.clone()));
    assert_eq!(within(b.recv()).await, Some(DetectorInput::FullSync { sender: A, from: at_a, bytes: whole }));
}

#[tokio::test]
async fn detector_drops_oversized_datagrams_and_keeps_the_newest_while_dialing() {
    let cluster = TestCluster::new();
    let (a, mut b) = (detector(&cluster, A), detector(&cluster, B));
    let at_b = b.local_address().unwrap().to_string();
    a.send(at_b.clone(), Payload::Datagram(Bytes::from(vec![0; 1101])));
    assert_eq!(a.counters().dropped_too_long, 1);
    for number in 0..20u8 {
        a.send(at_b.clone(), Payload::Datagram(Bytes::from(vec![number])));
    }
    assert_eq!(a.counters().dropped_full, 4);
    for number in 4..20u8 {
        let heard = within(b.recv()).await;
        assert!(matches!(heard, Some(DetectorInput::Datagram { bytes, .. }) if bytes[..] == [number]));
    }
}

#[tokio::test]
async fn detector_refuses_other_authorities_and_drops_undeliverable_packets() {
    let cluster = TestCluster::new();
    let (a, outsider) = (detector(&cluster, A), detector(&TestCluster::new(), B));
    outsider.send(a.local_address().unwrap().to_string(), Payload::Datagram(Bytes::from_static(b"hello")));
    within(async {
        while outsider.counters().dropped_unreachable == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    assert_eq!(outsider.counters().connected, 0);
    assert_eq!(a.counters().received, 0);
    a.close().await;
}
