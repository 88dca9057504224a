//! The cluster as listings and backups see it.

use super::observation::Observation;
use crate::engine::{Context, Counters, Mailbox};
use crate::node::Nodes;
use bytes::Bytes;
use dunlin_core::control::LiveLayouts;
use dunlin_core::listing::{ListingError, ListingIo, RegisterScan};
use dunlin_core::node::{WatchIo, WatchRequest};
use dunlin_core::replication::{
    Command, Condition, Failure, InteractiveOperation, InteractiveRequest, KeyView, ListCommand, NewContent, Operation,
    Options, OtherWriters, Outcome, StrongCommand, StrongOperation, StrongOutcome, TransactionId,
};
use dunlin_model::base::{Key, KeyPrefix, Random, Time, WallTime};
use dunlin_model::causal::{DotSet, Filled, TokenSecret, live_hash};
use dunlin_model::policy::{Conflicts, Namespace};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The TTL of exclusive transactions in milliseconds.
const TRANSACTION_TTL_MS: u64 = 4_000;

/// The probability that a page has used up its time, whenever the listing asks.
const DUE_PAGES: f64 = 0.2;

/// The pause before a failed request is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A node's index and boot number.
pub(crate) type ProcessId = (usize, u64);

/// An event that a job waits for.
#[derive(Clone)]
pub(crate) enum Call {
    Request(ProcessId, Box<WatchRequest>),
    Sleep(Duration),
}

/// The jobs' access to the simulation. Clones share the state.
#[derive(Clone)]
pub(crate) struct ClusterIo {
    mailbox: Mailbox<Call>,
    environment: Arc<Mutex<Environment>>,
}

struct Environment {
    now: Time,
    random: Random,
    counters: Counters,
    /// The pages that jobs have received and that are not checked yet.
    pages: Vec<Observation>,
    running: BTreeMap<ProcessId, ProcessState>,
}

#[derive(Clone, Default)]
struct ProcessState {
    /// `None` once the process has exited.
    layouts: Option<Arc<LiveLayouts>>,
    wall: WallTime,
}

/// A connection to one process. Its requests fail once the process has exited.
pub(crate) struct NodeIo {
    cluster: ClusterIo,
    process: ProcessId,
}

impl ClusterIo {
    pub(crate) fn new(random: Random) -> ClusterIo {
        let environment = Environment {
            now: Time::default(),
            random,
            counters: Counters::default(),
            pages: Vec::new(),
            running: BTreeMap::new(),
        };
        ClusterIo { mailbox: Mailbox::default(), environment: Arc::new(Mutex::new(environment)) }
    }

    fn lock(&self) -> MutexGuard<'_, Environment> {
        self.environment.lock().expect("a panic ends the run")
    }

    pub(crate) fn mailbox(&self) -> &Mailbox<Call> {
        &self.mailbox
    }

    /// Must be called before a job is polled. The `avoided` nodes count as stopped.
    pub(crate) fn update(&self, cx: &Context, nodes: &Nodes, avoided: &[usize]) {
        let mut environment = self.lock();
        environment.now = cx.now();
        environment.running.clear();
        for node in nodes.iter().filter(|node| node.is_running() && !avoided.contains(&node.index())) {
            let layouts = Some(match node.view() {
                Some(view) => Arc::clone(&view.layouts),
                None => Arc::new(LiveLayouts::single(Arc::clone(nodes.full_layout()))),
            });
            let state = ProcessState { layouts, wall: node.cluster_time(cx.now()).wall };
            environment.running.insert((node.index(), node.boot()), state);
        }
    }

    pub(crate) fn is_running(&self, process: ProcessId) -> bool {
        self.lock().running.contains_key(&process)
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
        NodeIo { cluster: self.clone(), process }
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
        let running: Vec<ProcessId> = self.lock().running.keys().copied().collect();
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

    pub(crate) fn has_exited(&self) -> bool {
        !self.cluster.is_running(self.process)
    }

    fn state(&self) -> ProcessState {
        self.cluster.lock().running.get(&self.process).cloned().unwrap_or_default()
    }

    async fn call(&self, request: WatchRequest) -> Outcome {
        self.cluster.mailbox.call(Call::Request(self.process, request.into())).await
    }

    pub(crate) async fn call_strong(&self, operation: StrongOperation) -> Result<Outcome, ListingError> {
        match self.call(WatchRequest::Strong(StrongCommand::new(operation, Options::default().timeout_ms))).await {
            Outcome::Failed(failure) => Err(ListingError::Failed(failure)),
            outcome => Ok(outcome),
        }
    }

    pub(crate) async fn get(&self, key: &Key, options: Options) -> Result<Filled, ListingError> {
        match self.call(WatchRequest::Read(Command { key: key.clone(), operation: Operation::Get, options })).await {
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
        match self.call(WatchRequest::Read(Command { key: key.clone(), operation, options })).await {
            Outcome::Written(_) => Ok(()),
            other => Err(ListingError::of(other)),
        }
    }

    /// Places a key as the node's service does.
    pub(crate) fn key(&self, name: &[u8]) -> Key {
        let key = Key::new(name).expect("the key is short");
        match self.state().layouts {
            Some(layouts) => layouts.newest().place(key),
            None => key,
        }
    }

    fn is_strong(&self, key: &Key) -> bool {
        self.is_strong_prefix(key.as_bytes())
    }

    pub(crate) fn is_strong_prefix(&self, prefix: &[u8]) -> bool {
        self.state().layouts.is_some_and(|layouts| layouts.newest().is_strong(prefix))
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

impl WatchIo for NodeIo {
    async fn execute(&self, request: WatchRequest) -> Outcome {
        self.call(request).await
    }
}

impl ListingIo for NodeIo {
    async fn list(&self, command: ListCommand) -> Outcome {
        let outcome = self.call(WatchRequest::List(command)).await;
        if matches!(&outcome, Outcome::Listed(page) if !page.copies.is_empty()) {
            self.cluster.count("listing: read from one replica");
        }
        outcome
    }

    async fn execute(&self, command: Command) -> Outcome {
        if !self.is_strong(&command.key) {
            self.cluster.count("listing: quorum read");
        }
        self.call(WatchRequest::Read(command)).await
    }

    async fn execute_strong(&self, command: StrongCommand) -> Outcome {
        if let StrongOperation::Continue(InteractiveRequest { operation: InteractiveOperation::Key(..), .. }) =
            command.operation
        {
            self.cluster.count("listing: expiry validated");
        }
        self.call(WatchRequest::Strong(command)).await
    }

    async fn await_switch(&self, prefixes: &[KeyPrefix], timeout_ms: u64) -> Result<u64, Failure> {
        match self.state().layouts {
            Some(layouts) if prefixes.iter().all(|prefix| layouts.usable_strong_prefixes().contains(prefix)) => {
                Ok(timeout_ms)
            }
            _ => Err(Failure::NotReady),
        }
    }

    async fn unstored_keys(&self, scan: RegisterScan, prefix: &Bytes, timeout_ms: u64) -> Result<Vec<Key>, Outcome> {
        let command = StrongCommand::new(scan.operation(prefix.clone()), timeout_ms);
        let outcome = self.call(WatchRequest::Strong(command)).await;
        let Outcome::Strong(StrongOutcome::Keys(keys)) = outcome else { return Err(outcome) };
        if !keys.is_empty() {
            self.cluster.count("listing: unstored keys merged");
        }
        Ok(keys)
    }

    async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Fn() -> bool) -> T + Send + 'static,
    ) -> Result<T, ListingError> {
        Ok(work(&|| false))
    }

    fn view_of(&self, key: &Key, state: Filled) -> KeyView {
        let now = if self.is_strong(key) { WallTime(0) } else { self.state().wall };
        KeyView::new(state, now, &Namespace { conflicts: Some(Conflicts::Siblings), ..Namespace::default() })
    }

    fn signing_secret(&self) -> TokenSecret {
        TokenSecret::new([0; 32])
    }

    fn strong_prefixes(&self) -> Vec<KeyPrefix> {
        self.state().layouts.map(|layouts| layouts.newest().strong.prefixes.clone()).unwrap_or_default()
    }

    fn counter_prefixes(&self) -> Vec<KeyPrefix> {
        self.state().layouts.map(|layouts| layouts.newest().counters.prefixes().to_vec()).unwrap_or_default()
    }

    async fn sleep(&self, duration: Duration) {
        self.cluster.sleep(duration).await;
    }

    fn is_misplaced(&self, key: &Key) -> bool {
        self.state().layouts.is_some_and(|layouts| layouts.newest().is_misplaced(key))
    }

    fn has_partition_key(&self, prefix: &[u8]) -> bool {
        self.state().layouts.is_some_and(|layouts| layouts.partition_of_prefix(prefix).is_some())
    }

    fn replicas(&self) -> usize {
        self.state().layouts.map_or(0, |layouts| layouts.read_layout().copies())
    }

    fn is_page_due(&self) -> bool {
        self.cluster.lock().random.chance(DUE_PAGES)
    }
}
