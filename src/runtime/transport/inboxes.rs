//! Routes received messages to their shards.

use super::received::Received;
use dunlin_core::node::{Route, Sharding};
use dunlin_core::replication::{AntiEntropyMessage, Message};
use dunlin_model::base::NodeId;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, mpsc};

/// One bounded queue per shard.
pub(crate) struct Inboxes {
    sharding: Sharding,
    queues: Vec<mpsc::Sender<Received>>,
}

/// The receiving side has been dropped.
pub(crate) struct Closed;

impl Inboxes {
    /// Creates one queue per shard, each holding up to `batches` batches.
    pub(crate) fn new(sharding: Sharding, batches: usize) -> (Inboxes, Vec<mpsc::Receiver<Received>>) {
        let (queues, received) = (0..sharding.shards()).map(|_| mpsc::channel(batches)).unzip();
        (Inboxes { sharding, queues }, received)
    }

    /// Delivers one peer's messages to their shards, preserving their order. The receive `budget` is released
    /// once all shards have handled them.
    pub(crate) async fn deliver(
        &self,
        from: NodeId,
        messages: Vec<Message>,
        budget: Arc<OwnedSemaphorePermit>,
    ) -> Result<(), Closed> {
        if let [queue] = self.queues.as_slice() {
            return queue.send(Received { from, messages, budget }).await.map_err(|_| Closed);
        }
        let mut sorted: Vec<Vec<Message>> = vec![Vec::new(); self.queues.len()];
        for message in messages {
            match self.sharding.route_message(&message) {
                Route::One(shard) => {
                    if let Some(own) = sorted.get_mut(shard) {
                        own.push(message);
                    }
                }
                Route::All => {
                    for (shard, own) in sorted.iter_mut().enumerate() {
                        if self.concerns(&message, shard) {
                            own.push(message.clone());
                        }
                    }
                }
            }
        }
        for (queue, messages) in self.queues.iter().zip(sorted).filter(|(_, messages)| !messages.is_empty()) {
            queue.send(Received { from, messages, budget: Arc::clone(&budget) }).await.map_err(|_| Closed)?;
        }
        Ok(())
    }

    /// Returns whether a message for all shards has any work for `shard`. Each shard of a peer sends its own clock queries,
    /// so the wake-ups would otherwise grow with the square of the shard count.
    fn concerns(&self, message: &Message, shard: usize) -> bool {
        match message {
            Message::AntiEntropy(AntiEntropyMessage::ClockQuery { clocks, .. }) => {
                clocks.iter().any(|entry| self.sharding.of(entry.partition) == shard)
            }
            _ => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_core::replication::{ClockEntry, ClockNeed, Refusal, RequestId, StoreReply, WriteId};
    use dunlin_model::ring::{PartitionId, Partitioning};
    use tokio::sync::Semaphore;

    fn replicated(request: u64) -> Message {
        Message::ReplicateResponse {
            request: RequestId::Write(WriteId(request)),
            reply: StoreReply::Refused(Refusal::DiskFull),
        }
    }

    #[test]
    fn messages_are_routed_in_order_and_the_last_shard_releases_the_budget() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let (inboxes, mut received) = Inboxes::new(Sharding::new(Partitioning::default(), 3), 1);
        let budget = Arc::new(Semaphore::new(10));
        let held = Arc::new(Arc::clone(&budget).try_acquire_many_owned(10).unwrap());
        let entry = |partition| ClockEntry { partition, clock_hash: 0, data_hash: None, need: ClockNeed::Always };
        let clocks = vec![entry(PartitionId(0)), entry(PartitionId(1))];
        let query = Message::AntiEntropy(AntiEntropyMessage::ClockQuery { session: 1, clocks });
        let messages = vec![replicated(6), query.clone(), replicated(4), replicated(3)];
        assert!(runtime.block_on(inboxes.deliver(NodeId(7), messages, held)).is_ok());
        let first = received[0].try_recv().unwrap();
        assert_eq!((first.from, first.messages), (NodeId(7), vec![replicated(6), query.clone(), replicated(3)]));
        drop(first.budget);
        assert_eq!(budget.available_permits(), 0);
        assert_eq!(received[1].try_recv().unwrap().messages, [query, replicated(4)]);
        assert_eq!(budget.available_permits(), 10);
        assert!(received[2].is_empty(), "the query has no partition of this shard");
    }
}
