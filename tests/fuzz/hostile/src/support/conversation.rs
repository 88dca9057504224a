//! Runs raw client bytes through the HTTP server, without sockets or a cluster.

#[path = "../../../../integration/support/fake_core.rs"]
mod fake_core;

use dunlin_api::ClusterStatus;
use dunlin_core::replication::Command;
use dunlin_host::process::wall_clock::WallClock;
use dunlin_http::{HttpLimits, HttpState, serve_stream};
use dunlin_model::base::WallTime;
use dunlin_model::policy::Policies;
use dunlin_runtime::handle::CoreHandle;
use dunlin_service::auth::{AnonymousAccess, Authenticator};
use dunlin_store::KeyQuery;
use fake_core::{FakeCore, fake_view, http_state};
use std::mem::take;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Runtime;
use tokio::sync::{Notify, mpsc, watch};

/// Larger than any input, so that the client never blocks on a write.
const BUFFER_BYTES: usize = 8 << 20;

/// There is no real I/O, so a connection that lasts this long has hung.
const TIMEOUT: Duration = Duration::from_secs(20);

const FIXED_CLOCK: WallClock = || WallTime(1_000_000_000_000);

thread_local! {
    static NODE: Node = Node::new();
}

/// The effects of one connection.
#[derive(Debug)]
pub(crate) struct Transcript {
    /// All bytes that the server sent.
    pub(crate) bytes: Vec<u8>,
    /// The commands that reached the core, in order.
    pub(crate) commands: Vec<Command>,
    /// The queries of the listings that reached the core, in order.
    pub(crate) listings: Vec<KeyQuery>,
}

/// Connects to an empty node, sends `bytes`, waits until the server is idle, and closes the connection.
pub(crate) fn converse(bytes: &[u8]) -> Transcript {
    NODE.with(|node| *node.core() = FakeCore::default());
    converse_again(bytes)
}

/// Like [`converse`], but the node keeps the keys of earlier connections.
pub(crate) fn converse_again(bytes: &[u8]) -> Transcript {
    NODE.with(|node| node.converse(bytes))
}

struct Node {
    runtime: Runtime,
    state: Arc<HttpState>,
    core: Arc<Mutex<FakeCore>>,
    /// Notified when the runtime has no runnable task.
    idle: Arc<Notify>,
    _status: watch::Sender<Arc<ClusterStatus>>,
}

impl Node {
    fn new() -> Node {
        let idle = Arc::new(Notify::new());
        let parked = Arc::clone(&idle);
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder
            .enable_time()
            .max_blocking_threads(1)
            .on_thread_park(move || parked.notify_waiters())
            .build()
            .unwrap();
        let (commands, requests) = mpsc::channel(64);
        let status = ClusterStatus { replicas: 3, ready: true, ..ClusterStatus::default() };
        let (status, watched) = watch::channel(Arc::new(status));
        let core = Arc::default();
        runtime.spawn(FakeCore::run(Arc::clone(&core), requests, FIXED_CLOCK));
        let open = Authenticator::new(&Policies::default(), AnonymousAccess::Allowed, None);
        let state = http_state(
            CoreHandle::new(commands, watched, fake_view()),
            open.into(),
            HttpLimits::default(),
            FIXED_CLOCK,
        );
        Node { runtime, state: state.into(), core, idle, _status: status }
    }

    fn core(&self) -> MutexGuard<'_, FakeCore> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until the server has no more work. A listing evaluates its filter on the blocking thread, between its
    /// requests to the core, and the runtime is idle meanwhile.
    async fn settle(&self) {
        let count = |core: &FakeCore| core.commands.len() + core.listings.len();
        self.idle.notified().await;
        loop {
            let before = count(&self.core());
            // The only blocking thread runs its tasks in order.
            tokio::task::spawn_blocking(|| ()).await.unwrap();
            self.idle.notified().await;
            if count(&self.core()) == before {
                return;
            }
        }
    }

    fn converse(&self, bytes: &[u8]) -> Transcript {
        let (client, server) = tokio::io::duplex(BUFFER_BYTES);
        let (mut reader, mut writer) = tokio::io::split(client);
        let mut received = Vec::new();
        let sending = async {
            // These fail only if the server has closed the connection, which is allowed.
            let _ = writer.write_all(bytes).await;
            self.settle().await;
            let _ = writer.shutdown().await;
        };
        let served =
            async { tokio::join!(sending, reader.read_to_end(&mut received), serve_stream(server, &self.state)) };
        let ended = self.runtime.block_on(async { tokio::time::timeout(TIMEOUT, served).await });
        assert!(ended.is_ok(), "the connection hung");
        let core = &mut *self.core();
        Transcript { bytes: received, commands: take(&mut core.commands), listings: take(&mut core.listings) }
    }
}
