//! A node whose core is a few lines, and its client.

use dunlin::base::{HybridTime, Key, NodeId, WallTime};
use dunlin::causal::{Actor, Content, Dot, DotSet, Filled, TokenSecret};
use dunlin::client::{Client, Method, Request, Response};
use dunlin::replication::{
    Command, Condition, ListCommand, NewContent, Operation, Options, Outcome, ReadResult, WriteResult,
};
use dunlin::runtime::http::{
    BodyBudget, ClientRequest, CoreHandle, CoreRequest, Drain, HttpAccess, HttpLimits, HttpState, TokenSecrets, serve,
    system_wall_clock,
};
use dunlin::runtime::telemetry::metrics::Metrics;
use dunlin::runtime::telemetry::status::{
    ClusterStatus, HintStatus, MemberAddresses, MemberState, MemberStatus, NodeStatus, PartitionRow, PartitionStatus,
    TransferStatus,
};
use dunlin::store::{KeyPage, KeyQuery, PageEnd};
use hyper::header::HeaderName;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot, watch};

pub(crate) const VALUE_LIMIT: usize = 3 << 20;
pub(crate) const ENVELOPE: &str = "application/vnd.dunlin.siblings+json";

/// Answers commands from a map; outcomes put into `forced` come first.
#[derive(Default)]
pub(crate) struct FakeCore {
    pub(crate) objects: BTreeMap<Key, Filled>,
    pub(crate) counter: u64,
    pub(crate) forced: VecDeque<Outcome>,
    pub(crate) asked: Vec<Command>,
    /// Listings that wait for their answer, where a test wants them to.
    pub(crate) held: Option<Vec<oneshot::Sender<Outcome>>>,
}

impl FakeCore {
    pub(crate) fn answer(&mut self, command: Command) -> Outcome {
        self.asked.push(command.clone());
        if let Some(outcome) = self.forced.pop_front() {
            return outcome;
        }
        let state = self.objects.entry(command.key).or_default();
        match command.operation {
            Operation::Get => Outcome::Read(ReadResult { state: state.clone(), responses: 2, replicas: 3, hinted: 0 }),
            Operation::Write { content, seen, condition } => {
                let holds = match condition {
                    Condition::Always => true,
                    Condition::LiveHashIn(hashes) => hashes.contains(&state.live_hash()),
                    Condition::LiveHashNotIn(hashes) => !hashes.contains(&state.live_hash()),
                    Condition::Exists => !state.versions.is_empty(),
                    Condition::Absent => state.versions.is_empty(),
                };
                if !holds {
                    return Outcome::PreconditionFailed { live_hash: state.live_hash() };
                }
                self.counter += 1;
                write(state, content, seen, self.counter)
            }
        }
    }
}

impl FakeCore {
    /// Every key it knows, deleted ones, too: which of them are there is for reads to say.
    pub(crate) fn list(&mut self, command: &ListCommand) -> Outcome {
        if let Some(outcome) = self.forced.pop_front() {
            return outcome;
        }
        let KeyQuery { prefix, from, limit } = &command.query;
        let asked_for = |key: &&Key| key.as_bytes().starts_with(prefix) && key.as_bytes() >= from.as_ref();
        let keys: Vec<Key> = self.objects.keys().filter(asked_for).take(*limit).cloned().collect();
        let reach = match keys.last() {
            Some(last) if keys.len() == *limit => PageEnd::Through(last.clone()),
            _ => PageEnd::End,
        };
        Outcome::Listed(KeyPage { keys, reach })
    }
}

pub(crate) fn write(state: &mut Filled, content: Option<NewContent>, seen: Option<DotSet>, counter: u64) -> Outcome {
    let dot = Dot { actor: Actor(1), counter };
    let created = state.versions.is_empty();
    let mut context = seen.unwrap_or_else(|| state.context.clone());
    let written_at = HybridTime::from_wall(WallTime(1_000_000_000_000 + counter * 1000));
    let expires_at = content.as_ref().and_then(|c| c.ttl_ms).map(|ttl| WallTime(system_wall_clock().0 + ttl));
    let live = if content.is_some() { DotSet::from(dot) } else { DotSet::EMPTY };
    let content = content.map(|NewContent { value, content_type, metadata, .. }| Content {
        value,
        content_type,
        metadata,
        written_at,
        expires_at,
    });
    *state = state.clone().update(&context, dot, content.map(Arc::new));
    context.insert(dot);
    Outcome::Written(WriteResult { created, context, live, acks: 2, replicas: 3, hinted: 1, written_at, expires_at })
}

/// A served API.
pub(crate) struct Api {
    pub(crate) client: Client,
    pub(crate) address: std::net::SocketAddr,
    pub(crate) core: Arc<Mutex<FakeCore>>,
    pub(crate) status: watch::Sender<Arc<ClusterStatus>>,
    pub(crate) metrics: Arc<Metrics>,
}

impl Api {
    pub(crate) async fn ask(&self, request: Request) -> Response {
        crate::support::declared::send(&self.client, request).await
    }

    pub(crate) async fn get(&self, path: &str) -> Response {
        self.ask(Request::raw(Method::GET, path)).await
    }

    pub(crate) async fn put(&self, path: &str, value: &str) -> Response {
        self.ask(Request::raw(Method::PUT, path).body(value.to_owned())).await
    }

    /// Two writers who have not seen each other.
    pub(crate) async fn make_siblings(&self, path: &str, values: &[&str]) {
        let context = self.get(path).await.context().unwrap().to_owned();
        for value in values {
            let request = Request::raw(Method::PUT, path).body((*value).to_owned()).context(&context);
            assert!(self.ask(request).await.status.is_success());
        }
    }

    pub(crate) fn force(&self, outcome: Outcome) {
        self.core.lock().unwrap().forced.push_back(outcome);
    }

    pub(crate) fn last_command(&self) -> Command {
        self.core.lock().unwrap().asked.last().cloned().unwrap()
    }

    pub(crate) fn commands(&self) -> usize {
        self.core.lock().unwrap().asked.len()
    }

    /// Sends bytes as they are and reads until the node closes.
    pub(crate) async fn raw(&self, bytes: impl AsRef<[u8]>) -> String {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        stream.write_all(bytes.as_ref()).await.unwrap();
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await.unwrap();
        String::from_utf8_lossy(&answer).into_owned()
    }
}

pub(crate) fn status() -> ClusterStatus {
    let member = |id: u64, state| MemberStatus {
        name: format!("n{id}"),
        id: NodeId(id),
        state,
        incarnation: 3,
        addresses: MemberAddresses { peer: "a:1".into(), membership: "a:2".into(), http: "a:3".into() },
        zone: "z".into(),
        capacity: 1,
        version: "0.1.0".into(),
    };
    let rows = (0..4u64).map(|first| {
        let order: Vec<NodeId> = (0..4).map(|i| NodeId((first + i) % 4 + 1)).collect();
        PartitionRow { primaries: order[..3].to_vec(), fallbacks: order[3..].to_vec() }
    });
    ClusterStatus {
        node: NodeStatus { id: NodeId(1), name: "n1".into() },
        members: vec![
            member(1, MemberState::Alive),
            member(2, MemberState::Suspect),
            member(3, MemberState::Down),
            member(4, MemberState::Alive),
        ],
        layout_version: 7,
        live_layouts: 1,
        partitions: 4,
        replicas: 3,
        hints: vec![HintStatus { target: NodeId(3), count: 5, bytes: 500 }],
        partitions_filling: vec![2],
        transfers: vec![TransferStatus { owner: "n2".into(), copies: 3, bytes: 70, ..TransferStatus::default() }],
        transfer_idle_seconds: 4,
        ready: true,
        reasons: Vec::new(),
        rows: Arc::new(rows.collect()),
        holdings: Arc::new(vec![PartitionStatus {
            partition: 3,
            clock: 0x0a,
            complete: true,
            keys: 9,
            ..PartitionStatus::default()
        }]),
        actors: Arc::new(BTreeMap::from([(Actor(1), "n1".to_owned())])),
    }
}

pub(crate) fn secret(byte: u8) -> TokenSecret {
    TokenSecret::new([byte; 32])
}

pub(crate) async fn start(
    limits: HttpLimits,
    bodies: usize,
    answering: bool,
) -> (Api, oneshot::Sender<()>, tokio::task::JoinHandle<()>) {
    let (commands, mut requests) = mpsc::channel::<CoreRequest>(if answering { 64 } else { 1 });
    let (status, watched) = watch::channel(Arc::new(status()));
    let core = Arc::new(Mutex::new(FakeCore::default()));
    let (answering_core, metrics) = (core.clone(), Arc::new(Metrics::new()));
    tokio::spawn(async move {
        if !answering {
            // Takes nothing, and keeps the queue open.
            std::future::pending::<()>().await;
        }
        while let Some((asked, answer)) = requests.recv().await {
            let mut core = answering_core.lock().unwrap();
            let outcome = match asked {
                ClientRequest::Command(command) => core.answer(command),
                ClientRequest::List(command) => {
                    if let Some(held) = &mut core.held {
                        held.push(answer);
                        continue;
                    }
                    core.list(&command)
                }
            };
            let _ = answer.send(outcome);
        }
    });
    let state = Arc::new(HttpState {
        name: "n1".into(),
        core: CoreHandle::new(commands, watched),
        secrets: TokenSecrets::new(secret(1), Some(secret(2))),
        defaults: Options::default(),
        bodies: BodyBudget::new(bodies),
        listings: limits.listings(),
        limits,
        metrics: metrics.clone(),
        access: HttpAccess::default(),
        wall_clock: system_wall_clock,
        drain: Drain::default(),
        layouts: None,
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (stop, stopped) = oneshot::channel::<()>();
    let served = tokio::spawn(serve(listener, state, async { drop(stopped.await) }));
    let client = Client::new([format!("http://{address}")]).unwrap();
    (Api { client, address, core, status, metrics }, stop, served)
}

pub(crate) fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

pub(crate) fn with_limits(limits: HttpLimits, bodies: usize, test: impl AsyncFnOnce(Api)) {
    runtime().block_on(async {
        let (api, stop, served) = start(limits, bodies, true).await;
        test(api).await;
        drop(stop);
        served.await.unwrap();
    });
}

pub(crate) fn with_api(test: impl AsyncFnOnce(Api)) {
    with_limits(HttpLimits { max_value_bytes: VALUE_LIMIT, ..HttpLimits::default() }, VALUE_LIMIT, test);
}

pub(crate) fn header(name: &'static str) -> HeaderName {
    HeaderName::from_static(name)
}

pub(crate) fn told(answer: &Response) -> (u16, String) {
    (answer.status.as_u16(), answer.code().unwrap_or_default())
}

pub(crate) fn problem(status: u16, code: &str) -> (u16, String) {
    (status, code.to_owned())
}
