//! Starts listings and backups, and connects their calls to the simulated nodes.

use super::bulk::{
    Call, ClusterIo, Guarantee, JobError, Observation, Proposal, back_up, list_all, list_in_transaction,
};
use super::quorums::{draw_options, size, zone_of};
use super::strong_keys::{STRONG_PREFIX, value_in};
use crate::checkers::{ObservedTransaction, check_available, is_in_range};
use crate::config::{EVENTUAL_GROUP, RunConfig, STRONG_GROUP, strong_key};
use crate::engine::{Context, Event, Phase, poll_until_idle};
use crate::node::{Nodes, SimNode};
use bytes::Bytes;
use dunlin_core::control::{ApplyError, ControlInput};
use dunlin_core::listing::ListingMode;
use dunlin_core::node::Input;
use dunlin_core::replication::{ClientRequest, Failure, Options, Outcome, Overlap, Sloppiness};
use dunlin_model::base::{Direction, Random, Time};
use dunlin_model::filter::Filter;
use dunlin_store::KeyQuery;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

/// The id of a request is this plus the number of its call. The ids lie between those of the writers and those of the
/// chunked workload.
const FIRST_REQUEST: u64 = 1 << 32;

/// The counter of the layouts that jobs have proposed.
pub(crate) const PROPOSALS: &str = "schema: layout proposed";

/// The probabilities that a job starts beside a request for a strong key.
const BACKUPS: f64 = 0.04;
const STRONG_LISTINGS: f64 = 0.08;
const TRANSACTIONS: f64 = 0.02;

/// The fraction of listings that search for a value.
const QUERIES: f64 = 0.3;

/// The fraction of listings that have a lower bound, and of those that have an upper bound.
const BOUNDS: f64 = 0.3;

type JobFuture = LocalBoxFuture<'static, Result<Observation, JobError>>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Listing,
    StrongListing,
    Transaction,
    Backup,
}

struct Job {
    future: JobFuture,
    must_succeed: bool,
}

/// A request of a job that is ready to be sent.
pub(crate) struct BulkRequest {
    pub(crate) id: u64,
    pub(crate) node: usize,
    pub(crate) timeout_ms: u64,
    pub(crate) input: Input,
}

/// The running listings and backups, at most one of each kind.
pub(crate) struct BulkReaders {
    random: Random,
    cluster: ClusterIo,
    jobs: BTreeMap<Kind, Job>,
    scripts: Vec<LocalBoxFuture<'static, ()>>,
    /// The values of the last job that found any. Queries search for them, also after they were overwritten.
    recent_values: Vec<Bytes>,
}

impl BulkReaders {
    pub(crate) fn new(mut random: Random) -> BulkReaders {
        BulkReaders {
            cluster: ClusterIo::new(random.fork()),
            random,
            jobs: BTreeMap::new(),
            scripts: Vec::new(),
            recent_values: Vec::new(),
        }
    }

    /// Returns the number of the call that has sent `request`, or `None` if a writer has sent it.
    pub(crate) fn call_of(request: u64) -> Option<u64> {
        request.checked_sub(FIRST_REQUEST)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.jobs.is_empty()
    }

    pub(crate) fn start_script(&mut self, script: impl FnOnce(ClusterIo) -> LocalBoxFuture<'static, ()>) {
        self.scripts.push(script(self.cluster.clone()));
    }

    /// Ends all jobs without a result.
    pub(crate) fn cancel(&mut self) {
        self.jobs.clear();
    }

    /// Sometimes starts a job at `node`, which has just been sent a request of `client`. Returns whether it did.
    pub(crate) fn start_beside(
        &mut self,
        cx: &Context,
        nodes: &Nodes,
        node: &SimNode,
        client: usize,
        strong_keys: Range<usize>,
    ) -> bool {
        let config = cx.config();
        let Some(kind) = self.draw_kind(config, client) else { return false };
        if cx.phase() != Phase::Safety || self.jobs.contains_key(&kind) {
            return false;
        }
        let future = match kind {
            Kind::Listing => {
                self.listing(config, node, &["", "", "key-", "key-1", EVENTUAL_GROUP], &["key-0/1", "key-1", "key-5"])
            }
            Kind::StrongListing => self.listing(
                config,
                node,
                &["s", STRONG_PREFIX, STRONG_GROUP, STRONG_GROUP],
                &["strong/0/1", "strong/1"],
            ),
            Kind::Transaction => {
                let key = strong_key(config, self.cluster.pick(&Vec::from_iter(strong_keys)));
                let written = if self.random.chance(0.5) { Some(key) } else { None };
                list_in_transaction(self.cluster.connect((node.index(), node.boot())), written).boxed_local()
            }
            Kind::Backup => back_up(self.cluster.clone()).boxed_local(),
        };
        let is_switching =
            config.strong.is_some() && nodes.views().any(|(_, view)| view.layouts.usable_strong_prefixes().is_empty());
        self.jobs.insert(kind, Job { future, must_succeed: config.is_fault_free() && !is_switching });
        true
    }

    fn draw_kind(&mut self, config: &RunConfig, client: usize) -> Option<Kind> {
        if client < config.clients {
            return if self.random.chance(config.listings) { Some(Kind::Listing) } else { None };
        }
        if self.random.chance(BACKUPS) {
            Some(Kind::Backup)
        } else if self.random.chance(STRONG_LISTINGS) {
            Some(Kind::StrongListing)
        } else if self.random.chance(TRANSACTIONS) {
            Some(Kind::Transaction)
        } else {
            None
        }
    }

    fn listing(
        &mut self,
        config: &RunConfig,
        node: &SimNode,
        prefixes: &[&'static str],
        bounds: &[&'static str],
    ) -> JobFuture {
        let prefix = self.cluster.pick(prefixes);
        let bound = || if self.cluster.chance(BOUNDS) { self.cluster.pick(bounds).into() } else { Bytes::new() };
        let mut query = KeyQuery { prefix: prefix.into(), from: bound(), end: bound(), ..KeyQuery::default() };
        query.direction = self.cluster.pick(&[Direction::Ascending, Direction::Descending]);
        if self.random.chance(QUERIES)
            && let Some(value) = self.random.pick(&self.recent_values)
        {
            query.filter = Some(Filter { value: Some(value.clone()), conditions: Vec::new() }.into());
        }
        let replicas = config.replicas.min(config.nodes);
        let options = Options { overlap: Overlap::Unknown, ..draw_options(config, replicas, &mut self.random) };
        // The quorum is either the client's choice or the node's default.
        let mode = ListingMode::of_quorum(self.cluster.pick(&[Some(options.r), None]));
        let mut reads = 0;
        let mut zone = None;
        if options.sloppiness == Sloppiness::Strict {
            reads = size(config, replicas, options.r);
            zone = zone_of(options.r, node.view().and_then(|view| view.zone().parse().ok()));
        }
        let may_omit_strong_keys = mode == ListingMode::BestEffort || query.filter.is_some();
        let guarantee = Guarantee::Listing { reads, zone, may_omit_strong_keys };
        let node = self.cluster.connect((node.index(), node.boot()));
        Box::pin(async move {
            let begun = node.cluster().now();
            let values = list_all(&node, &query, mode, options).await?;
            node.cluster().count("listing: completed");
            if query.direction == Direction::Descending && values.len() > 1 {
                node.cluster().count("listing: reversed");
            }
            if node.has_partition_key(&query.prefix) && !values.is_empty() {
                node.cluster().count("listing: within a partition key");
            }
            if query.filter.is_some() && !values.is_empty() {
                node.cluster().count("listing: query matched");
            }
            Ok(Observation { query, values, guarantee, begun })
        })
    }

    /// Ends a call. It has no outcome if it is a sleep, or if its process has exited.
    pub(crate) fn end_call(&self, call: u64, outcome: Option<Outcome>) {
        self.cluster.mailbox().deliver(call, outcome.unwrap_or(Outcome::Failed(Failure::NotReady)));
    }

    /// Runs all jobs until they wait or end. Returns the results of those that have succeeded.
    pub(crate) fn poll(&mut self, cx: &mut Context, nodes: &Nodes, avoided: &[usize]) -> Vec<Observation> {
        self.cluster.update(cx, nodes, avoided);
        let mut observations = Vec::new();
        for (kind, mut job) in std::mem::take(&mut self.jobs) {
            match job.future.as_mut().now_or_never() {
                None => {
                    self.jobs.insert(kind, job);
                }
                Some(Ok(observation)) => {
                    if !observation.values.is_empty() {
                        let siblings = observation.values.values().flatten();
                        self.recent_values = siblings.map(|sibling| sibling.content.value.clone()).collect();
                    }
                    observations.push(observation);
                }
                Some(Err(JobError::Violation(violation))) => cx.report([violation]),
                Some(Err(JobError::Failed(failure))) if job.must_succeed => {
                    cx.report(check_available(&Outcome::Failed(failure)))
                }
                Some(Err(_)) if kind == Kind::Backup => cx.count("snapshot: failed"),
                Some(Err(_)) => cx.count("listing: failed"),
            }
        }
        self.scripts.retain_mut(|script| poll_until_idle(script.as_mut()).is_pending());
        observations.extend(self.cluster.take_pages());
        cx.counters().merge(&self.cluster.take_counters());
        observations
    }

    /// Passes the layouts that jobs have proposed to their nodes.
    pub(crate) fn send_proposals(&self, cx: &mut Context, nodes: &Nodes) {
        for (call, Proposal { process, expected, layout }) in self.cluster.proposals().take_unsent() {
            if self.cluster.is_running(process) {
                cx.count(PROPOSALS);
                nodes[process.0]
                    .send_control(cx, ControlInput::Apply { request: FIRST_REQUEST + call, expected, layout });
            }
        }
    }

    pub(crate) fn end_proposal(&mut self, call: u64, result: Result<(), ApplyError>) {
        self.cluster.proposals().deliver(call, result);
    }

    /// Returns the new requests to running processes, and schedules the end of all other new calls.
    pub(crate) fn take_requests(&self, cx: &mut Context) -> Vec<BulkRequest> {
        let mut requests = Vec::new();
        for (call, sent) in self.cluster.mailbox().take_unsent() {
            match sent {
                Call::Request(process @ (node, _), sent) if self.cluster.is_running(process) => {
                    requests.push(BulkRequest::new(FIRST_REQUEST + call, node, sent));
                }
                Call::Request(..) => cx.after(Duration::ZERO, Event::BulkRead { call }),
                Call::Sleep(duration) => cx.after(duration, Event::BulkRead { call }),
            }
        }
        requests
    }
}

impl BulkRequest {
    fn new(id: u64, node: usize, mut sent: ClientRequest) -> BulkRequest {
        BulkRequest { id, node, timeout_ms: *sent.timeout_ms_mut(), input: Input::of_client(id, sent) }
    }
}

/// Returns the read-only transactions that the history of the strong `keys` must be able to include.
pub(crate) fn strong_reads(
    config: &RunConfig,
    observation: &Observation,
    keys: Range<usize>,
    ended: Time,
) -> Vec<ObservedTransaction> {
    let transaction =
        |reads| ObservedTransaction { start: observation.begun, end: Some(ended), reads, writes: Vec::new() };
    let mut transactions = Vec::new();
    let mut snapshot = Vec::new();
    for index in keys {
        let key = strong_key(config, index);
        if !is_in_range(&observation.query, &key) {
            continue;
        }
        let content =
            observation.values.get(&key).and_then(|siblings| siblings.first()).map(|sibling| &sibling.content);
        let read = (index, content.map(|content| value_in(&content.value)));
        let expires = content.is_some_and(|content| content.expires_at.is_some());
        match &observation.guarantee {
            Guarantee::Listing { may_omit_strong_keys: true, .. } if content.is_none() => {}
            Guarantee::Listing { .. } => transactions.push(transaction(vec![read])),
            Guarantee::Transaction { written: Some(written) } if *written == key => {}
            Guarantee::Snapshot if content.is_none() && observation.query.filter.is_some() => {}
            Guarantee::Snapshot if expires => transactions.push(transaction(vec![read])),
            Guarantee::Transaction { .. } | Guarantee::Snapshot => snapshot.push(read),
        }
    }
    if !snapshot.is_empty() {
        transactions.push(transaction(snapshot));
    }
    transactions
}
