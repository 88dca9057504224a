//! Applies steps to a register. This is the state machine that CASPaxos replicates.

use crate::replication::{Condition, NewContent, Outcome, ReadResult, RecordStep, Step, StepResult, WriteResult};
use dunlin_model::base::{HybridTime, Key, WallTime};
use dunlin_model::causal::{Content, DotSet, Filled, Version};
use dunlin_model::register::{
    Attempt, Branch, KeyChange, KeyLock, KeyUpdate, Register, TransactionRecord, revision_dot,
};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The next register while a round applies its steps.
#[derive(Debug)]
pub(super) struct Edit {
    register: Register,
    /// The values that the steps' keys had before this round.
    loaded: BTreeMap<Key, Option<Version>>,
    wall: WallTime,
}

impl Edit {
    /// Starts from `register`, without the pending writes whose dots are `stored`.
    pub(super) fn new(mut register: Register, stored: &DotSet, wall: WallTime) -> Edit {
        register.pending.retain(|_, write| {
            write.change.take_if(|change| stored.contains(revision_dot(change.revision)));
            write.dots = write.dots.difference(stored);
            !write.dots.is_empty()
        });
        Edit { register, loaded: BTreeMap::new(), wall }
    }

    pub(super) fn register(&self) -> &Register {
        &self.register
    }

    pub(super) fn finish(self) -> Register {
        self.register
    }

    /// Provides the value of a key. Must be called for [`Step::key_to_load`] before the step is applied.
    pub(super) fn load(&mut self, key: Key, version: Option<Version>) {
        self.loaded.insert(key, version);
    }

    pub(super) fn apply(&mut self, step: Step) -> StepResult {
        match step {
            Step::Get(key) => self.state_of(&key),
            Step::Write { key, content, condition } => self.write(key, content, &condition),
            Step::Lock { key, attempt, then, otherwise } => self.lock(key, attempt, [then, otherwise]),
            Step::Release(key, attempt, branch) => self.release(key, attempt, branch),
            Step::LockPrefix(attempt, prefix) => {
                let overlaps =
                    |other: &[u8]| other.starts_with(prefix.as_bytes()) || prefix.as_bytes().starts_with(other);
                self.prefix_conflict(Some(attempt), overlaps).unwrap_or_else(|| {
                    self.register.prefix_locks.insert(attempt, prefix);
                    StepResult::Done
                })
            }
            Step::ReleasePrefix(attempt) => {
                self.register.prefix_locks.remove(&attempt);
                StepResult::Done
            }
            Step::Record(attempt, step) => self.update_record(attempt, step),
            Step::Flush | Step::Enroll => StepResult::Done,
        }
    }

    /// Returns the key's value. An expired value is deleted first, because a node with a slower clock could otherwise
    /// return it later (strong-expiry rule). A locked value does not expire until it is released.
    fn value_of(&mut self, key: &Key) -> Option<Version> {
        let version = match self.register.pending.get(key).and_then(|write| write.change.as_ref()) {
            Some(change) => change.version(),
            None => self.loaded.get(key).cloned().flatten(),
        }?;
        if has_expired(&version, self.wall) && !self.register.locks.contains_key(key) {
            let revision = self.next_revision();
            self.add_pending(key.clone(), revision, Some(KeyChange { revision, content: None }));
            return None;
        }
        Some(version)
    }

    fn state_of(&mut self, key: &Key) -> StepResult {
        let lock = self.register.locks.get(key).filter(|lock| lock.revision.is_some()).cloned();
        StepResult::Key { version: self.value_of(key), lock }
    }

    fn next_revision(&mut self) -> u64 {
        self.register.head.revision = self.register.head.revision.saturating_add(1);
        self.register.head.revision
    }

    fn add_pending(&mut self, key: Key, revision: u64, change: Option<KeyChange>) {
        let write = self.register.pending.entry(key).or_default();
        write.dots.insert(revision_dot(revision));
        write.change = change.or(write.change.take());
    }

    /// Returns the result for a step that conflicts with a prefix lock of an attempt other than `own`.
    fn prefix_conflict(&self, own: Option<Attempt>, conflicts: impl Fn(&[u8]) -> bool) -> Option<StepResult> {
        let mut locks = self.register.prefix_locks.iter();
        let (holder, prefix) = locks.find(|(holder, prefix)| Some(**holder) != own && conflicts(prefix.as_bytes()))?;
        Some(StepResult::PrefixLocked(*holder, prefix.clone()))
    }

    fn write(&mut self, key: Key, content: Option<NewContent>, condition: &Condition) -> StepResult {
        if let Some(conflict) = self.prefix_conflict(None, |prefix| key.as_bytes().starts_with(prefix)) {
            return conflict;
        }
        if let Some(lock) = self.register.locks.get(&key) {
            return StepResult::KeyLocked(lock.attempt);
        }
        let before = self.value_of(&key);
        if let Some(failed) = check_condition(condition, before.clone()) {
            return StepResult::Written(failed);
        }
        let revision = self.next_revision();
        let change = KeyChange { revision, content: content.map(|content| stamp(content, self.wall)) };
        let (acks, replicas) = (self.register.head.quorum(), self.register.head.voters.len());
        let written = write_result(before.as_ref(), &change, self.wall);
        self.add_pending(key, revision, Some(change));
        StepResult::Written(Outcome::Written(WriteResult { acks, replicas, ..written }))
    }

    fn lock(&mut self, key: Key, attempt: Attempt, updates: [KeyUpdate<NewContent>; 2]) -> StepResult {
        if let Some(lock) = self.register.locks.get(&key) {
            return StepResult::KeyLocked(lock.attempt);
        }
        let version = self.value_of(&key);
        let revision = updates.iter().any(|update| update.written().is_some()).then(|| self.next_revision());
        let [then, otherwise] = updates.map(|update| update.map(|content| stamp(content, self.wall)));
        let lock = KeyLock { attempt, revision, then, otherwise };
        self.register.locks.insert(key, lock.clone());
        StepResult::Key { version, lock: Some(lock) }
    }

    fn release(&mut self, key: Key, attempt: Attempt, branch: Option<Branch>) -> StepResult {
        if self.register.locks.get(&key).is_some_and(|lock| lock.attempt == attempt)
            && let Some(lock) = self.register.locks.remove(&key)
            && let Some(revision) = lock.revision
        {
            // An unused revision is stored too. Otherwise no partition clock would ever cover it.
            self.add_pending(key, revision, branch.and_then(|branch| lock.change(branch)));
        }
        StepResult::Done
    }

    fn update_record(&mut self, attempt: Attempt, step: RecordStep) -> StepResult {
        let before = self.register.records.get(&attempt).cloned();
        let is_open = matches!(before, Some(TransactionRecord::Open { .. }));
        let after = match (step, &before) {
            (RecordStep::Open, None) => Some(TransactionRecord::Open { renewals: 0 }),
            (RecordStep::Renew, Some(TransactionRecord::Open { renewals })) => {
                Some(TransactionRecord::Open { renewals: renewals.wrapping_add(1) })
            }
            (RecordStep::Abort, _) if is_open => None,
            (RecordStep::Remove, _) => None,
            (RecordStep::Decide { branch, keys, written }, _) if is_open => {
                let is_written =
                    |prefix: &[u8]| keys.iter().take(written).any(|key| key.as_bytes().starts_with(prefix));
                if let Some(conflict) = self.prefix_conflict(Some(attempt), is_written) {
                    return conflict;
                }
                Some(TransactionRecord::Decided { branch, keys })
            }
            _ => before.clone(),
        };
        match after {
            Some(record) => self.register.records.insert(attempt, record),
            None => self.register.records.remove(&attempt),
        };
        StepResult::Record(before)
    }
}

pub(super) fn has_expired(version: &Version, wall: WallTime) -> bool {
    version.content.expires_at.is_some_and(|at| at <= wall)
}

pub(super) fn stamp(content: NewContent, wall: WallTime) -> Arc<Content> {
    Arc::new(content.stamp(HybridTime::from_wall(wall), wall))
}

/// Returns the outcome of a write whose condition is false for the value `current`, or `None` if it is true.
pub(super) fn check_condition(condition: &Condition, current: Option<Version>) -> Option<Outcome> {
    let state = state_of(current);
    // The caller has already decided that the value has not expired.
    (!condition.holds(&state, WallTime(0))).then(|| Outcome::PreconditionFailed { live_hash: state.live_hash() })
}

fn state_of(version: Option<Version>) -> Filled {
    let context = version.as_ref().map_or(DotSet::EMPTY, |version| version.dot.into());
    Filled { versions: version.into_iter().collect(), context }
}

/// Returns the result of a read that found `version`, without acknowledgement counts.
pub(super) fn read_result(version: Option<Version>) -> ReadResult {
    ReadResult { state: state_of(version), responses: 0, replicas: 0, hinted: 0 }
}

/// Returns the result of a write that replaced `before`, without acknowledgement counts.
pub(super) fn write_result(before: Option<&Version>, change: &KeyChange, wall: WallTime) -> WriteResult {
    let (content, context) = (change.content.as_ref(), DotSet::from(revision_dot(change.revision)));
    WriteResult {
        created: before.is_none(),
        live: if content.is_some() { context.clone() } else { DotSet::EMPTY },
        context,
        acks: 0,
        replicas: 0,
        hinted: 0,
        written_at: content.map_or(HybridTime::from_wall(wall), |content| content.written_at),
        expires_at: content.and_then(|content| content.expires_at),
    }
}
