//! A node's HTTP API without sockets and without a cluster: a client's bytes go in, the answers come out.

use super::messages::dot;
use dunlin::base::{HybridTime, Key, WallTime};
use dunlin::causal::{Content, DotSet, Filled, TokenSecret};
use dunlin::replication::{Command, NewContent, Operation, Options, Outcome, ReadResult, WriteResult};
use dunlin::runtime::http::{
    ClientRequest, CoreHandle, CoreRequest, Drain, HttpAccess, HttpLimits, HttpState, TokenSecrets, serve_stream,
};
use dunlin::runtime::telemetry::metrics::Metrics;
use dunlin::runtime::telemetry::status::ClusterStatus;
use dunlin::store::{KeyPage, KeyQuery, PageEnd};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Runtime;
use tokio::sync::{Notify, mpsc, watch};

/// What a client may send before any of it is read: all of any input, so that it never waits.
const BUFFER_BYTES: usize = 8 << 20;

/// Nothing here waits for anything but the other side. Whoever takes so long hangs.
const PATIENCE: Duration = Duration::from_secs(20);

/// The time of day, whenever it is.
const NOW: WallTime = WallTime(1_000_000_000_000);

thread_local! {
    static NODE: Node = Node::new();
}

/// What came of a client's bytes.
#[derive(Debug)]
pub(crate) struct Answered {
    /// All that was sent back until the connection was closed.
    pub(crate) bytes: Vec<u8>,
    /// The keys that the core was asked for, in their order.
    pub(crate) keys: Vec<Key>,
}

/// One connection to a node that holds nothing: the client sends these bytes, waits until nothing more happens, and closes.
pub(crate) fn converse(bytes: &[u8]) -> Answered {
    NODE.with(|node| node.converse(bytes))
}

struct Node {
    runtime: Runtime,
    state: HttpState,
    core: Arc<Mutex<Core>>,
    /// Tells that every task waits.
    quiet: Arc<Notify>,
    _status: watch::Sender<Arc<ClusterStatus>>,
}

impl Node {
    fn new() -> Node {
        let quiet = Arc::new(Notify::new());
        let parked = Arc::clone(&quiet);
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_time().on_thread_park(move || parked.notify_waiters()).build().unwrap();
        let (commands, requests) = mpsc::channel(64);
        let status = ClusterStatus { replicas: 3, ready: true, ..ClusterStatus::default() };
        let (status, watched) = watch::channel(Arc::new(status));
        let core = Arc::new(Mutex::new(Core::default()));
        runtime.spawn(answer(requests, Arc::clone(&core)));
        Node { runtime, state: state(CoreHandle::new(commands, watched)), core, quiet, _status: status }
    }

    fn core(&self) -> MutexGuard<'_, Core> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn converse(&self, bytes: &[u8]) -> Answered {
        *self.core() = Core::default();
        let (client, server) = tokio::io::duplex(BUFFER_BYTES);
        let (mut reader, mut writer) = tokio::io::split(client);
        let mut answer = Vec::new();
        let sending = async {
            // Both fail only if the node has closed the connection, as it may.
            let _ = writer.write_all(bytes).await;
            self.quiet.notified().await;
            let _ = writer.shutdown().await;
        };
        let served =
            async { tokio::join!(sending, reader.read_to_end(&mut answer), serve_stream(server, &self.state)) };
        let ended = self.runtime.block_on(async { tokio::time::timeout(PATIENCE, served).await });
        assert!(ended.is_ok(), "the connection hangs");
        Answered { bytes: answer, keys: std::mem::take(&mut self.core().keys) }
    }
}

fn state(core: CoreHandle) -> HttpState {
    let limits = HttpLimits::default();
    HttpState {
        name: "n1".into(),
        core,
        secrets: TokenSecrets::new(TokenSecret::new([1; 32]), None),
        layouts: None,
        defaults: Options::default(),
        bodies: limits.bodies(),
        listings: limits.listings(),
        limits,
        metrics: Arc::new(Metrics::new()),
        access: HttpAccess::default(),
        wall_clock: || NOW,
        drain: Drain::default(),
    }
}

async fn answer(mut requests: mpsc::Receiver<CoreRequest>, core: Arc<Mutex<Core>>) {
    while let Some((asked, answer)) = requests.recv().await {
        let outcome = core.lock().unwrap_or_else(PoisonError::into_inner).answer(asked);
        // Nobody waits any more if the connection was closed.
        let _ = answer.send(outcome);
    }
}

/// One replica of everything, without partitions, quorums and disks.
#[derive(Default)]
struct Core {
    objects: BTreeMap<Key, Filled>,
    written: u64,
    keys: Vec<Key>,
}

impl Core {
    fn answer(&mut self, asked: ClientRequest) -> Outcome {
        match asked {
            ClientRequest::Command(command) => self.carry_out(command),
            ClientRequest::List(command) => Outcome::Listed(self.page(&command.query)),
        }
    }

    fn carry_out(&mut self, Command { key, operation, .. }: Command) -> Outcome {
        self.keys.push(key.clone());
        let state = self.objects.entry(key).or_default();
        let (content, seen) = match operation {
            Operation::Get => {
                return Outcome::Read(ReadResult { state: state.clone(), responses: 2, replicas: 3, hinted: 0 });
            }
            Operation::Write { condition, .. } if !condition.holds(state, NOW) => {
                return Outcome::PreconditionFailed { live_hash: state.live_hash() };
            }
            Operation::Write { content, seen, .. } => (content, seen),
        };
        self.written += 1;
        let (dot, written_at) = (dot(1, self.written), HybridTime::from_wall(NOW));
        let created = state.versions.is_empty();
        let expires_at = content.as_ref().and_then(|content| content.ttl_ms).map(|ttl_ms| WallTime(NOW.0 + ttl_ms));
        let live = if content.is_some() { DotSet::from(dot) } else { DotSet::EMPTY };
        let content = content.map(|NewContent { value, content_type, metadata, .. }| {
            Arc::new(Content { value, content_type, metadata, written_at, expires_at })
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
            hinted: 0,
            written_at,
            expires_at,
        })
    }

    fn page(&self, KeyQuery { prefix, from, limit }: &KeyQuery) -> KeyPage {
        let asked = |key: &&Key| key.as_bytes().starts_with(prefix) && key.as_bytes() >= from.as_ref();
        let keys: Vec<Key> = self.objects.keys().filter(asked).take(*limit).cloned().collect();
        let reach = match keys.last() {
            Some(last) if keys.len() == *limit => PageEnd::Through(last.clone()),
            _ => PageEnd::End,
        };
        KeyPage { keys, reach }
    }
}
