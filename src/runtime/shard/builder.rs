//! A node's drivers, one for each shard, with the channels between them and the threads around them.

use super::admission::AdmissionQueue;
use super::driver::{Driver, Lead};
use super::status_aggregator::StatusAggregator;
use super::status_builder::StatusBuilder;
use crate::node::{DiskSpace, Node, NodeConfig, NodeOptions, Sharding, View};
use crate::runtime::cluster::control_handle::ControlHandle;
use crate::runtime::cluster::snapshot::{ClusterSnapshot, Lifecycle};
use crate::runtime::http::{CoreHandle, REQUEST_QUEUE_CAPACITY, WallClock};
use crate::runtime::maintenance::compactor::{self, NodeLoad};
use crate::runtime::maintenance::handle::{MaintenanceHandle, MaintenanceSenders, StopOnDrop};
use crate::runtime::maintenance::scrubber;
use crate::runtime::process::error::ServeError;
use crate::runtime::settings::Settings;
use crate::runtime::storage::append_queue::AppendQueue;
use crate::runtime::storage::disk::RealDisk;
use crate::runtime::storage::flusher::{self, FlushRequest};
use crate::runtime::storage::listing_pool::ListingPool;
use crate::runtime::storage::read_pool::ReadPool;
use crate::runtime::storage::record_cache::{CacheBudget, RecordCache};
use crate::runtime::storage::space_monitor::SpaceMonitor;
use crate::runtime::telemetry::metrics::Metrics;
use crate::runtime::telemetry::status::ClusterStatus;
use crate::runtime::transport::{Received, Transport};
use crate::store::{Log, Reader, Recovered};
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

/// What drivers are made of.
pub(crate) struct Parts<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) clock: WallClock,
    pub(crate) epoch: u64,
    pub(crate) sharding: Sharding,
    pub(crate) view: Arc<View>,
    pub(crate) members: watch::Receiver<Arc<ClusterSnapshot>>,
    pub(crate) stay: watch::Receiver<Lifecycle>,
    pub(crate) control: ControlHandle,
    pub(crate) transport: Arc<Transport>,
    /// By shard.
    pub(crate) received: Vec<mpsc::Receiver<Received>>,
    pub(crate) disk: Arc<RealDisk>,
    pub(crate) log: Log<RealDisk>,
    pub(crate) reader: Reader<RealDisk>,
    pub(crate) recovered: Recovered,
    pub(crate) metrics: Arc<Metrics>,
}

/// The drivers, and the way to them.
pub(crate) struct Drivers {
    /// The first shard's, which speaks for the node as a whole.
    pub(crate) first: Driver,
    pub(crate) others: Vec<Driver>,
    pub(crate) core: CoreHandle,
    pub(crate) status: watch::Receiver<Arc<ClusterStatus>>,
    /// To say goodbye if the first driver does not come to it.
    pub(crate) transport: Arc<Transport>,
}

impl Drivers {
    /// Starts the threads around the log, and makes the drivers. Those do nothing before they run.
    pub(crate) fn new(parts: Parts<'_>) -> Result<Drivers, ServeError> {
        let Parts { settings, epoch, sharding, view, members, stay, transport, received, disk, log, reader, .. } =
            parts;
        let (recovered, metrics, control) = (parts.recovered, parts.metrics, parts.control);
        let shards = sharding.shards();
        let (answers, flushed): (Vec<_>, Vec<_>) = (0..shards).map(|_| mpsc::unbounded_channel()).unzip();
        let (commands, asked_for): (Vec<_>, Vec<_>) =
            (0..shards).map(|_| mpsc::channel(REQUEST_QUEUE_CAPACITY)).unzip();
        let (asks, asked) = MaintenanceSenders::new(sharding);
        let flusher = flusher::start(log, answers, Arc::clone(&metrics)).map_err(threads_refused)?;
        let (status_sender, status) = watch::channel(Arc::new(ClusterStatus::default()));
        let (space_sender, space) = watch::channel(DiskSpace::Available);
        let partitions = u64::from(view.layout().partitioning.count());
        let shares = CacheBudget::of(settings.storage.cache_bytes.0, partitions);
        let timings = NodeConfig {
            actor_gc: settings.cluster.actor_gc,
            cached_versions: shares.versions,
            ..settings.repair.timings()
        };
        let options = NodeOptions { node: view.me, epoch, shards, seed: rand::random(), config: timings };
        let node = Node::new(options, Arc::clone(&view), recovered);
        let started = Instant::now();
        let surroundings =
            NodeLoad { presence: node.client_activity(), started: started.into_std(), space: space.clone() };
        let mut lead = Some(Lead {
            listings: ListingPool::start(Arc::clone(&disk), &flusher).map_err(threads_refused)?,
            status: status_sender,
            status_source: StatusBuilder::new(&view, &settings.node.name),
            upkeep: start_upkeep(settings, &flusher, &asks, &reader, surroundings, &metrics)
                .map_err(threads_refused)?,
            renewal: None,
            renewal_due: false,
            space_watch: SpaceMonitor::new(disk, settings.storage.reserve_bytes.0, Arc::clone(&metrics)),
            space: space_sender,
        });
        let nodes = node.into_parts();
        let board = StatusAggregator::new(shards);
        let channels = asked_for.into_iter().zip(received).zip(flushed).zip(asked);
        let mut drivers = Vec::with_capacity(shards);
        for ((shard, node), (((commands, received), flushed), asked)) in nodes.into_iter().enumerate().zip(channels) {
            // Keys are one shard's alone, so each has a cache of its own.
            let hot = RecordCache::new(shares.records_bytes / shards as u64, Arc::clone(&metrics));
            drivers.push(Driver {
                node,
                shard,
                lead: lead.take(),
                started,
                wall_clock: parts.clock,
                transport: Arc::clone(&transport),
                control: control.clone(),
                reads: ReadPool::start(reader.clone(), hot, shards).map_err(threads_refused)?,
                appends: AppendQueue::new(flusher.clone()),
                commands,
                received,
                flushed,
                members: members.clone(),
                stay: stay.clone(),
                view: Arc::clone(&view),
                board: board.clone(),
                holdings_stale: true,
                fills: false,
                asked,
                space: space.clone(),
                metrics: Arc::clone(&metrics),
                backlog: AdmissionQueue::new(settings.limits.max_requests_in_flight as usize),
                waiting: Default::default(),
                next_request: 0,
                effects: Vec::new(),
                halted: None,
            });
        }
        let others = drivers.split_off(drivers.len().min(1));
        let first = drivers.pop().ok_or_else(|| ServeError::Failed("a node without a shard".into()))?;
        Ok(Drivers { first, others, core: CoreHandle::sharded(commands, sharding, status.clone()), status, transport })
    }
}

/// Starts the threads that look after the log.
fn start_upkeep(
    settings: &Settings,
    flusher: &std::sync::mpsc::Sender<FlushRequest>,
    asks: &MaintenanceSenders,
    reader: &Reader<RealDisk>,
    surroundings: NodeLoad,
    metrics: &Arc<Metrics>,
) -> std::io::Result<[StopOnDrop; 2]> {
    let (compactor, stop_compactor) = MaintenanceHandle::new(flusher.clone(), asks.clone());
    compactor::start(compactor, settings.storage.compaction.0, surroundings, Arc::clone(metrics))?;
    let (scrubber, stop_scrubber) = MaintenanceHandle::new(flusher.clone(), asks.clone());
    scrubber::start(scrubber, reader.clone(), settings.storage.scrub.0, Arc::clone(metrics))?;
    Ok([stop_compactor, stop_scrubber])
}

#[allow(clippy::needless_pass_by_value, reason = "made for map_err")]
fn threads_refused(error: std::io::Error) -> ServeError {
    ServeError::Failed(format!("cannot start the storage threads: {error}"))
}
