//! Applies steps to a register. This is the state machine that CASPaxos replicates.

use super::evaluate::{
    Changes, Evaluated, Values, check_condition, evaluate_once, newest_value, record_bytes, record_once, sole_value,
    stamp, write_result,
};
use super::lock_guard::check_change;
use super::recorder::{Recorder, earlier_writer};
use super::update::Evaluation;
use crate::control::View;
use crate::node::coordinator::check_siblings;
use crate::replication::{
    Comparison, Condition, Idempotency, KeyOperation, KeyUpdate, NewContent, Options, Outcome, RecordStep, Step,
    StepResult, StrongOutcome, Transaction, TransactionError, WriteResult,
};
use dunlin_model::base::{HybridTime, Key, KeyPrefix, Shares, WallTime};
use dunlin_model::causal::{Actor, DotSet, Filled, Version};
use dunlin_model::register::{
    ADOPTED_REVISION, Attempt, Author, Decision, KeyChange, KeyLock, MAX_RESULT_BYTES, PrefixLock, Receipt, Receipts,
    Register, StepId, TransactionRecord, are_several, decided_keys, revision_at, revision_dot, revisions_up_to,
};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of exclusive transactions of each kind in a register. Each adds to every round.
const MAX_PREFIX_LOCKS: usize = 64;

/// A sender's receipts are kept for this many milliseconds after its last step.
const RECEIPT_RETENTION_MS: u64 = 5_000;

/// Maximum size in bytes of the idempotency records that one round adds outside decisions. Their sizes are unknown when
/// the steps are selected, so further transactions are repeated or queued as if they had met a lock.
const MAX_RECORDED_BYTES: usize = 1 << 20;

/// The next register while a round applies its steps.
#[derive(Debug)]
pub(super) struct Edit {
    register: Register,
    /// The states that the steps' keys had before this round.
    loaded: BTreeMap<Key, Filled>,
    wall: WallTime,
    view: Arc<View>,
    /// Decoded for the first step that has an id.
    receipts: Option<Receipts>,
    /// Counts toward [`MAX_RECORDED_BYTES`].
    recorded_bytes: usize,
    recorder: Recorder,
}

impl Edit {
    /// Starts from `register`, without the pending writes whose dots are `stored`.
    pub(super) fn new(mut register: Register, stored: &DotSet, wall: WallTime, view: Arc<View>) -> Edit {
        register.pending.retain(|_, write| {
            if write.change.as_ref().is_some_and(|change| stored.contains(revision_dot(change.revision))) {
                write.change = None;
                write.context = DotSet::EMPTY;
            }
            write.dots = write.dots.difference(stored);
            !write.dots.is_empty()
        });
        register.history.prune(wall, |id| view.namespaces.histories().any(|(_, history)| history.id == id));
        let recorder = Recorder::new(&register);
        Edit { register, loaded: BTreeMap::new(), wall, view, receipts: None, recorded_bytes: 0, recorder }
    }

    pub(super) fn register(&self) -> &Register {
        &self.register
    }

    pub(super) fn view(&self) -> Arc<View> {
        Arc::clone(&self.view)
    }

    /// Returns the versions that `key` had before this round, if it was loaded.
    pub(super) fn loaded(&self, key: &Key) -> &[Version] {
        self.loaded.get(key).map_or(&[], |state| &state.versions)
    }

    /// Returns whether further steps must wait for a later round.
    pub(super) fn is_full(&self) -> bool {
        self.recorder.is_full()
    }

    pub(super) fn finish(mut self) -> Register {
        if let Some(receipts) = self.receipts {
            self.register.receipts = receipts.encode();
        }
        self.register
    }

    /// Provides the state of a key. Must be called for [`super::recorder::keys_to_load`] before the step is applied.
    pub(super) fn load(&mut self, key: Key, state: Filled) {
        self.loaded.insert(key, state);
    }

    /// Applies a step, unless the register has applied a step with the same id (at-most-once rule).
    pub(super) fn apply_once(&mut self, step: Step, id: Option<StepId>) -> StepResult {
        let Some(id) = id else { return self.apply(step) };
        match self.receipts().get(id) {
            Receipt::Applied(result) => rmp_serde::from_slice(result).unwrap_or(StepResult::AlreadyApplied),
            Receipt::Expired => StepResult::Expired(self.receipts().horizon().max(revision_at(self.wall))),
            Receipt::Absent => {
                let result = self.apply(step);
                let mut buffer = [0; MAX_RESULT_BYTES];
                let mut unused = buffer.as_mut_slice();
                let fits = rmp_serde::encode::write(&mut unused, &result).is_ok();
                let length = if fits { MAX_RESULT_BYTES - unused.len() } else { 0 };
                self.receipts().insert(id, buffer.split_at(length).0);
                result
            }
        }
    }

    fn receipts(&mut self) -> &mut Receipts {
        self.receipts.get_or_insert_with(|| {
            // A recovery loses the receipts, and raises the revision to the step number of its time.
            let none = Receipts::starting_after(self.register.head.revision);
            let mut receipts = Receipts::decode(self.register.receipts.clone()).unwrap_or(none);
            receipts.forget_up_to(revision_at(WallTime(self.wall.0.saturating_sub(RECEIPT_RETENTION_MS))));
            receipts
        })
    }

    pub(super) fn apply(&mut self, step: Step) -> StepResult {
        self.skip_to_floor(&step);
        let result = self.perform(step);
        for (key, change) in self.recorder.finish_step(&mut self.register, &self.view, self.wall) {
            self.add_pending(key, change.revision, Some(change));
        }
        result
    }

    fn perform(&mut self, step: Step) -> StepResult {
        match step {
            Step::Get(key) => self.state_of(&key),
            Step::Write { key, content, condition, author } => self.write(key, content, condition, author.as_deref()),
            Step::Update(update) => self.update(&update),
            Step::Execute(transaction) => self.execute(&transaction),
            Step::Lock { key, attempt, writes, opens_record } => {
                if opens_record.is_some() {
                    self.update_record(attempt, RecordStep::Open);
                }
                self.lock(&key, attempt, writes)
            }
            Step::Release(key, attempt, change) => self.release(&key, attempt, change),
            Step::ReleaseAll(attempt, decision) => {
                for (key, change) in decision {
                    self.release(&key, attempt, change);
                }
                self.release_all(attempt);
                StepResult::Done
            }
            Step::ReadLog(history) => StepResult::Log(self.register.history.get(history)),
            Step::LockPrefix(attempt, lock) => self.lock_prefix(attempt, lock),
            Step::ReleasePrefixes(attempts) => {
                self.register.prefix_locks.retain(|holder, _| !attempts.contains(holder));
                StepResult::Done
            }
            Step::Record(attempt, step) => self.update_record(attempt, step),
            Step::Flush | Step::Enroll | Step::Hold { .. } | Step::EndHold(_) => StepResult::Done,
        }
    }

    /// Returns the key's value. An expired value is deleted first, because a node with a slower clock could otherwise
    /// return it later (strong-expiry rule). A locked value does not expire until it is released.
    fn value_of(&mut self, key: &Key) -> Option<Version> {
        let version = sole_value(&*self.current(key)?, self.wall).ok().flatten()?;
        if version.content.has_expired(self.wall) && !self.register.locks.contains_key(key) {
            let revision = self.next_revision();
            if let Some(history) = self.view.history_of(key) {
                self.recorder.on_expiry(history, key, &version, revision);
            }
            self.add_pending(key.clone(), revision, Some(KeyChange::new(revision, None)));
            return None;
        }
        Some(version)
    }

    /// Returns the values of a strong key that has several (adoption rule).
    fn siblings_of(&self, key: &Key) -> Option<Box<Filled>> {
        sole_value(&*self.current(key)?, self.wall).err()
    }

    /// Returns the state of a strong key, including its pending write.
    fn current(&self, key: &Key) -> Option<Cow<'_, Filled>> {
        match self.register.pending.get(key).filter(|write| write.change.is_some()) {
            None => self.loaded.get(key).map(Cow::Borrowed),
            Some(write) if write.supersedes_all() => Some(Cow::Owned(write.state())),
            Some(write) => Some(Cow::Owned(write.state().merge(self.loaded.get(key)?))),
        }
    }

    /// Skips the revisions that a key which `step` may write could have had in its old partition (revision-floor rule),
    /// or before it became strong.
    /// They are stored like unused revisions of a lock, so that the coverage rule does not wait for them.
    fn skip_to_floor(&mut self, step: &Step) {
        let last = self.register.head.revision;
        let mut floor = self.view.layouts.newest().partition_keys.revision_floor();
        let is_adopted = |state: &Filled| state.versions.iter().any(|version| version.dot.actor != Actor::STRONG);
        if last < ADOPTED_REVISION && self.loaded.values().any(is_adopted) {
            floor = floor.max(ADOPTED_REVISION);
        }
        if last >= floor {
            return;
        }
        let written = match step {
            Step::Write { key, .. } | Step::Lock { key, writes: 1.., .. } => [key].into(),
            Step::Execute(transaction) => transaction.written_keys(),
            _ => return,
        };
        if let Some(key) = written.into_iter().next() {
            let skipped = revisions_up_to(floor).difference(&revisions_up_to(last));
            self.register.pending.entry(key.clone()).or_default().dots.union(&skipped);
            self.register.head.revision = floor;
        }
    }

    fn state_of(&mut self, key: &Key) -> StepResult {
        if let Some(siblings) = self.siblings_of(key) {
            return StepResult::Siblings(siblings);
        }
        let lock = self.register.locks.get(key).filter(|lock| lock.writes > 0).copied();
        StepResult::Key { version: self.value_of(key), lock, prefix_locks: Vec::new() }
    }

    fn next_revision(&mut self) -> u64 {
        self.register.head.revision = self.register.head.revision.saturating_add(1);
        self.register.head.revision
    }

    /// Adds a client's write, and records it if its key has a history.
    fn add_write(&mut self, key: Key, change: KeyChange, author: Option<&Author>) {
        if let Some(history) = self.view.history_of(&key) {
            let previous = self.current(&key).and_then(|state| newest_value(&state, self.wall));
            self.recorder.on_write(history, &key, previous, &change, author);
        }
        self.add_pending(key, change.revision, Some(KeyChange::new(change.revision, change.content)));
    }

    fn add_pending(&mut self, key: Key, revision: u64, change: Option<KeyChange>) {
        let write = self.register.pending.entry(key).or_default();
        write.dots.insert(revision_dot(revision));
        if change.is_some() {
            write.change = change;
            write.context = DotSet::EMPTY;
        }
    }

    /// Returns the result for a step that conflicts with a prefix lock of an attempt other than `own`.
    fn prefix_conflict(&self, own: Option<Attempt>, key: &Key) -> Option<StepResult> {
        let mut others = self.register.prefix_locks.iter().filter(|(holder, _)| Some(**holder) != own);
        others
            .find_map(|(holder, lock)| Some(StepResult::PrefixLocked(*holder, lock.matching(*holder, key.as_bytes())?)))
    }

    fn lock_prefix(&mut self, attempt: Attempt, lock: PrefixLock) -> StepResult {
        if !self.register.prefix_locks.contains_key(&attempt)
            && let Some(refusal) = self.prefix_refusal(attempt, &lock)
        {
            return refusal;
        }
        self.register.prefix_locks.insert(attempt, lock.clone());
        let PrefixLock::Local(prefix, _) = lock else { return StepResult::Done };
        let covered = self.register.locks.iter().filter(|(key, _)| key.as_bytes().starts_with(prefix.as_bytes()));
        StepResult::Writers(covered.filter(|(_, lock)| lock.writes > 0).map(|(_, lock)| lock.attempt).collect())
    }

    /// Returns the result for a new prefix lock that overlaps another one or exceeds the limit.
    fn prefix_refusal(&self, attempt: Attempt, lock: &PrefixLock) -> Option<StepResult> {
        let is_pause = |holder: Attempt| holder.started == Attempt::PAUSING;
        let mut tenants = Vec::new();
        for (&holder, other) in &self.register.prefix_locks {
            // A pause only delays the commit of an overlapping transaction.
            if !is_pause(holder) && !is_pause(attempt) {
                if let Some((new, _)) = lock.details()
                    && let Some(enclosing) = other.matching(holder, new.as_bytes())
                {
                    return Some(StepResult::PrefixLocked(holder, enclosing));
                }
                if let Some((inner, _)) = other.details()
                    && lock.matching(attempt, inner.as_bytes()).is_some()
                {
                    return Some(StepResult::PrefixLocked(holder, inner.clone()));
                }
            }
            // Pauses have their own limit, so that other transactions cannot prevent a backup.
            if let Some((_, tenant)) = other.details()
                && is_pause(holder) == is_pause(attempt)
                && other.is_local() == lock.is_local()
            {
                tenants.push(tenant);
            }
        }
        let (_, tenant) = lock.details()?;
        if Shares::allows_one(MAX_PREFIX_LOCKS, tenants.into_iter(), tenant) {
            return None;
        }
        Some(StepResult::Written(Outcome::Failed(TransactionError::TooManyOpen.into())))
    }

    /// Returns the local prefix locks that cover `key`, except that of the attempt `own`.
    fn local_prefix_locks(&self, own: Attempt, key: &Key) -> Vec<(Attempt, KeyPrefix)> {
        let others = self.register.prefix_locks.iter().filter(|(holder, lock)| **holder != own && lock.is_local());
        others.filter_map(|(holder, lock)| Some((*holder, lock.matching(*holder, key.as_bytes())?))).collect()
    }

    fn write(
        &mut self,
        key: Key,
        content: Option<NewContent>,
        condition: Condition,
        author: Option<&Author>,
    ) -> StepResult {
        if let Some(conflict) = self.prefix_conflict(None, &key) {
            return conflict;
        }
        if let Some(lock) = self.register.locks.get(&key) {
            return StepResult::KeyLocked(lock.attempt);
        }
        if let Some(writer) = earlier_writer(&self.register, &self.view, &key, None) {
            return StepResult::KeyLocked(writer);
        }
        let acks = self.register.head.quorum();
        let replicas = self.register.head.voters.len();
        if let (Condition::AsSibling, Some(content)) = (&condition, &content) {
            let Some(outcome) = self.add_sibling(key, content.clone()) else { return StepResult::Done };
            return StepResult::Written(outcome.with_copies(acks, replicas));
        }
        if let Some(siblings) = self.siblings_of(&key) {
            let operation = content.map_or(KeyOperation::Delete, KeyOperation::Put);
            let update = KeyUpdate::new(key, operation, condition, &Options::default());
            let (result, changes) = self.evaluate_update(&update, &siblings);
            self.add_changes(changes, author);
            return StepResult::Written(only_result(result).with_copies(acks, replicas));
        }
        let before = self.value_of(&key);
        if let Some(failed) = check_condition(&condition, before.clone()) {
            return StepResult::Written(failed);
        }
        if content.is_some()
            && let Err(error) = check_change(&self.view, &key, before.as_ref(), content.as_ref())
        {
            return StepResult::Written(Outcome::Failed(error.into()));
        }
        let revision = self.next_revision();
        let change = KeyChange::new(revision, content.map(|content| stamp(content, before.as_ref(), self.wall)));
        let written = write_result(before.as_ref(), &change, self.wall);
        self.add_write(key, change, author);
        StepResult::Written(Outcome::Written(WriteResult { acks, replicas, ..written }))
    }

    /// Adds a value that is older than all others of its key (sibling rule). Returns `None` while the key has a pending change,
    /// because a register has only one of each key.
    fn add_sibling(&mut self, key: Key, content: NewContent) -> Option<Outcome> {
        if self.register.pending.get(&key).is_some_and(|write| write.change.is_some()) {
            return None;
        }
        let state = self.loaded.get(&key)?;
        let Some(newest) = newest_value(state, self.wall) else {
            return Some(Outcome::PreconditionFailed { live_hash: state.live_hash() });
        };
        let checked = check_change(&self.view, &key, Some(&newest), None).map_err(Into::into);
        if let Err(failure) = checked.and_then(|()| check_siblings(Some(&content), state, &DotSet::EMPTY)) {
            return Some(Outcome::Failed(failure));
        }
        let oldest = state.versions.iter().map(|version| version.content.written_at).min()?;
        let content = content.stamp(HybridTime(oldest.0.saturating_sub(1)), self.wall, None);
        let change = KeyChange::new(self.next_revision(), Some(Arc::new(content)));
        let written = write_result(Some(&newest), &change, self.wall);
        let write = self.register.pending.entry(key).or_default();
        write.context = revision_dot(change.revision).into();
        write.dots.union(&write.context);
        write.change = Some(change);
        Some(Outcome::Written(written))
    }

    fn execute(&mut self, transaction: &Transaction) -> StepResult {
        let keys = transaction.keys();
        if let Some(lock) = keys.iter().find_map(|key| self.register.locks.get(*key)) {
            return StepResult::KeyLocked(lock.attempt);
        }
        let (result, changes) = match keys.iter().find_map(|key| Some((*key, self.siblings_of(key)?))) {
            None => {
                let values = self.values_of(keys);
                evaluate_once(&self.view, transaction, &values, self.following_revisions(), self.wall)
            }
            Some((key, siblings)) => match single_write(transaction) {
                Some(update) => self.evaluate_update(&update, &siblings),
                None => (Err(TransactionError::Siblings(KeyPrefix::new(key.as_bytes()))), Changes::new()),
            },
        };
        if let Some(conflict) = changes.keys().find_map(|key| self.prefix_conflict(None, key)) {
            return conflict;
        }
        if let Some(writer) = changes.keys().find_map(|key| earlier_writer(&self.register, &self.view, key, None)) {
            return StepResult::KeyLocked(writer);
        }
        if !self.reserve_record(transaction.idempotency.as_deref(), &changes) {
            return StepResult::Done;
        }
        self.add_changes(changes, transaction.author.as_ref());
        StepResult::Written(result.map_or_else(|error| Outcome::Failed(error.into()), Outcome::Strong))
    }

    fn update(&mut self, update: &KeyUpdate) -> StepResult {
        let key = &update.key;
        let mut visible = self.loaded.get(key).cloned().unwrap_or_default();
        let pending = self.register.pending.get(key).filter(|write| write.change.is_some());
        if let Some(write) = pending {
            visible = visible.merge(&write.state());
        }
        let mut context = Evaluation::new(&self.view, update, &visible, self.wall).superseded();
        // A register has one change of each key, so a version that remains as a sibling must leave it first.
        let spares_pending = pending.is_some_and(|write| !write.state().live_dots().is_subset(&context));
        let (result, changes) = self.evaluate_update(update, &visible);
        let revision = changes.get(key).map(|change| change.revision);
        if (spares_pending && revision.is_some()) || !self.reserve_record(update.idempotency.as_deref(), &changes) {
            return StepResult::Done;
        }
        self.add_changes(changes, None);
        if let Some((revision, write)) = revision.zip(self.register.pending.get_mut(key)) {
            context.insert(revision_dot(revision));
            write.context = context;
        }
        StepResult::Written(only_result(result))
    }

    fn evaluate_update(&mut self, update: &KeyUpdate, visible: &Filled) -> (Evaluated, Changes) {
        let idempotency = update.idempotency.as_deref();
        let records = self.values_of(idempotency.map(|each| &each.record));
        let evaluation = Evaluation::new(&self.view, update, visible, self.wall);
        record_once(idempotency, &records, self.following_revisions(), self.wall, |next| evaluation.run(next))
    }

    fn values_of<'a>(&mut self, keys: impl IntoIterator<Item = &'a Key>) -> Values {
        keys.into_iter().filter_map(|key| Some((key.clone(), self.value_of(key)?))).collect()
    }

    /// Returns a source of the next revisions. Only [`Self::add_changes`] uses them up.
    fn following_revisions(&self) -> impl FnMut(&Key) -> u64 + use<> {
        let mut revision = self.register.head.revision;
        move |_| {
            revision = revision.saturating_add(1);
            revision
        }
    }

    /// Returns whether this round has room for the idempotency record among `changes`, if there is one.
    fn reserve_record(&mut self, idempotency: Option<&Idempotency>, changes: &Changes) -> bool {
        let bytes = self.recorded_bytes + record_bytes(idempotency, changes).unwrap_or_default();
        if bytes <= MAX_RECORDED_BYTES {
            self.recorded_bytes = bytes;
        }
        bytes <= MAX_RECORDED_BYTES
    }

    fn add_changes(&mut self, changes: Changes, author: Option<&Author>) {
        self.count_commit(changes.keys());
        for (key, change) in changes {
            self.register.head.revision = self.register.head.revision.max(change.revision);
            self.add_write(key, change, author);
        }
    }

    fn count_commit<'a>(&mut self, changed: impl Iterator<Item = &'a Key>) {
        if are_several(changed) {
            self.register.head.commits = self.register.head.commits.wrapping_add(1);
        }
    }

    fn lock(&mut self, key: &Key, attempt: Attempt, writes: u16) -> StepResult {
        if let Some(siblings) = self.siblings_of(key) {
            return StepResult::Siblings(siblings);
        }
        if writes > 0
            && !self.register.locks.contains_key(key)
            && let Some(writer) = earlier_writer(&self.register, &self.view, key, Some(attempt))
        {
            return StepResult::KeyLocked(writer);
        }
        let version = self.value_of(key);
        let revision = &mut self.register.head.revision;
        let lock = *self.register.locks.entry(key.clone()).or_insert_with(|| {
            let last = std::mem::replace(revision, revision.saturating_add(writes.into()));
            KeyLock { attempt, first_revision: last.saturating_add(1), writes }
        });
        if lock.attempt == attempt {
            StepResult::Key { version, lock: Some(lock), prefix_locks: self.local_prefix_locks(attempt, key) }
        } else {
            StepResult::KeyLocked(lock.attempt)
        }
    }

    fn release(&mut self, key: &Key, attempt: Attempt, change: Option<KeyChange>) -> StepResult {
        if self.register.locks.get(key).is_some_and(|lock| lock.attempt == attempt)
            && let Some(lock) = self.register.locks.remove(key)
        {
            if let Some(change) = change.filter(|change| lock.covers(change)) {
                self.add_write(key.clone(), change, None);
            }
            // Unused revisions are stored too. Otherwise no partition clock would ever cover them.
            for dot in lock.reserved() {
                self.add_pending(key.clone(), dot.counter, None);
            }
        }
        StepResult::Done
    }

    /// Releases the locks that an attempt has in this register without changes, so that other requests need not read its record.
    fn release_all(&mut self, attempt: Attempt) {
        self.register.prefix_locks.remove(&attempt);
        let held = self.register.locks.iter().filter(|(_, lock)| lock.attempt == attempt);
        let keys: Vec<Key> = held.map(|(key, _)| key.clone()).collect();
        for key in keys {
            self.release(&key, attempt, None);
        }
    }

    fn update_record(&mut self, attempt: Attempt, step: RecordStep) -> StepResult {
        let before = self.register.records.get(&attempt).cloned();
        let is_open = matches!(before, Some(TransactionRecord::Open { .. }));
        let after = match (step, &before) {
            (RecordStep::Open, None) => Some(TransactionRecord::Open { renewals: 0 }),
            (RecordStep::Renew, Some(TransactionRecord::Open { renewals })) => {
                Some(TransactionRecord::Open { renewals: renewals.wrapping_add(1) })
            }
            (RecordStep::Abort, _) if is_open => {
                self.release_all(attempt);
                None
            }
            (RecordStep::Remove, _) => None,
            (RecordStep::Decide(decision), _) if is_open => {
                if let Some(conflict) = decided_keys(&decision).find_map(|key| self.prefix_conflict(Some(attempt), key))
                {
                    return conflict;
                }
                self.count_commit(decided_keys(&decision));
                let (local, remote): (Decision, _) =
                    decision.into_iter().partition(|(key, _)| self.register.locks.contains_key(key));
                for (key, change) in local {
                    self.release(&key, attempt, change);
                }
                self.register.prefix_locks.remove(&attempt);
                Some(TransactionRecord::Decided(remote))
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

/// Returns the update that has the effect of `transaction`, if that is one write with an idempotency key.
fn single_write(transaction: &Transaction) -> Option<KeyUpdate> {
    let ([(_, Comparison::Condition(condition))], [(key, operation)], Some(_)) =
        (transaction.comparisons.as_slice(), transaction.then.as_slice(), &transaction.idempotency)
    else {
        return None;
    };
    let update = KeyUpdate::new(key.clone(), operation.clone(), condition.clone(), &Options::default());
    Some(KeyUpdate { idempotency: transaction.idempotency.clone(), ..update })
}

/// Returns the result of the one operation of an update.
fn only_result(evaluated: Evaluated) -> Outcome {
    match evaluated {
        Ok(StrongOutcome::Executed { mut results, .. }) if results.len() == 1 => results.swap_remove(0),
        // The service reports an outcome of the wrong kind as an internal error.
        Ok(outcome) => Outcome::Strong(outcome),
        Err(error) => Outcome::Failed(error.into()),
    }
}
