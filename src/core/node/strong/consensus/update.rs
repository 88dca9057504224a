//! The effect and the result of an update, given all versions of its key (update rule).

use super::evaluate::{Changes, content_after};
use crate::control::View;
use crate::node::coordinator::{
    HybridClock, check_siblings, condition_holds, conflicts_of, expiry_source, is_counter_newer, race_losers,
};
use crate::replication::{
    Failure, KeyOperation, KeyUpdate, KeyView, NewExpiry, Outcome, ReadResult, StrongOutcome, TransactionError,
    WriteResult,
};
use dunlin_model::base::{HybridTime, Key, KeyPrefix, WallTime};
use dunlin_model::causal::{
    Actor, Content, Counter, Dot, DotSet, Filled, Increment, Version, WriteMode, has_value, is_deleted,
};
use dunlin_model::filter::PatchError;
use dunlin_model::policy::{Conflicts, Namespace};
use dunlin_model::register::{KeyChange, revision_dot};
use std::sync::Arc;

/// An update, and the state to which it applies.
pub(super) struct Evaluation<'a> {
    update: &'a KeyUpdate,
    visible: &'a Filled,
    wall: WallTime,
    conflicts: Conflicts,
    /// The epoch of actor GC, if the key is a counter.
    counter_epoch: Option<u64>,
    /// The versions that have lost a race with those in the client's context (race rule).
    losers: DotSet,
}

impl<'a> Evaluation<'a> {
    pub(super) fn new(view: &View, update: &'a KeyUpdate, visible: &'a Filled, wall: WallTime) -> Self {
        let layout = view.layouts.newest();
        let conflicts = conflicts_of(view, &update.key);
        let counter_epoch = layout.counters.covers(update.key.as_bytes()).then_some(layout.epoch);
        let losers =
            update.seen.as_ref().map_or(DotSet::EMPTY, |seen| race_losers(conflicts, visible.versions.iter(), seen));
        Evaluation { update, visible, wall, conflicts, counter_epoch, losers }
    }

    /// Returns the dots that a write supersedes: all that are known, except the live versions that the client has not seen.
    pub(super) fn superseded(&self) -> DotSet {
        let Some(seen) = self.update.seen.as_ref().filter(|_| self.counter_epoch.is_none()) else {
            return self.visible.context.clone();
        };
        let mut spared = self.visible.live_dots().difference(seen).difference(&self.losers);
        let versions = self.visible.versions.iter().filter(|version| spared.contains(version.dot));
        let renewed: DotSet = versions.filter_map(|version| version.content.renewed()).collect();
        spared.union(&renewed);
        let mut superseded = self.visible.context.without(&spared);
        superseded.union(seen);
        superseded
    }

    /// Returns the outcome in the form of a transaction with one operation, and the change if there is one.
    pub(super) fn run(
        &self,
        mut next_revision: impl FnMut(&Key) -> u64,
    ) -> Result<(StrongOutcome, Changes), TransactionError> {
        let KeyUpdate { key, operation, condition, seen, .. } = self.update;
        let executed = |succeeded, result| StrongOutcome::Executed { succeeded, results: vec![result] };
        let is_outdated = self.counter_epoch.is_some() && is_counter_newer(seen.as_ref(), self.visible, self.wall);
        if is_outdated || !condition_holds(condition, self.visible, &self.losers, self.wall) {
            let live_hash = if has_value(&self.visible.versions, self.wall) { self.visible.live_hash() } else { 0 };
            let failed = Outcome::PreconditionFailed { live_hash };
            return Ok((executed(false, failed), Changes::new()));
        }
        let mut context = self.superseded();
        if let Err(failure) = self.check_limits(&context) {
            return Ok((executed(false, Outcome::Failed(failure)), Changes::new()));
        }
        let earlier = self.visible.versions.iter().map(|version| version.content.written_at);
        let written_at = HybridClock::default().next(self.wall, earlier);
        if self.update.is_counted {
            let (result, change) = self.count(next_revision(key), written_at)?;
            return Ok((executed(true, result), [(key.clone(), change)].into()));
        }
        let Some(content) = self.content(&context, written_at)? else {
            return Ok((executed(true, read_outcome(Filled::default())), Changes::new()));
        };
        let change = KeyChange::new(next_revision(key), content.map(Arc::new));
        context.insert(revision_dot(change.revision));
        let state =
            Filled { versions: change.version().map(|new| operation.returned(new)).into_iter().collect(), context };
        let result = match operation {
            KeyOperation::Increment { .. } | KeyOperation::Patch(_) => read_outcome(state),
            _ => Outcome::Written(self.write_result(state, written_at)),
        };
        Ok((executed(true, result), [(key.clone(), change)].into()))
    }

    fn check_limits(&self, superseded: &DotSet) -> Result<(), Failure> {
        let KeyOperation::Put(content) = &self.update.operation else { return Ok(()) };
        check_siblings(Some(content), self.visible, superseded)
    }

    /// Like [`content_after`].
    fn content(
        &self,
        superseded: &DotSet,
        written_at: HybridTime,
    ) -> Result<Option<Option<Content>>, TransactionError> {
        let KeyUpdate { key, operation, condition, seen, .. } = self.update;
        match operation {
            KeyOperation::Delete => Ok(Some(self.tombstone(written_at))),
            KeyOperation::Put(new) => {
                let previous = expiry_source(self.visible, superseded, self.wall, self.conflicts);
                let mode = condition.write_mode(seen.as_ref().and(Some(superseded)), self.visible);
                Ok(Some(Some(Content { mode, ..new.clone().stamp(written_at, self.wall, previous) })))
            }
            KeyOperation::Get | KeyOperation::Increment { .. } | KeyOperation::Touch(_) | KeyOperation::Patch(_) => {
                let current = self.current()?;
                // In both modes, a plain put that this write has not seen wins the race.
                let mode = match (operation, &current) {
                    (KeyOperation::Touch(_), Some(old)) => WriteMode::Renewal(old.content.renewed().unwrap_or(old.dot)),
                    _ => WriteMode::Conditional,
                };
                let conditional = |content| Content { mode, written_at, ..Arc::unwrap_or_clone(content) };
                let content = content_after(key, operation, current.as_ref(), self.wall)?;
                Ok(content.map(|content| content.map(conditional)))
            }
        }
    }

    /// Returns the value that a read would return, and fails if that is a conflict.
    fn current(&self) -> Result<Option<Version>, TransactionError> {
        let namespace = Namespace { conflicts: Some(self.conflicts), ..Namespace::default() };
        let view = KeyView::new(self.visible.clone(), self.wall, &namespace);
        if view.values.len() > 1 && !view.newest_wins {
            return Err(match self.update.operation {
                KeyOperation::Patch(_) => TransactionError::of_patch(&self.update.key, PatchError::Siblings),
                _ => TransactionError::Siblings(KeyPrefix::new(self.update.key.as_bytes())),
            });
        }
        Ok(view.values.into_iter().next().map(|newest| Version { dot: newest.dot, content: newest.content }))
    }

    /// Increments or resets a counter. The register sees all its earlier updates, so it can have a subtotal like a node
    /// (own-subtotal rule).
    fn count(&self, revision: u64, written_at: HybridTime) -> Result<(Outcome, KeyChange), TransactionError> {
        let refusal = || TransactionError::NotIncrementable(KeyPrefix::new(self.update.key.as_bytes()));
        let mut counter = Counter::of(&self.visible.versions).unwrap_or_default();
        let dot = revision_dot(revision);
        let mut sum = None;
        match &self.update.operation {
            &KeyOperation::Increment { by, ttl_ms } => {
                let (after, expires_at) =
                    counter.after(by, NewExpiry::Ttl(ttl_ms).time(self.wall, None), self.wall).ok_or_else(refusal)?;
                counter.increment(Increment { dot, by, expires_at, lost_through: 0 });
                sum = Some(after);
            }
            KeyOperation::Put(new) => {
                let value = str::from_utf8(&new.value).ok().and_then(|text| text.parse().ok()).ok_or_else(refusal)?;
                let actor = Actor::before_epoch(self.counter_epoch.ok_or_else(refusal)?);
                counter.assign(Dot { actor, ..dot }, self.wall, value, new.expiry.time(self.wall, None));
            }
            _ => return Err(refusal()),
        }
        let change = KeyChange::new(revision, Some(Arc::new(counter.stored(written_at, self.wall))));
        let mut state = Filled { versions: change.version().into_iter().collect(), context: self.superseded() };
        state.context.insert(dot);
        let written = WriteResult { expires_at: counter.expires_at(), ..self.write_result(state, written_at) };
        let outcome = match sum {
            Some(sum) => Outcome::Incremented { value: sum.into(), written: written.into() },
            None => Outcome::Written(written),
        };
        Ok((outcome, change))
    }

    /// Returns the state that a deleted counter keeps, so that later increments do not bring back earlier ones.
    fn tombstone(&self, written_at: HybridTime) -> Option<Content> {
        let actor = Actor::before_epoch(self.counter_epoch?);
        let mut counter = Counter::of(&self.visible.versions)?;
        counter.delete(Dot { actor, counter: 0 });
        Some(counter.stored(written_at, self.wall))
    }

    /// The proposer adds the numbers of copies.
    fn write_result(&self, state: Filled, written_at: HybridTime) -> WriteResult {
        let has_content = !is_deleted(&state.versions);
        WriteResult {
            created: !has_value(&self.visible.versions, self.wall),
            live: if has_content { state.live_dots() } else { DotSet::EMPTY },
            expires_at: state.versions.first().filter(|_| has_content).and_then(|version| version.content.expires_at),
            context: state.context,
            acks: 0,
            replicas: 0,
            hinted: 0,
            written_at,
        }
    }
}

fn read_outcome(state: Filled) -> Outcome {
    Outcome::Read(ReadResult { state, responses: 0, replicas: 0, hinted: 0 })
}
