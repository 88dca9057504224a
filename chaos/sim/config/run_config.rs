//! The configuration that a seed selects: a cluster, a workload, and a subset of faults with their rates.

use super::fault::Fault;
use super::keys::draw_watched_prefixes;
use super::network::NetworkFaults;
use crate::oracle::{FRAME_BYTES, MAX_INCREMENTS};
use dunlin_core::control::ActorGcMode;
use dunlin_core::node::NodeConfig;
use dunlin_model::base::Random;
use dunlin_model::base::limits::MAX_INLINE_VALUE_BYTES;
use dunlin_store::Durability;
use std::collections::BTreeSet;
use std::time::Duration;

/// Whether messages are serialized in transit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    /// Messages are passed as values.
    Direct,
    /// Messages are encoded and decoded as on the wire.
    Wire,
}

/// The source of each node's view of its peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detection {
    /// The simulator sets the views, and sometimes makes them wrong.
    Scripted,
    /// Each node runs the real control plane, including the failure detector, over the faulty network.
    Real,
}

/// The nodes that take part in the liveness phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Survivors {
    /// All nodes.
    All,
    /// A minimal set of nodes that has a majority of the primaries of each partition.
    Quorum,
}

/// The clients that use strong keys, in addition to the other clients.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct StrongWorkload {
    /// The number of strong keys.
    pub keys: usize,
    /// The number of clients.
    pub clients: usize,
    /// The total number of requests.
    pub operations: usize,
    /// Fraction of the jobs that are transactions.
    pub transactions: f64,
}

/// The clients that write values in chunks, in addition to the other clients.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ChunkedWorkload {
    /// The size of a chunk in bytes.
    pub chunk_bytes: u32,
    /// The number of clients.
    pub clients: usize,
    /// How long the collectors keep unused chunks.
    pub grace: Duration,
    /// An upload expires after this long without new data.
    pub idle: Duration,
}

/// The safety phase ends after this time even if the clients have not finished.
const MAX_SAFETY_PHASE: Duration = Duration::from_secs(600);

/// The maximum padding in runs with large values: about a tenth of the default size limit, or all of it.
const LARGE_PADDINGS: [usize; 2] = [100_000, MAX_INLINE_VALUE_BYTES - FRAME_BYTES];

/// The number of requests in runs with large values. It is low because the simulated disk copies each byte several
/// times.
const LARGE_OPERATIONS: usize = 100;

/// A transfer rate in bytes per second that allows about a hundred small pages per second.
const SLOW_TRANSFER_RATE: u64 = 1 << 20;

/// The parameters of one run.
#[derive(Debug, Clone, PartialEq)]
pub struct RunConfig {
    /// The number of nodes, including spares.
    pub nodes: usize,
    /// The initial replication factor N.
    pub replicas: usize,
    /// The number of partitions, a power of two.
    pub partitions: u32,
    /// The number of shards per node.
    pub shards: usize,
    /// The number of keys that clients use.
    pub keys: usize,
    /// The number of convergent counters that the same clients use, with about as many requests again.
    pub counters: usize,
    /// The skew of the key distribution. Zero is uniform, and higher values favor the first keys.
    pub skew: f64,
    /// The number of clients. Each has at most one request in flight.
    pub clients: usize,
    /// The total number of requests.
    pub operations: usize,
    /// The maximum pause between two requests of a client.
    pub think_time: Duration,
    /// Whether every write is a compare-and-set with the newest token that any client has for the key.
    pub racing: bool,
    /// Fraction of the requests that use strict quorums.
    pub strict: f64,
    /// Fraction of the writes that have no token.
    pub plain: f64,
    /// Fraction of the writes that are deletes.
    pub deletes: f64,
    /// Fraction of the puts that have a TTL.
    pub expiring: f64,
    /// Fraction of the single-key requests that are reads.
    pub reads: f64,
    /// Fraction of the requests that list keys.
    pub listings: f64,
    /// The number of watchers.
    pub watchers: usize,
    /// The prefixes of the first watcher and of every second one after it. The others watch all keys.
    pub watched_prefixes: &'static [&'static str],
    /// Whether the namespaces of all workloads have partition keys from the start.
    pub partition_keys: bool,
    /// Fraction of the quorums that are drawn at random instead of being a majority.
    pub other_quorums: f64,
    /// The number of zones, among which the nodes are divided evenly.
    pub zones: usize,
    /// The fraction of requests that use local quorums for both R and W, if there are several zones.
    pub local_quorums: f64,
    /// The maximum padding of a value in bytes.
    pub padding: usize,
    /// The number of objects per anti-entropy page. Small values make a full sync take several pages.
    pub page_objects: usize,
    /// The number of recent dots that a replica tracks. Anti-entropy falls back to a full sync for older dots.
    pub recent_dots: usize,
    /// The size of a log segment in bytes.
    pub segment_bytes: u32,
    /// The network faults.
    pub network: NetworkFaults,
    /// The bytes of serialized messages that a link carries per second, in all phases, or `None` without a limit.
    pub bandwidth: Option<u64>,
    /// Whether messages are serialized.
    pub encoding: Encoding,
    /// The kind of failure detector.
    pub detection: Detection,
    /// The maximum latency of a disk operation without faults.
    pub flush_delay: Duration,
    /// The mean time between two compaction steps, or `None` to disable compaction.
    pub compaction: Option<Duration>,
    /// The mean time between two scrub steps, or `None` to disable scrubbing.
    pub scrub: Option<Duration>,
    /// The mean time between two layout changes, or `None` if the layout is fixed.
    pub layout_changes: Option<Duration>,
    /// The mean time between two requests for actor GC, or `None` if there are none.
    pub actor_gc_requests: Option<Duration>,
    /// The actor GC mode of all nodes.
    pub actor_gc: ActorGcMode,
    /// Whether nodes fail permanently during layout changes.
    pub deaths: bool,
    /// Whether the cluster starts at the oldest cluster version, and nodes start with an old or a new binary.
    pub mixed_versions: bool,
    /// The mean time between two policy changes, or `None` if there are none.
    pub policy_changes: Option<Duration>,
    /// The clients of strong keys, or `None` if no key is strong.
    pub strong: Option<StrongWorkload>,
    /// The number of clients that contend for locks.
    pub lock_clients: usize,
    /// The number of clients that repeat writes with idempotency keys.
    pub repeating_clients: usize,
    /// The clients of chunked values, or `None` if there are none.
    pub chunked: Option<ChunkedWorkload>,
    /// The largest replication factor that a layout change may set. It equals `replicas` if the factor is fixed.
    pub max_replicas: usize,
    /// The number of nodes in the first layout. The others start as spares without partitions.
    pub initial_nodes: usize,
    /// Whether a layout has static shards whenever its nodes can be divided into groups of N.
    pub replica_groups: bool,
    /// The classes of faults to inject.
    pub faults: BTreeSet<Fault>,
    /// The mean time between two faults.
    pub fault_interval: Duration,
    /// The maximum size of the hints on a node in bytes.
    pub hint_bytes: u64,
    /// Whether appends wait for fsync, and whether the store survives a restart.
    pub durability: Durability,
    /// The nodes that take part in the liveness phase.
    pub survivors: Survivors,
    /// Whether the run checks that the cluster serves requests through lasting faults.
    pub checks_progress: bool,
    /// The maximum duration of the safety phase.
    pub max_safety_phase: Duration,
}

impl RunConfig {
    /// The value of [`RunConfig::layout_changes`] in runs whose changes come from a script and not from the seed.
    pub(crate) const SCRIPTED: Duration = Duration::MAX;

    /// Draws the configuration of a scripted run, which has real failure detectors and no random faults or operators.
    pub(crate) fn scripted(random: &mut Random, nodes: usize, replicas: usize) -> Self {
        Self {
            nodes,
            initial_nodes: nodes,
            replicas,
            max_replicas: replicas,
            replica_groups: false,
            counters: 0,
            racing: false,
            listings: 0.0,
            zones: 1,
            watchers: 0,
            watched_prefixes: &[""],
            partition_keys: false,
            // Differs from `NONE`, so that the run does not count as fault-free and requests may fail.
            network: NetworkFaults { delay: Duration::from_millis(1), ..NetworkFaults::NONE },
            detection: Detection::Real,
            scrub: None,
            layout_changes: None,
            actor_gc_requests: None,
            deaths: false,
            mixed_versions: false,
            strong: None,
            lock_clients: 0,
            repeating_clients: 0,
            chunked: None,
            policy_changes: None,
            faults: BTreeSet::new(),
            hint_bytes: NodeConfig::default().hint_bytes,
            durability: Durability::Fsync,
            bandwidth: None,
            checks_progress: false,
            survivors: Survivors::All,
            ..Self::draw(random)
        }
    }

    /// Draws a configuration. Optional features use forked streams, so that each is independent of the others.
    pub fn draw(random: &mut Random) -> Self {
        let nodes = pick(random, &[1, 3, 3, 3, 3, 3, 4, 4, 5, 5, 5, 6, 7, 9]);
        let replicas = pick(random, &[1, 2, 3, 3, 3, 3, 3, 3, 3, 4, 5]).min(nodes);
        let faults = Self::draw_faults(random);
        // A separate stream keeps the other parameters of a seed independent of these.
        let mut sites = random.clone().fork();
        let mut config = Self {
            nodes,
            replicas,
            partitions: pick(random, &[1, 1, 2, 4, 8, 16]),
            shards: pick(random, &[1, 1, 2, 3, 4]),
            keys: pick(random, &[1, 1, 2, 3, 5, 10, 20]),
            skew: pick(random, &[0.0, 1.0, 2.0]),
            clients: pick(random, &[1, 2, 3, 5, 8, 12]),
            operations: pick(random, &[100, 200, 300, 400]),
            think_time: Duration::from_millis(pick(random, &[20, 100, 500, 2_000])),
            counters: 0,
            racing: false,
            strict: pick(random, &[0.0, 0.3, 1.0, 1.0]),
            plain: pick(random, &[0.0, 0.0, 0.1, 0.5, 1.0]),
            deletes: pick(random, &[0.0, 0.1, 0.3, 0.6]),
            reads: pick(random, &[0.3, 0.5, 0.7]),
            expiring: 0.0,
            listings: 0.0,
            watchers: 0,
            watched_prefixes: &[""],
            partition_keys: false,
            other_quorums: pick(random, &[0.0, 0.0, 0.2, 0.6]),
            zones: pick(&mut sites, &[1, 2, 2, 3]),
            local_quorums: pick(&mut sites, &[0.0, 0.0, 0.0, 0.9]),
            padding: pick(random, &[0, 40, 40, 500, 9_000]),
            page_objects: pick(random, &[1, 2, 4, 256]),
            recent_dots: pick(random, &[2, 16, 128, 128]),
            segment_bytes: pick(random, &[32 << 10, 256 << 10, 1 << 20]),
            network: NetworkFaults::draw(random, if faults.is_empty() { 0.0 } else { 0.7 }),
            encoding: pick(random, &[Encoding::Direct, Encoding::Direct, Encoding::Direct, Encoding::Wire]),
            detection: pick(random, &[Detection::Scripted, Detection::Real]),
            flush_delay: Duration::from_micros(pick(random, &[300, 1_000, 5_000, 50_000])),
            fault_interval: Duration::from_millis(pick(random, &[300, 1_000, 3_000, 10_000])),
            compaction: None,
            scrub: None,
            layout_changes: None,
            actor_gc_requests: None,
            actor_gc: ActorGcMode::Never,
            deaths: false,
            mixed_versions: false,
            strong: None,
            lock_clients: 0,
            repeating_clients: 0,
            chunked: None,
            policy_changes: None,
            max_replicas: replicas,
            initial_nodes: nodes,
            replica_groups: false,
            faults,
            hint_bytes: NodeConfig::default().hint_bytes,
            durability: Durability::Fsync,
            survivors: Survivors::All,
            bandwidth: None,
            checks_progress: false,
            max_safety_phase: MAX_SAFETY_PHASE,
        };
        config.draw_features(random);
        config
    }

    fn draw_features(&mut self, random: &Random) {
        self.draw_compaction(&mut random.clone());
        self.draw_scrub(&mut random.clone().fork());
        self.draw_listings(random.clone().fork());
        self.draw_layout_changes(random.clone().fork().fork());
        self.draw_actor_gc(random.clone().fork().fork().fork());
        self.draw_policy_changes(random.clone().fork().fork().fork().fork());
        self.draw_expiry(random.clone().fork().fork().fork().fork().fork());
        let mut fork = random.clone().fork().fork().fork().fork().fork().fork();
        self.draw_survivors(&mut fork);
        self.draw_durability(&mut fork.fork());
        self.draw_large_values(&mut fork.fork());
        self.draw_hint_bytes(&mut fork.fork());
        self.draw_node_config(&mut fork.fork());
        self.draw_strong(&mut fork.fork());
        self.draw_memory(&mut fork.fork());
        self.draw_replica_groups(&mut fork.fork());
        self.draw_chunked(&mut fork.fork());
        self.draw_racing(&mut fork.fork());
        self.draw_bandwidth(&mut fork.fork());
        self.checks_progress = self.survivors == Survivors::All && fork.chance(0.5);
        let has_restarts = self.faults.contains(&Fault::Crash) && self.durability != Durability::Memory;
        self.mixed_versions = self.detection == Detection::Real && has_restarts && fork.chance(0.7);
        self.draw_counters(&mut fork.clone().fork());
        self.partition_keys = fork.chance(0.5);
        self.watched_prefixes = draw_watched_prefixes(self, &mut fork);
    }

    /// Adds counters to a quarter of the runs, and to half of those that request actor GC, which folds need. There are
    /// just enough counters for their increments to last through the run.
    fn draw_counters(&mut self, random: &mut Random) {
        if random.chance(if self.actor_gc_requests.is_some() { 0.5 } else { 0.25 }) {
            self.counters = (self.operations * 2 / 3).div_ceil(MAX_INCREMENTS);
            self.mixed_versions = false;
        }
    }

    /// Limits the links to about a hundred values per second in half of the runs with faults and serialized messages.
    fn draw_bandwidth(&mut self, random: &mut Random) {
        if self.encoding == Encoding::Wire && !self.is_fault_free() && random.chance(0.5) {
            self.bandwidth = Some(100 * self.padding.max(2_000) as u64);
        }
    }

    /// Makes the clients race in half of the runs without faults. Such runs check that racing conditional writes
    /// have one winner.
    fn draw_racing(&mut self, random: &mut Random) {
        self.racing = self.is_fault_free() && random.chance(0.5);
        if self.racing {
            self.clients = self.clients.max(5);
            self.think_time = Duration::from_millis(2);
        }
    }

    /// Enables compaction in half of the runs, with segments that are small enough to be compacted.
    fn draw_compaction(&mut self, random: &mut Random) {
        self.compaction = pick(random, &[None, None, Some(20), Some(200)]).map(Duration::from_millis);
        if self.compaction.is_some() {
            self.segment_bytes = pick(random, &[4 << 10, 8 << 10, 32 << 10]);
        }
    }

    /// Enables scrubbing in most runs with corruption, with segments that are small enough to be sealed. In the other
    /// runs, recovery verifies every record after a corruption.
    fn draw_scrub(&mut self, random: &mut Random) {
        if self.faults.contains(&Fault::Corruption) {
            self.scrub = pick(random, &[None, Some(2), Some(20), Some(200)]).map(Duration::from_millis);
        }
        if self.scrub.is_some() {
            // With few keys, almost all records in sealed segments would be obsolete by the time they are corrupted.
            self.keys = self.keys.max(pick(random, &[20, 40, 80]));
            self.operations = self.operations.max(300);
            self.segment_bytes = pick(random, &[4 << 10, 4 << 10, 8 << 10]);
        }
    }

    /// Enables listings in two runs out of five.
    fn draw_listings(&mut self, mut random: Random) {
        self.listings = pick(&mut random, &[0.0, 0.0, 0.0, 0.1, 0.3]);
        // A watcher repairs the keys that it reads, which could hide other bugs. So most runs have none.
        self.watchers = pick(&mut random, &[0, 0, 0, 0, 0, 0, 1, 3]);
    }

    /// Enables layout changes in a quarter of the runs that have more nodes than replicas.
    ///
    /// Layout changes need the real control plane. If N changes too, no disk is lost or corrupted, because N may drop
    /// to 1.
    fn draw_layout_changes(&mut self, mut random: Random) {
        if self.nodes <= self.replicas || !random.chance(0.25) {
            return;
        }
        self.layout_changes = Some(Duration::from_millis(pick(&mut random, &[1_000, 3_000, 10_000, 30_000])));
        self.initial_nodes = random.between(self.replicas as u64, self.nodes as u64) as usize;
        self.detection = Detection::Real;
        if random.chance(0.3) {
            self.max_replicas = self.replicas + 1;
            self.scrub = None;
            self.faults.retain(|fault| !matches!(fault, Fault::DiskLoss | Fault::SyncError | Fault::Corruption));
        }
        self.deaths = self.replicas >= 3 && !self.changes_replicas() && random.chance(0.4);
    }

    /// Enables requests for actor GC in half of the runs with the real control plane.
    fn draw_actor_gc(&mut self, mut random: Random) {
        let mean = pick(&mut random, &[None, None, None, Some(1_000), Some(3_000), Some(10_000)]);
        if self.detection == Detection::Real {
            self.actor_gc_requests = mean.map(Duration::from_millis);
        }
    }

    /// Enables policy changes in half of the runs with the real control plane.
    fn draw_policy_changes(&mut self, mut random: Random) {
        if self.detection == Detection::Real {
            self.policy_changes = pick(&mut random, &[None, None, Some(200), Some(3_000)]).map(Duration::from_millis);
        }
    }

    /// Enables TTLs in a third of the runs.
    fn draw_expiry(&mut self, mut random: Random) {
        self.expiring = pick(&mut random, &[0.0, 0.0, 0.0, 0.0, 0.2, 0.6]);
    }

    /// Keeps only a quorum of the nodes in half of the runs with faults. Layout changes and actor GC rule this out,
    /// because they wait for every node that is not declared dead.
    fn draw_survivors(&mut self, random: &mut Random) {
        let drawn = pick(random, &[Survivors::All, Survivors::Quorum]);
        if !self.faults.is_empty() && self.layout_changes.is_none() && self.actor_gc_requests.is_none() {
            self.survivors = drawn;
        }
    }

    /// Disables fsync in one run out of eight. Runs in which N may drop to 1 need fsync. With the real control plane, a
    /// node bootstraps after a power loss, which needs more than a quorum of the nodes.
    fn draw_durability(&mut self, random: &mut Random) {
        if random.chance(0.125) && !self.changes_replicas() {
            self.durability = Durability::Os;
            if self.detection == Detection::Real {
                self.survivors = Survivors::All;
            }
        }
    }

    /// Enables values above 9 kB in one run out of 40.
    fn draw_large_values(&mut self, random: &mut Random) {
        if random.chance(0.025) {
            self.padding = pick(random, &LARGE_PADDINGS);
            self.operations = self.operations.min(LARGE_OPERATIONS);
        }
    }

    /// Lowers the hint limit in one run out of ten, so that nodes reject some hints.
    fn draw_hint_bytes(&mut self, random: &mut Random) {
        if random.chance(0.1) {
            self.hint_bytes = pick(random, &[1_000, 4_000, 20_000]);
        }
    }

    /// Draws the actor GC mode, and gives about one run in four exactly the configuration that Dunlin ships with.
    fn draw_node_config(&mut self, random: &mut Random) {
        let shipped = NodeConfig::default();
        if self.actor_gc_requests.is_some() {
            self.actor_gc = pick(random, &[ActorGcMode::OnRequest, ActorGcMode::Automatic]);
        } else if self.hint_bytes == shipped.hint_bytes && random.chance(0.5) {
            self.actor_gc = shipped.actor_gc;
            self.page_objects = shipped.page_objects;
            self.recent_dots = shipped.recent_dots;
        } else {
            self.actor_gc = pick(random, &[ActorGcMode::Never, ActorGcMode::OnRequest]);
        }
    }

    /// Adds strong keys to half of the runs that can change their layout and that sync their writes.
    fn draw_strong(&mut self, random: &mut Random) {
        if self.detection == Detection::Real && self.durability == Durability::Fsync && random.chance(0.5) {
            self.strong = Some(StrongWorkload {
                keys: pick(random, &[1, 2, 3, 4]),
                clients: pick(random, &[1, 2, 3, 5]),
                operations: self.operations,
                transactions: pick(random, &[0.0, 0.2, 0.7]),
            });
            // Transactions on the slowest disks are already close to their timeout, which a run without faults must keep.
            if !self.is_fault_free() || self.flush_delay < Duration::from_millis(50) {
                self.lock_clients = pick(random, &[0, 2, 3, 5]);
                self.repeating_clients = pick(random, &[0, 1, 2]);
            }
            // Creating the namespace is a layout change, which waits for every node.
            self.survivors = Survivors::All;
        }
    }

    /// Uses in-memory mode in one of eight runs with the real control plane and a fixed replication factor.
    fn draw_memory(&mut self, random: &mut Random) {
        if self.detection == Detection::Real && !self.changes_replicas() && random.chance(0.125) {
            self.keep_data_in_memory();
        }
    }

    /// Switches to in-memory mode, in which crashes take the place of all faults of the store's disk.
    fn keep_data_in_memory(&mut self) {
        use Fault::{Corruption, DiskLoss, PowerCut, ReadErrors, SyncError};
        self.faults.retain(|fault| !matches!(fault, PowerCut | DiskLoss | SyncError | Corruption | ReadErrors));
        self.faults.insert(Fault::Crash);
        // A restarted node bootstraps, which needs more than a quorum of the nodes.
        self.durability = Durability::Memory;
        self.survivors = Survivors::All;
        self.scrub = None;
        self.deaths = false;
    }

    /// Enables static shards in a third of the runs that have more nodes than replicas.
    fn draw_replica_groups(&mut self, random: &mut Random) {
        self.replica_groups = self.nodes > self.replicas && random.chance(0.33);
    }

    /// Adds chunked values to a quarter of the runs with the real control plane in which all nodes sync and survive. The
    /// collector needs every primary.
    fn draw_chunked(&mut self, random: &mut Random) {
        let is_possible = self.detection == Detection::Real
            && self.durability == Durability::Fsync
            && self.survivors == Survivors::All;
        self.chunked = if is_possible && random.chance(0.25) {
            Some(ChunkedWorkload {
                chunk_bytes: pick(random, &[3, 8, 16]),
                clients: pick(random, &[1, 2, 4]),
                grace: Duration::from_millis(pick(random, &[0, 0, 5_000])),
                idle: Duration::from_millis(pick(random, &[1_000, 10_000])),
            })
        } else {
            None
        };
    }

    /// Returns whether the run has clients of locks or of idempotency keys, which need the strong namespace.
    pub(crate) fn has_service_clients(&self) -> bool {
        self.strong.is_some() && self.lock_clients + self.repeating_clients > 0
    }

    /// Returns whether layout changes may change the replication factor.
    pub fn changes_replicas(&self) -> bool {
        self.max_replicas > self.replicas
    }

    /// Draws a probability, which is zero in one run out of ten, and enables each class of faults with it.
    fn draw_faults(random: &mut Random) -> BTreeSet<Fault> {
        let fraction = pick(random, &[0.0, 0.1, 0.2, 0.2, 0.3, 0.3, 0.4, 0.4, 0.6, 0.8]);
        Fault::ALL.into_iter().filter(|_| random.chance(fraction)).collect()
    }

    /// Returns the configuration of the core for this run.
    pub fn node_config(&self) -> NodeConfig {
        let mut config = NodeConfig {
            page_objects: self.page_objects,
            recent_dots: self.recent_dots,
            actor_gc: self.actor_gc,
            hint_bytes: self.hint_bytes,
            durability: self.durability,
            ..NodeConfig::default()
        };
        if self.page_objects <= 2 {
            // Runs have little data, so make their transfers measure client latency from the first page.
            config.max_unmeasured_cost = 0;
        }
        if self.page_objects == 1 && !LARGE_PADDINGS.contains(&self.padding) {
            // Make transfers reach the operator's limit too.
            config.max_transfer_rate = Some(SLOW_TRANSFER_RATE);
        }
        if self.recent_dots < NodeConfig::default().recent_dots {
            // With a tiny version cache, writes read the stored object, as they do when there are many keys.
            config.cached_versions = self.recent_dots.saturating_sub(2);
            // Small values then also take the paths of those that are slow to transfer.
            config.slow_transfer_bytes = 1;
            config.store_from_vote_bytes = 1;
            // Full syncs treat their few keys like those of a large partition.
            config.max_clock_ranges = self.recent_dots;
        }
        config
    }

    /// Returns whether the run has no faults and no cluster changes, so that every request must succeed.
    pub fn is_fault_free(&self) -> bool {
        let everyone_stays = self.layout_changes.is_none() && self.survivors == Survivors::All;
        self.faults.is_empty()
            && self.network == NetworkFaults::NONE
            && everyone_stays
            && self.actor_gc_requests.is_none()
    }
}

pub(crate) fn pick<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    choices[random.below(choices.len() as u64) as usize]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_seed_draws_the_same_configuration() {
        let draw = |seed| format!("{:?}", RunConfig::draw(&mut Random::from_seed(seed)));
        assert_eq!(draw(5), draw(5));
        assert_ne!(draw(5), draw(6));
    }

    #[test]
    fn every_fault_is_drawn_and_some_seeds_are_fault_free() {
        let draws: Vec<RunConfig> = (0..200).map(|seed| RunConfig::draw(&mut Random::from_seed(seed))).collect();
        for fault in Fault::ALL {
            assert!(draws.iter().any(|config| config.faults.contains(&fault)), "{fault:?}");
        }
        assert!(draws.iter().any(RunConfig::is_fault_free));
        assert!(draws.iter().all(|config| config.replicas <= config.nodes && config.partitions.is_power_of_two()));
    }
}
