//! An in-memory replacement for a node's core, for tests of the HTTP API. The `hostile` crate includes this file too.

use dunlin_core::control::{LiveLayouts, View};
use dunlin_core::replication::{
    ClientRequest, Command, NewContent, Operation, Options, Outcome, ReadResult, WriteResult,
};
use dunlin_host::process::wall_clock::WallClock;
use dunlin_http::{HttpLimits, HttpState};
use dunlin_model::base::{ClusterId, HybridTime, Key, NodeId, WallTime};
use dunlin_model::causal::{Actor, Content, Dot, DotSet, Filled, TokenSecret};
use dunlin_model::ring::{Layout, LayoutNode, Partitioning};
use dunlin_runtime::cluster::clock::ClusterClock;
use dunlin_runtime::handle::{CoreHandle, CoreRequest};
use dunlin_runtime::telemetry::metrics::Metrics;
use dunlin_service::auth::{Authenticator, TokenSecrets};
use dunlin_service::kv::{KeyValueService, ServiceConfig};
use dunlin_store::{KeyCopy, KeyPage, KeyQuery, PageEnd};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::{mpsc, oneshot};

/// A single replica of all keys, without partitions, quorums or disks.
#[derive(Default)]
pub(crate) struct FakeCore {
    pub(crate) objects: BTreeMap<Key, Filled>,
    /// Outcomes to return for the next key commands, instead of executing them.
    pub(crate) forced: VecDeque<Outcome>,
    /// Outcomes to return for the next listing requests.
    pub(crate) forced_listings: VecDeque<Outcome>,
    /// The key commands received so far.
    pub(crate) commands: Vec<Command>,
    /// The queries of the listing requests received so far.
    pub(crate) listings: Vec<KeyQuery>,
    /// While this is `Some`, listing requests are parked here without a response.
    pub(crate) pending: Option<Vec<oneshot::Sender<Outcome>>>,
    /// The copies on every page.
    pub(crate) copies: Vec<KeyCopy>,
    writes: u64,
}

/// Returns the view of the first of three nodes.
pub(crate) fn fake_view() -> View {
    let nodes = (1..=3).map(LayoutNode::numbered).collect();
    let layout = Layout::first(ClusterId(0xc1), Partitioning::default(), 3, nodes).unwrap();
    View::new(NodeId(1), &LiveLayouts::single(layout.into()).into())
}

/// Returns the state of a node named `n1` that signs tokens with the secret `[1; 32]`. It also accepts the
/// short host names that raw requests use.
pub(crate) fn http_state(
    core: CoreHandle,
    authenticator: Arc<Authenticator>,
    limits: HttpLimits,
    wall_clock: WallClock,
) -> HttpState {
    let service = KeyValueService::new(ServiceConfig {
        usage: None,
        core,
        secrets: TokenSecrets::new(TokenSecret::new([1; 32]), Some(TokenSecret::new([2; 32]))),
        authenticator,
        defaults: Options::default(),
        metrics: Arc::new(Metrics::new()),
        clock: ClusterClock::new(wall_clock),
        max_value_bytes: limits.max_value_bytes,
        max_listings: limits.max_listings,
    });
    let mut state = HttpState::new("n1".into(), ClusterId(0xc1), service, limits);
    state.allowed_hosts.extend(["a", "n", "x"].iter().filter_map(|name| name.parse().ok()));
    state
}

impl FakeCore {
    /// Responds to requests until the channel closes.
    pub(crate) async fn run(core: Arc<Mutex<FakeCore>>, mut requests: mpsc::Receiver<CoreRequest>, clock: WallClock) {
        while let Some((request, reply, ..)) = requests.recv().await {
            let mut core = core.lock().unwrap_or_else(PoisonError::into_inner);
            let outcome = match request {
                ClientRequest::Command(command) => {
                    let command = command.into_command();
                    core.commands.push(command.clone());
                    core.forced.pop_front().unwrap_or_else(|| core.execute(command, clock()))
                }
                ClientRequest::Strong(_) | ClientRequest::Changes(_) => {
                    Outcome::Failed(dunlin_core::replication::Failure::NotReady)
                }
                ClientRequest::List(command) => {
                    core.listings.push(command.query.clone());
                    if let Some(pending) = &mut core.pending {
                        pending.push(reply);
                        continue;
                    }
                    core.forced_listings
                        .pop_front()
                        .unwrap_or_else(|| Outcome::Listed(Box::new(core.page(&command.query))))
                }
            };
            // The receiver is gone if the client has disconnected.
            let _ = reply.send(outcome);
        }
    }

    fn execute(&mut self, Command { key, operation, .. }: Command, now: WallTime) -> Outcome {
        let state = self.objects.entry(key.clone()).or_default();
        let (content, seen, condition) = match operation {
            Operation::Get => {
                return Outcome::Read(ReadResult { state: state.clone(), responses: 2, replicas: 3, hinted: 0 });
            }
            Operation::Patch(patch, condition) => {
                let content = match patch.apply(&key, state.versions.last().map(|version| &*version.content)) {
                    Ok(content) => Some(content),
                    Err(error) => return Outcome::Failed(error.into()),
                };
                let command = |operation| Command { key: key.clone(), operation, options: Default::default() };
                return match self.execute(command(Operation::Write { content, seen: None, condition }), now) {
                    Outcome::Written(_) => self.execute(command(Operation::Get), now),
                    refused => refused,
                };
            }
            Operation::Write { condition, .. } if !condition.holds(state, now) => {
                return Outcome::PreconditionFailed { live_hash: state.live_hash() };
            }
            Operation::Write { content, seen, condition } => (content, seen, condition),
            Operation::Counter(_) | Operation::Increment { .. } | Operation::Touch(_) => {
                panic!("tests of increments and touches need a real core")
            }
        };
        self.writes += 1;
        let dot = Dot { actor: Actor(1), counter: self.writes };
        let written_at = HybridTime::from_wall(WallTime(1_000_000_000_000 + self.writes * 1000));
        let created = state.versions.is_empty();
        let expires_at = content.as_ref().and_then(|content| content.expiry.time(now, None));
        let live = if content.is_some() { DotSet::from(dot) } else { DotSet::EMPTY };
        let mode = condition.write_mode(seen.as_ref(), state);
        let content = content.map(|NewContent { value, content_type, metadata, .. }| {
            Arc::new(Content { value, content_type, metadata, written_at, expires_at, mode, chunks: None })
        });
        let mut context = seen.unwrap_or_else(|| state.context.clone());
        *state = std::mem::take(state).update(&context, dot, content);
        context.insert(dot);
        Outcome::Written(WriteResult {
            created,
            context,
            live,
            acks: 2,
            replicas: 3,
            hinted: 1,
            written_at,
            expires_at,
        })
    }

    /// Includes deleted keys, as a stale replica would.
    fn page(&self, KeyQuery { prefix, from, limit, .. }: &KeyQuery) -> KeyPage {
        let in_range = |key: &&Key| key.as_bytes().starts_with(prefix) && key.as_bytes() >= from.as_ref();
        let keys: Vec<Key> = self.objects.keys().filter(in_range).take(*limit).cloned().collect();
        let reach = match keys.last() {
            Some(last) if keys.len() == *limit => PageEnd::at(last.as_bytes()),
            _ => PageEnd::End,
        };
        KeyPage { keys, reach, copies: self.copies.clone(), ..KeyPage::default() }
    }
}
