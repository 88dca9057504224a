//! Limits the values that steps have copied into the registers of a node, and that are not stored yet.
//!
//! A delete of a few bytes puts the whole old value into a change of its history, and a touch or patch writes it again. Without
//! a limit, one batch of them would fill the queues of all replicas, and the rounds of all partitions would time out and repeat.

use super::edit::Edit;
use super::executor::{Io, lock};
use super::handle::{Input, ProposerHandle};
use super::proposal::Proposal;
use super::recorder::keys_to_load;
use crate::replication::{Failure, KeyOperation, Step};
use dunlin_model::base::{Key, Time};
use futures_channel::oneshot;
use futures_util::future::{Either, select};
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Steps wait while the reservations of a node exceed a limit of at most this many bytes. It is divided among the shards.
const MAX_UNSTORED_BYTES: usize = 2 << 20;

/// The smallest share of a shard, so that the steps on one large value can still share rounds.
const MIN_BYTES_PER_SHARD: usize = 512 << 10;

/// A smaller step needs no reservation, and so never waits for large ones.
const MIN_RESERVED_BYTES: usize = 4 << 10;

/// Maximum number of steps that wait in a shard. Further ones fail as overloaded.
const MAX_WAITING_STEPS: usize = 4096;

/// The limit halves whenever a reservation lasts longer than this, plus some round trips to other sites. The queues of busy
/// or slow replicas then stay short enough for the requests of other clients.
const TARGET_TIME: Duration = Duration::from_millis(250);
const TARGET_ROUND_TRIPS: u32 = 4;

/// A write that could not be stored keeps its reservation for this long. By then, a full disk refuses further values.
const FAILURE_HOLD_TIME: Duration = Duration::from_secs(2);

/// One shard's share of the limit. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct UnstoredBytes(Arc<Mutex<Queue<oneshot::Sender<Reservation>>>>);

/// The steps that wait, and the bytes of those that do not.
#[derive(Debug)]
struct Queue<T> {
    max_limit: usize,
    limit: usize,
    reserved: usize,
    /// The bytes of each step, by its turn and the id of its history. A history gets one step in each turn, so that its backlog
    /// does not delay other namespaces.
    waiting: BTreeMap<(u64, Option<u64>), (usize, T)>,
}

/// Dropping this releases its bytes.
#[derive(Debug)]
pub(super) struct Reservation {
    io: Io,
    unstored: UnstoredBytes,
    bytes: usize,
    slow_at: Time,
}

impl UnstoredBytes {
    /// Returns the share of one of `shards`.
    pub(crate) fn for_shard(shards: usize) -> Self {
        UnstoredBytes(Arc::new(Mutex::new(Queue::new((MAX_UNSTORED_BYTES / shards).max(MIN_BYTES_PER_SHARD)))))
    }

    /// Returns a step whose values are loaded in `edit`, if it can be applied now. Otherwise the step waits without those
    /// values, and then goes back to its `proposer`.
    pub(super) fn admit(
        &self,
        io: &Io,
        edit: &Edit,
        mut proposal: Proposal,
        proposer: &ProposerHandle,
    ) -> Option<Proposal> {
        let (history, bytes) = copied_bytes(io, edit, &proposal.step);
        if bytes < MIN_RESERVED_BYTES || proposal.reservation.is_some() {
            return Some(proposal);
        }
        let (sender, mut granted) = oneshot::channel();
        lock(&self.0).push(history, bytes, sender);
        self.grant(io);
        if let Ok(reservation @ Some(_)) = granted.try_recv() {
            proposal.reservation = reservation;
            return Some(proposal);
        }
        let proposer = proposer.clone();
        let task_io = io.clone();
        io.spawn(async move {
            match select(granted, pin!(task_io.sleep_until(proposal.refuse_at))).await {
                Either::Left((Ok(reservation), _)) => {
                    proposal.reservation = Some(reservation);
                    proposer.send(Input::Reserved(Box::new(proposal)));
                }
                _ => proposal.reply(&task_io, Err(Failure::Overloaded)),
            }
        });
        None
    }

    fn grant(&self, io: &Io) {
        let next = || lock(&self.0).pop(|sender| !sender.is_canceled());
        while let Some((bytes, sender)) = next() {
            let slow_at = io.after(TARGET_TIME + io.view().farthest_site() * TARGET_ROUND_TRIPS);
            drop(sender.send(Reservation { io: io.clone(), unstored: self.clone(), bytes, slow_at }));
        }
    }
}

impl<T> Queue<T> {
    fn new(max_limit: usize) -> Self {
        Queue { max_limit, limit: max_limit / 4, reserved: 0, waiting: BTreeMap::new() }
    }

    /// Drops `step` if too many wait.
    fn push(&mut self, history: Option<u64>, bytes: usize, step: T) {
        if self.waiting.len() < MAX_WAITING_STEPS {
            let before = self.waiting.keys().rfind(|(_, other)| *other == history).or(self.waiting.keys().next());
            self.waiting.insert((before.map_or(0, |(turn, _)| turn + 1), history), (bytes, step));
        }
    }

    /// Reserves the bytes of the next step that `is_wanted`, unless the limit is exceeded. So even the largest gets its turn.
    fn pop(&mut self, is_wanted: impl Fn(&T) -> bool) -> Option<(usize, T)> {
        while self.reserved <= self.limit {
            let (_, (bytes, step)) = self.waiting.pop_first()?;
            if is_wanted(&step) {
                self.reserved += bytes;
                return Some((bytes, step));
            }
        }
        None
    }

    fn release(&mut self, bytes: usize, is_slow: bool) {
        self.reserved -= bytes;
        if is_slow {
            self.limit /= 2;
        } else if !self.waiting.is_empty() {
            self.limit = self.max_limit.min(self.limit + bytes / 2);
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let is_slow = self.io.now().time >= self.slow_at;
        lock(&self.unstored.0).release(self.bytes, is_slow);
        self.unstored.grant(&self.io);
    }
}

/// Delays the release of reservations whose values remain in their register.
pub(super) fn keep_after_failure(io: &Io, reserved: Arc<Vec<Reservation>>) {
    let task_io = io.clone();
    io.spawn(async move {
        task_io.sleep_until(task_io.after(FAILURE_HOLD_TIME)).await;
        drop(reserved);
    });
}

/// Returns the id of a history that records `step`, and the size of the values that the step copies.
fn copied_bytes(io: &Io, edit: &Edit, step: &Step) -> (Option<u64>, usize) {
    let view = edit.view();
    let mut history = None;
    let mut bytes = 0;
    let mut add = |key: &Key, operation: &KeyOperation| {
        let own = view.history_of(key).filter(|_| *operation != KeyOperation::Get).map(|history| history.id);
        history = history.or(own);
        if own.is_some() || matches!(operation, KeyOperation::Touch(_) | KeyOperation::Patch(_)) {
            bytes += edit.loaded(key).iter().map(|old| old.content.value.len()).sum::<usize>();
        }
    };
    match step {
        Step::Execute(transaction) => transaction.operations().for_each(|(key, operation)| add(key, operation)),
        Step::Update(update) => add(&update.key, &update.operation),
        Step::Get(key) if !edit.loaded(key).iter().any(|old| old.content.has_expired(io.now().wall)) => {}
        Step::Lock { .. } => {}
        // An expiry, a write or a release copies as much as a delete.
        _ => keys_to_load(step, edit.register(), &view).into_iter().for_each(|key| add(key, &KeyOperation::Delete)),
    }
    (history, bytes + history.and_then(|_| step.new_bytes()).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pop_all(queue: &mut Queue<&'static str>) -> Vec<&'static str> {
        std::iter::from_fn(|| queue.pop(|step| *step != "timed out")).map(|(_, step)| step).collect()
    }

    #[test]
    fn histories_take_turns_within_a_limit_that_follows_the_replicas() {
        let mut queue = Queue::new(400);
        for step in ["a1", "timed out", "a2", "a3", "a4", "a5", "a6"] {
            queue.push(Some(1), 100, step);
        }
        assert_eq!(pop_all(&mut queue), ["a1", "a2"]);
        queue.push(Some(2), 100, "b1");
        queue.release(100, true);
        assert!(pop_all(&mut queue).is_empty());
        queue.release(100, false);
        assert_eq!(pop_all(&mut queue), ["a3", "a4"]);
        queue.release(100, false);
        queue.release(100, false);
        assert_eq!(pop_all(&mut queue), ["b1", "a5", "a6"]);
    }
}
