//! The send queue of one stream.

use super::quic::limits::QUEUED_FRAME_BYTES;
use crate::fairness::lock;
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;

/// Consecutive frames that are queued or dropped together.
#[derive(Debug, Clone)]
pub(crate) struct Frames {
    pub(super) bytes: Bytes,
    pub(super) count: u32,
}

impl Frames {
    pub(super) fn one(bytes: Bytes) -> Self {
        Self { bytes, count: 1 }
    }
}

/// A FIFO queue of frames, bounded in bytes. When it is full, new frames are dropped.
#[derive(Debug)]
pub(crate) struct Queue {
    frames: Mutex<VecDeque<Frames>>,
    ready: Notify,
    /// The bytes in all queues that share the limit. Concurrent pushes can exceed it by one push for each queue.
    bytes: Arc<AtomicUsize>,
    limit_bytes: usize,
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
        Self { frames: Mutex::default(), ready: Notify::new(), bytes: Arc::default(), limit_bytes }
    }

    /// Creates a queue whose frames count against the limit of this one. It must be emptied before it is dropped.
    pub(crate) fn sharing_limit(&self) -> Self {
        Self { bytes: Arc::clone(&self.bytes), ..Self::new(self.limit_bytes) }
    }

    /// Queues frames if they fit, or if all queues that share the limit are empty.
    pub(crate) fn push(&self, new: Frames) -> Pushed {
        let mut frames = lock(&self.frames);
        if !self.has_space(cost(&new)) {
            return Pushed::Dropped;
        }
        self.bytes.fetch_add(cost(&new), Ordering::Relaxed);
        frames.push_back(new);
        drop(frames);
        self.ready.notify_one();
        Pushed::Queued
    }

    pub(crate) fn has_space(&self, bytes: usize) -> bool {
        let queued = self.bytes.load(Ordering::Relaxed);
        queued == 0 || queued + bytes <= self.limit_bytes
    }

    /// Moves all frames to the end of a queue that shares the limit.
    pub(crate) fn move_to(&self, other: &Queue) {
        let frames = std::mem::take(&mut *lock(&self.frames));
        lock(&other.frames).extend(frames);
        other.ready.notify_one();
    }

    /// Waits for frames and removes up to `max_bytes` of them, but at least one.
    pub(crate) async fn take(&self, max_bytes: usize) -> Vec<Frames> {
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
        let frames = std::mem::take(&mut *lock(&self.frames));
        self.bytes.fetch_sub(frames.iter().map(cost).sum(), Ordering::Relaxed);
        frames.iter().map(|part| u64::from(part.count)).sum()
    }

    fn take_now(&self, max_bytes: usize) -> Vec<Frames> {
        let mut frames = lock(&self.frames);
        if frames.is_empty() {
            return Vec::new();
        }
        let mut count = 0;
        let mut total = 0;
        for part in frames.iter() {
            total += part.bytes.len();
            if count > 0 && total > max_bytes {
                break;
            }
            count += 1;
        }
        let taken: Vec<Frames> = frames.drain(..count).collect();
        self.bytes.fetch_sub(taken.iter().map(cost).sum(), Ordering::Relaxed);
        taken
    }
}

fn cost(frames: &Frames) -> usize {
    frames.bytes.len() + frames.count as usize * QUEUED_FRAME_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn take_returns_frames_in_order_and_at_least_one() {
        let queue = Queue::new(1 << 20);
        for byte in 0..5u8 {
            assert_eq!(queue.push(Frames::one(vec![byte; 10].into())), Pushed::Queued);
        }
        let firsts = |taken: Vec<Frames>| taken.iter().map(|frame| frame.bytes[0]).collect::<Vec<_>>();
        assert_eq!(firsts(queue.take(25).await), [0, 1]);
        assert_eq!(firsts(queue.take(1).await), [2]);
        assert_eq!(firsts(queue.take(1000).await), [3, 4]);
    }

    #[test]
    fn each_frame_of_a_batch_is_charged_and_counted() {
        let queue = Queue::new(30 + 3 * QUEUED_FRAME_BYTES);
        assert_eq!(queue.push(Frames { bytes: vec![0; 30].into(), count: 3 }), Pushed::Queued);
        assert!(!queue.has_space(1));
        assert_eq!(queue.clear(), 3);
    }

    #[test]
    fn queues_of_one_peer_share_a_limit() {
        let frame = Frames::one(vec![0; 50].into());
        let shared = Queue::new(2 * cost(&frame));
        let [first, second] = [(); 2].map(|()| shared.sharing_limit());
        let pushed = [&shared, &first, &second].map(|queue| queue.push(frame.clone()));
        assert_eq!(pushed, [Pushed::Queued, Pushed::Queued, Pushed::Dropped]);
        first.move_to(&shared);
        assert_eq!([first.clear(), shared.clear()], [0, 2]);
        assert!(second.has_space(1_000));
    }

    #[test]
    fn full_queue_drops_new_frames_and_oversized_frame_needs_an_empty_queue() {
        let queue = Queue::new(100 + 2 * QUEUED_FRAME_BYTES);
        assert_eq!(queue.push(Frames::one(vec![0; 50].into())), Pushed::Queued);
        assert_eq!(queue.push(Frames::one(vec![0; 50].into())), Pushed::Queued);
        assert_eq!(queue.push(Frames::one(vec![0; 1].into())), Pushed::Dropped);
        assert_eq!(queue.clear(), 2);
        assert_eq!(queue.push(Frames::one(vec![0; 500].into())), Pushed::Queued);
        assert_eq!(queue.push(Frames::one(vec![0; 1].into())), Pushed::Dropped);
    }
}
