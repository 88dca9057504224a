//! A node as a process: everything opened in order, run, and closed in order.

use super::access::{AccessAdmin, Authenticator, NamespaceCompression};
use super::cluster::control_handle::{ControlInbox, control_channel};
use super::cluster::layout_service::LayoutService;
use super::cluster::snapshot::{ClusterSnapshot, Lifecycle};
use super::control::addresses::{last_addresses, persist_addresses};
use super::control::member_log::MemberLog;
use super::control::task::{ControlTask, LEAVE_GRACE, entropy};
use super::data_dir::identity::NodeIdentity;
use super::data_dir::layouts::layouts_after_recovery;
use super::front_door::{gate, open_front_door};
use super::http::{
    self, Audit, CoreHandle, Drain, HttpAccess, HttpState, MAX_ASSIGNED_CONNECTIONS, TokenSecrets, WallClock,
};
use super::join::JoinServer;
use super::maintenance::unknown_files;
use super::process::SHUTDOWN_TIMEOUT;
pub use super::process::error::ServeError;
use super::process::open_files::OpenFiles;
use super::settings::Settings;
use super::shard::builder::{Drivers, Parts};
use super::shard::driver::DriverExit;
use super::shard::threads::{ShardThreads, ShardWork, Started};
use super::storage::disk::RealDisk;
use super::storage::encryption::{encryption, key_variable};
use super::telemetry::metrics::Metrics;
use super::tls::certificates::TlsFiles;
use super::tls::watcher::CertificateWatcher;
use super::transport::detector::{DetectorCertificates, DetectorEndpoint};
use super::transport::limits::max_frame_bytes;
use super::transport::{JOIN_PROTOCOL, Received, Transport, TransportConfig};
use crate::base::{ClusterId, NodeId};
use crate::causal::{Actor, TokenSecret};
use crate::membership::{Detector, Identity};
use crate::node::{Control, LayoutReplicator, LayoutTimings, PolicyReplicator, Sharding, View};
use crate::store::{self, CodecOptions, InitialState, OpenError, OpenOptions, OpenOutcome, Opened, Recovered};
use std::collections::BTreeMap;
use std::future::Future;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};

/// Runs a node until `shutdown`. Certificates are judged by the machine's time, whatever the clock says.
pub async fn run(settings: Settings, clock: WallClock, shutdown: impl Future<Output = ()>) -> Result<(), ServeError> {
    let open_files = OpenFiles::raise();
    open_files.report(settings.limits.max_connections as usize);
    let identity = NodeIdentity::load(&settings, clock())?;
    let epoch: u64 = rand::random();
    let certificates = CertificateWatcher::new([&settings.tls.ca, &settings.tls.certificate, &settings.tls.key]);
    let tls = load_tls(&settings, identity.node, identity.layout.cluster)?;
    let disk = open_disk(&settings)?;
    unknown_files::report(&disk);
    let (gate, admin) = gate(&settings, &identity);
    let Opened { log, reader, recovered } =
        open_store(&settings, &gate, Arc::clone(&disk), open_files, identity.layout.epoch)?;
    let sharding = Sharding::new(identity.layout.partitioning, settings.node.shards as usize);
    let (transport, received) = bind_transport(&settings, &identity, &tls, epoch, sharding)?;
    let (http, http_address) = listen(settings.node.http_address)?;

    let me = own_identity(&settings, &identity, recovered.actor, http_address)?;
    let (stay, staying) = watch::channel(Lifecycle::Running);
    let layouts = layouts_after_recovery(&settings.node.data_dir, &identity, &recovered)?;
    let keeper = LayoutReplicator::new(identity.node, LayoutTimings::default(), layouts, entropy());
    let view = Arc::new(View::initial(identity.node, &keeper).with_namespaces(&identity.policies));
    let (members_sender, members) = watch::channel(Arc::new(ClusterSnapshot::initial(Arc::clone(&view))));
    let transport = Arc::new(transport);
    let (control, inbox) = control_channel();
    let metrics = Arc::new(Metrics::new());
    let http_tls = open_front_door(&settings, &admin)?;
    let seat = Seat {
        clock,
        members: members_sender,
        links: transport.connected(),
        stay: staying,
        keeper,
        inbox,
        transport: Arc::clone(&transport),
        shards: sharding.shards(),
        gate: Arc::clone(&gate),
        metrics: Arc::clone(&metrics),
    };
    if let Some(desk) = JoinServer::open(&settings, (identity.node, identity.layout.cluster), members.clone())? {
        transport.set_join_handler(desk.handler());
    }
    let (thread, detector) = start_membership(&settings, &identity, &view, me, &tls, seat)?;
    let membership = MembershipThread { stay, thread };
    let endpoints = (Arc::clone(&transport), detector);
    tokio::spawn(renew_certificates(certificates, settings.clone(), tls, endpoints, Arc::clone(&metrics)));

    let drivers = Drivers::new(Parts {
        settings: &settings,
        clock,
        epoch,
        sharding,
        view,
        members: members.clone(),
        stay: membership.stay.subscribe(),
        control: control.clone(),
        transport,
        received,
        disk,
        log,
        reader,
        recovered,
        metrics: Arc::clone(&metrics),
    })?;
    let desk = Some(AccessAdmin::new(control.clone(), Arc::clone(&gate)));
    let access = HttpAccess { authenticator: gate, admin: desk, tls: http_tls, audit: Audit::default() };
    let desk = LayoutService::new(control, members, drivers.status.clone(), &settings);
    let state = Arc::new(http_state(&settings, clock, drivers.core.clone(), metrics, desk, access)?);
    tracing::info!(node = %identity.node, name = settings.node.name, http = %http_address, "serving");
    serve_until(shutdown, drivers, http, state, membership).await
}

/// The membership thread, and how to end it.
struct MembershipThread {
    stay: watch::Sender<Lifecycle>,
    thread: std::thread::JoinHandle<()>,
}

impl MembershipThread {
    /// Says goodbye to the other members unless it has, and waits for it off this thread.
    async fn end(self) -> Result<(), ServeError> {
        self.stay.send_replace(Lifecycle::Stopped);
        let joined = tokio::task::spawn_blocking(move || self.thread.join().is_ok()).await;
        match joined {
            Ok(true) => Ok(()),
            _ => Err(ServeError::Failed("the membership thread panicked".into())),
        }
    }
}

/// Clients first; then the goodbye to the other members, who ask for nothing new from then on; then the drivers, the one with
/// the log last: until they end, what others have asked for is answered.
async fn serve_until(
    shutdown: impl Future<Output = ()>,
    drivers: Drivers,
    http: TcpListener,
    state: Arc<HttpState>,
    membership: MembershipThread,
) -> Result<(), ServeError> {
    let Drivers { first, others, transport, .. } = drivers;
    let (dealers, dealt): (Vec<_>, Vec<_>) = others.iter().map(|_| mpsc::channel(MAX_ASSIGNED_CONNECTIONS)).unzip();
    let work = others.into_iter().zip(dealt).map(|(driver, dealt)| ShardWork { driver, dealt }).collect();
    let Started { threads, serving, mut failures } = ShardThreads::start(work, &state)?;
    let (stop, stopping) = tokio::sync::oneshot::channel::<()>();
    let mut stop = Some(stop);
    let mut served = tokio::spawn(async move {
        http::serve_shared(http, state, dealers, async move {
            // The sender's end is the signal.
            let _ = stopping.await;
        })
        .await;
        drop(serving);
    });
    let (stay, peers) = (membership.stay.clone(), Arc::clone(&transport));
    let mut driven = Box::pin(first.run(async move {
        let threads = threads.served().await;
        stay.send_replace(Lifecycle::Leaving);
        tokio::time::sleep(LEAVE_GRACE).await;
        // What comes from now on would find nobody: better it is not sent.
        peers.shutdown().await;
        threads.end().await;
    }));
    tokio::pin!(shutdown);
    let (ended, asked) = tokio::select! {
        ended = &mut driven => (ended, Asked::No),
        Some(ended) = failures.recv() => {
            // Whoever waits for the first shard is answered, and nothing more is taken.
            drop(driven);
            transport.shutdown().await;
            (ended, Asked::No)
        }
        () = &mut shutdown => {
            drop(stop.take());
            (driven.await, Asked::Yes)
        }
    };
    drop(stop);
    // The answers just given are still to be written.
    if tokio::time::timeout(SHUTDOWN_TIMEOUT, &mut served).await.is_err() {
        served.abort();
    }
    let goodbye = membership.end().await;
    match (ended, asked) {
        (DriverExit::Clean, Asked::Yes) => goodbye,
        (DriverExit::Clean, Asked::No) => Err(ServeError::Failed("the HTTP task ended".into())),
        (DriverExit::Poisoned(why), _) => Err(ServeError::StorePoisoned(why)),
        (DriverExit::Halted(why), _) => Err(why),
        (DriverExit::Failed(why), _) => Err(ServeError::Failed(why)),
    }
}

/// Was the node asked to end?
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Asked {
    Yes,
    No,
}

fn load_tls(settings: &Settings, node: NodeId, ours: ClusterId) -> Result<TlsFiles, ServeError> {
    let (tls, name) = (&settings.tls, &settings.node.name);
    let files = TlsFiles::load(&tls.ca, &tls.certificate, &tls.key)
        .map_err(|error| ServeError::Refused(format!("[tls]: {error}")))?;
    let refused = |why: String| Err(ServeError::Refused(format!("tls.certificate: {why}")));
    let (named, cluster) = match (files.node(), files.cluster()) {
        (Ok(named), Ok(cluster)) => (named, cluster),
        (Err(error), _) | (_, Err(error)) => return refused(error.to_string()),
    };
    if cluster != ours {
        return refused(format!("it is a node's of cluster {cluster}, and the data directory is of cluster {ours}"));
    }
    if named != node {
        return refused(format!(
            "it is node {named}'s; node.name {name:?} is node {node} in the layout. A node that shall take its place joins \
             under a name of its own, with a ticket; then `dunlin cluster replace`"
        ));
    }
    if let Err(error) = files.check_signed() {
        let ca = tls.ca.display();
        return refused(format!(
            "{error} ({ca}); put back the files that `dunlin cluster init`, `dunlin certs issue` or joining made together"
        ));
    }
    Ok(files.with_banned(settings.cluster.banned.iter().copied()))
}

/// The data endpoint of a node that can let in others is open to those who ask for that.
fn for_data(settings: &Settings, tls: TlsFiles) -> TlsFiles {
    match settings.tls.authority_key {
        Some(_) => tls.allowing_anonymous(JOIN_PROTOCOL),
        None => tls,
    }
}

/// Both endpoints go by what the certificates' files say from now on. `tls` is what they said.
async fn renew_certificates(
    watch: CertificateWatcher,
    settings: Settings,
    tls: TlsFiles,
    (transport, detector): (Arc<Transport>, DetectorCertificates),
    metrics: Arc<Metrics>,
) {
    let observe = |[peer, authority]: [Option<i64>; 2]| {
        metrics.certificate("peer", peer);
        metrics.certificate("authority", authority);
    };
    observe(tls.expiries());
    let (Ok(node), Ok(cluster)) = (tls.node(), tls.cluster()) else { return };
    let renew = || {
        let tls = load_tls(&settings, node, cluster)?;
        let expiries = tls.expiries();
        let replaced = detector.replace(&tls).and_then(|()| transport.replace_tls(&for_data(&settings, tls)));
        replaced.map_err(|error| ServeError::Refused(error.to_string()))?;
        observe(expiries);
        Ok(())
    };
    watch.run(renew).await;
}

fn bind_transport(
    settings: &Settings,
    identity: &NodeIdentity,
    tls: &TlsFiles,
    epoch: u64,
    sharding: Sharding,
) -> Result<(Transport, Vec<mpsc::Receiver<Received>>), ServeError> {
    let max_value_bytes = usize::try_from(settings.limits.max_value_bytes.0).unwrap_or(usize::MAX);
    let config = TransportConfig {
        node: identity.node,
        cluster: identity.layout.cluster,
        address: settings.node.peer_address,
        tls: for_data(settings, tls.clone()),
        reset_key: identity.reset_key,
        connection_key: identity.connection_key,
        epoch,
        max_frame_bytes: max_frame_bytes(max_value_bytes),
    };
    let bound = Transport::bind_sharded(config, sharding);
    let bound = bound.map_err(|error| cannot_listen("peer_address", settings.node.peer_address, &error))?;
    // A peer may ask something before gossip has told where it is: the answer to a write would be lost, and that in doubt.
    for node in &identity.layout.nodes {
        bound.0.set_address(node.id, node.address.clone());
    }
    Ok(bound)
}

fn open_disk(settings: &Settings) -> Result<Arc<RealDisk>, ServeError> {
    let directory = &settings.node.data_dir;
    let disk = RealDisk::open(directory).map_err(|error| ServeError::from_store(directory, &error.into()))?;
    Ok(Arc::new(disk))
}

fn open_store(
    settings: &Settings,
    gate: &Arc<Authenticator>,
    disk: Arc<RealDisk>,
    open_files: OpenFiles,
    epoch: u64,
) -> Result<Opened<RealDisk>, ServeError> {
    let directory = &settings.node.data_dir;
    let encryption = encryption(&settings.storage.encryption_key_file, key_variable().as_deref())
        .map_err(|error| ServeError::Refused(error.to_string()))?;
    let compression = NamespaceCompression { gate: Arc::clone(gate), settings: settings.storage.compression.clone() };
    let options = OpenOptions {
        fresh_actor: Actor::from_random(epoch, rand::random()),
        segment_bytes: u32::try_from(settings.storage.segment_bytes.0).unwrap_or(u32::MAX),
        durability: settings.storage.durability,
        boot: boot(),
        initial_state: InitialState::Filling,
        codec: CodecOptions { compression: Arc::new(compression), encryption },
    };
    let opened = store::open(disk, options).map_err(|error| match error {
        OpenError::Locked => ServeError::Refused(format!(
            "{}: another process has this data directory; one node, one directory",
            directory.display()
        )),
        error => ServeError::from_store(directory, &error),
    })?;
    opened.reader.set_max_open_segments(open_files.for_segments(settings.limits.max_connections as usize));
    report(&opened.recovered);
    Ok(opened)
}

/// Tells a restarted machine from a restarted process.
fn boot() -> u64 {
    let id = std::fs::read("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    xxhash_rust::xxh3::xxh3_64(&id)
}

fn report(recovered: &Recovered) {
    match recovered.outcome {
        OpenOutcome::New => tracing::info!(actor = %recovered.actor, "new data directory"),
        OpenOutcome::SameActor => tracing::info!(actor = %recovered.actor, "data directory recovered"),
        OpenOutcome::NewActor { reason } => {
            tracing::warn!(actor = %recovered.actor, ?reason, "data directory recovered under a new actor");
        }
    }
    for finding in &recovered.findings {
        tracing::warn!(?finding, "found while recovering");
    }
}

fn own_identity(
    settings: &Settings,
    identity: &NodeIdentity,
    actor: Actor,
    http_address: SocketAddr,
) -> Result<Identity, ServeError> {
    let membership_address = settings
        .advertised_membership_address()
        .ok_or_else(|| ServeError::Refused("membership.address: the peer port has no port above it".into()))?;
    Ok(Identity {
        node: identity.node,
        cluster: identity.layout.cluster,
        name: settings.node.name.clone(),
        peer_address: settings.advertised_address(),
        membership_address,
        http_address: settings.advertised_http_address(http_address),
        zone: settings.node.zone.clone(),
        capacity: settings.node.capacity,
        version: env!("CARGO_PKG_VERSION").into(),
        actor: actor.0,
        layout_version: identity.layout.version,
        layout_hash: identity.layout.hash(),
    })
}

/// The membership thread's ends of its channels.
struct Seat {
    clock: WallClock,
    members: watch::Sender<Arc<ClusterSnapshot>>,
    links: watch::Receiver<BTreeMap<NodeId, u64>>,
    stay: watch::Receiver<Lifecycle>,
    keeper: LayoutReplicator,
    inbox: ControlInbox,
    transport: Arc<Transport>,
    shards: usize,
    gate: Arc<Authenticator>,
    metrics: Arc<Metrics>,
}

fn membership_runtime() -> Result<tokio::runtime::Runtime, ServeError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| ServeError::Failed(format!("cannot start the membership runtime: {error}")))
}

fn start_membership(
    settings: &Settings,
    identity: &NodeIdentity,
    view: &View,
    me: Identity,
    tls: &TlsFiles,
    seat: Seat,
) -> Result<(std::thread::JoinHandle<()>, DetectorCertificates), ServeError> {
    let Some(address) = settings.membership_address() else {
        return Err(ServeError::Refused("membership.address: the peer port has no port above it".into()));
    };
    let config = settings.membership.detector(identity.incarnation);
    let known = last_addresses(&settings.node.data_dir, identity.node, &identity.layout);
    let seeds = settings.node.seeds.iter().map(ToString::to_string).chain(known).collect();
    let detector =
        Detector::new(config, me, seeds, entropy()).map_err(|error| ServeError::Refused(error.to_string()))?;
    let runtime = membership_runtime()?;
    let cluster = identity.layout.cluster;
    let keys = (identity.reset_key, identity.connection_key);
    let bound = {
        // The endpoint's tasks belong to the thread's own runtime.
        let _entered = runtime.enter();
        DetectorEndpoint::bind(cluster, address, tls, keys.0, keys.1)
    };
    let endpoint = match bound {
        Ok(endpoint) => endpoint,
        Err(error) => {
            // Dropped here, within the node's own runtime, it would panic.
            runtime.shutdown_background();
            return Err(cannot_listen("membership address", address, &error));
        }
    };
    let certificates = endpoint.certificates();
    let Seat { clock, members, links, stay, keeper, inbox, transport, shards, gate, metrics } = seat;
    tokio::spawn(persist_addresses(settings.node.data_dir.clone(), members.subscribe()));
    let nodes = identity.layout.nodes.iter().map(|node| node.id);
    let policies = PolicyReplicator::new(view.me, identity.policies.clone(), entropy()).with_initial_sync(nodes);
    let task = ControlTask {
        control: Control::new(view.me, keeper, policies, detector, shards).with_actor_gc(settings.cluster.actor_gc),
        endpoint,
        wall_clock: clock,
        links,
        members,
        stay,
        halted: None,
        inbox,
        transport,
        directory: settings.node.data_dir.clone(),
        saving: None,
        shortage: watch::Sender::new(None),
        saving_policies: None,
        operators: BTreeMap::new(),
        policy_writers: BTreeMap::new(),
        next_change: 0,
        log: MemberLog::default(),
        gate,
        metrics,
    };
    let thread = std::thread::Builder::new()
        .name("membership".into())
        .spawn(move || {
            // As a task: whatever wakes the future that a runtime blocks on, wakes its thread by a system call, too.
            let ended = runtime.block_on(runtime.spawn(task.run()));
            ended.expect("nobody cancels it, and its panic is this thread's");
            runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
        })
        .map_err(|error| ServeError::Failed(format!("cannot start the membership thread: {error}")))?;
    Ok((thread, certificates))
}

fn http_state(
    settings: &Settings,
    clock: WallClock,
    core: CoreHandle,
    metrics: Arc<Metrics>,
    layouts: LayoutService,
    access: HttpAccess,
) -> Result<HttpState, ServeError> {
    let mut secrets = settings.cluster.secret_file.iter().map(|path| token_secret(path));
    let sealing = secrets.next().ok_or_else(|| ServeError::Refused("cluster.secret_file: none".into()))??;
    let previous = secrets.next().transpose()?;
    let limits = http::HttpLimits::from(&settings.limits);
    Ok(HttpState {
        name: settings.node.name.clone(),
        core,
        secrets: TokenSecrets::new(sealing, previous),
        defaults: settings.defaults.options(),
        bodies: limits.bodies(),
        listings: limits.listings(),
        limits,
        metrics,
        wall_clock: clock,
        drain: Drain::default(),
        layouts: Some(layouts),
        access,
    })
}

fn token_secret(path: &std::path::Path) -> Result<TokenSecret, ServeError> {
    let bytes = std::fs::read(path).map_err(|error| ServeError::from_io(path, &error))?;
    let secret = <[u8; 32]>::try_from(bytes.as_slice()).map_err(|_| {
        let (path, found) = (path.display(), bytes.len());
        ServeError::Refused(format!("{path}: a secret has exactly 32 bytes, this file has {found}"))
    })?;
    Ok(TokenSecret::new(secret))
}

/// The clients' listener, and where it is.
fn listen(address: SocketAddr) -> Result<(TcpListener, SocketAddr), ServeError> {
    let listener = http::listen(address).map_err(|error| cannot_listen("http_address", address, &error))?;
    let bound = listener.local_addr().map_err(|error| ServeError::Failed(error.to_string()))?;
    Ok((listener, bound))
}

fn cannot_listen(
    what: &str,
    address: impl ToSocketAddrs + std::fmt::Display,
    error: &impl std::fmt::Display,
) -> ServeError {
    ServeError::Refused(format!("{what} {address}: cannot listen there: {error}"))
}
