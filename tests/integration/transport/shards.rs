//! Tests of shard connections. All endpoints run on the test's thread, but each has its own socket.

use super::{A, B, TestCluster, loopback, within};
use dunlin_core::node::Sharding;
use dunlin_core::replication::Message;
use dunlin_host::platform::PORTABLE_VARIABLE;
use dunlin_model::policy::Revocation;
use dunlin_model::ring::Partitioning;
use dunlin_runtime::transport::limits::SHARD_BUSY_MESSAGES;
use dunlin_runtime::transport::{Received, ShardSender, Transport, TransportConfig, TransportCounters};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::Receiver;

const SHARDS: usize = 4;

struct Sharded {
    transport: Arc<Transport>,
    senders: Vec<ShardSender>,
    received: Vec<Receiver<Received>>,
}

impl Sharded {
    fn start(config: TransportConfig, shards: usize) -> Self {
        let (transport, received) = Transport::bind(config, Sharding::new(Partitioning::default(), shards)).unwrap();
        let transport = Arc::new(transport);
        let mut senders: Vec<_> = (0..shards).map(|shard| ShardSender::new(Arc::clone(&transport), shard)).collect();
        for sender in &mut senders {
            sender.start().unwrap();
        }
        Self { transport, senders, received }
    }

    async fn connect(&self, b: &Sharded) {
        self.transport.set_address(B, b.transport.local_address().unwrap().to_string());
        within(self.transport.connected().wait_for(|links| links.contains_key(&B))).await.unwrap();
    }

    /// Sends `count` messages from each shard, and checks that each arrives once at the right shard.
    async fn exchange(&mut self, b: &mut Sharded, count: u32) {
        for (shard, sender) in self.senders.iter_mut().enumerate() {
            let message = Message::LatencyQuery { request: shard as u64, period_ms: 0 };
            for _ in 0..count {
                sender.send(&[B], &message);
            }
            sender.flush();
            let mut arrived = Vec::new();
            while arrived.len() < count as usize {
                arrived.extend(within(b.received[shard % b.senders.len()].recv()).await.unwrap().messages);
            }
            assert_eq!(arrived, vec![message; count as usize]);
        }
    }

    /// Sends messages until `connections` shard connections are open, and then on those. Only Linux opens any.
    async fn load(&mut self, b: &mut Sharded, connections: u64) {
        let can_steer = cfg!(target_os = "linux") && std::env::var_os(PORTABLE_VARIABLE).is_none();
        let expected = if can_steer { connections } else { 0 };
        within(async {
            while self.open_connections() < expected {
                self.exchange(b, SHARD_BUSY_MESSAGES).await;
            }
        })
        .await;
        for _ in 0..10 {
            self.exchange(b, SHARD_BUSY_MESSAGES).await;
        }
        assert_eq!(self.open_connections(), expected);
    }

    fn open_connections(&self) -> u64 {
        let TransportCounters { shard_connected, shard_closed, .. } = self.transport.counters();
        shard_connected - shard_closed
    }

    /// Waits until all shard connections have closed, while each shard keeps sending bursts of `burst` messages.
    async fn until_closed(&mut self, burst: usize) {
        within(async {
            while self.open_connections() > 0 {
                for sender in &mut self.senders {
                    for _ in 0..burst {
                        sender.send(&[B], &Message::BulkProgress);
                    }
                    sender.flush();
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        })
        .await;
    }
}

async fn pair(cluster: &TestCluster, config_of_b: TransportConfig, shards_of_b: usize) -> (Sharded, Sharded) {
    let (a, b) = (Sharded::start(cluster.config(A, loopback()), SHARDS), Sharded::start(config_of_b, shards_of_b));
    a.connect(&b).await;
    (a, b)
}

#[tokio::test]
async fn busy_shards_connect_to_peers_with_any_shard_count() {
    let cluster = TestCluster::new();
    for (shards, connections) in [(1, 0), (2, 2), (3, 2), (4, 3), (7, 3)] {
        let (mut a, mut b) = pair(&cluster, cluster.config(B, loopback()), shards).await;
        a.exchange(&mut b, SHARD_BUSY_MESSAGES - 1).await;
        assert_eq!(a.open_connections(), 0);
        a.load(&mut b, connections).await;
    }
}

#[tokio::test]
async fn idle_shard_connections_close_and_open_again() {
    let cluster = TestCluster::new();
    let (mut a, mut b) = pair(&cluster, cluster.config(B, loopback()), SHARDS).await;
    a.load(&mut b, 3).await;
    a.until_closed(0).await;
    a.load(&mut b, 3).await;
}

#[tokio::test]
async fn revocation_closes_busy_shard_connections() {
    let cluster = TestCluster::new();
    let config = cluster.config(B, loopback());
    let rules = config.tls.admission().rules.clone();
    let (mut a, mut b) = pair(&cluster, config, SHARDS).await;
    a.load(&mut b, 3).await;
    rules.send_modify(|rules| {
        Arc::make_mut(rules).revoked.insert(A, Revocation::Removed);
    });
    a.until_closed(1).await;
}

#[tokio::test]
async fn shard_connections_end_with_the_shared_one_and_use_renewed_certificates() {
    let cluster = TestCluster::new();
    let (mut a, mut b) = pair(&cluster, cluster.config(B, loopback()), SHARDS).await;
    a.load(&mut b, 3).await;
    a.transport.remove_peer(B);
    a.until_closed(1).await;
    let renewed = TestCluster::new();
    a.transport.replace_tls(&renewed.tls(A)).unwrap();
    let mut moved = Sharded::start(cluster.config(B, loopback()), SHARDS);
    moved.transport.replace_tls(&renewed.tls(B)).unwrap();
    a.connect(&moved).await;
    a.load(&mut moved, 3).await;
}

#[tokio::test]
async fn port_of_a_sharded_node_cannot_be_bound_again() {
    let cluster = TestCluster::new();
    let a = Sharded::start(cluster.config(A, loopback()), SHARDS);
    for shards in [1, SHARDS] {
        let config = cluster.config(B, a.transport.local_address().unwrap());
        assert!(Transport::bind(config, Sharding::new(Partitioning::default(), shards)).is_err());
    }
}
