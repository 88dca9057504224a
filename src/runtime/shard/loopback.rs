//! Carries the messages that a node sends to itself from one shard to another.

use dunlin_core::node::{Route, Sharding};
use dunlin_core::replication::Message;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Capacity of each shard's queue. It holds a message for each request that another shard can have in flight.
const MAX_QUEUED_MESSAGES: usize = 65_536;

/// The sending side of all shards' queues. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct Loopback {
    sharding: Sharding,
    queues: Arc<[mpsc::Sender<Message>]>,
}

impl Loopback {
    /// Creates one queue per shard, and returns the receivers in shard order.
    pub(super) fn new(sharding: Sharding) -> (Loopback, Vec<mpsc::Receiver<Message>>) {
        let (queues, receivers): (Vec<_>, _) =
            (0..sharding.shards()).map(|_| mpsc::channel(MAX_QUEUED_MESSAGES)).unzip();
        (Loopback { sharding, queues: queues.into() }, receivers)
    }

    /// Queues a message for its shards. Delivery is best effort, as between nodes: a full or closed queue drops it.
    pub(super) fn send(&self, message: Message) {
        match self.sharding.route_message(&message) {
            Route::One(shard) => {
                if let Some(queue) = self.queues.get(shard) {
                    drop(queue.try_send(message));
                }
            }
            Route::All => {
                for queue in self.queues.iter() {
                    drop(queue.try_send(message.clone()));
                }
            }
        }
    }
}
