//! Buffers a driver's appends and sends them to the flusher once per turn.
//!
//! Sent one by one, the first record would wake the flusher and be synced alone, and the rest would wait for a second
//! fsync.

use super::flusher::{Append, FlushRequest, value_bytes};
use std::sync::mpsc::Sender;

/// Number of buffered records that triggers an early flush, so that the disk has work during a long turn.
const MAX_PENDING_RECORDS: usize = 256;

/// Total size of buffered values that triggers an early flush.
const MAX_PENDING_BYTES: usize = 1 << 20;

/// An ordered queue of appends and other requests for the flusher.
pub(super) struct AppendQueue {
    flusher: Sender<FlushRequest>,
    waiting: Vec<Append>,
    bytes: usize,
}

impl AppendQueue {
    pub(super) fn new(flusher: Sender<FlushRequest>) -> AppendQueue {
        AppendQueue { flusher, waiting: Vec::new(), bytes: 0 }
    }

    /// Buffers an append, and flushes the buffer if it is full.
    pub(super) fn push(&mut self, append: Append) {
        self.bytes += value_bytes(append.record.record());
        self.waiting.push(append);
        if self.waiting.len() >= MAX_PENDING_RECORDS || self.bytes >= MAX_PENDING_BYTES {
            self.flush();
        }
    }

    /// Sends the buffered appends. A send error is ignored, because a flusher that has exited has already reported why.
    pub(super) fn flush(&mut self) {
        if !self.waiting.is_empty() {
            self.bytes = 0;
            // `drain` keeps the buffer's capacity for the next turn.
            let _ = self.flusher.send(FlushRequest::Appends(self.waiting.drain(..).collect()));
        }
    }

    /// Sends `request` after all buffered appends. Returns false if the flusher has exited.
    pub(super) fn send(&mut self, request: FlushRequest) -> bool {
        self.flush();
        self.flusher.send(request).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::{HybridTime, Key};
    use dunlin_model::causal::{Actor, Content, Dot, DotSet, Object, Version, WriteMode};
    use dunlin_model::ring::PartitionId;
    use dunlin_store::{Body, Record};
    use std::sync::mpsc::{Receiver, channel};

    fn append(id: u64, length: usize) -> Append {
        let dot = Dot { actor: Actor(7), counter: id };
        let content = Content {
            value: vec![0; length].into(),
            content_type: String::new(),
            metadata: Vec::new(),
            written_at: HybridTime(1),
            expires_at: None,
            mode: WriteMode::WithContext,
            chunks: None,
        };
        let object = Object { versions: [Version { dot, content: content.into() }].into(), residual: DotSet::EMPTY };
        let body = Body::Object { key: Key::new("k").unwrap(), object, dots: DotSet::from(dot) };
        Append { shard: 0, id, record: Record { partition: PartitionId(0), body }.into() }
    }

    /// Returns the append ids of each received request. Other kinds of request give an empty list.
    fn received(requests: &Receiver<FlushRequest>) -> Vec<Vec<u64>> {
        let ids = |request| match request {
            FlushRequest::Appends(appends) => appends.iter().map(|append| append.id).collect(),
            _ => Vec::new(),
        };
        requests.try_iter().map(ids).collect()
    }

    #[test]
    fn appends_of_one_turn_are_sent_together_and_in_order() {
        let (sender, requests) = channel();
        let mut queue = AppendQueue::new(sender);
        (1..=3).for_each(|id| queue.push(append(id, 10)));
        assert!(received(&requests).is_empty());
        assert!(queue.send(FlushRequest::Resume { shard: 0 }));
        queue.push(append(4, 10));
        queue.flush();
        queue.flush();
        assert_eq!(received(&requests), [vec![1, 2, 3], vec![], vec![4]]);
        drop(requests);
        assert!(!queue.send(FlushRequest::Close));
    }

    #[test]
    fn full_buffer_is_flushed_before_the_turn_ends() {
        let (sender, requests) = channel();
        let mut queue = AppendQueue::new(sender);
        (0..MAX_PENDING_RECORDS as u64 + 1).for_each(|id| queue.push(append(id, 10)));
        assert_eq!(received(&requests).iter().map(Vec::len).collect::<Vec<_>>(), [MAX_PENDING_RECORDS]);
        queue.push(append(1, MAX_PENDING_BYTES));
        assert_eq!(received(&requests).iter().map(Vec::len).collect::<Vec<_>>(), [2]);
    }
}
