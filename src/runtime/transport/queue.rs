//! The send queue of one stream.

use super::quic::limits::QUEUED_FRAME_BYTES;
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

/// A FIFO queue of frames, bounded in bytes. When it is full, new frames are dropped.
#[derive(Debug)]
pub(crate) struct Queue {
    waiting: Mutex<Waiting>,
    ready: Notify,
    limit_bytes: usize,
}

#[derive(Debug, Default)]
struct Waiting {
    frames: VecDeque<Bytes>,
    bytes: usize,
}

/// The result of pushing a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pushed {
    /// The frame was queued.
    Queued,
    /// The frame was dropped because the queue is full.
    Dropped,
}

impl Queue {
    pub(crate) fn new(limit_bytes: usize) -> Self {
        Self { waiting: Mutex::default(), ready: Notify::new(), limit_bytes }
    }

    /// Queues a frame if it fits or if the queue is empty.
    pub(crate) fn push(&self, frame: Bytes) -> Pushed {
        let mut waiting = self.lock();
        let bytes = waiting.bytes.saturating_add(cost(&frame));
        if bytes > self.limit_bytes && !waiting.frames.is_empty() {
            return Pushed::Dropped;
        }
        waiting.bytes = bytes;
        waiting.frames.push_back(frame);
        drop(waiting);
        self.ready.notify_one();
        Pushed::Queued
    }

    pub(crate) fn has_space(&self, bytes: usize) -> bool {
        let waiting = self.lock();
        waiting.frames.is_empty() || waiting.bytes + bytes <= self.limit_bytes
    }

    /// Waits for frames and removes up to `max_bytes` of them, but at least one.
    pub(crate) async fn take(&self, max_bytes: usize) -> Vec<Bytes> {
        loop {
            let taken = self.take_now(max_bytes);
            if !taken.is_empty() {
                return taken;
            }
            self.ready.notified().await;
        }
    }

    /// Drops all frames and returns how many there were.
    pub(crate) fn clear(&self) -> u64 {
        std::mem::take(&mut *self.lock()).frames.len() as u64
    }

    fn take_now(&self, max_bytes: usize) -> Vec<Bytes> {
        let mut waiting = self.lock();
        let mut count = 0;
        let mut total = 0;
        for frame in &waiting.frames {
            total += frame.len();
            if count > 0 && total > max_bytes {
                break;
            }
            count += 1;
        }
        let taken: Vec<Bytes> = waiting.frames.drain(..count).collect();
        waiting.bytes -= taken.iter().map(cost).sum::<usize>();
        taken
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn cost(frame: &Bytes) -> usize {
    frame.len() + QUEUED_FRAME_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn take_returns_frames_in_order_and_at_least_one() {
        let queue = Queue::new(1 << 20);
        for byte in 0..5u8 {
            assert_eq!(queue.push(Bytes::from(vec![byte; 10])), Pushed::Queued);
        }
        let firsts = |taken: Vec<Bytes>| taken.iter().map(|frame| frame[0]).collect::<Vec<_>>();
        assert_eq!(firsts(queue.take(25).await), [0, 1]);
        assert_eq!(firsts(queue.take(1).await), [2]);
        assert_eq!(firsts(queue.take(1000).await), [3, 4]);
    }

    #[test]
    fn full_queue_drops_new_frames_and_oversized_frame_needs_an_empty_queue() {
        let queue = Queue::new(100 + 2 * QUEUED_FRAME_BYTES);
        assert_eq!(queue.push(Bytes::from(vec![0; 50])), Pushed::Queued);
        assert_eq!(queue.push(Bytes::from(vec![0; 50])), Pushed::Queued);
        assert_eq!(queue.push(Bytes::from(vec![0; 1])), Pushed::Dropped);
        assert_eq!(queue.clear(), 2);
        assert_eq!(queue.push(Bytes::from(vec![0; 500])), Pushed::Queued);
        assert_eq!(queue.push(Bytes::from(vec![0; 1])), Pushed::Dropped);
    }
}
