//! Passes the operations of a lock straight to a node, and notes whether they are disturbed.

use crate::workload::bulk::NodeIo;
use bytes::Bytes;
use dunlin_core::client::NodeClient;
use dunlin_core::locks::{Lock, LockKeys, Stored, Write};
use dunlin_core::replication::{
    Command, Comparison, Failure, KeyOperation, NewContent, Operation, Options, Outcome, StrongCommand,
    StrongOperation, StrongOutcome, Transaction,
};
use dunlin_model::base::{Key, Time};
use dunlin_model::register::LOCK_TYPE;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

const QUEUE_SUFFIX: &str = "#dunlin-queue";

/// A waiter may lose its place if one of its operations takes longer than this.
const MAX_LATENCY: Duration = Duration::from_millis(400);

/// The same for the time between two operations. It exceeds the longest long poll of a waiter.
const MAX_PAUSE: Duration = Duration::from_millis(1_700);

/// The course of one holder's operations at all nodes. Clones share the state.
#[derive(Clone, Default)]
pub(super) struct Activity(Arc<Mutex<Course>>);

#[derive(Default)]
pub(super) struct Course {
    /// When the first write of the queue had succeeded.
    pub(super) joined: Option<Time>,
    /// The end of the last operation before the first disturbance.
    pub(super) undisturbed_until: Option<Time>,
    pub(super) is_disturbed: bool,
}

/// The keys of locks at one node.
#[derive(Clone)]
pub(crate) struct SimKeys {
    node: NodeIo,
    activity: Activity,
}

impl Activity {
    pub(super) fn course(&self) -> MutexGuard<'_, Course> {
        self.0.lock().expect("a panic ends the run")
    }

    /// Begins a request of `holder` for the lock `name`.
    pub(super) fn lock(&self, node: &NodeIo, name: &str, holder: Bytes) -> Lock<SimKeys> {
        let keys = SimKeys { node: node.clone(), activity: self.clone() };
        let queue_key = node.key(format!("{name}{QUEUE_SUFFIX}").as_bytes());
        Lock::new(keys, node.key(name.as_bytes()), queue_key, holder, &node.lock_queues())
    }
}

impl SimKeys {
    /// Begins a request of `holder` for the lock `name`.
    pub(crate) fn lock(node: &NodeIo, name: &str, holder: &'static str) -> Lock<SimKeys> {
        Activity::default().lock(node, name, holder.into())
    }

    async fn observe(&self, request: impl Future<Output = Outcome>) -> Result<Outcome, Failure> {
        let start = self.node.cluster().now();
        let outcome = request.await;
        let end = self.node.cluster().now();
        let mut course = self.activity.course();
        let has_paused = course.undisturbed_until.is_some_and(|last| start.since(last) > MAX_PAUSE);
        course.is_disturbed |= has_paused || end.since(start) > MAX_LATENCY || matches!(outcome, Outcome::Failed(_));
        if !course.is_disturbed {
            course.undisturbed_until = Some(end);
        }
        match outcome {
            Outcome::Failed(failure) => Err(failure),
            outcome => Ok(outcome),
        }
    }
}

impl LockKeys for SimKeys {
    type Error = Failure;

    fn node(&self) -> &impl NodeClient {
        &self.node
    }

    async fn read(&self, key: &Key) -> Result<Option<Stored>, Failure> {
        let command = Command { key: key.clone(), operation: Operation::Get, options: Options::default() };
        Ok(stored(&self.observe(self.node.execute(command)).await?))
    }

    async fn write_if(
        &self,
        key: &Key,
        comparison: Comparison,
        write: Write,
    ) -> Result<(bool, Option<Stored>), Failure> {
        let write = match write {
            Write::Put(value, ttl_ms) => KeyOperation::Put(NewContent {
                value,
                content_type: LOCK_TYPE.into(),
                expiry: Some(ttl_ms).into(),
                ..NewContent::default()
            }),
            Write::Touch(ttl_ms) => KeyOperation::Touch(Some(ttl_ms)),
            Write::Delete => KeyOperation::Delete,
        };
        let transaction = Transaction {
            comparisons: vec![(key.clone(), comparison)],
            then: vec![(key.clone(), write), (key.clone(), KeyOperation::Get)],
            otherwise: vec![(key.clone(), KeyOperation::Get)],
            ..Transaction::default()
        };
        let command = StrongCommand::new(StrongOperation::Execute(transaction), Options::default().timeout_ms);
        let outcome = self.observe(self.node.execute_strong(command)).await?;
        let Outcome::Strong(StrongOutcome::Executed { succeeded, results }) = outcome else { panic!("{outcome:?}") };
        if succeeded && key.as_bytes().ends_with(QUEUE_SUFFIX.as_bytes()) {
            self.activity.course().joined.get_or_insert(self.node.cluster().now());
        }
        Ok((succeeded, stored(results.last().expect("both branches read the key"))))
    }

    fn begin_wait(&self) -> impl Send {
        self.node.cluster().count("lock: long poll");
    }

    fn failure_of(error: &Failure) -> Option<&Failure> {
        Some(error)
    }
}

fn stored(outcome: &Outcome) -> Option<Stored> {
    let Outcome::Read(read) = outcome else { panic!("a read returned {outcome:?}") };
    let version = read.state.versions.first()?;
    let content = &version.content;
    Some(Stored {
        value: content.value.clone(),
        revision: version.dot.counter,
        expires_at: content.expires_at,
        is_lock: content.content_type == LOCK_TYPE,
    })
}
