//! Creates a node's shard drivers and starts the storage and maintenance threads.

use super::client_requests::ClientRequests;
use super::context::ShardContext;
use super::driver::{ShardDriver, ShardInputs};
use super::loopback::Loopback;
use super::status_aggregator::StatusAggregator;
use super::status_builder::StatusBuilder;
use super::supervisor::NodeSupervisor;
use crate::api::ClusterStatus;
use crate::control::View;
use crate::node::{DiskSpace, Node, NodeConfig, NodeOptions, Sharding};
use crate::runtime::cluster::clock::ClusterClock;
use crate::runtime::cluster::control_handle::ControlHandle;
use crate::runtime::cluster::reports::ReportExchange;
use crate::runtime::cluster::snapshot::{ClusterSnapshot, Lifecycle};
use crate::runtime::maintenance::compactor::{self, NodeLoad};
use crate::runtime::maintenance::handle::{MaintenanceHandle, MaintenanceSenders, StopOnDrop};
use crate::runtime::maintenance::{indexer, scrubber};
use crate::runtime::memory::{MemoryBudget, MemoryMeter};
use crate::runtime::process::error::ServeError;
use crate::runtime::service::{ConsistencyMap, CoreHandle, REQUEST_QUEUE_CAPACITY};
use crate::runtime::settings::Settings;
use crate::runtime::storage::backend::NodeDisk;
use crate::runtime::storage::flusher::FlushRequest;
use crate::runtime::storage::handle::StorageHandle;
use crate::runtime::storage::listing_pool::NodeFinder;
use crate::runtime::storage::record_cache::CacheBudget;
use crate::runtime::storage::space_monitor::SpaceMonitor;
use crate::runtime::telemetry::metrics::Metrics;
use crate::runtime::transport::{Received, Transport};
use crate::store::{KeyFinder, Opened, Reader};
use std::sync::Arc;
use tokio::sync::{mpsc, watch};

/// The components that the drivers are built from.
pub(crate) struct DriverParts<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) clock: ClusterClock,
    /// The boot id.
    pub(crate) boot_id: u64,
    pub(crate) sharding: Sharding,
    /// The view at startup.
    pub(crate) view: Arc<View>,
    pub(crate) cluster: watch::Receiver<Arc<ClusterSnapshot>>,
    pub(crate) lifecycle: watch::Receiver<Lifecycle>,
    pub(crate) control: ControlHandle,
    pub(crate) transport: Arc<Transport>,
    /// The messages from peers, indexed by shard.
    pub(crate) received: Vec<mpsc::Receiver<Received>>,
    pub(crate) disk: Arc<NodeDisk>,
    pub(crate) store: Opened<NodeDisk>,
    pub(crate) metrics: Arc<Metrics>,
}

/// The drivers of all shards, not yet running, and the handles for using them.
pub(crate) struct Drivers {
    /// The first shard's driver, which owns the [`NodeSupervisor`].
    pub(crate) first: ShardDriver,
    pub(crate) others: Vec<ShardDriver>,
    pub(crate) core: CoreHandle,
    pub(crate) status: watch::Receiver<Arc<ClusterStatus>>,
    pub(crate) transport: Arc<Transport>,
    pub(crate) reports: Arc<ReportExchange>,
}

impl Drivers {
    /// Starts the storage and maintenance threads and creates the drivers.
    pub(crate) fn new(parts: DriverParts<'_>) -> Result<Drivers, ServeError> {
        let DriverParts { settings, boot_id, sharding, view, transport, disk, store, metrics, .. } = parts;
        let Opened { log, reader, recovered } = store;
        let shards = sharding.shards();
        let cannot_start = |error| ServeError::Failed(format!("cannot start the storage threads: {error}"));
        let cache = CacheBudget::of(settings.storage.cache_bytes.0, u64::from(view.layout().partitioning.count()));
        let finder = finder_of(&disk, &reader, parts.cluster.clone());
        let memory = disk.memory().map(|disk| Arc::new(MemoryBudget::new(Arc::clone(disk), settings, shards)));
        let storage =
            StorageHandle::start(&finder, log, &reader, shards, cache.records_bytes, memory.clone(), &metrics);
        let (storage, flusher) = storage.map_err(cannot_start)?;

        let durability = settings.storage.durability;
        let config = NodeConfig { durability, cached_versions: cache.versions, ..settings.repair.timings() };
        let config = memory.as_ref().map_or(config, |memory| memory.fit_config(config));
        let options = NodeOptions { node: view.me, boot_id, shards, seed: rand::random(), config };
        let node = Node::new(options, Arc::clone(&view), recovered);
        let started = parts.clock.started();

        let (space_sender, space) = watch::channel(DiskSpace::Available);
        let (activity, space) = (node.client_activity(), memory.as_ref().map_or(space, |memory| memory.space()));
        let load = NodeLoad { activity, started: started.into_std(), space: space.clone(), memory: memory.clone() };
        let (senders, maintenance) = MaintenanceSenders::new(sharding);
        let threads =
            start_maintenance(settings, &flusher, &senders, &reader, finder, load, &metrics).map_err(cannot_start)?;
        let space_monitor = SpaceMonitor::new(disk, settings.storage.reserve_bytes.0, Arc::clone(&metrics));
        let status_builder =
            StatusBuilder::new(&view, &settings.node.name).with_consistency(settings.cluster.consistency);
        let supervisor = NodeSupervisor::new(status_builder, space_monitor, space_sender, threads);
        let status = supervisor.status();

        let (loopback, own_messages) = Loopback::new(sharding);
        let context = ShardContext {
            started,
            clock: parts.clock,
            transport: Arc::clone(&transport),
            control: parts.control,
            cluster: parts.cluster,
            lifecycle: parts.lifecycle,
            space,
            memory: memory.map(MemoryMeter::new),
            statuses: StatusAggregator::new(shards),
            reports: Arc::new(ReportExchange::new(&transport, status.clone(), &metrics)),
            metrics,
            loopback,
            consistency: ConsistencyMap::new(settings.cluster.consistency, &view.layouts),
        };
        let (mut supervisor, mut requests, mut drivers) = (Some(supervisor), Vec::new(), Vec::new());
        let per_shard = node
            .into_parts()
            .into_iter()
            .zip(storage)
            .zip(parts.received)
            .zip(maintenance.into_iter().zip(own_messages));
        for (shard, (((node, storage), messages), (maintenance, loopback))) in per_shard.enumerate() {
            let (sender, incoming) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
            requests.push(sender);
            let clients = ClientRequests::new(incoming, settings.limits.max_requests_in_flight as usize);
            let inputs = ShardInputs { clients, storage, messages, loopback, maintenance };
            drivers.push(ShardDriver::new(shard, node, Arc::clone(&view), context.clone(), inputs, supervisor.take()));
        }
        let mut drivers = drivers.into_iter();
        let first = drivers.next().ok_or_else(|| ServeError::Failed("a node needs at least one shard".into()))?;
        let core = CoreHandle::sharded(requests, sharding, status.clone()).with_consistency(context.consistency);
        Ok(Drivers { first, others: drivers.collect(), core, status, transport, reports: context.reports })
    }
}

fn finder_of(
    disk: &Arc<NodeDisk>,
    reader: &Reader<NodeDisk>,
    cluster: watch::Receiver<Arc<ClusterSnapshot>>,
) -> Arc<NodeFinder> {
    let keys = KeyFinder::new(Arc::clone(disk), reader.clone());
    Arc::new(NodeFinder::new(keys, move || Arc::clone(&cluster.borrow().view.namespaces)))
}

/// Starts the compactor, the scrubber and the indexer.
fn start_maintenance(
    settings: &Settings,
    flusher: &std::sync::mpsc::Sender<FlushRequest>,
    shards: &MaintenanceSenders,
    reader: &Reader<NodeDisk>,
    finder: Arc<NodeFinder>,
    load: NodeLoad,
    metrics: &Arc<Metrics>,
) -> std::io::Result<[StopOnDrop; 3]> {
    let (compactor, stop_compactor) = MaintenanceHandle::new(flusher.clone(), shards.clone());
    compactor::start(compactor, settings.storage.compaction.0, load, Arc::clone(metrics))?;
    let (scrubber, stop_scrubber) = MaintenanceHandle::new(flusher.clone(), shards.clone());
    scrubber::start(scrubber, reader.clone(), settings.storage.scrub.0, &settings.node.data_dir, Arc::clone(metrics))?;
    let (indexer, stop_indexer) = MaintenanceHandle::new(flusher.clone(), shards.clone());
    indexer::start(indexer, finder, settings.storage.reserve_bytes.0, Arc::clone(metrics))?;
    Ok([stop_compactor, stop_scrubber, stop_indexer])
}
