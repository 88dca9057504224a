//! A client request in progress: sends steps to proposers, and resolves the locks that block them.

use super::executor::{Call, Io, OpenStep};
use super::read::{self, KeyState};
use crate::replication::{
    Failure, Opening, Outcome, RecordStep, Step, StepResult, StrongRequest, StrongResponse, TransactionError,
};
use dunlin_model::base::limits::TRANSACTION_LEASE;
use dunlin_model::base::{Key, KeyPrefix, NodeId, Time, majority};
use dunlin_model::register::{Attempt, Decision, StepId, TransactionRecord};
use dunlin_model::ring::PartitionId;
use futures_util::FutureExt;
use futures_util::future::{Either, join, pending, select};
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Duration;

/// Longest random pause before a blocked step is sent again. It starts at the minimum and doubles with each attempt.
const MIN_RETRY_PAUSE: Duration = Duration::from_millis(4);
const MAX_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// No step is sent if less than this remains of the timeout. It would turn a clear failure into an unknown outcome.
const MIN_STEP_TIME: Duration = Duration::from_millis(2);

/// The remaining time is not halved below this. A healthy proposer with a slow disk would miss both halves, and get a
/// competitor. A failed proposer is unresponsive much sooner.
const MIN_HALF_TIME: Duration = Duration::from_secs(1);

/// A paused writer keeps the time for this many steps. It needs four to abort the pause and write, and their duration varies.
const STEPS_AFTER_PAUSE: u32 = 8;

/// A paused writer stops waiting this many steps early, because the transactions queued behind it need a batch of their own.
const STEPS_OF_NEXT_BATCH: u32 = 4;

/// How often a step gets a new id because the register has refused it as expired. The cause is a slow clock.
const MAX_STEP_IDS: usize = 4;

/// The bits of an attempt's id that equal those of its coordinator's node id. Only speed depends on them.
const COORDINATOR_BITS: u64 = 0xffff;

/// The deadline and the lock priority of one request.
#[derive(Debug, Clone)]
pub(crate) struct Request {
    io: Io,
    deadline: Time,
    timeout: Duration,
    /// From then on the request also aborts older lock holders, whose coordinators may have failed.
    waits_until: Time,
    /// See [`Attempt::started`].
    started: u64,
}

impl Request {
    pub(crate) fn new(io: &Io, timeout: Duration) -> Request {
        Request {
            io: io.clone(),
            deadline: io.after(timeout),
            timeout,
            waits_until: io.after((timeout / 2).min(TRANSACTION_LEASE)),
            started: io.now().wall.0.max(1),
        }
    }

    /// Returns the request with another [`Attempt::started`].
    pub(crate) fn with_priority(&self, started: u64) -> Request {
        Request { started, ..self.clone() }
    }

    pub(crate) fn with_io(self, io: Io) -> Request {
        Request { io, ..self }
    }

    /// Returns a request that serves both: it has the later deadline and the higher priority.
    pub(crate) fn merged_with(self, other: Request) -> Request {
        let started = self.started.min(other.started);
        let waits_until = self.waits_until.min(other.waits_until);
        Request { started, waits_until, ..if other.deadline > self.deadline { other } else { self } }
    }

    /// Returns the request without the last eighth of its timeout, which is kept for a final step.
    pub(crate) fn before_last_step(&self) -> Request {
        Request { deadline: self.io.after(self.remaining().saturating_sub(self.timeout / 8)), ..self.clone() }
    }

    /// Returns the request with half of its remaining time, which leaves time to react to a timeout.
    pub(crate) fn with_half_the_time(&self) -> Request {
        Request { deadline: self.io.after(self.half_the_time()), ..self.clone() }
    }

    fn half_the_time(&self) -> Duration {
        (self.remaining() / 2).max(self.remaining().min(MIN_HALF_TIME))
    }

    pub(crate) fn io(&self) -> &Io {
        &self.io
    }

    pub(crate) fn deadline(&self) -> Time {
        self.deadline
    }

    pub(crate) fn remaining(&self) -> Duration {
        self.deadline.since(self.io.now().time)
    }

    /// Returns a new attempt whose record is in `partition`, or in any partition.
    pub(crate) fn new_attempt(&self, partition: Option<PartitionId>) -> Attempt {
        let mut id = (self.io.random() & !COORDINATOR_BITS) | (self.io.view().me.0 & COORDINATOR_BITS);
        if let Some(partition) = partition {
            let bits = self.io.view().layout().partitioning.count().ilog2();
            id = self.first_hash_of(partition) | (id & (u64::MAX >> bits));
        }
        Attempt { started: self.started, id }
    }

    /// Returns the lowest key hash of a partition.
    pub(crate) fn first_hash_of(&self, partition: PartitionId) -> u64 {
        u64::from(partition.0).rotate_right(self.io.view().layout().partitioning.count().ilog2())
    }

    pub(crate) fn partition_of(&self, key: &Key) -> PartitionId {
        self.io.view().layout().partitioning.of(key)
    }

    /// Returns the partition that holds the record of an attempt.
    pub(crate) fn record_partition(&self, attempt: Attempt) -> PartitionId {
        self.io.view().layout().partitioning.partition_of_hash(attempt.id)
    }

    /// Checks that a client's key is strong, and that it has its partition key (placement rule).
    pub(crate) fn check_key(&self, key: &Key) -> Result<(), Failure> {
        self.check_strong(key.as_bytes())?;
        if self.io.view().layouts.newest().is_misplaced(key) { Err(Failure::NotReady) } else { Ok(()) }
    }

    /// Checks that all keys with `prefix` are strong, and that their registers exist (switch rule).
    pub(crate) fn check_strong(&self, prefix: &[u8]) -> Result<(), Failure> {
        let view = self.io.view();
        let oldest = view.layouts.oldest();
        let newest = view.layouts.newest();
        if !newest.is_strong(prefix) {
            let not_strong = TransactionError::NotStrong(KeyPrefix::new(prefix));
            return Err(if view.may_lack_namespaces() { Failure::NotReady } else { not_strong.into() });
        }
        let is_usable = oldest.strong_generation() == newest.strong_generation() || view.layouts.is_settled();
        if is_usable { Ok(()) } else { Err(Failure::NotReady) }
    }

    /// Pauses before the retry with this `number`, counted from 0. Returns `false` without pausing if so little of the
    /// timeout remains that the retry would probably end with an unknown outcome.
    pub(crate) async fn pause_for_retry(&self, number: u32) -> bool {
        let resume_at = self.io.jittered((MIN_RETRY_PAUSE * (1 << number.min(8))).min(MAX_RETRY_PAUSE));
        if resume_at + self.timeout / 8 >= self.deadline {
            return false;
        }
        self.io.sleep_until(resume_at).await;
        true
    }

    /// Waits for at most `limit` while a backup has paused commits, if the request has time to spare (commit-count rule).
    pub(crate) async fn await_end_of_commit_pause(&self, limit: Duration) {
        let end = self.waits_until.min(self.io.after(limit));
        while self.io.are_commits_paused()
            && self.io.now().time < end
            && self.remaining() > self.io.view().farthest_site() * STEPS_AFTER_PAUSE
        {
            self.io.sleep_until(self.io.after(MIN_RETRY_PAUSE)).await;
        }
    }

    /// Has a step chosen by the first owner that is up and responsive. All nodes then use the same proposer.
    ///
    /// If that owner fails or becomes unresponsive, the next one gets a copy of the step (at-most-once rule).
    pub(crate) async fn step(&self, partition: PartitionId, step: Step) -> Result<StepResult, Failure> {
        for _ in 0..MAX_STEP_IDS {
            let open = if step.is_repeatable() { None } else { Some(self.io.open_step(partition)) };
            match self.send_copies(partition, &step, open.as_ref().map(OpenStep::id)).await {
                Ok(StepResult::Expired(horizon)) => self.io.skip_steps(horizon),
                Err(Failure::OutcomeUnknown { required, .. }) if step.is_repeatable() => {
                    return Err(Failure::ReadTimeout { required, responses: 0 });
                }
                result => return result,
            }
        }
        Err(Failure::NotReady)
    }

    async fn send_copies(
        &self,
        partition: PartitionId,
        step: &Step,
        id: Option<StepId>,
    ) -> Result<StepResult, Failure> {
        // A speculative result need not be that of the copy which is chosen.
        let is_speculative = matches!(step, Step::Lock { opens_record: Some(Opening::Speculative), .. });
        let may_repeat = step.is_repeatable() || (id.is_some() && !is_speculative);
        let mut copies = Copies::new(&self.io);
        // No client waits for a change of voters, and a second proposer would only preempt a busy one.
        let is_patient = *step == Step::Enroll;
        for owner in if is_patient { self.io.preferred_proposers(partition) } else { self.io.proposers(partition) } {
            if !self.io.view().is_up(owner) || self.remaining() < MIN_STEP_TIME {
                continue;
            }
            let timeout = if step.is_repeatable() { self.half_the_time() } else { self.remaining() };
            let timeout_ms = timeout.as_millis() as u64;
            let explain = self.io.explain();
            let request = match id {
                Some(id) => {
                    StrongRequest::ProposeOnce { id, partition, step: step.clone().into(), timeout_ms, explain }
                }
                None => StrongRequest::Propose { partition, step: step.clone(), timeout_ms, explain },
            };
            copies.calls.push((owner, self.io.call(&[owner], request, self.io.after(timeout))));
            if (may_repeat && !is_patient) || is_speculative {
                select(poll_fn(|cx| copies.poll(cx, Some(owner))), pin!(self.io.await_unresponsive(&[owner]))).await;
            } else {
                poll_fn(|cx| copies.poll(cx, None)).await;
            }
            if copies.is_final() || (!may_repeat && copies.may_take_effect()) {
                break;
            }
        }
        if let Step::Lock { attempt, opens_record: Some(Opening::Speculative), .. } = step
            && let Some((proposer, call)) = copies.calls.pop()
        {
            copies.in_doubt = Some(proposer);
            self.abort_after(call, *attempt);
        }
        poll_fn(|cx| copies.poll(cx, None)).await;
        copies.finish()
    }

    /// Aborts an abandoned attempt once the `call` that opens it has ended. The coordinator's immediate abort goes to another
    /// proposer and can overtake that call, whose lock would then block other writers until they lose patience.
    fn abort_after(&self, mut call: Call, attempt: Attempt) {
        let io = self.io.clone();
        let timeout = self.timeout;
        self.io.spawn(async move {
            if call.next().await.is_some() {
                drop(Request::new(&io, timeout).record(attempt, RecordStep::Abort).await);
            }
        });
    }

    /// Applies a step to the record of an attempt, and returns the previous record.
    pub(crate) async fn record(
        &self,
        attempt: Attempt,
        step: RecordStep,
    ) -> Result<Option<TransactionRecord>, Failure> {
        match self.step(self.record_partition(attempt), Step::Record(attempt, step)).await? {
            StepResult::Record(record) => Ok(record),
            _ => Err(self.io.internal_error()),
        }
    }

    /// Like [`Self::step`], but resolves or waits for prefix locks. Fails if an exclusive transaction refuses the step.
    pub(crate) async fn step_past_prefixes(&self, partition: PartitionId, step: Step) -> Result<StepResult, Failure> {
        let mut sent_at = self.io.now().time;
        let mut result = self.step(partition, step.clone()).await?;
        while let StepResult::PrefixLocked(holder, prefix) = result {
            self.end_prefix_holder(holder, prefix, sent_at).await?;
            sent_at = self.io.now().time;
            result = self.step_after_release(partition, holder, step.clone()).boxed().await?;
        }
        match result {
            StepResult::Written(Outcome::Failed(failure)) => Err(failure),
            result => Ok(result),
        }
    }

    /// Sends the release of an ended holder's prefix lock together with a step. If the step waited for the release, the
    /// next exclusive transaction would often lock the prefix in between.
    pub(crate) async fn step_after_release(
        &self,
        partition: PartitionId,
        holder: Attempt,
        step: Step,
    ) -> Result<StepResult, Failure> {
        let release = Step::ReleasePrefixes([holder].into());
        let (released, result) = join(self.step(partition, release), self.step(partition, step)).await;
        if matches!(result, Ok(StepResult::PrefixLocked(other, _)) if other == holder) {
            released?;
        }
        result
    }

    /// Removes the prefix lock that has refused a step which was sent at `sent_at`, once its holder has ended.
    pub(crate) async fn resolve_prefix(
        &self,
        partition: PartitionId,
        holder: Attempt,
        prefix: KeyPrefix,
        sent_at: Time,
    ) -> Result<(), Failure> {
        self.end_prefix_holder(holder, prefix, sent_at).await?;
        self.step(partition, Step::ReleasePrefixes([holder].into())).await.map(drop)
    }

    /// Waits for or aborts a holder that pauses writers. Fails if any other holder is still open.
    pub(crate) async fn end_prefix_holder(
        &self,
        holder: Attempt,
        prefix: KeyPrefix,
        sent_at: Time,
    ) -> Result<(), Failure> {
        if holder.started == Attempt::PAUSING {
            let now = self.io.now().time;
            let step_time = now.since(sent_at);
            let own_limit = self.remaining().saturating_sub(MAX_RETRY_PAUSE + step_time * STEPS_AFTER_PAUSE);
            let queue_limit = self.waits_until.since(now).saturating_sub(step_time * STEPS_OF_NEXT_BATCH);
            self.await_end(holder, now + own_limit.min(queue_limit)).await?;
        } else if let Some(TransactionRecord::Open { .. }) = self.record(holder, RecordStep::Get).await? {
            return Err(TransactionError::Locked(prefix).into());
        }
        Ok(())
    }

    /// Like [`Self::step_past_prefixes`], but also resolves or waits for the lock on `key` (wound-wait rule).
    pub(crate) async fn step_past_locks(&self, key: &Key, step: Step) -> Result<StepResult, Failure> {
        let own = match &step {
            Step::Lock { attempt, .. } => *attempt,
            _ => Attempt { started: self.started, id: u64::MAX },
        };
        let partition = self.partition_of(key);
        let mut result = self.step_past_prefixes(partition, step.clone()).await?;
        while let StepResult::KeyLocked(holder) = result {
            let abort_at = match holder.started {
                _ if own < holder => Time(0),
                Attempt::EXCLUSIVE => Time::NEVER,
                // Each holder gets some time. Otherwise two late requests would keep aborting each other.
                _ => self.waits_until.max(self.io.after((self.remaining() / 3).min(TRANSACTION_LEASE))),
            };
            // Most holders release their locks before their records show that they have ended.
            let repeated = pin!(self.repeat_while_locked(partition, &step, holder));
            let ended = select(self.await_own_abort(&step).boxed(), self.await_end(holder, abort_at).boxed());
            let record = match select(repeated, ended).await {
                Either::Left((next, _)) => {
                    result = next;
                    continue;
                }
                Either::Right((Either::Left(_), _)) => return Err(TransactionError::Contended.into()),
                Either::Right((Either::Right((record, _)), _)) => record?,
            };
            // If the step waited for the release, a younger attempt would often take the key in between.
            let release = match self.io.view().history_of(key) {
                Some(_) => self.release_all_step(partition, holder, record),
                None => Step::Release(key.clone(), holder, record.and_then(|record| record.change_of(key))),
            };
            let (released, next) =
                join(self.step(partition, release), self.step_past_prefixes(partition, step.clone())).await;
            result = next?;
            if result == StepResult::KeyLocked(holder) {
                released?;
            }
        }
        Ok(result)
    }

    /// Returns the step that releases all locks in `partition` of an attempt that has ended with `record`.
    pub(crate) fn release_all_step(
        &self,
        partition: PartitionId,
        holder: Attempt,
        record: Option<TransactionRecord>,
    ) -> Step {
        let mut decision = record.map(TransactionRecord::into_decision).unwrap_or_default();
        decision.retain(|key, _| self.partition_of(key) == partition);
        Step::ReleaseAll(holder, decision)
    }

    /// Returns the steps that release the keys of `decision`. A partition in which one of them has a history gets a single
    /// step (history-order rule).
    pub(crate) fn release_steps(&self, holder: Attempt, decision: Decision) -> Vec<(PartitionId, Step)> {
        let view = self.io.view();
        let with_history = decision.keys().filter(|key| view.history_of(key).is_some());
        let mut whole = BTreeMap::from_iter(with_history.map(|key| (self.partition_of(key), Decision::new())));
        let mut steps = Vec::new();
        for (key, change) in decision {
            let partition = self.partition_of(&key);
            match whole.get_mut(&partition) {
                Some(changes) => _ = changes.insert(key, change),
                None => steps.push((partition, Step::Release(key, holder, change))),
            }
        }
        steps.extend(whole.into_iter().map(|(partition, changes)| (partition, Step::ReleaseAll(holder, changes))));
        steps
    }

    /// Completes if `step` is the lock of an attempt that was aborted. Such an attempt would only take keys from others.
    async fn await_own_abort(&self, step: &Step) {
        if let Step::Lock { attempt, .. } = step
            && let Ok(None) = self.poll_record(*attempt).await
        {
            return;
        }
        pending().await
    }

    /// Repeats a step until it no longer meets the lock of `holder`. Never completes if the step is not repeatable or fails.
    async fn repeat_while_locked(&self, partition: PartitionId, step: &Step, holder: Attempt) -> StepResult {
        let mut retry = 0;
        while step.is_repeatable() {
            match self.step_past_prefixes(partition, step.clone()).await {
                Ok(result) if result != StepResult::KeyLocked(holder) => return result,
                Ok(_) if self.pause_for_retry(retry).await => retry += 1,
                _ => break,
            }
        }
        pending().await
    }

    /// Waits until an attempt has ended, or aborts it at `abort_at` or when its coordinator fails. Returns its last record.
    pub(crate) async fn await_end(
        &self,
        holder: Attempt,
        abort_at: Time,
    ) -> Result<Option<TransactionRecord>, Failure> {
        if self.io.now().time < abort_at
            && let Either::Left((record, _)) = select(
                pin!(self.poll_record(holder)),
                select(pin!(self.io.sleep_until(abort_at)), pin!(self.await_failed_coordinator(holder))),
            )
            .await
        {
            match record? {
                Some(TransactionRecord::Open { .. }) if abort_at == Time::NEVER => {
                    return Err(TransactionError::Contended.into());
                }
                Some(TransactionRecord::Open { .. }) => {}
                record => return Ok(record),
            }
        }
        self.record(holder, RecordStep::Abort).await
    }

    /// Completes if the node that coordinates a commit is unresponsive. An exclusive transaction keeps its lease.
    async fn await_failed_coordinator(&self, attempt: Attempt) {
        let view = self.io.view();
        let is_exclusive = [Attempt::EXCLUSIVE, Attempt::PAUSING].contains(&attempt.started);
        match view.peers.keys().find(|node| (node.0 ^ attempt.id) & COORDINATOR_BITS == 0) {
            Some(node) if !is_exclusive => self.io.await_unresponsive(&[*node]).await,
            _ => pending().await,
        }
    }

    /// Reads the record of an attempt until it is no longer open, or too little time remains.
    async fn poll_record(&self, attempt: Attempt) -> Result<Option<TransactionRecord>, Failure> {
        let mut retry = 0;
        loop {
            match self.record(attempt, RecordStep::Get).await? {
                Some(TransactionRecord::Open { .. }) if self.pause_for_retry(retry).await => retry += 1,
                record => return Ok(record),
            }
        }
    }

    /// Like [`Self::get_all`], but fails if the key has siblings.
    pub(crate) async fn get(&self, key: &Key) -> Result<KeyState, Failure> {
        match self.get_all(key).await? {
            KeyState { siblings: Some(_), .. } => {
                Err(TransactionError::Siblings(KeyPrefix::new(key.as_bytes())).into())
            }
            state => Ok(state),
        }
    }

    /// Returns the latest committed state of a key. Never waits for a transaction (reader rule).
    pub(crate) async fn get_all(&self, key: &Key) -> Result<KeyState, Failure> {
        loop {
            let state = self.read_state(key).await?;
            let Some(lock) = state.lock else { return Ok(state) };
            if let Some(record) = self.record(lock.attempt, RecordStep::Get).await? {
                let change = record.change_of(key).filter(|change| lock.covers(change));
                return Ok(KeyState { version: change.map_or(state.version, |change| change.version()), ..state });
            }
            // The attempt was aborted, or it has committed and released the lock since the key was read.
            self.step(self.partition_of(key), Step::Release(key.clone(), lock.attempt, None)).await?;
        }
    }

    /// Reads from a quorum, and through the proposer if that fails or is late. A late read continues, because a large
    /// value may be in transit.
    async fn read_state(&self, key: &Key) -> Result<KeyState, Failure> {
        let is_live =
            |state: &KeyState| !state.version.as_ref().is_some_and(|v| v.content.has_expired(self.io.now().wall));
        let mut read = pin!(read::read_key(&self.io, key, self.deadline).map(|state| state.filter(is_live)).fuse());
        let late = self.io.after(self.remaining() / 4);
        if let Either::Left((Some(state), _)) = select(&mut read, pin!(self.io.sleep_until(late))).await {
            return Ok(state);
        }
        let result = match select(read, pin!(self.step(self.partition_of(key), Step::Get(key.clone())))).await {
            Either::Left((Some(state), _)) => return Ok(state),
            Either::Left((None, step)) => step.await,
            Either::Right((result, _)) => result,
        };
        match result? {
            StepResult::Key { version, lock, .. } => Ok(KeyState { version, siblings: None, lock, stamp: None }),
            StepResult::Siblings(all) => Ok(KeyState { version: None, siblings: Some(all), lock: None, stamp: None }),
            _ => Err(self.io.internal_error()),
        }
    }
}

/// The copies of one step that were sent to proposers, and their combined result.
struct Copies {
    me: NodeId,
    required: usize,
    /// The copies without a response.
    calls: SmallVec<[(NodeId, Call); 1]>,
    /// A proposer whose copy has ended without a result, and may have taken effect.
    in_doubt: Option<NodeId>,
    /// The result, or else the last refusal.
    response: Result<StepResult, Failure>,
}

impl Copies {
    fn new(io: &Io) -> Copies {
        let view = io.view();
        let required = majority(view.layout().copies());
        let response = Err(Failure::TooFewReplicas { required, reachable: 0 });
        Copies { me: view.me, required, calls: SmallVec::new(), in_doubt: None, response }
    }

    /// Completes once any copy has a result, or the copy at `awaited` has ended. `None` awaits all copies.
    fn poll(&mut self, cx: &mut Context<'_>, awaited: Option<NodeId>) -> Poll<()> {
        let mut index = 0;
        while let Some((_, call)) = self.calls.get_mut(index) {
            match call.poll_next(cx) {
                Poll::Pending => index += 1,
                Poll::Ready(response) => {
                    let (proposer, _) = self.calls.remove(index);
                    self.on_response(proposer, response);
                }
            }
        }
        let is_waiting = self.calls.iter().any(|(proposer, _)| awaited.is_none_or(|node| node == *proposer));
        if is_waiting { Poll::Pending } else { Poll::Ready(()) }
    }

    fn on_response(&mut self, proposer: NodeId, response: Option<(NodeId, StrongResponse)>) {
        let Some((_, StrongResponse::Proposed(response))) = response else {
            self.in_doubt = Some(proposer);
            return;
        };
        match &response {
            Ok(StepResult::Expired(_)) => {}
            Err(failure) if failure.nothing_written() => {}
            Ok(StepResult::AlreadyApplied) | Err(_) => self.in_doubt = Some(proposer),
            Ok(_) => {
                self.calls.clear();
                self.in_doubt = None;
            }
        }
        self.response = response;
    }

    /// Returns whether a further copy is useless. An overloaded proposer is working, and another would compete with it.
    fn is_final(&self) -> bool {
        matches!(self.response, Ok(_) | Err(Failure::Overloaded))
    }

    fn may_take_effect(&self) -> bool {
        self.in_doubt.is_some() || !self.calls.is_empty()
    }

    /// A refusal counts only if all copies were refused.
    fn finish(self) -> Result<StepResult, Failure> {
        let Some(proposer) = self.in_doubt.or(self.calls.first().map(|(proposer, _)| *proposer)) else {
            return self.response;
        };
        let coordinator = Some(proposer).filter(|proposer| *proposer != self.me);
        Err(Failure::OutcomeUnknown { required: self.required, acks: 0, coordinator })
    }
}

/// Converts the failure of a preparatory step. Even if that step took effect, the client's write did not.
pub(crate) fn as_unwritten(failure: Failure) -> Failure {
    match failure {
        Failure::OutcomeUnknown { required, acks, .. } | Failure::ReadTimeout { required, responses: acks } => {
            Failure::TooFewReplicas { required, reachable: acks }
        }
        failure => failure,
    }
}

/// Converts the failure of a request that writes. A step that only reads may have timed out.
pub(crate) fn as_write_failure(failure: Failure) -> Failure {
    if failure.nothing_written() { as_unwritten(failure) } else { failure }
}
