//! Starts all components of a node, runs them, and shuts them down in order.

use super::control::former_peers::FormerPeerWait;
use super::control::settings_check::secret_conflict;
use super::control::task::{ControlContext, LEAVE_GRACE};
use super::control::thread::{ControlThread, entropy};
use crate::drain::{drain_on_request, finish_peer_requests};
use crate::service_manager::report_readiness;
use crate::shard_threads::{ShardThreads, Started};
use dunlin_core::control::{LayoutReplicator, LayoutTimings, StoreCheck, View};
use dunlin_core::membership::Identity;
use dunlin_core::node::Sharding;
use dunlin_host::data_dir::identity::NodeIdentity;
use dunlin_host::data_dir::runs::start_run;
use dunlin_host::process::SHUTDOWN_TIMEOUT;
use dunlin_host::process::error::ServeError;
use dunlin_host::process::open_files::OpenFiles;
use dunlin_host::process::wall_clock::WallClock;
use dunlin_host::settings::Settings;
use dunlin_host::tls::admission::PeerAdmission;
use dunlin_host::tls::certificates::{Authority, TlsFiles};
use dunlin_host::tls::inspect::key_hash;
use dunlin_host::tls::watcher::CertificateWatcher;
use dunlin_http::{HttpLimits, HttpState, HttpTls};
use dunlin_model::base::limits::MAX_INLINE_VALUE_BYTES;
use dunlin_model::base::{ClusterId, NodeId, NodeVersions, VersionRange};
use dunlin_model::causal::{Actor, TokenSecret};
use dunlin_model::policy::PeerRules;
use dunlin_model::ring::Partitioning;
use dunlin_runtime::cluster::clock::ClusterClock;
use dunlin_runtime::cluster::control_handle::{ControlHandle, control_channel};
use dunlin_runtime::cluster::node_settings::{NodeSettings, read_secret};
use dunlin_runtime::cluster::settings::ClusterSettings;
use dunlin_runtime::cluster::snapshot::{ClusterSnapshot, Lifecycle};
use dunlin_runtime::executor::polled_when_woken;
use dunlin_runtime::history::ClusterHistory;
use dunlin_runtime::maintenance::unknown_files;
use dunlin_runtime::memory::fit_settings;
use dunlin_runtime::shard::builder::{DriverParts, Drivers};
use dunlin_runtime::shard::driver::DriverExit;
use dunlin_runtime::storage::backend::{NodeDisk, open_disk, open_store};
use dunlin_runtime::telemetry::metrics::Metrics;
use dunlin_runtime::transport::detector::DetectorCertificates;
use dunlin_runtime::transport::limits::max_frame_bytes;
use dunlin_runtime::transport::{JOIN_PROTOCOL, Received, Transport, TransportConfig};
use dunlin_service::AdminServices;
use dunlin_service::admission::{AdmissionService, AdmissionTask, revocation};
use dunlin_service::auth::{
    ADMIN_TOKEN_FILE, Authenticator, NamespaceCompression, TokenSecrets, create_authenticator, write_admin_token,
};
use dunlin_service::join::JoinServer;
use dunlin_service::kv::{KeyValueService, ServiceConfig};
use dunlin_service::policies::{AccessAdmin, renew_lease};
use dunlin_store::Opened;
use std::collections::BTreeMap;
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch};

/// Runs a node until it is asked to stop or a fatal error occurs.
///
/// The first message on `shutdown` starts the drain period. A second one, or closing the channel, skips that period.
///
/// `clock` is the local wall clock, from which the cluster time derives. Certificates are always validated against the
/// system time.
pub async fn run(settings: Settings, clock: WallClock, shutdown: mpsc::Receiver<()>) -> Result<(), ServeError> {
    let settings = fit_settings(settings);
    let disk = open_data_directory(&settings)?;
    let identity = NodeIdentity::load(&settings, clock())?;
    let boot_id = rand::random::<u64>();
    let certificates = CertificateWatcher::new(&settings.tls);
    let tls = initial_tls(&settings, &identity)?;
    let (authenticator, admin) = create_authenticator(&settings, &identity);
    let store = recover(&settings, &disk, &authenticator, &identity)?;
    let sharding = sharding(&settings, identity.layout.partitioning);
    let (transport, received) = bind_transport(&settings, &identity, &tls, boot_id, sharding)?;
    let (http, http_address) = listen(settings.node.http_address)?;

    let me = own_identity(&settings, &identity, store.recovered.actor, http_address)?;
    let (layouts, runs) = start_run(&identity, &store, boot_id)?;
    let layouts = LayoutReplicator::new(identity.node, LayoutTimings::default(), layouts, entropy());
    let view = initial_view(&identity, &layouts);
    let (snapshots, cluster) = watch::channel(initial_snapshot(&view, &identity, NodeSettings::load(&settings)?));
    let metrics = Arc::new(Metrics::new());
    let (control, inbox) = control_channel();
    write_admin_token(&settings, &admin)?;
    let http_tls = HttpTls::from_settings(&settings.tls)?;
    let clock = ClusterClock::new(clock);
    let lifecycle = watch::Sender::new(Lifecycle::Running);
    let (former_peers, may_serve) = FormerPeerWait::begin(&identity, &authenticator);
    let context = ControlContext {
        clock: clock.clone(),
        links: transport.connected(),
        refused_by: tls.admission().refused_by.subscribe(),
        snapshots,
        lifecycle: lifecycle.subscribe(),
        inbox,
        transport: Arc::clone(&transport),
        authenticator: Arc::clone(&authenticator),
        metrics: Arc::clone(&metrics),
        former_peers,
    };
    let (admission, secrets) = start_admission(&settings, &tls, &control, &context)?;
    let issuer = start_issuer(&settings, &identity, &admission, &transport)?;
    let (thread, detector) =
        ControlThread::start(&settings, &identity, me, &tls, (layouts, runs), sharding.shards(), context)?;
    let refused = refusal(tls.admission().clone(), Arc::clone(&admission), transport.connected());
    let endpoints = (Arc::clone(&transport), detector, Arc::clone(&admission));
    tokio::spawn(renew_certificates(certificates, settings.clone(), tls, endpoints, Arc::clone(&metrics)));

    let drivers = Drivers::new(DriverParts {
        settings: &settings,
        clock: clock.clone(),
        boot_id,
        sharding,
        view,
        cluster: cluster.clone(),
        lifecycle: lifecycle.subscribe(),
        control: control.clone(),
        transport,
        received,
        directory: identity.directory.clone(),
        disk,
        store,
        metrics: Arc::clone(&metrics),
    })?;
    tokio::spawn(renew_lease(control.clone(), Arc::clone(&authenticator), cluster.clone()));
    let history = ClusterHistory::start(&drivers, cluster, clock.clone(), Arc::clone(&metrics));
    let mut state = http_state(&settings, identity.layout.cluster, secrets, &clock, &drivers, metrics, &authenticator);
    let access = AccessAdmin::new(control, Arc::clone(&authenticator), clock.clone());
    secure_remote_access(&settings, &identity, &authenticator, &access).await?;
    state.tls = http_tls;
    state.admin =
        Some(AdminServices::new(&settings, &identity.directory, &drivers, access, admission, history, issuer));
    let http = listener_after(may_serve, http, http_address, settings, identity.node);
    serve_unless_refused(shutdown, refused, drivers, http, Arc::new(state), lifecycle, thread).await
}

fn sharding(settings: &Settings, partitioning: Partitioning) -> Sharding {
    Sharding::new(partitioning, settings.node.shards.for_partitions(partitioning.count() as usize))
}

/// Raises the limit on open files, locks the data directory, and reports the unknown files in it.
fn open_data_directory(settings: &Settings) -> Result<Arc<NodeDisk>, ServeError> {
    OpenFiles::prepare_node(settings);
    let disk = open_disk(settings)?;
    unknown_files::report(&disk);
    Ok(disk)
}

/// Loads the peer certificates, with the saved rules for admitting peers.
fn initial_tls(settings: &Settings, identity: &NodeIdentity) -> Result<TlsFiles, ServeError> {
    let tls = load_tls(settings, identity.node, identity.layout.cluster)?;
    tls.admission().rules.send_replace(Arc::new(PeerRules::of(&identity.policies)));
    Ok(tls)
}

fn initial_view(identity: &NodeIdentity, layouts: &LayoutReplicator) -> Arc<View> {
    let mut view = View::initial(identity.node, layouts).with_namespaces(&identity.policies);
    if identity.removal.is_some() {
        view.store_check = StoreCheck::Removed;
    }
    Arc::new(view)
}

fn initial_snapshot(view: &Arc<View>, identity: &NodeIdentity, own: NodeSettings) -> Arc<ClusterSnapshot> {
    Arc::new(ClusterSnapshot {
        policies: Arc::new(identity.policies.clone()),
        settings: Arc::new(ClusterSettings::of(&identity.policies)),
        own_settings: Arc::new(own),
        ..ClusterSnapshot::initial(Arc::clone(view))
    })
}

/// Starts to maintain the rules for peers. Also returns the context token secrets, which follow those rules.
fn start_admission(
    settings: &Settings,
    tls: &TlsFiles,
    control: &ControlHandle,
    context: &ControlContext,
) -> Result<(Arc<AdmissionService>, TokenSecrets), ServeError> {
    let mut files = settings.cluster.secret_file.iter().map(|path| read_secret(path).map(TokenSecret::new));
    let current = files.next().ok_or_else(|| ServeError::Refused("cluster.secret_file is empty".into()))??;
    let secrets = TokenSecrets::new(current, files.next().transpose()?);
    let service = Arc::new(AdmissionService::new(
        control.clone(),
        context.snapshots.subscribe(),
        Arc::clone(&context.authenticator),
        tls.certificate().cloned(),
    ));
    let admission = tls.admission().clone();
    let settings = Arc::new(settings.clone());
    let clock = context.clock.clone();
    AdmissionTask { service: Arc::clone(&service), admission, secrets: secrets.clone(), settings, clock }.start();
    Ok((service, secrets))
}

/// Opens the store.
fn recover(
    settings: &Settings,
    disk: &Arc<NodeDisk>,
    authenticator: &Arc<Authenticator>,
    identity: &NodeIdentity,
) -> Result<Opened<NodeDisk>, ServeError> {
    let compression = NamespaceCompression {
        authenticator: Arc::clone(authenticator),
        settings: settings.storage.compression.clone(),
    };
    open_store(settings, Arc::clone(disk), Arc::new(compression), identity)
}

/// Returns the listener once the node may serve. Until then, connections wait in its backlog.
async fn listener_after(
    may_serve: impl Future<Output = ()>,
    listener: TcpListener,
    http: SocketAddr,
    settings: Settings,
    node: NodeId,
) -> TcpListener {
    may_serve.await;
    let scheme = if settings.tls.http_certificate.is_some() { "https" } else { "http" };
    let console = format!("{scheme}://{}/ui/", settings.advertised_http_address(http));
    tracing::info!(%node, name = settings.node.name, %http, %console, "serving");
    listener
}

/// Completes if this node is revoked, or has started with another secret than its peers.
async fn refusal(
    admission: PeerAdmission,
    service: Arc<AdmissionService>,
    links: watch::Receiver<BTreeMap<NodeId, u64>>,
) -> ServeError {
    tokio::select! {
        error = secret_conflict(service.cluster.clone(), Arc::clone(&service.authenticator)) => error,
        error = revocation(admission, service, links) => error,
    }
}

/// Like [`serve_until`], but drains the node first. Shuts down without draining if `refused` completes or
/// `cluster.consistency` cannot take effect.
async fn serve_unless_refused(
    shutdown: mpsc::Receiver<()>,
    refused: impl Future<Output = ServeError>,
    drivers: Drivers,
    http: impl Future<Output = TcpListener> + Send + 'static,
    state: Arc<HttpState>,
    lifecycle: watch::Sender<Lifecycle>,
    control: ControlThread,
) -> Result<(), ServeError> {
    tokio::spawn(report_readiness(drivers.core.clone()));
    let mut refusal = None;
    let stop = async {
        tokio::select! {
            () = drain_on_request(shutdown, &state) => {}
            error = refused => refusal = Some(error),
            Some(error) = async { Some(state.admin.as_ref()?.prefixes.run(&state.service).await) } => refusal = Some(error),
        }
    };
    serve_until(stop, drivers, http, Arc::clone(&state), lifecycle, control).await?;
    refusal.map_or(Ok(()), Err)
}

/// Handles the join requests that the transport accepts. See [`for_data`].
fn start_issuer(
    settings: &Settings,
    identity: &NodeIdentity,
    admission: &Arc<AdmissionService>,
    transport: &Transport,
) -> Result<Arc<JoinServer>, ServeError> {
    let issuer = JoinServer::open(settings, identity, Arc::clone(admission))?;
    transport.set_join_handler(Arc::clone(&issuer).handler());
    Ok(issuer)
}

/// Tells the operator how to authenticate to a node that other machines can reach. A single node turns authentication on,
/// also for the nodes that join it. A node with peers does not, because that would lock out their anonymous clients.
async fn secure_remote_access(
    settings: &Settings,
    identity: &NodeIdentity,
    authenticator: &Authenticator,
    access: &AccessAdmin,
) -> Result<(), ServeError> {
    if settings.node.http_address.ip().is_loopback() || settings.tls.allow_insecure_http {
        return Ok(());
    }
    if settings.tls.http_certificate.is_none() {
        tracing::warn!("HTTP on this non-loopback address is not encrypted; set tls.http_certificate to use HTTPS");
    }
    if authenticator.rules().has_credentials() {
        return Ok(());
    }
    let is_alone = identity.layout.nodes.iter().all(|node| node.id == identity.node);
    if is_alone && !authenticator.rules().requires_authentication {
        let enabled = access.enable_authentication().await;
        enabled.map_err(|error| ServeError::Failed(format!("cannot turn authentication on: {error}")))?;
    }
    tracing::warn!(
        "clients of this node must authenticate, but it knows no user or token; to create one, run `dunlin token create \
         --role admin` with the token in {}",
        settings.node.data_dir.join(ADMIN_TOKEN_FILE).display()
    );
    Ok(())
}

/// Serves clients until `shutdown`, then stops in this order: client connections, membership, the other shards, and
/// finally the first shard, which closes the log. The drivers keep serving peers until they exit.
async fn serve_until(
    shutdown: impl Future<Output = ()>,
    drivers: Drivers,
    http: impl Future<Output = TcpListener> + Send + 'static,
    state: Arc<HttpState>,
    lifecycle: watch::Sender<Lifecycle>,
    control: ControlThread,
) -> Result<(), ServeError> {
    let Drivers { first, others, transport, .. } = drivers;
    let peer_requests: Vec<_> = others.iter().chain([&first]).map(|driver| driver.peer_requests()).collect();
    let shutdown_timeout = state.limits.shutdown_timeout;
    let Started { threads, senders, serving, mut failures } = ShardThreads::start(others, &state)?;
    let (stop, stopping) = oneshot::channel::<()>();
    // Dropping the sender is the stop signal.
    let mut stopping = Box::pin(async { drop(stopping.await) });
    let mut served = tokio::spawn(async move {
        tokio::select! {
            biased;
            () = &mut stopping => drop(senders),
            http = http => dunlin_http::serve(http, state, senders, stopping).await,
        }
        drop(serving);
    });
    let leaving = lifecycle.clone();
    let peers = Arc::clone(&transport);
    let mut driven = first.run(Box::pin(async move {
        let threads = threads.served().await;
        leaving.send_replace(Lifecycle::Leaving);
        let has_peers = !peers.connected().borrow().is_empty();
        if has_peers {
            finish_peer_requests(&peer_requests, shutdown_timeout).await;
            tokio::time::sleep(LEAVE_GRACE).await;
        }
        // Disconnect before the drivers exit, so that peers do not send requests that would get no response.
        peers.shutdown().await;
        threads.end().await;
    }));
    let mut failure = None;
    let interrupted = polled_when_woken(Box::pin(async {
        tokio::select! {
            () = shutdown => {}
            Some(exit) = failures.recv() => failure = Some(exit),
        }
    }));
    let exited = tokio::select! {
        biased;
        () = interrupted => None,
        exit = &mut driven => Some(exit),
    };
    drop(stop);
    let is_requested = exited.is_none() && failure.is_none();
    let exit = match (exited, failure) {
        (Some(exit), _) => exit,
        (None, Some(exit)) => {
            // Dropping the first driver fails its pending requests and stops it from accepting new ones.
            drop(driven);
            transport.shutdown().await;
            exit
        }
        (None, None) => driven.await,
    };
    // Give the last responses time to be written.
    if tokio::time::timeout(SHUTDOWN_TIMEOUT, &mut served).await.is_err() {
        served.abort();
    }
    lifecycle.send_replace(Lifecycle::Stopped);
    let joined = control.join().await;
    match exit {
        DriverExit::Clean if is_requested => joined,
        DriverExit::Clean => Err(ServeError::Failed("the HTTP server exited unexpectedly".into())),
        DriverExit::Poisoned(why) => Err(ServeError::StorePoisoned(why)),
        DriverExit::Halted(why) => Err(why),
        DriverExit::Failed(why) => Err(ServeError::Failed(why)),
    }
}

fn load_tls(settings: &Settings, node: NodeId, expected: ClusterId) -> Result<TlsFiles, ServeError> {
    let tls = &settings.tls;
    let name = &settings.node.name;
    let files = match &tls.authority_key {
        Some(key) if tls.self_issued => {
            Authority::load(expected, &tls.ca, key).and_then(|ca| TlsFiles::self_issued(&ca, node))
        }
        _ => TlsFiles::load(&tls.ca, &tls.certificate, &tls.key),
    };
    let files = files.map_err(|error| {
        ServeError::Refused(format!("[tls]: {error}; restore the files, or run `dunlin certs issue`"))
    })?;
    let refused = |why: String| Err(ServeError::Refused(format!("tls.certificate: {why}")));
    let (named, cluster) = match (files.node(), files.cluster()) {
        (Ok(named), Ok(cluster)) => (named, cluster),
        (Err(error), _) | (_, Err(error)) => return refused(error.to_string()),
    };
    if cluster != expected {
        return refused(format!(
            "it belongs to cluster {cluster}, but the data directory belongs to cluster {expected}"
        ));
    }
    if named != node {
        return refused(format!(
            "it belongs to node {named}, but node.name {name:?} is node {node} in the layout. To replace that node, \
             join under a new name with a ticket and run `dunlin cluster replace`"
        ));
    }
    if let Err(error) = files.check_signed() {
        let ca = tls.ca.display();
        return refused(format!(
            "{error} ({ca}); restore the matching files from `dunlin cluster init`, `dunlin certs issue` or the join"
        ));
    }
    Ok(files)
}

/// Returns the data endpoint's TLS configuration, which accepts join requests if this node is an issuer.
fn for_data(settings: &Settings, tls: TlsFiles) -> TlsFiles {
    let is_appointed = tls.node().is_ok_and(|node| tls.admission().rules.borrow().is_appointed(node));
    if settings.tls.authority_key.is_some() || is_appointed { tls.allowing_anonymous(JOIN_PROTOCOL) } else { tls }
}

/// Gives both endpoints new certificates whenever the files change. `tls` holds the certificates loaded at startup.
async fn renew_certificates(
    watch: CertificateWatcher,
    settings: Settings,
    tls: TlsFiles,
    (transport, detector, admission): (Arc<Transport>, DetectorCertificates, Arc<AdmissionService>),
    metrics: Arc<Metrics>,
) {
    let observe = |[peer, authority]: [Option<i64>; 2]| {
        metrics.certificate("peer", peer);
        metrics.certificate("authority", authority);
    };
    observe(tls.expiries());
    let (Ok(node), Ok(cluster)) = (tls.node(), tls.cluster()) else { return };
    let current = watch::Sender::new(tls.clone());
    let renew = || {
        let tls = load_tls(&settings, node, cluster)?.with_admission(tls.admission().clone());
        let expiries = tls.expiries();
        let key = tls.certificate().and_then(key_hash);
        let is_refused = tls.certificate().is_some_and(|certificate| tls.admission().check(certificate).is_err());
        if is_refused && key != admission.own_key() {
            return Err(ServeError::Refused(
                "tls.certificate: the cluster has replaced its CA, so peers would refuse it; before this node restarts, \
                 restore the previous files or run `dunlin certs issue --url`".into()));
        }
        let replaced = detector.replace(&tls).and_then(|()| transport.replace_tls(&for_data(&settings, tls.clone())));
        replaced.map_err(|error| ServeError::Refused(error.to_string()))?;
        admission.certificate.send_replace(tls.certificate().cloned());
        current.send_replace(tls);
        observe(expiries);
        Ok(())
    };
    let accept_joins = async {
        let is_appointed = tls.admission().rules.subscribe().wait_for(|rules| rules.is_appointed(node)).await.is_ok();
        if is_appointed {
            match transport.replace_tls(&for_data(&settings, current.borrow().clone())) {
                Ok(()) => tracing::info!("this node admits new nodes in place of an issuer that was removed"),
                Err(error) => tracing::error!(%error, "cannot accept join requests; restart this node"),
            }
        }
    };
    tokio::join!(watch.run(renew, &admission.reload_failure), accept_joins);
}

fn bind_transport(
    settings: &Settings,
    identity: &NodeIdentity,
    tls: &TlsFiles,
    boot_id: u64,
    sharding: Sharding,
) -> Result<(Arc<Transport>, Vec<mpsc::Receiver<Received>>), ServeError> {
    let config = TransportConfig {
        node: identity.node,
        cluster: identity.layout.cluster,
        address: settings.node.peer_address,
        tls: for_data(settings, tls.clone()),
        reset_key: identity.reset_key,
        connection_key: identity.connection_key,
        boot_id,
        versions: NodeVersions::at(identity.layout.cluster_version),
        max_frame_bytes: max_frame_bytes(MAX_INLINE_VALUE_BYTES),
    };
    let bound = Transport::bind(config, sharding);
    let (transport, received) = bound.map_err(|error| error.of_listener("peer_address"))?;
    // Use the layout's addresses until gossip arrives. Otherwise responses to a peer's first requests would be dropped.
    for node in &identity.layout.nodes {
        transport.set_name(node.id, &node.name);
        transport.set_address(node.id, node.address.clone());
    }
    // A copy of a single-node cluster is an independent cluster, and may run next to the original.
    if let Some(own) = identity.layout.node(identity.node)
        && identity.layout.nodes.len() > 1
    {
        transport.look_for_duplicate(own.address.clone());
    }
    Ok((Arc::new(transport), received))
}

fn own_identity(
    settings: &Settings,
    identity: &NodeIdentity,
    actor: Actor,
    http_address: SocketAddr,
) -> Result<Identity, ServeError> {
    let membership_address = settings.advertised_membership_address().ok_or_else(ServeError::no_membership_port)?;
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
        cluster_versions: VersionRange::SUPPORTED,
    })
}

fn http_state(
    settings: &Settings,
    cluster: ClusterId,
    secrets: TokenSecrets,
    clock: &ClusterClock,
    drivers: &Drivers,
    metrics: Arc<Metrics>,
    authenticator: &Arc<Authenticator>,
) -> HttpState {
    let max_connections = OpenFiles::current().budget(settings).connections;
    let limits = HttpLimits { max_connections, ..HttpLimits::from(&settings.limits) };
    let service = KeyValueService::new(ServiceConfig {
        core: drivers.core.clone(),
        usage: Some(Arc::clone(&drivers.usage)),
        secrets,
        authenticator: Arc::clone(authenticator),
        defaults: settings.defaults.options(),
        metrics,
        clock: clock.clone(),
        max_value_bytes: limits.max_value_bytes,
        max_listings: limits.max_listings,
    });
    let mut state = HttpState::new(settings.node.name.clone(), cluster, service, limits);
    state.set_durability(settings.storage.durability);
    state.slow_request = settings.log.slow_request;
    tokio::spawn(state.large.collect(settings.storage.chunk_grace));
    tokio::spawn(state.large.discard_abandoned(Arc::clone(&drivers.usage)));
    let advertised = settings.node.advertise_address.as_ref().and_then(|address| address.host().parse().ok());
    state.allowed_hosts.extend(settings.node.allowed_hosts.iter().cloned().chain(advertised));
    state.allowed_origins.clone_from(&settings.node.allowed_origins);
    state
}

/// Binds the HTTP listener and returns it with its actual address.
fn listen(address: SocketAddr) -> Result<(TcpListener, SocketAddr), ServeError> {
    let listener = dunlin_host::process::listener::listen(address)
        .map_err(|error| ServeError::cannot_listen("http_address", address, &error))?;
    let bound = listener.local_addr().map_err(|error| ServeError::Failed(error.to_string()))?;
    Ok((listener, bound))
}
