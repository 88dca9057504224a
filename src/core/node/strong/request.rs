//! A client request in progress: sends steps to proposers, and resolves the locks that block them.

use super::edit::{has_expired, read_result};
use super::executor::Io;
use super::read::{self, KeyState};
use crate::replication::{
    Condition, Failure, Operation, Outcome, ReadResult, RecordStep, Step, StepResult, StrongRequest, StrongResponse,
    TransactionError,
};
use dunlin_model::base::{Key, KeyPrefix, Time};
use dunlin_model::causal::Version;
use dunlin_model::register::{Attempt, Branch, TransactionRecord};
use dunlin_model::ring::PartitionId;
use std::time::Duration;

/// Longest random pause before a blocked step is sent again. It starts at the minimum and doubles with each attempt.
const MIN_RETRY_PAUSE: Duration = Duration::from_millis(4);
const MAX_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// No step is sent if less than this remains of the timeout. It would turn a clear failure into an unknown outcome.
const MIN_STEP_TIME: Duration = Duration::from_millis(2);

/// The deadline and the lock priority of one request.
#[derive(Debug, Clone)]
pub(super) struct Request {
    io: Io,
    deadline: Time,
    timeout: Duration,
    /// See [`Attempt::started`].
    started: u64,
}

impl Request {
    pub(super) fn new(io: &Io, timeout: Duration) -> Request {
        Request { io: io.clone(), deadline: io.after(timeout), timeout, started: io.now().wall.0.max(1) }
    }

    /// Returns the request with the priority of an exclusive transaction, which aborts every other lock holder.
    pub(super) fn with_top_priority(&self) -> Request {
        Request { started: 0, ..self.clone() }
    }

    /// Returns the request with half of its remaining time, which leaves time to react to a timeout.
    pub(super) fn with_half_the_time(&self) -> Request {
        Request { deadline: self.io.after(self.remaining() / 2), ..self.clone() }
    }

    pub(super) fn io(&self) -> &Io {
        &self.io
    }

    pub(super) fn deadline(&self) -> Time {
        self.deadline
    }

    pub(super) fn remaining(&self) -> Duration {
        self.deadline.since(self.io.now().time)
    }

    pub(super) fn new_attempt(&self) -> Attempt {
        Attempt { started: self.started, id: self.io.random() }
    }

    pub(super) fn partition_of(&self, key: &Key) -> PartitionId {
        self.io.view().layout().partitioning.of(key)
    }

    /// Returns the partition that holds the record of an attempt.
    pub(super) fn record_partition(&self, attempt: Attempt) -> PartitionId {
        self.io.view().layout().partitioning.partition_of_hash(attempt.id)
    }

    /// Checks that all keys with `prefix` are strong, and that no node can still treat them as eventual (switch rule).
    pub(super) fn check_strong(&self, prefix: &[u8]) -> Result<(), Failure> {
        let view = self.io.view();
        let (oldest, newest) = (view.layouts.oldest(), view.layouts.newest());
        if !newest.is_strong(prefix) {
            return Err(TransactionError::NotStrong(KeyPrefix::new(prefix)).into());
        }
        let is_usable = oldest.is_strong(prefix)
            && (oldest.strong_generation() == newest.strong_generation() || view.layouts.is_settled());
        if is_usable { Ok(()) } else { Err(Failure::NotReady) }
    }

    /// Pauses before the retry with this `number`, counted from 0. Returns `false` without pausing if so little of the
    /// timeout remains that the retry would probably end with an unknown outcome.
    pub(super) async fn pause_for_retry(&self, number: u32) -> bool {
        let resume_at = self.io.jittered((MIN_RETRY_PAUSE * (1 << number.min(8))).min(MAX_RETRY_PAUSE));
        if resume_at + self.timeout / 8 >= self.deadline {
            return false;
        }
        self.io.sleep_until(resume_at).await;
        true
    }

    /// Has a step chosen by the first owner that is up and responsive. All nodes then use the same proposer.
    ///
    /// The step goes to another owner only if it is certain to have had no effect, or if it is repeatable.
    pub(super) async fn step(&self, partition: PartitionId, step: Step) -> Result<StepResult, Failure> {
        let mut owners = self.io.view().layouts.replicas(partition);
        owners.sort_by_key(|owner| self.io.is_unresponsive(*owner));
        let required = self.io.view().layout().copies() / 2 + 1;
        let mut failure = Failure::TooFewReplicas { required, reachable: 0 };
        for owner in owners {
            if !self.io.view().is_up(owner) || self.remaining() < MIN_STEP_TIME {
                continue;
            }
            let timeout = if step.is_repeatable() { self.remaining() / 2 } else { self.remaining() };
            let request =
                StrongRequest::Propose { partition, step: step.clone(), timeout_ms: timeout.as_millis() as u64 };
            let response = self.io.call(&[owner], request, self.io.after(timeout)).next().await;
            failure = match response {
                Some((_, StrongResponse::Proposed(Ok(result)))) => return Ok(result),
                Some((_, StrongResponse::Proposed(Err(failure)))) => failure,
                _ => {
                    let coordinator = Some(owner).filter(|owner| *owner != self.io.view().me);
                    Failure::OutcomeUnknown { required, acks: 0, coordinator }
                }
            };
            // An overloaded proposer is working, and a second one would only compete with it.
            if failure == Failure::Overloaded || !(failure.nothing_written() || step.is_repeatable()) {
                break;
            }
        }
        Err(match failure {
            Failure::OutcomeUnknown { .. } if step.is_repeatable() => Failure::ReadTimeout { required, responses: 0 },
            failure => failure,
        })
    }

    /// Applies a step to the record of an attempt, and returns the previous record.
    pub(super) async fn record(
        &self,
        attempt: Attempt,
        step: RecordStep,
    ) -> Result<Option<TransactionRecord>, Failure> {
        match self.step(self.record_partition(attempt), Step::Record(attempt, step)).await? {
            StepResult::Record(record) => Ok(record),
            _ => Err(Failure::NotReady),
        }
    }

    /// Like [`Self::step`], but resolves or waits for conflicting locks (wound-wait rule). Fails if an open exclusive
    /// transaction blocks the step.
    pub(super) async fn step_past_locks(&self, partition: PartitionId, step: Step) -> Result<StepResult, Failure> {
        let own = match &step {
            Step::Lock { attempt, .. } => *attempt,
            _ => Attempt { started: self.started, id: u64::MAX },
        };
        for retry in 0.. {
            let release = match (self.step(partition, step.clone()).await?, step.key_to_load()) {
                (StepResult::KeyLocked(holder), Some(key)) => {
                    let wounds = own < holder;
                    match self.record(holder, if wounds { RecordStep::Abort } else { RecordStep::Get }).await? {
                        Some(TransactionRecord::Open { .. }) if !wounds => None,
                        record => Some(Step::Release(key.clone(), holder, branch_of(record.as_ref()))),
                    }
                }
                (StepResult::PrefixLocked(holder, prefix), _) => match self.record(holder, RecordStep::Get).await? {
                    Some(TransactionRecord::Open { .. }) => return Err(TransactionError::Locked(prefix).into()),
                    _ => Some(Step::ReleasePrefix(holder)),
                },
                (result, _) => return Ok(result),
            };
            match release {
                Some(release) => _ = self.step(partition, release).await?,
                None if self.pause_for_retry(retry).await => {}
                None => break,
            }
        }
        Err(TransactionError::Contended.into())
    }

    /// Executes a linearizable read or write of one key.
    pub(super) async fn execute(&self, key: Key, operation: Operation) -> Result<Outcome, Failure> {
        self.check_strong(key.as_bytes())?;
        match operation {
            Operation::Get => {
                let replicas = self.io.view().layout().copies();
                let result = read_result(self.get(&key).await?);
                Ok(Outcome::Read(ReadResult { responses: replicas / 2 + 1, replicas, ..result }))
            }
            // The front end turns a context into a condition once it knows that the key is strong.
            Operation::Write { seen: Some(_), condition: Condition::Always, .. } => Err(Failure::NotReady),
            Operation::Write { content, condition, .. } => {
                let written = self.step_past_locks(self.partition_of(&key), Step::Write { key, content, condition });
                match written
                    .await
                    .map_err(|failure| if failure.nothing_written() { as_unwritten(failure) } else { failure })?
                {
                    StepResult::Written(outcome) => Ok(outcome),
                    _ => Err(Failure::OutcomeUnknown { required: 0, acks: 0, coordinator: None }),
                }
            }
        }
    }

    /// Returns the latest committed value of a key. Never waits for a transaction (reader rule).
    pub(super) async fn get(&self, key: &Key) -> Result<Option<Version>, Failure> {
        loop {
            let KeyState { version, lock } = self.read_state(key).await?;
            let Some(lock) = lock else { return Ok(version) };
            match self.record(lock.attempt, RecordStep::Get).await? {
                Some(TransactionRecord::Open { .. }) => return Ok(version),
                Some(TransactionRecord::Decided { branch, .. }) => {
                    return Ok(lock.change(branch).map_or(version, |change| change.version()));
                }
                // The attempt was aborted, or it has committed and released the lock since the key was read.
                None => _ = self.step(self.partition_of(key), Step::Release(key.clone(), lock.attempt, None)).await?,
            }
        }
    }

    async fn read_state(&self, key: &Key) -> Result<KeyState, Failure> {
        let state = read::read_key(&self.io, key, self.io.after(self.remaining() / 4)).await;
        let is_live = |state: &KeyState| !state.version.as_ref().is_some_and(|v| has_expired(v, self.io.now().wall));
        if let Some(state) = state.filter(is_live) {
            return Ok(state);
        }
        match self.step(self.partition_of(key), Step::Get(key.clone())).await? {
            StepResult::Key { version, lock } => Ok(KeyState { version, lock }),
            _ => Err(Failure::NotReady),
        }
    }
}

/// Converts the failure of a preparatory step. Even if that step took effect, the client's write did not.
pub(super) fn as_unwritten(failure: Failure) -> Failure {
    match failure {
        Failure::OutcomeUnknown { required, acks, .. } | Failure::ReadTimeout { required, responses: acks } => {
            Failure::TooFewReplicas { required, reachable: acks }
        }
        failure => failure,
    }
}

/// Returns the branch that takes effect, or `None` if the attempt has not committed.
pub(super) fn branch_of(record: Option<&TransactionRecord>) -> Option<Branch> {
    match record? {
        TransactionRecord::Open { .. } => None,
        TransactionRecord::Decided { branch, .. } => Some(*branch),
    }
}
