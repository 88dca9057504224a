//! Sends the messages of one shard, and opens shard connections to the peers that get many of them.

use super::frame::Encoder;
use super::peers::Transport;
use super::priority::Priority;
use super::queue::Frames;
use super::quic::dual_stack::DualStackEndpoint;
use super::quic::limits::{MAX_SHARD_DIALS, SEND_BATCH_BYTES, SHARD_BUSY_MESSAGES, SHARD_LOAD_PERIOD};
use super::shard_connection::ShardConnection;
use bytes::Bytes;
use dunlin_core::replication::Message;
use dunlin_model::base::NodeId;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// One shard's handle to the [`Transport`].
pub struct ShardSender {
    shard: u8,
    transport: Arc<Transport>,
    encoder: Encoder,
    /// One batch for each peer with buffered frames, followed by empty batches whose memory is reused.
    batches: Vec<Batch>,
    /// `None` if the shard uses only the shared connections.
    endpoint: Option<DualStackEndpoint>,
    recipients: BTreeMap<NodeId, Recipient>,
    dials: Arc<Semaphore>,
}

/// The small frames for one peer since the last flush. They share one allocation, lock and wake-up.
struct Batch {
    to: NodeId,
    bytes: Vec<u8>,
    count: u32,
}

/// A peer to which the shard has sent messages.
struct Recipient {
    /// The connection's task owns it, from the dial until the shard may dial again.
    connection: Weak<ShardConnection>,
    messages: u32,
    counted_since: Instant,
}

impl ShardSender {
    /// Creates a sender that uses the shared connections until it is started.
    pub fn new(transport: Arc<Transport>, shard: usize) -> Self {
        Self {
            shard: u8::try_from(shard).unwrap_or(0),
            transport,
            encoder: Encoder::default(),
            batches: Vec::new(),
            endpoint: None,
            recipients: BTreeMap::new(),
            dials: Arc::new(Semaphore::new(MAX_SHARD_DIALS)),
        }
    }

    /// Starts the shard's endpoint, if it has one. Must be called once, within the single-threaded runtime of the shard.
    /// Fails if the socket cannot be registered with that runtime.
    pub fn start(&mut self) -> io::Result<()> {
        self.endpoint = self.transport.start_shard(self.shard)?;
        Ok(())
    }

    /// Like [`Transport::send`], but small messages may be buffered until [`Self::flush`]. A message can overtake earlier
    /// ones when a shard connection opens or closes.
    pub fn send(&mut self, to: &[NodeId], message: &Message) {
        let Some(priority) = self.transport.encode(&mut self.encoder, to, message) else { return };
        if priority == Priority::Foreground && self.encoder.frame().len() < SEND_BATCH_BYTES {
            for node in to {
                self.buffer_frame(*node);
            }
            return;
        }
        // A frame must not overtake earlier frames of the same or a higher priority.
        self.flush();
        let frame = Frames::one(self.encoder.take_frame());
        for (node, frame) in to.iter().zip(std::iter::repeat_n(frame, to.len())) {
            self.push(*node, frame, priority);
        }
    }

    /// Queues the buffered messages on their connections.
    pub fn flush(&mut self) {
        let mut batches = std::mem::take(&mut self.batches);
        for batch in batches.iter_mut().take_while(|batch| batch.count > 0) {
            let frames = Frames { bytes: Bytes::copy_from_slice(&batch.bytes), count: batch.count };
            self.push(batch.to, frames, Priority::Foreground);
            batch.bytes.clear();
            batch.count = 0;
        }
        self.batches = batches;
    }

    /// Adds the encoder's frame to the batch for a peer.
    fn buffer_frame(&mut self, to: NodeId) {
        let frame = self.encoder.frame();
        let Some(batch) = self.batches.iter_mut().find(|batch| batch.to == to || batch.count == 0) else {
            return self.batches.push(Batch { to, bytes: frame.to_vec(), count: 1 });
        };
        batch.to = to;
        batch.bytes.extend_from_slice(frame);
        batch.count += 1;
        if batch.bytes.len() >= SEND_BATCH_BYTES {
            self.flush();
        }
    }

    fn push(&mut self, node: NodeId, frames: Frames, priority: Priority) {
        if self.endpoint.is_none() || priority == Priority::Bulk {
            return self.transport.push_shared(&[node], frames, priority);
        }
        let recipient = self.recipients.entry(node).or_insert_with(Recipient::new);
        if let Some(connection) = recipient.connection.upgrade() {
            if let Some(queue) = connection.queue_for_next(frames.count, priority) {
                return self.transport.push(queue, frames);
            }
        } else if recipient.count_messages(frames.count) {
            self.dial(node);
        }
        self.transport.push_shared(&[node], frames, priority);
    }

    fn dial(&mut self, node: NodeId) {
        let Some(endpoint) = &self.endpoint else { return };
        let Some(peer) = self.transport.peer(node) else { return };
        let Some(connection) = ShardConnection::new(self.shard, peer) else { return };
        self.recipients.retain(|node, _| self.transport.peer(*node).is_some());
        self.recipients.insert(node, Recipient { connection: Arc::downgrade(&connection), ..Recipient::new() });
        let dialler = self.transport.shard_dialler(node, self.shard, endpoint.clone());
        tokio::spawn(connection.run(dialler, Arc::clone(&self.dials)));
    }
}

impl Recipient {
    fn new() -> Self {
        Self { connection: Weak::new(), messages: 0, counted_since: Instant::now() }
    }

    /// Counts messages on the shared connection. Returns whether they make the shard busy enough for its own connection.
    fn count_messages(&mut self, count: u32) -> bool {
        if self.counted_since.elapsed() > SHARD_LOAD_PERIOD {
            *self = Self::new();
        }
        let before = self.messages;
        self.messages = before.saturating_add(count);
        before < SHARD_BUSY_MESSAGES && self.messages >= SHARD_BUSY_MESSAGES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn light_traffic_causes_no_dial_and_a_burst_causes_one() {
        let mut recipient = Recipient::new();
        for _ in 0..10 * SHARD_BUSY_MESSAGES {
            tokio::time::advance(2 * SHARD_LOAD_PERIOD / SHARD_BUSY_MESSAGES).await;
            assert!(!recipient.count_messages(1));
        }
        assert_eq!((0..10 * SHARD_BUSY_MESSAGES).filter(|_| recipient.count_messages(1)).count(), 1);
    }
}
