//! Creates a node's shard drivers and starts the storage and maintenance threads.

use super::client_requests::ClientRequests;
use super::context::ShardContext;
use super::driver::{ShardDriver, ShardInputs};
use super::loopback::Loopback;
use super::status::{StatusAggregator, StatusBuilder};
use super::supervisor::NodeSupervisor;
use crate::cluster::clock::ClusterClock;
use crate::cluster::control_handle::ControlHandle;
use crate::cluster::reports::ReportExchange;
use crate::cluster::snapshot::{ClusterSnapshot, Lifecycle};
use crate::handle::{ConsistencyMap, CoreHandle, CoreRequest, REQUEST_QUEUE_CAPACITY};
use crate::maintenance::compactor::{self, NodeLoad};
use crate::maintenance::directory_size::DirectorySize;
use crate::maintenance::handle::{MaintenanceHandle, MaintenanceRequest, MaintenanceSenders, StopOnDrop};
use crate::maintenance::{indexer, scrubber};
use crate::memory::{MemoryBudget, MemoryMeter};
use crate::storage::backend::{NodeDisk, reserve_of};
use crate::storage::flusher::FlushRequest;
use crate::storage::handle::StorageHandle;
use crate::storage::listing_pool::NodeFinder;
use crate::storage::record_cache::CacheBudget;
use crate::storage::space_monitor::SpaceMonitor;
use crate::telemetry::metrics::Metrics;
use crate::transport::{Received, Transport};
use crate::usage::{Scanner, UsageExchange};
use arc_swap::ArcSwap;
use dunlin_api::ClusterStatus;
use dunlin_core::control::View;
use dunlin_core::node::{Node, NodeConfig, NodeOptions, Sharding};
use dunlin_core::replication::Message;
use dunlin_host::data_dir::DataDir;
use dunlin_host::process::error::ServeError;
use dunlin_host::settings::Settings;
use dunlin_store::{DiskSpace, KeyFinder, Opened, Reader};
use std::sync::Arc;
use tokio::sync::{mpsc, watch};

/// The components that the drivers are built from.
pub struct DriverParts<'a> {
    /// The node's settings.
    pub settings: &'a Settings,
    /// The source of the cluster time.
    pub clock: ClusterClock,
    /// The boot id.
    pub boot_id: u64,
    /// The assignment of partitions to shards.
    pub sharding: Sharding,
    /// The view at startup.
    pub view: Arc<View>,
    /// The snapshots that the control thread publishes.
    pub cluster: watch::Receiver<Arc<ClusterSnapshot>>,
    /// Signals the stages of a shutdown.
    pub lifecycle: watch::Receiver<Lifecycle>,
    /// Sends requests to the control thread.
    pub control: ControlHandle,
    /// The connections to peers.
    pub transport: Arc<Transport>,
    /// The messages from peers, indexed by shard.
    pub received: Vec<mpsc::Receiver<Received>>,
    /// The state files.
    pub directory: DataDir,
    /// The files of the store.
    pub disk: Arc<NodeDisk>,
    /// The recovered store.
    pub store: Opened<NodeDisk>,
    /// The node's metrics.
    pub metrics: Arc<Metrics>,
}

/// The drivers of all shards, not yet running, and the handles for using them.
pub struct Drivers {
    /// The first shard's driver, which owns the [`NodeSupervisor`].
    pub first: ShardDriver,
    /// The drivers of the remaining shards.
    pub others: Vec<ShardDriver>,
    /// Sends client requests to the drivers.
    pub core: CoreHandle,
    /// The status that the drivers publish.
    pub status: watch::Receiver<Arc<ClusterStatus>>,
    /// The connections to peers.
    pub transport: Arc<Transport>,
    /// Collects the reports of all nodes.
    pub reports: Arc<ReportExchange>,
    /// Measures namespaces and enforces their quotas.
    pub usage: Arc<UsageExchange>,
}

impl Drivers {
    /// Starts the storage and maintenance threads and creates the drivers.
    pub fn new(parts: DriverParts<'_>) -> Result<Drivers, ServeError> {
        let DriverParts { settings, boot_id, sharding, view, transport, disk, store, metrics, .. } = parts;
        let Opened { log, reader, recovered } = store;
        metrics.count_corrupt(recovered.lost_records());
        let shards = sharding.shards();
        let cannot_start = |error| ServeError::Failed(format!("cannot start the storage threads: {error}"));
        let cache = CacheBudget::of(settings.storage.cache_bytes.0, u64::from(view.layout().partitioning.count()));
        let consistency = ConsistencyMap::new(settings.cluster.consistency, &view.layouts);
        let finder = finder_of(&disk, &reader, consistency.clone(), parts.cluster.clone());
        let memory = disk.memory().map(|disk| Arc::new(MemoryBudget::new(Arc::clone(disk), settings, shards)));
        let storage =
            StorageHandle::start(&finder, log, &reader, shards, cache.records_bytes, memory.clone(), &metrics);
        let (storage, flusher) = storage.map_err(cannot_start)?;
        let scanner = Scanner::start(&finder, &flusher, parts.clock.clone()).map_err(cannot_start)?;

        let reserve = reserve_of(settings);
        let config = node_config(settings, &view, cache.versions);
        let config = memory.as_ref().map_or(config, |memory| memory.fit_config(config));
        let options = NodeOptions { node: view.me, boot_id, shards, seed: rand::random(), config };
        let node = Node::new(options, Arc::clone(&view), recovered);

        let (space_sender, space) = watch::channel(DiskSpace::Available);
        let activity = node.client_activity();
        let space = memory.as_ref().map_or(space, |memory| memory.space());
        let load = NodeLoad {
            activity: activity.clone(),
            disk: Arc::clone(&disk),
            reserve,
            started: parts.clock.started().into_std(),
            space: space.clone(),
            memory: memory.clone(),
        };
        let (senders, maintenance) = MaintenanceSenders::new(sharding);
        let (threads, directory_size) =
            start_maintenance((settings, parts.directory), &flusher, &senders, &reader, finder, load, &metrics)
                .map_err(cannot_start)?;
        let space_monitor = SpaceMonitor::new(disk, reserve, Arc::clone(&metrics));
        let status_builder = StatusBuilder::new(&view, &settings.node.name, settings.cluster.consistency);
        let supervisor = NodeSupervisor::new(status_builder, space_monitor, directory_size, space_sender, threads);
        let status = supervisor.status();

        let (loopback, own_messages) = Loopback::new(sharding);
        let context = ShardContext {
            clock: parts.clock,
            transport: Arc::clone(&transport),
            control: parts.control,
            usage: UsageExchange::start(scanner, &transport, status.clone(), parts.cluster.clone()),
            cluster: parts.cluster,
            lifecycle: parts.lifecycle,
            space,
            memory: memory.map(MemoryMeter::new),
            statuses: StatusAggregator::new(shards),
            reports: Arc::new(ReportExchange::new(&transport, status.clone(), &metrics, reserve.bytes())),
            metrics,
            delays: Arc::default(),
            loopback,
            consistency,
            view: Arc::new(ArcSwap::new(Arc::clone(&view))),
        };
        let mut supervisor = Some(supervisor);
        let (requests, inputs) = shard_inputs(settings, storage, parts.received, own_messages, maintenance);
        let mut drivers = Vec::new();
        for (shard, (node, inputs)) in node.into_parts().into_iter().zip(inputs).enumerate() {
            drivers.push(ShardDriver::new(shard, node, Arc::clone(&view), context.clone(), inputs, supervisor.take()));
        }
        let mut drivers = drivers.into_iter();
        let first = drivers.next().ok_or_else(|| ServeError::Failed("a node needs at least one shard".into()))?;
        let ShardContext { reports, usage, delays, consistency, view, .. } = context;
        let core = CoreHandle::sharded(requests, sharding, status.clone(), view).with_consistency(consistency);
        let core = core.with_activity(activity).with_delays(delays).with_admissions(reports.admissions());
        Ok(Drivers { first, others: drivers.collect(), core, status, transport, reports, usage })
    }
}

/// Groups the sources of inputs by shard. Also returns the senders of each shard's client requests.
fn shard_inputs(
    settings: &Settings,
    storage: Vec<StorageHandle>,
    received: Vec<mpsc::Receiver<Received>>,
    own_messages: Vec<mpsc::Receiver<Message>>,
    maintenance: Vec<mpsc::Receiver<MaintenanceRequest>>,
) -> (Vec<mpsc::Sender<CoreRequest>>, Vec<ShardInputs>) {
    let mut requests = Vec::new();
    let mut inputs = Vec::new();
    let per_shard = storage.into_iter().zip(received).zip(own_messages).zip(maintenance);
    for (((storage, messages), loopback), maintenance) in per_shard {
        let (sender, incoming) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
        requests.push(sender);
        let clients = ClientRequests::new(incoming, settings.limits.max_requests_in_flight as usize);
        inputs.push(ShardInputs { clients, storage, messages, loopback, maintenance });
    }
    (requests, inputs)
}

fn node_config(settings: &Settings, view: &View, cached_versions: usize) -> NodeConfig {
    let config = settings.node_config();
    let vote_bytes = reserve_of(settings).max_vote_bytes(view.layout().partitioning.count());
    let max_idle_register_bytes = config.max_idle_register_bytes.min(vote_bytes);
    NodeConfig { durability: settings.storage.durability, cached_versions, max_idle_register_bytes, ..config }
}

fn finder_of(
    disk: &Arc<NodeDisk>,
    reader: &Reader<NodeDisk>,
    consistency: ConsistencyMap,
    cluster: watch::Receiver<Arc<ClusterSnapshot>>,
) -> Arc<NodeFinder> {
    let keys =
        KeyFinder::new(Arc::clone(disk), reader.clone()).with_placement(move |key| consistency.partition_key_of(key));
    Arc::new(NodeFinder::new(keys, move || Arc::clone(&cluster.borrow().view.namespaces)))
}

/// Starts the compactor, the scrubber and the indexer.
fn start_maintenance(
    (settings, directory): (&Settings, DataDir),
    flusher: &std::sync::mpsc::Sender<FlushRequest>,
    shards: &MaintenanceSenders,
    reader: &Reader<NodeDisk>,
    finder: Arc<NodeFinder>,
    load: NodeLoad,
    metrics: &Arc<Metrics>,
) -> std::io::Result<([StopOnDrop; 4], DirectorySize)> {
    let (compactor, stop_compactor) = MaintenanceHandle::new(flusher.clone(), shards.clone());
    compactor::start(compactor, settings.storage.compaction.0, load, Arc::clone(&finder), Arc::clone(metrics))?;
    let (scrubber, stop_scrubber) = MaintenanceHandle::new(flusher.clone(), shards.clone());
    scrubber::start(scrubber, reader.clone(), settings.storage.scrub.0, directory, Arc::clone(metrics))?;
    let (indexer, stop_indexer) = MaintenanceHandle::new(flusher.clone(), shards.clone());
    indexer::start(indexer, finder, settings, Arc::clone(metrics))?;
    let (meter, stop_meter) = MaintenanceHandle::new(flusher.clone(), shards.clone());
    let directory_size = DirectorySize::start(meter, settings.node.data_dir.clone())?;
    Ok(([stop_compactor, stop_scrubber, stop_indexer, stop_meter], directory_size))
}
