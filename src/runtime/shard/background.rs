//! Limits the time that a shard spends on background work in one turn.
//!
//! The limit is a time and not a count, because encryption, compression and size change the cost of a record by orders
//! of magnitude.

use dunlin_core::node::Input;
use dunlin_core::replication::{Message, ReplicateRequest, RequestId};
use dunlin_model::base::Time;
use dunlin_store::RecordLocation;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// The range of a time slice. Within it, a slice is as long as the time since the previous one. A backlog then gets
/// half of a busy thread, so that expiry keeps up with the clients' writes.
const MIN_SLICE: Duration = Duration::from_millis(1);
const MAX_SLICE: Duration = Duration::from_millis(10);

/// Work for which no client is waiting.
pub(super) enum Job {
    Read {
        shard: usize,
        id: u64,
        location: RecordLocation,
    },
    /// A message keeps its part of the receive budget until it has been handled.
    Message {
        input: Box<Input>,
        _budget: Arc<OwnedSemaphorePermit>,
    },
}

/// The jobs that wait for a time slice. The core limits its reads in flight, and the receive budget limits the messages.
///
/// Reads and messages alternate. A read that waited for all earlier messages could make the disk count as stalled.
#[derive(Default)]
pub(super) struct BackgroundQueue {
    reads: VecDeque<Job>,
    messages: VecDeque<Job>,
    is_message_next: bool,
    state: State,
}

#[derive(Clone, Copy, Default)]
enum State {
    #[default]
    Idle,
    Running {
        until: Time,
    },
    /// The last slice has left a backlog.
    Paused {
        since: Time,
    },
}

/// Returns whether a message belongs to anti-entropy, hinted handoff or actor GC.
pub(super) fn is_background(message: &Message) -> bool {
    matches!(
        message,
        Message::AntiEntropy(_)
            | Message::Replicate(ReplicateRequest { request: Some(RequestId::Handoff(_) | RequestId::ActorGc(_)), .. })
    )
}

impl BackgroundQueue {
    pub(super) fn push(&mut self, job: Job) {
        match job {
            Job::Read { .. } => self.reads.push_back(job),
            Job::Message { .. } => self.messages.push_back(job),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.reads.is_empty() && self.messages.is_empty()
    }

    /// Returns the next job, or `None` at the end of a time slice. The following call then begins a new slice.
    pub(super) fn pop(&mut self, now: Time) -> Option<Job> {
        if self.is_empty() {
            self.state = State::Idle;
            return None;
        }
        let until = match self.state {
            State::Idle => now + MIN_SLICE,
            State::Running { until } => until,
            State::Paused { since } => now + now.since(since).clamp(MIN_SLICE, MAX_SLICE),
        };
        if now >= until {
            self.state = State::Paused { since: now };
            return None;
        }
        self.state = State::Running { until };
        let is_message = self.reads.is_empty() || (self.is_message_next && !self.messages.is_empty());
        self.is_message_next = !is_message;
        if is_message { self.messages.pop_front() } else { self.reads.pop_front() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::Semaphore;

    fn with_reads(count: u64) -> BackgroundQueue {
        let mut queue = BackgroundQueue::default();
        for id in 0..count {
            queue.push(Job::Read { shard: 0, id, location: RecordLocation { segment: 1, offset: 8, length: 8 } });
        }
        queue
    }

    #[test]
    fn slice_matches_the_other_work_within_its_limits() {
        let mut queue = with_reads(512);
        let mut now = Time(0);
        // The time between two slices and the time of one job, in microseconds.
        let slices = [(50_000, 100), (0, 100), (3_000, 100), (50_000, 100), (0, 6_000), (0, 0)];
        let jobs = slices.map(|(pause, cost)| {
            now.0 += pause;
            let mut jobs = 0;
            while queue.pop(now).is_some() {
                now.0 += cost;
                jobs += 1;
            }
            jobs
        });
        assert_eq!(jobs, [10, 10, 30, 100, 1, 361]);
    }

    #[test]
    fn messages_alternate_with_reads_and_keep_their_budget() {
        let mut queue = with_reads(4);
        let budget = Arc::new(Semaphore::new(2));
        while let Ok(part) = Arc::clone(&budget).try_acquire_owned() {
            queue.push(Job::Message { input: Input::Tick.into(), _budget: part.into() });
        }
        let free = [(); 6].map(|()| {
            drop(queue.pop(Time(0)).unwrap());
            budget.available_permits()
        });
        assert_eq!(free, [0, 1, 1, 2, 2, 2]);
        assert!(queue.is_empty());
    }
}
