//! The channel between the request handlers and the shard drivers.

use super::consistency::ConsistencyMap;
use crate::cluster::admissions::{Admission, Admissions};
use crate::fairness::{TaskTimer, current_tenant};
use crate::telemetry::callers::CallerCounter;
use crate::telemetry::delays::Delays;
use crate::telemetry::request_sampler::RequestSampler;
use crate::usage::SharedCharges;
use arc_swap::ArcSwap;
use dunlin_api::ClusterStatus;
use dunlin_core::control::View;
use dunlin_core::node::{ClientActivity, Sharding};
use dunlin_core::replication::{
    ChangesCommand, ClientRequest, Command, Failure, InteractiveOperation, KeyRequest, ListCommand, Operation, Options,
    Outcome, Quorum, StrongCommand, StrongOperation,
};
use dunlin_model::base::{Key, Tenant};
use dunlin_model::causal::Version;
use futures_util::future::BoxFuture;
use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

/// Capacity of each shard's request queue, which the driver empties in every iteration. When the queue is full,
/// requests fail with `Overloaded`.
pub const REQUEST_QUEUE_CAPACITY: usize = 16_384;

/// How long to wait for an outcome beyond the request's own timeout. The core enforces that timeout itself, so this
/// matters only if the driver thread hangs.
const RESPONSE_GRACE: Duration = Duration::from_secs(2);

/// A request, the channel for its outcome, its tenant, and the quota charges to keep until it has ended.
pub type CoreRequest = (ClientRequest, oneshot::Sender<Outcome>, Tenant, SharedCharges);

/// Submits requests to the shards and provides the cluster status. Cheap to clone.
#[derive(Debug, Clone)]
pub struct CoreHandle {
    /// The request queue of each shard.
    commands: Arc<[mpsc::Sender<CoreRequest>]>,
    sharding: Sharding,
    status: watch::Receiver<Arc<ClusterStatus>>,
    consistency: ConsistencyMap,
    view: Arc<ArcSwap<View>>,
    activity: ClientActivity,
    sampler: Arc<RequestSampler>,
    callers: Arc<CallerCounter>,
    delays: Arc<Delays>,
    admissions: Arc<Admissions>,
}

/// The outcome of a request that a shard has in its queue or in progress.
pub struct PendingOutcome<'a> {
    core: &'a CoreHandle,
    receiver: oneshot::Receiver<Outcome>,
    deadline: Instant,
    timer: Option<TaskTimer>,
    options: Options,
    lost: Lost,
}

/// Returns the failure of a request that its shard has dropped or not completed in time.
type Lost = fn(&CoreHandle, &Options) -> Failure;

impl Future for PendingOutcome<'_> {
    type Output = Outcome;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Outcome> {
        let PendingOutcome { core, receiver, deadline, timer, options, lost } = &mut *self;
        let outcome = match Pin::new(receiver).poll(context) {
            Poll::Ready(Ok(outcome)) => outcome,
            Poll::Ready(Err(_)) => Outcome::Failed(lost(core, options)),
            Poll::Pending => {
                ready!(timer.get_or_insert_with(|| TaskTimer::acquire(*deadline)).poll_until(*deadline, context));
                Outcome::Failed(lost(core, options))
            }
        };
        if let Some(timer) = timer.take() {
            timer.release();
        }
        Poll::Ready(outcome)
    }
}

impl CoreHandle {
    /// Creates a handle for a node with one shard.
    pub fn new(
        commands: mpsc::Sender<CoreRequest>,
        status: watch::Receiver<Arc<ClusterStatus>>,
        view: View,
    ) -> CoreHandle {
        CoreHandle::sharded(vec![commands], Sharding::one(), status, Arc::new(ArcSwap::from_pointee(view)))
    }

    /// Creates a handle with one queue per shard, in shard order.
    pub fn sharded(
        commands: Vec<mpsc::Sender<CoreRequest>>,
        sharding: Sharding,
        status: watch::Receiver<Arc<ClusterStatus>>,
        view: Arc<ArcSwap<View>>,
    ) -> CoreHandle {
        CoreHandle {
            commands: commands.into(),
            sharding,
            status,
            consistency: ConsistencyMap::default(),
            view,
            activity: ClientActivity::default(),
            sampler: Arc::default(),
            callers: Arc::default(),
            delays: Arc::default(),
            admissions: Arc::default(),
        }
    }

    /// Sets the record of the requests that the shards receive.
    pub(crate) fn with_activity(self, activity: ClientActivity) -> CoreHandle {
        CoreHandle { activity, ..self }
    }

    /// Returns the record of the requests that the shards receive.
    pub fn activity(&self) -> &ClientActivity {
        &self.activity
    }

    /// Returns the number of shards.
    pub fn shards(&self) -> usize {
        self.sharding.shards()
    }

    pub(crate) fn sampler(&self) -> &RequestSampler {
        &self.sampler
    }

    /// Returns the counts of operations by caller.
    pub fn callers(&self) -> &CallerCounter {
        &self.callers
    }

    pub(crate) fn with_delays(self, delays: Arc<Delays>) -> CoreHandle {
        CoreHandle { delays, ..self }
    }

    /// Returns the record of the peers and the disk that have delayed the shards.
    pub fn delays(&self) -> &Delays {
        &self.delays
    }

    pub(crate) fn with_admissions(self, admissions: Arc<Admissions>) -> CoreHandle {
        CoreHandle { admissions, ..self }
    }

    /// Registers a write. That must precede its last check for restores, which then wait for it.
    pub fn admit(&self) -> Admission {
        self.admissions.admit()
    }

    /// Sets the map of strong keys. Without it, all keys count as eventual.
    pub fn with_consistency(self, consistency: ConsistencyMap) -> CoreHandle {
        CoreHandle { consistency, ..self }
    }

    /// Returns the map of strong keys.
    pub fn consistency(&self) -> &ConsistencyMap {
        &self.consistency
    }

    /// Returns the latest view.
    pub fn view(&self) -> Arc<View> {
        self.view.load_full()
    }

    /// Returns the latest cluster status. This takes a lock that all threads share, so avoid it on the hot path.
    pub fn status(&self) -> Arc<ClusterStatus> {
        self.status.borrow().clone()
    }

    /// Fetches one page of keys. The outcome is [`Outcome::Listed`] or a failure.
    pub async fn list(&self, mut command: Box<ListCommand>) -> Outcome {
        command.query.tenant = current_tenant();
        self.submit(self.any_shard(), command.options, ClientRequest::List(command), Self::read_lost).await
    }

    /// Fetches the keys that have changed. The outcome is [`Outcome::Changes`] or a failure.
    pub async fn changes(&self, command: impl Into<Box<ChangesCommand>>) -> Outcome {
        let command = command.into();
        let options = Options { timeout_ms: command.timeout_ms, ..Options::default() };
        self.submit(0, options, ClientRequest::Changes(command), |_, _| Failure::NotReady).await
    }

    /// Reads the committed versions of a key, whose space a write to a full namespace can reuse. Returns none if the read
    /// fails, so that the refusal stands. The future is boxed to keep this rare path out of the future of every write.
    pub fn replaceable_versions(&self, key: &Key, options: Options) -> BoxFuture<'_, Vec<Version>> {
        let command = Command { key: key.clone(), operation: Operation::Get, options };
        Box::pin(async move {
            match self.execute(command).await.split_explanation() {
                (Outcome::Read(read), _) => read.state.versions.to_vec(),
                _ => Vec::new(),
            }
        })
    }

    /// Executes a request that needs the registers. Fails like [`Self::start`].
    pub async fn execute_strong(&self, command: impl Into<Box<StrongCommand>>) -> Outcome {
        let command: Box<StrongCommand> = command.into();
        let lost = match command.operation {
            StrongOperation::Execute(_) | StrongOperation::Continue(_) => Self::write_lost,
            StrongOperation::Begin { .. }
            | StrongOperation::ListOpen
            | StrongOperation::ListLocal
            | StrongOperation::CountCommits
            | StrongOperation::ReadHistory(_)
            | StrongOperation::PauseCommits(_)
            | StrongOperation::Snapshot(..)
            | StrongOperation::SummarizeUnstored { .. }
            | StrongOperation::ListUnstored { .. } => Self::read_lost,
        };
        let options = Options { timeout_ms: command.timeout_ms, ..Options::default() };
        let shard = self.sharding.preferred_for(&command.operation).unwrap_or_else(|| self.any_shard());
        self.submit(shard, options, ClientRequest::Strong(command), lost).await
    }

    /// Calls [`Self::start`] when it is first polled.
    pub async fn execute(&self, request: impl Into<Box<KeyRequest>>) -> Outcome {
        self.start(request.into()).await
    }

    /// Passes a request to its shard. It fails with `Overloaded` if the queue is full and with `NotReady` if it is closed; in
    /// both cases nothing was written. A write that the driver accepts but never completes fails with `OutcomeUnknown`.
    pub fn start(&self, request: Box<KeyRequest>) -> PendingOutcome<'_> {
        let lost = if matches!(request.operation, Operation::Get) { Self::read_lost } else { Self::write_lost };
        self.submit(self.sharding.of_request(&request), request.options, ClientRequest::Command(request), lost)
    }

    /// Selects a shard for a request that any shard can coordinate.
    fn any_shard(&self) -> usize {
        rand::random::<u32>() as usize % self.sharding.shards()
    }

    fn submit(&self, shard: usize, options: Options, request: ClientRequest, lost: Lost) -> PendingOutcome<'_> {
        let deadline = Instant::now() + (Duration::from_millis(options.timeout_ms) + RESPONSE_GRACE);
        let receiver = self.enqueue(shard, &options, request).unwrap_or_else(|failure| {
            let (sender, receiver) = oneshot::channel();
            // The receiver is still there.
            let _ = sender.send(Outcome::Failed(failure));
            receiver
        });
        PendingOutcome { core: self, receiver, deadline, timer: None, options, lost }
    }

    fn enqueue(
        &self,
        shard: usize,
        options: &Options,
        request: ClientRequest,
    ) -> Result<oneshot::Receiver<Outcome>, Failure> {
        // The core validates only the quorum that the operation uses, so both are checked here. The check is skipped
        // until the first status is published (0 replicas).
        let impossible = |quorum| matches!(quorum, Quorum::Count(n) if (1..n.into()).contains(&self.replicas()));
        if matches!(request, ClientRequest::Command(_)) && (impossible(options.r) || impossible(options.w)) {
            return Err(Failure::QuorumTooLarge { replicas: self.replicas() });
        }
        if RequestSampler::is_due() {
            self.sample(&request);
        }
        let (sender, receiver) = oneshot::channel();
        let commands = self.commands.get(shard).ok_or(Failure::Internal { in_doubt: false })?;
        let mut charges = SharedCharges::current();
        if request.may_write() {
            charges = charges.with_admission(self.admit());
        }
        match commands.try_send((request, sender, current_tenant(), charges)) {
            Ok(()) => Ok(receiver),
            Err(TrySendError::Full(_)) => Err(Failure::Overloaded),
            Err(TrySendError::Closed(_)) => Err(Failure::NotReady),
        }
    }

    /// Counts a request once in each partition of its keys. A listing of all partitions counts in none.
    fn sample(&self, request: &ClientRequest) {
        let mut partitions = BTreeSet::new();
        for key in self.keys_of(request) {
            let partition = self.sharding.partitioning().of(&key);
            let name = match key.partition_key() {
                Some(partition_key) => partition_key.bytes_in(key.as_bytes()),
                None if key.is_internal() => &[],
                None => key.as_bytes(),
            };
            if partitions.insert(partition) {
                self.sampler.record(partition, name);
            }
        }
    }

    /// Returns the keys of a request, or the prefix of a listing if it is within one partition key.
    fn keys_of(&self, request: &ClientRequest) -> Vec<Key> {
        match request {
            ClientRequest::Command(command) => vec![command.key.clone()],
            ClientRequest::List(command) => {
                let prefix = Key::new(&command.query.prefix).map(|prefix| self.consistency.place(prefix));
                prefix.into_iter().filter(|prefix| prefix.partition_key().is_some()).collect()
            }
            ClientRequest::Strong(command) => match &command.operation {
                StrongOperation::Execute(transaction) => transaction.keys().into_iter().cloned().collect(),
                StrongOperation::Continue(request) => match &request.operation {
                    InteractiveOperation::Key(key, _) | InteractiveOperation::Apply(key, _) => vec![key.clone()],
                    _ => Vec::new(),
                },
                _ => Vec::new(),
            },
            ClientRequest::Changes(_) => Vec::new(),
        }
    }

    fn replicas(&self) -> usize {
        self.status.borrow().replicas
    }

    fn read_lost(&self, options: &Options) -> Failure {
        let replicas = self.replicas();
        Failure::ReadTimeout { required: options.r.of(replicas).unwrap_or(replicas), responses: 0 }
    }

    fn write_lost(&self, options: &Options) -> Failure {
        let replicas = self.replicas();
        Failure::OutcomeUnknown { required: options.w.of(replicas).unwrap_or(replicas), acks: 0, coordinator: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_core::control::LiveLayouts;
    use dunlin_core::replication::{Condition, Options};
    use dunlin_model::base::{ClusterId, Key, NodeId};
    use dunlin_model::ring::{Layout, LayoutNode, Partitioning};

    fn delete() -> Command {
        let operation = Operation::Write { content: None, seen: None, condition: Condition::Always };
        Command { key: Key::new("k").unwrap(), operation, options: Options::default() }
    }

    fn handle() -> (CoreHandle, mpsc::Receiver<CoreRequest>) {
        let (commands, requests) = mpsc::channel(1);
        let status = ClusterStatus { replicas: 3, ..ClusterStatus::default() };
        let (_, status) = watch::channel(Arc::new(status));
        let layout = Layout::first(ClusterId(1), Partitioning::default(), 1, vec![LayoutNode::numbered(1)]).unwrap();
        let view = View::new(NodeId(1), &LiveLayouts::single(layout.into()).into());
        (CoreHandle::new(commands, status, view), requests)
    }

    fn run<F: Future>(future: F) -> F::Output {
        tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(future)
    }

    #[test]
    fn full_queue_is_overloaded_and_closed_queue_is_not_ready() {
        run(async {
            let (core, mut requests) = handle();
            core.commands[0]
                .try_send((
                    ClientRequest::Command(delete().into()),
                    oneshot::channel().0,
                    Tenant::SYSTEM,
                    SharedCharges::default(),
                ))
                .unwrap();
            assert_eq!(core.execute(delete()).await, Outcome::Failed(Failure::Overloaded));
            requests.close();
            assert_eq!(core.execute(delete()).await, Outcome::Failed(Failure::NotReady));
        });
    }

    #[test]
    fn write_dropped_by_the_driver_has_an_unknown_outcome() {
        run(async {
            let (core, mut requests) = handle();
            let (outcome, ()) = tokio::join!(core.execute(delete()), async { drop(requests.recv().await) });
            assert_eq!(outcome, Outcome::Failed(Failure::OutcomeUnknown { required: 2, acks: 0, coordinator: None }));
        });
    }

    #[tokio::test(start_paused = true)]
    async fn hung_driver_fails_a_request_at_its_own_deadline() {
        let (core, mut requests) = handle();
        let command = |timeout_ms| Command { options: Options { timeout_ms, ..Options::default() }, ..delete() };
        let client = async {
            for earlier_timeout_ms in [1_000, 60_000, 5_000] {
                tokio::join!(biased; core.execute(command(earlier_timeout_ms)), async { drop(requests.recv().await) });
                let started = Instant::now();
                let outcome = core.execute(command(5_000)).await;
                assert!(matches!(outcome, Outcome::Failed(Failure::OutcomeUnknown { .. })));
                assert_eq!(started.elapsed().as_secs(), 5 + RESPONSE_GRACE.as_secs());
                drop(requests.recv().await);
            }
        };
        crate::fairness::as_tenant(Tenant::SYSTEM, client).await;
    }

    #[test]
    fn read_dropped_by_the_driver_is_a_timeout() {
        run(async {
            let (core, mut requests) = handle();
            let command = Command { operation: Operation::Get, ..delete() };
            let (outcome, ()) = tokio::join!(core.execute(command), async { drop(requests.recv().await) });
            assert_eq!(outcome, Outcome::Failed(Failure::ReadTimeout { required: 2, responses: 0 }));
        });
    }
}
