//! The cluster as `async` client code sees it.

use super::observation::Observation;
use crate::engine::{Context, Counters, Mailbox};
use crate::node::Nodes;
use bytes::Bytes;
use dunlin_core::client::{ControlClient, ControlStatus, NodeClient};
use dunlin_core::control::{ApplyError, LiveLayouts, View};
use dunlin_core::listing::{ListingError, PageBudget, PageContext, Work, visible_values};
use dunlin_core::locks::SharedQueues;
use dunlin_core::replication::{
    ClientRequest, Command, Condition, Failure, InteractiveOperation, InteractiveRequest, KeyView, NewContent,
    Operation, Options, OtherWriters, Outcome, StrongCommand, StrongOperation, StrongOutcome, TransactionId,
};
use dunlin_model::base::{Key, KeyPrefix, Now, Random, Time};
use dunlin_model::causal::{DotSet, Filled, TokenSecret, live_hash};
use dunlin_model::policy::{Conflicts, Namespace, Namespaces};
use dunlin_model::ring::Layout;
use futures_util::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};
use std::task::Poll;
use std::time::Duration;

/// The TTL of exclusive transactions in milliseconds.
const TRANSACTION_TTL_MS: u64 = 4_000;

/// The probability that a page has used up its time, whenever the listing asks.
const DUE_PAGES: f64 = 0.2;

/// Fraction of the writes of a chunk list before which the client stalls, so that the collector gets ahead of it.
const STALLED_WRITES: f64 = 0.05;

/// The longest stall in milliseconds. It exceeds the time for which the collector waits for such a write.
const MAX_STALL_MS: u64 = 200_000;

/// The checkers need to see all siblings.
static NAMESPACES: LazyLock<Namespaces> = LazyLock::new(|| {
    let siblings = Namespace { conflicts: Some(Conflicts::Siblings), ..Namespace::default() };
    Namespaces::new([(KeyPrefix::default(), siblings)])
});

/// The pause before a failed request is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A node's index and boot number.
pub(crate) type ProcessId = (usize, u64);

/// An event that a job waits for.
#[derive(Clone)]
pub(crate) enum Call {
    Request(ProcessId, ClientRequest),
    Sleep(Duration),
}

/// A layout that a job proposes at a node. It gets no response if the process exits.
#[derive(Clone)]
pub(crate) struct Proposal {
    pub(crate) process: ProcessId,
    /// The version that `layout` follows.
    pub(crate) expected: u64,
    pub(crate) layout: Arc<Layout>,
}

/// The jobs' access to the simulation. Clones share the state.
#[derive(Clone)]
pub(crate) struct ClusterIo {
    mailbox: Mailbox<Call>,
    proposals: Mailbox<Proposal, Result<(), ApplyError>>,
    environment: Arc<Mutex<Environment>>,
}

struct Environment {
    now: Time,
    random: Random,
    counters: Counters,
    /// The pages that jobs have received and that are not checked yet.
    pages: Vec<Observation>,
    running: BTreeSet<ProcessId>,
    /// The last known state of each node that has run.
    nodes: BTreeMap<usize, NodeState>,
    lock_queues: BTreeMap<ProcessId, SharedQueues>,
}

struct NodeState {
    view: Arc<View>,
    now: Now,
    control: ControlStatus,
}

/// A connection to one process. Its requests fail once the process has exited.
#[derive(Clone)]
pub(crate) struct NodeIo {
    cluster: ClusterIo,
    process: ProcessId,
    /// Whether its requests count toward the coverage of listings.
    is_listing: bool,
}

impl ClusterIo {
    pub(crate) fn new(random: Random) -> ClusterIo {
        let environment = Environment {
            now: Time::default(),
            random,
            counters: Counters::default(),
            pages: Vec::new(),
            running: BTreeSet::new(),
            nodes: BTreeMap::new(),
            lock_queues: BTreeMap::new(),
        };
        ClusterIo {
            mailbox: Mailbox::default(),
            proposals: Mailbox::default(),
            environment: Arc::new(Mutex::new(environment)),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Environment> {
        self.environment.lock().expect("a panic ends the run")
    }

    pub(crate) fn mailbox(&self) -> &Mailbox<Call> {
        &self.mailbox
    }

    pub(crate) fn proposals(&self) -> &Mailbox<Proposal, Result<(), ApplyError>> {
        &self.proposals
    }

    /// Must be called before a job is polled. The `avoided` nodes count as stopped.
    pub(crate) fn update(&self, cx: &Context, nodes: &Nodes, avoided: &[usize]) {
        let mut environment = self.lock();
        environment.now = cx.now();
        environment.running.clear();
        for node in nodes.iter() {
            let view = match (node.control(), environment.nodes.get(&node.index())) {
                (Some(control), _) => Arc::clone(control.view()),
                (None, Some(last)) => Arc::clone(&last.view),
                (None, None) if !node.is_running() => continue,
                (None, None) => {
                    View::new(node.id(), &LiveLayouts::single(Arc::clone(nodes.full_layout())).into()).into()
                }
            };
            let control = node.control().map_or_else(ControlStatus::default, |control| {
                ControlStatus::new(&view, control.members(), &control.trackers(), control.policies())
            });
            environment.nodes.insert(node.index(), NodeState { view, now: node.cluster_time(cx.now()), control });
            if node.is_running() && !avoided.contains(&node.index()) {
                environment.running.insert((node.index(), node.boot()));
            }
        }
    }

    pub(crate) fn is_running(&self, process: ProcessId) -> bool {
        self.lock().running.contains(&process)
    }

    pub(crate) fn take_counters(&self) -> Counters {
        std::mem::take(&mut self.lock().counters)
    }

    pub(crate) fn count(&self, name: &str) {
        self.lock().counters.count(name);
    }

    pub(crate) fn record_page(&self, page: Observation) {
        self.lock().pages.push(page);
    }

    pub(crate) fn take_pages(&self) -> Vec<Observation> {
        std::mem::take(&mut self.lock().pages)
    }

    pub(crate) fn chance(&self, probability: f64) -> bool {
        self.lock().random.chance(probability)
    }

    /// Returns a random number below `bound`.
    pub(crate) fn below(&self, bound: u64) -> u64 {
        self.lock().random.below(bound)
    }

    pub(crate) fn now(&self) -> Time {
        self.lock().now
    }

    pub(crate) fn pick<T: Copy>(&self, choices: &[T]) -> T {
        *self.lock().random.pick(choices).expect("there is a choice")
    }

    pub(crate) async fn sleep(&self, duration: Duration) {
        self.mailbox.call(Call::Sleep(duration)).await;
    }

    /// Waits for a random time, so that writes fall between the requests of a job.
    pub(crate) async fn think(&self) {
        self.sleep(Duration::from_millis(self.pick(&[0, 0, 5, 50, 400]))).await;
    }

    pub(crate) fn connect(&self, process: ProcessId) -> NodeIo {
        NodeIo { cluster: self.clone(), process, is_listing: false }
    }

    /// Repeats `request` at random nodes until it succeeds.
    pub(crate) async fn until_success<T>(&self, request: impl AsyncFn(NodeIo) -> Result<T, ListingError>) -> T {
        loop {
            if let Ok(node) = self.connect_to_any()
                && let Ok(result) = request(node).await
            {
                return result;
            }
            self.sleep(RETRY_DELAY).await;
        }
    }

    /// Connects to a random running node.
    pub(crate) fn connect_to_any(&self) -> Result<NodeIo, ListingError> {
        let running: Vec<ProcessId> = self.lock().running.iter().copied().collect();
        if running.is_empty() {
            return Err(ListingError::Failed(Failure::NotReady));
        }
        Ok(self.connect(self.pick(&running)))
    }
}

impl NodeIo {
    pub(crate) fn cluster(&self) -> &ClusterIo {
        &self.cluster
    }

    pub(crate) fn lock_queues(&self) -> SharedQueues {
        self.cluster.lock().lock_queues.entry(self.process).or_default().clone()
    }

    pub(crate) fn has_exited(&self) -> bool {
        !self.cluster.is_running(self.process)
    }

    /// Runs code that belongs to the process. Returns `None` if the process exits first.
    pub(crate) async fn until_exit<T>(&self, request: impl Future<Output = T>) -> Option<T> {
        let mut request = std::pin::pin!(request);
        std::future::poll_fn(
            |task| if self.has_exited() { Poll::Ready(None) } else { request.as_mut().poll(task).map(Some) },
        )
        .await
    }

    pub(crate) async fn call_strong(&self, operation: StrongOperation) -> Result<Outcome, ListingError> {
        match self.execute_strong(StrongCommand::new(operation, Options::default().timeout_ms)).await {
            Outcome::Failed(failure) => Err(ListingError::Failed(failure)),
            outcome => Ok(outcome),
        }
    }

    pub(crate) async fn get(&self, key: &Key, options: Options) -> Result<Filled, ListingError> {
        match self.execute(Command { key: key.clone(), operation: Operation::Get, options }).await {
            Outcome::Read(read) => Ok(read.state),
            other => Err(ListingError::of(other)),
        }
    }

    /// Puts `value`, or deletes the key if there is none. `seen` is the context of the client's token.
    pub(crate) async fn write(
        &self,
        key: &Key,
        value: Option<Bytes>,
        seen: Option<DotSet>,
        options: Options,
    ) -> Result<(), ListingError> {
        let content = value.map(|value| NewContent { value, ..NewContent::default() });
        // Like the service, this turns the token of a strong key into a condition.
        let condition = match &seen {
            Some(seen) if self.is_strong(key) && seen.is_empty() => Condition::Absent,
            Some(seen) if self.is_strong(key) => Condition::LiveHashIn(vec![live_hash(seen.dots())]),
            _ => Condition::Always,
        };
        let operation = Operation::Write { content, seen, condition };
        match self.execute(Command { key: key.clone(), operation, options }).await {
            Outcome::Written(_) => Ok(()),
            other => Err(ListingError::of(other)),
        }
    }

    /// Places a key as the node's service does.
    pub(crate) fn key(&self, name: &[u8]) -> Key {
        self.view().layouts.newest().place(Key::new(name).expect("the key is short"))
    }

    pub(crate) fn is_strong(&self, key: &Key) -> bool {
        self.is_strong_prefix(key.as_bytes())
    }

    pub(crate) fn is_strong_prefix(&self, prefix: &[u8]) -> bool {
        self.view().layouts.newest().is_strong(prefix)
    }

    pub(crate) fn has_partition_key(&self, prefix: &[u8]) -> bool {
        self.view().layouts.partition_of_prefix(prefix).is_some()
    }

    pub(super) fn for_listing(&self) -> NodeIo {
        NodeIo { is_listing: true, ..self.clone() }
    }

    fn count_listing(&self, request: &ClientRequest, outcome: &Outcome) {
        let name = match (request, outcome) {
            (_, Outcome::Listed(page)) if !page.copies.is_empty() => "listing: read from one replica",
            (_, Outcome::Strong(StrongOutcome::Keys(keys))) if !keys.is_empty() => "listing: unstored keys merged",
            (ClientRequest::Command(command), _) if !self.is_strong(&command.key) => "listing: quorum read",
            (ClientRequest::Strong(_), Outcome::Read(_)) => "listing: expiry validated",
            _ => return,
        };
        self.cluster.count(name);
    }

    /// Begins a page of a listing.
    pub(crate) fn page(&self) -> PageContext<'_, NodeIo> {
        PageContext::new(self, &self.cluster, TokenSecret::new([0; 32]), &NAMESPACES)
    }

    /// Returns the values that a GET shows for a key in `state`.
    pub(crate) fn view_of(&self, key: &Key, state: Filled) -> KeyView {
        visible_values(self, &NAMESPACES, self.now().wall, key, state)
    }

    /// Returns whether each page of a listing of `prefix` must be a snapshot.
    pub(crate) fn lists_snapshots(&self, prefix: &[u8]) -> bool {
        self.is_strong_prefix(prefix) && self.has_partition_key(prefix)
    }

    /// Begins an exclusive transaction on the keys with `prefix`.
    pub(crate) async fn begin(&self, prefix: &[u8], writers: OtherWriters) -> Result<TransactionId, ListingError> {
        let begin = StrongOperation::Begin {
            user: String::new(),
            credential: String::new(),
            ttl_ms: TRANSACTION_TTL_MS,
            exclusive: Some((KeyPrefix::new(prefix), writers)),
            prefetch: Vec::new(),
        };
        match self.call_strong(begin).await? {
            Outcome::Strong(StrongOutcome::Begun(id)) => Ok(id),
            _ => Err(ListingError::UnexpectedOutcome),
        }
    }

    pub(crate) async fn apply(&self, id: TransactionId, operation: InteractiveOperation) -> Result<(), ListingError> {
        self.call_strong(StrongOperation::Continue(InteractiveRequest { id, user: Some(String::new()), operation }))
            .await?;
        Ok(())
    }

    /// Commits a transaction without writes.
    pub(crate) async fn commit(&self, id: TransactionId) -> Result<(), ListingError> {
        self.apply(id, InteractiveOperation::Commit { writable: Vec::new(), is_recorded: false }).await
    }
}

impl NodeClient for NodeIo {
    async fn submit(&self, request: ClientRequest) -> Outcome {
        let cluster = &self.cluster;
        if let ClientRequest::Command(command) = &request
            && matches!(&command.operation, Operation::Write { content: Some(content), .. } if content.chunks.is_some())
            && cluster.chance(STALLED_WRITES)
        {
            cluster.sleep(Duration::from_millis(cluster.below(MAX_STALL_MS))).await;
        }
        let counted = self.is_listing.then(|| request.clone());
        let outcome = cluster.mailbox.call(Call::Request(self.process, request)).await;
        if let Some(request) = counted {
            self.count_listing(&request, &outcome);
        }
        outcome
    }

    async fn sleep(&self, duration: Duration) {
        self.cluster.sleep(duration).await;
    }

    fn now(&self) -> Now {
        self.cluster.lock().nodes[&self.process.0].now
    }

    fn random(&self) -> u64 {
        self.cluster.lock().random.u64()
    }

    fn view(&self) -> Arc<View> {
        Arc::clone(&self.cluster.lock().nodes[&self.process.0].view)
    }
}

impl ControlClient for NodeIo {
    type Error = Infallible;

    async fn propose(&self, expected: u64, layout: Layout) -> Result<Result<(), ApplyError>, Infallible> {
        Ok(self.cluster.proposals.call(Proposal { process: self.process, expected, layout: layout.into() }).await)
    }

    fn status(&self) -> ControlStatus {
        self.cluster.lock().nodes[&self.process.0].control.clone()
    }

    /// The runs that change schemas use `fsync`.
    fn check_durability(&self) -> Result<(), Infallible> {
        Ok(())
    }
}

impl PageBudget for ClusterIo {
    fn is_due(&self) -> bool {
        self.chance(DUE_PAGES)
    }

    fn run(&self, work: Work) -> BoxFuture<'_, Result<(), ListingError>> {
        work(&|| false);
        Box::pin(std::future::ready(Ok(())))
    }
}
