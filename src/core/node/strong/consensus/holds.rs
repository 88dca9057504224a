//! Delays the writes to a prefix while a listing reads a snapshot of it (hold rule).
//!
//! A hold exists only in the memory of one proposer, and can be lost at any time. Its listing learns of that when it ends
//! the hold.

use super::edit::Edit;
use super::evaluate::read_result;
use super::executor::Io;
use super::proposal::Proposal;
use crate::replication::{Hold, Outcome, Step, StepResult};
use bytes::Bytes;
use dunlin_model::base::{Key, Time, WallTime};
use dunlin_model::register::{Register, StepId};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Maximum number of holds per partition. Further ones are lost at once.
const MAX_HOLDS: usize = 1024;

/// A hold that no write has met is forgotten this long after its lease.
const MAX_IDLE_TIME: Duration = Duration::from_secs(30);

/// After writes have waited for some time, no hold is granted for the same time. Shorter waits than the minimum are
/// ignored, so that the writes and the next holds share a round.
const MIN_COOLDOWN: Duration = Duration::from_millis(10);
const MAX_COOLDOWN: Duration = Duration::from_millis(250);

/// Maximum size of the pending values that a hold returns. The listing reads the others.
const MAX_PENDING_BYTES: usize = 256 << 10;

/// The holds of one proposer, and the steps that wait because of them.
#[derive(Debug, Default)]
pub(super) struct Holds {
    granted: BTreeMap<u64, Granted>,
    waiting: VecDeque<Proposal>,
    /// Set while a write waits.
    blocking_since: Option<Time>,
    /// New holds wait until then.
    cooldown_end: Time,
}

#[derive(Debug)]
struct Granted {
    prefix: Bytes,
    /// From then on, a write to the prefix cancels the hold.
    lease_end: Time,
    /// Whether [`Step::EndHold`] has arrived. The hold then delays nothing.
    has_ended: bool,
}

impl Granted {
    /// Decisions and releases pass, because they change only keys that were locked before the hold.
    fn blocks(&self, step: &Step) -> bool {
        let covers = |key: &Key| !self.has_ended && key.as_bytes().starts_with(&self.prefix);
        match step {
            Step::Write { key, .. } | Step::Lock { key, writes: 1.., .. } => covers(key),
            Step::Execute(transaction) => transaction.written_keys().into_iter().any(covers),
            _ => false,
        }
    }
}

impl Holds {
    /// Returns the number of steps that wait.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Must be called for each new ballot, because another proposer may have written meanwhile.
    pub(super) fn cancel_all(&mut self) {
        self.granted.clear();
    }

    /// Takes the steps that must wait out of `queue`, and puts back those that may now run. Returns the latest time for
    /// the next call.
    pub(super) fn admit(&mut self, queue: &mut VecDeque<Proposal>, now: Time) -> Time {
        if self.granted.is_empty() && self.waiting.is_empty() && now >= self.cooldown_end {
            return Time::NEVER;
        }
        self.waiting.append(queue);
        let mut due = self.end_holds(now);
        if due != Time::NEVER {
            self.blocking_since.get_or_insert(now);
        } else if let Some(since) = self.blocking_since.take()
            && now.since(since) >= MIN_COOLDOWN
        {
            self.cooldown_end = now + now.since(since).min(MAX_COOLDOWN);
        }
        if now < self.cooldown_end {
            due = due.min(self.cooldown_end);
        }
        for proposal in std::mem::take(&mut self.waiting) {
            let must_wait = match &proposal.step {
                // Overlapping holds would starve the writes.
                Step::Hold { .. } => self.blocking_since.is_some() || now < self.cooldown_end,
                step => self.granted.values().any(|hold| hold.blocks(step)),
            };
            if must_wait { self.waiting.push_back(proposal) } else { queue.push_back(proposal) }
        }
        due
    }

    /// Ends the holds whose listing is done, and cancels those for which a write cannot wait any longer. Returns when the
    /// next hold must be cancelled, which is never if no write is blocked.
    fn end_holds(&mut self, now: Time) -> Time {
        for proposal in &self.waiting {
            if let Step::EndHold(id) = &proposal.step
                && let Some(hold) = self.granted.get_mut(id)
            {
                hold.has_ended = true;
            }
        }
        let mut due = Time::NEVER;
        self.granted.retain(|_, hold| {
            let blocked = self.waiting.iter().filter(|proposal| hold.blocks(&proposal.step));
            let Some(urgent_at) = blocked.map(|proposal| proposal.urgent_at).min() else {
                return now < hold.lease_end + MAX_IDLE_TIME;
            };
            let cancel_at = urgent_at.min(hold.lease_end);
            if now < cancel_at {
                due = due.min(cancel_at);
            }
            now < cancel_at
        });
        due
    }

    /// Applies any step. New holds must be the last steps of their round.
    pub(super) fn apply(&mut self, io: &Io, edit: &mut Edit, step: Step, id: Option<StepId>) -> StepResult {
        match step {
            Step::Hold { prefix, lease_ms } => {
                let id = io.random();
                let result = describe(id, edit.register(), &prefix, io.now().wall);
                if self.granted.len() < MAX_HOLDS {
                    let lease_end = io.after(Duration::from_millis(lease_ms.into()));
                    self.granted.insert(id, Granted { prefix, lease_end, has_ended: false });
                }
                result
            }
            Step::EndHold(id) => match self.granted.remove(&id) {
                Some(_) => StepResult::Done,
                None => StepResult::HoldLost,
            },
            step => edit.apply_once(step, id),
        }
    }
}

/// Returns what a listing of `prefix` needs besides the stored keys.
fn describe(id: u64, register: &Register, prefix: &[u8], wall: WallTime) -> StepResult {
    let mut hold = Hold { id, stored: register.stored_revisions(), states: Vec::new(), unstored: Vec::new() };
    let mut bytes = 0;
    for (key, write) in register.pending.iter().filter(|(key, _)| key.as_bytes().starts_with(prefix)) {
        let Some(change) = &write.change else { continue };
        let version = change.version();
        bytes += change.bytes();
        let is_expired = version.as_ref().is_some_and(|version| version.content.has_expired(wall));
        if bytes > MAX_PENDING_BYTES || is_expired || !write.supersedes_all() {
            hold.unstored.push(key.clone());
        } else {
            hold.states.push((key.clone(), Outcome::Read(read_result(version))));
        }
    }
    let locked = register.locks.iter().filter(|(key, lock)| lock.writes > 0 && key.as_bytes().starts_with(prefix));
    StepResult::Held(Box::new(hold), locked.map(|(key, _)| key.clone()).collect())
}
