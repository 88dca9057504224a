//! A server with a fake core, and a client for it.

use crate::support::fake_core::{FakeCore, fake_view, http_state};
use crate::support::process::runtime;
use dunlin_api::{
    BootstrapStatus, ClusterStatus, HintStatus, MemberAddresses, MemberState, MemberStatus, NodeStatus, PartitionRow,
    PartitionStatus, TransferStatus,
};
use dunlin_client::{Client, Method, Request, Response};
use dunlin_core::replication::{Command, Outcome};
use dunlin_host::process::wall_clock::system_wall_clock;
use dunlin_http::{BodyBudget, HttpLimits, HttpState, serve};
use dunlin_model::base::NodeId;
use dunlin_model::causal::Actor;
use dunlin_model::policy::Policies;
use dunlin_runtime::handle::{CoreHandle, CoreRequest, REQUEST_QUEUE_CAPACITY};
use dunlin_service::auth::{AnonymousAccess, Authenticator};
use hyper::header::HeaderName;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot, watch};

pub(crate) const VALUE_LIMIT: usize = 3 << 20;
pub(crate) const ENVELOPE: &str = "application/vnd.dunlin.siblings+json";

/// A running server with handles to its client, core and state.
pub(crate) struct Api {
    pub(crate) client: Client,
    pub(crate) address: std::net::SocketAddr,
    pub(crate) core: Arc<Mutex<FakeCore>>,
    pub(crate) status: watch::Sender<Arc<ClusterStatus>>,
    pub(crate) state: Arc<HttpState>,
}

impl Api {
    pub(crate) async fn send(&self, request: Request) -> Response {
        crate::support::declared::send(&self.client, request).await
    }

    pub(crate) async fn get(&self, path: &str) -> Response {
        self.send(Request::raw(Method::GET, path)).await
    }

    pub(crate) async fn put(&self, path: &str, value: &str) -> Response {
        self.send(Request::raw(Method::PUT, path).body(value.to_owned())).await
    }

    /// Writes `values` concurrently, by giving every write the same context.
    pub(crate) async fn make_siblings(&self, path: &str, values: &[&str]) {
        let context = self.get(path).await.context().unwrap().to_owned();
        for value in values {
            let request = Request::raw(Method::PUT, path).body((*value).to_owned()).context(&context);
            assert!(self.send(request).await.status.is_success());
        }
    }

    pub(crate) fn force(&self, outcome: Outcome) {
        self.core.lock().unwrap().forced.push_back(outcome);
    }

    pub(crate) fn last_command(&self) -> Command {
        self.core.lock().unwrap().commands.last().cloned().unwrap()
    }

    pub(crate) fn commands(&self) -> usize {
        self.core.lock().unwrap().commands.len()
    }

    /// Sends raw bytes and reads until the server closes the connection.
    pub(crate) async fn raw(&self, bytes: impl AsRef<[u8]>) -> String {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        stream.write_all(bytes.as_ref()).await.unwrap();
        let mut response = Vec::new();
        stream.read_to_end(&mut response).await.unwrap();
        String::from_utf8_lossy(&response).into_owned()
    }
}

pub(crate) fn status() -> ClusterStatus {
    let member = |id: u64, state| MemberStatus {
        cluster_versions: None,
        name: format!("n{id}"),
        id: NodeId(id),
        state,
        incarnation: 3,
        addresses: MemberAddresses { peer: "a:1".into(), membership: "a:2".into(), http: "a:3".into() },
        zone: "z".into(),
        capacity: 1,
        version: "0.1.0".into(),
        clock_skew_ms: Some(0),
    };
    let rows = (0..4u64).map(|first| {
        let order: Vec<NodeId> = (0..4).map(|i| NodeId((first + i) % 4 + 1)).collect();
        PartitionRow { primaries: order[..3].to_vec(), fallbacks: order[3..].to_vec(), group: None }
    });
    ClusterStatus {
        cluster_version: 3,
        stored_bytes: Default::default(),
        directory_bytes: Default::default(),
        unavailable: Vec::new(),
        outliers: Default::default(),
        layout_nodes: 1,
        last_backups: Vec::new(),
        busiest_callers: Vec::new(),
        encrypted: false,
        unfinished_restores: Vec::new(),
        certificate_problems: Vec::new(),
        layout_blocked: None,
        setting_differences: Vec::new(),
        limited_quorums: Vec::new(),
        full_nodes: Default::default(),
        slow_nodes: Vec::new(),
        removed_nodes: Vec::new(),
        transfers_paused: false,
        cluster_id: String::new(),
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
        hints: vec![HintStatus::new(NodeId(3), 5, 500)],
        partitions_bootstrapping: vec![2],
        bootstrap: Some(BootstrapStatus { percent: 40, keys_total: 9, seconds_left: Some(12), ..Default::default() }),
        transfers: vec![TransferStatus { owner: "n2".into(), copies: 3, bytes: 70, ..TransferStatus::default() }],
        transfer_idle_seconds: 4,
        missing_votes: 0,
        memory: None,
        disk_stalled: false,
        local_quorum_default: false,
        ready: true,
        reasons: Vec::new(),
        rows: Arc::new(rows.collect()),
        local_partitions: Arc::new(vec![PartitionStatus {
            partition: 3,
            clock: 0x0a,
            complete: true,
            keys: 9,
            ..PartitionStatus::default()
        }]),
        actors: Arc::new(BTreeMap::from([(Actor(1), "n1".to_owned())])),
    }
}

pub(crate) async fn start(
    limits: HttpLimits,
    bodies: usize,
    is_running: bool,
) -> (Api, oneshot::Sender<()>, tokio::task::JoinHandle<()>) {
    let (commands, requests) = mpsc::channel::<CoreRequest>(if is_running { REQUEST_QUEUE_CAPACITY } else { 1 });
    let (status, watched) = watch::channel(Arc::new(status()));
    let core = Arc::new(Mutex::new(FakeCore::default()));
    let running = FakeCore::run(Arc::clone(&core), requests, system_wall_clock);
    tokio::spawn(async move {
        if !is_running {
            // Keeps the queue open without ever receiving from it.
            std::future::pending::<()>().await;
        }
        running.await;
    });
    let open = Authenticator::new(&Policies::default(), AnonymousAccess::Allowed, None);
    let mut state = http_state(CoreHandle::new(commands, watched, fake_view()), open.into(), limits, system_wall_clock);
    state.bodies = BodyBudget::new(bodies);
    let state = Arc::new(state);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (stop, stopped) = oneshot::channel::<()>();
    let served = tokio::spawn(serve(listener, Arc::clone(&state), Vec::new(), Box::pin(async { drop(stopped.await) })));
    let client = Client::new([format!("http://{address}")]).unwrap();
    (Api { client, address, core, status, state }, stop, served)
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

pub(crate) fn problem(status: u16, code: &str) -> (u16, String) {
    (status, code.to_owned())
}
