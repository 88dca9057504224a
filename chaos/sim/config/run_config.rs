//! What a seed draws: a cluster, a load, and a subset of faults with their rates.

use crate::oracle::FRAME_BYTES;
use dunlin_core::base::Random;
use dunlin_core::base::limits::DEFAULT_MAX_VALUE_BYTES;
use dunlin_core::node::{ActorGcMode, NodeConfig};
use dunlin_core::store::Durability;
use std::collections::BTreeSet;
use std::time::Duration;

/// One class of faults. A run has a random subset of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A process and its machine stop; un-synced writes are kept, dropped or torn.
    Crash,
    /// The disk stops obeying in mid-write, and the machine with it.
    PowerCut,
    /// A process stands still and goes on with stale beliefs.
    Pause,
    /// A disk is lost; the node comes back with an empty one.
    DiskLoss,
    /// One sync fails: nobody knows what is on the disk.
    SyncError,
    /// Bits of a stopped machine's disk flip.
    Corruption,
    /// Links are cut: one node, halves, random, a bridge, a ring, one way.
    Partition,
    /// One link delays everything for a while.
    SlowLink,
    /// One kind of message is lost everywhere for a while.
    DropMessageKind,
    /// A node believes something wrong of another.
    WrongDetection,
    /// A wall clock jumps, once or forth and back, or stands still.
    ClockJump,
    /// A disk is full for a while.
    DiskFull,
    /// Reads of a disk fail now and then for a while.
    ReadErrors,
    /// A disk answers slowly for a while.
    SlowDisk,
}

impl Fault {
    /// Every class.
    pub const ALL: [Fault; 14] = [
        Fault::Crash,
        Fault::PowerCut,
        Fault::Pause,
        Fault::DiskLoss,
        Fault::SyncError,
        Fault::Corruption,
        Fault::Partition,
        Fault::SlowLink,
        Fault::DropMessageKind,
        Fault::WrongDetection,
        Fault::ClockJump,
        Fault::DiskFull,
        Fault::ReadErrors,
        Fault::SlowDisk,
    ];
}

/// How bad the network is for the whole of a run.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct NetworkFaults {
    /// Messages lost, as a share.
    pub loss: f64,
    /// Messages delivered twice.
    pub duplication: f64,
    /// Messages delivered again much later.
    pub replay: f64,
    /// Messages delayed by up to [`LONGEST_DELAY`].
    pub tail: f64,
    /// The usual delay, at most.
    pub delay: Duration,
}

/// The longest delay of a message that is not replayed: beyond every patience of the core.
pub(crate) const MAX_DELAY: Duration = Duration::from_secs(10);

/// Whether messages pass through their encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    /// Handed over as they are.
    Direct,
    /// Encoded and decoded, as on the wire.
    Wire,
}

/// Where a node's beliefs about the others come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detection {
    /// The world tells them, wrongly now and then.
    Scripted,
    /// Every node runs its failure detector, whose messages suffer as all others do.
    Real,
}

/// Who comes back when the storm is over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Survivors {
    /// Every node.
    All,
    /// Just enough of them that each partition has a majority of its owners.
    Quorum,
}

/// A run whose clients get no further than this goes on to its end: enough is seen.
const MAX_SAFETY_PHASE: Duration = Duration::from_secs(600);

/// Longest fillers of large values: a tenth of what clients may send by default, and all of it.
const LARGE_PADDINGS: [usize; 2] = [100_000, DEFAULT_MAX_VALUE_BYTES - FRAME_BYTES];

/// Requests of a run with large values: the simulated disks copy each byte several times.
const LARGE_OPERATIONS: usize = 100;

/// Some tens of pages a second.
const SLOW_BOOTSTRAP_RATE: u64 = 1 << 20;

/// Everything a run is made of.
#[derive(Debug, Clone, PartialEq)]
pub struct RunConfig {
    /// How many nodes.
    pub nodes: usize,
    /// N.
    pub replicas: usize,
    /// Partitions of the hash space, a power of two.
    pub partitions: u32,
    /// Shards per node.
    pub shards: usize,
    /// How many keys clients use.
    pub keys: usize,
    /// Skew of keys: 0 is uniform; above, low keys are used more.
    pub skew: f64,
    /// How many clients, each with one request at a time.
    pub clients: usize,
    /// Requests in all.
    pub operations: usize,
    /// A client's pause between two requests, at most.
    pub think_time: Duration,
    /// Share of requests that are strict.
    pub strict: f64,
    /// Share of writes without token.
    pub plain: f64,
    /// Share of writes that are deletes.
    pub deletes: f64,
    /// Share of puts that expire.
    pub expiring: f64,
    /// Share of requests that are reads.
    pub reads: f64,
    /// Share of requests that list keys.
    pub listings: f64,
    /// Share of requests with a quorum other than the majority.
    pub other_quorums: f64,
    /// Longest filler of a value in bytes.
    pub padding: usize,
    /// Objects in one page of a listing, and recent dots remembered: few, so that listings have several pages.
    pub page_objects: usize,
    /// Beyond these, an exchange lists.
    pub recent_dots: usize,
    /// Segment size of the stores in bytes.
    pub segment_bytes: u32,
    /// The network.
    pub network: NetworkFaults,
    /// Encoded or not.
    pub encoding: Encoding,
    /// How failures are noticed.
    pub detection: Detection,
    /// Longest time from an append to its flush.
    pub flush_delay: Duration,
    /// Mean time between two steps of maintenance; none in runs without.
    pub compaction: Option<Duration>,
    /// Mean time between two steps of the scrub; none in runs without.
    pub scrub: Option<Duration>,
    /// Mean time between two changes of the layout; none in runs without.
    pub layout_changes: Option<Duration>,
    /// Mean time between two requests to seal dead actors; none in runs without.
    pub actor_gc_requests: Option<Duration>,
    /// The actor GC mode of all nodes.
    pub actor_gc: ActorGcMode,
    /// Do nodes die for good meanwhile?
    pub deaths: bool,
    /// Mean time between two changes of a policy; none in runs without.
    pub policy_changes: Option<Duration>,
    /// The most that N becomes by such changes; N itself where none changes it.
    pub max_replicas: usize,
    /// Nodes in the first layout; the others are members without partitions.
    pub initial_nodes: usize,
    /// Which faults there are.
    pub faults: BTreeSet<Fault>,
    /// Mean time between two faults.
    pub fault_interval: Duration,
    /// How many bytes of hints a node holds.
    pub hint_bytes: u64,
    /// What an acknowledgement means.
    pub durability: Durability,
    /// Who comes back from the storm.
    pub survivors: Survivors,
    /// The storm ends by then, wherever the clients are.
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
            listings: 0.0,
            // Differs from `NONE`, so that the run does not count as fault-free and requests may fail.
            network: NetworkFaults { delay: Duration::from_millis(1), ..NetworkFaults::NONE },
            detection: Detection::Real,
            scrub: None,
            layout_changes: None,
            actor_gc_requests: None,
            deaths: false,
            policy_changes: None,
            faults: BTreeSet::new(),
            hint_bytes: NodeConfig::default().hint_bytes,
            durability: Durability::Fsync,
            survivors: Survivors::All,
            ..Self::draw(random)
        }
    }

    /// What this seed draws.
    pub fn draw(random: &mut Random) -> Self {
        let nodes = pick(random, &[1, 3, 3, 3, 3, 3, 4, 4, 5, 5, 5, 6, 7, 9]);
        let replicas = pick(random, &[1, 2, 3, 3, 3, 3, 3, 3, 3, 4, 5]).min(nodes);
        let faults = Self::draw_faults(random);
        let mut swarm = Self {
            nodes,
            replicas,
            partitions: pick(random, &[1, 1, 2, 4, 8, 16]),
            shards: pick(random, &[1, 1, 2, 3, 4]),
            keys: pick(random, &[1, 1, 2, 3, 5, 10, 20]),
            skew: pick(random, &[0.0, 1.0, 2.0]),
            clients: pick(random, &[1, 2, 3, 5, 8, 12]),
            operations: pick(random, &[100, 200, 300, 400]),
            think_time: Duration::from_millis(pick(random, &[20, 100, 500, 2_000])),
            strict: pick(random, &[0.0, 0.3, 1.0, 1.0]),
            plain: pick(random, &[0.0, 0.0, 0.1, 0.5, 1.0]),
            deletes: pick(random, &[0.0, 0.1, 0.3, 0.6]),
            reads: pick(random, &[0.3, 0.5, 0.7]),
            expiring: 0.0,
            listings: 0.0,
            other_quorums: pick(random, &[0.0, 0.0, 0.2, 0.6]),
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
            actor_gc: ActorGcMode::OnRequest,
            deaths: false,
            policy_changes: None,
            max_replicas: replicas,
            initial_nodes: nodes,
            faults,
            hint_bytes: NodeConfig::default().hint_bytes,
            durability: Durability::Fsync,
            survivors: Survivors::All,
            max_safety_phase: MAX_SAFETY_PHASE,
        };
        swarm.draw_compaction(&mut random.clone());
        swarm.draw_scrub(&mut random.clone().fork());
        swarm.draw_listings(random.clone().fork());
        swarm.draw_layout_changes(random.clone().fork().fork());
        swarm.draw_actor_gc(random.clone().fork().fork().fork());
        swarm.draw_policy_changes(random.clone().fork().fork().fork().fork());
        swarm.draw_expiry(random.clone().fork().fork().fork().fork().fork());
        let mut beside = random.clone().fork().fork().fork().fork().fork().fork();
        swarm.draw_survivors(&mut beside);
        swarm.draw_durability(&mut beside.fork());
        swarm.draw_large_values(&mut beside.fork());
        swarm.draw_hint_bytes(&mut beside.fork());
        swarm
    }

    /// Half of the runs compact, and have segments small enough for it. Drawn beside the stream of the others, so
    /// that a seed without is what it was before there was compaction.
    fn draw_compaction(&mut self, random: &mut Random) {
        self.compaction = pick(random, &[None, None, Some(20), Some(200)]).map(Duration::from_millis);
        if self.compaction.is_some() {
            self.segment_bytes = pick(random, &[4 << 10, 8 << 10, 32 << 10]);
        }
    }

    /// Most runs with rot scrub; in the others every opening after rot is told to verify. Small segments, so that
    /// something is sealed.
    fn draw_scrub(&mut self, random: &mut Random) {
        if self.faults.contains(&Fault::Corruption) {
            self.scrub = pick(random, &[None, Some(2), Some(20), Some(200)]).map(Duration::from_millis);
        }
        if self.scrub.is_some() {
            // Many keys, or little of what is sealed would still count when it rots.
            self.keys = self.keys.max(pick(random, &[20, 40, 80]));
            self.operations = self.operations.max(300);
            self.segment_bytes = pick(random, &[4 << 10, 4 << 10, 8 << 10]);
        }
    }

    /// Two runs of five list keys, too. Drawn beside the stream of the others, for the same reason.
    fn draw_listings(&mut self, mut random: Random) {
        self.listings = pick(&mut random, &[0.0, 0.0, 0.0, 0.1, 0.3]);
    }

    /// A quarter of the runs that have a node to spare change their layout. They have real detectors, whose control
    /// keeps the layouts. Where N changes, no disk is lost or damaged: there may be one copy of everything.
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

    /// Half of the runs with real detectors seal dead actors. A disk that is lost there is the store's alone: the node
    /// keeps its layouts.
    fn draw_actor_gc(&mut self, mut random: Random) {
        let mean = pick(&mut random, &[None, None, None, Some(1_000), Some(3_000), Some(10_000)]);
        if self.detection == Detection::Real {
            self.actor_gc_requests = mean.map(Duration::from_millis);
        }
    }

    /// Half of the runs with real detectors, whose control keeps the policies, change some.
    fn draw_policy_changes(&mut self, mut random: Random) {
        if self.detection == Detection::Real {
            self.policy_changes = pick(&mut random, &[None, None, Some(200), Some(3_000)]).map(Duration::from_millis);
        }
    }

    /// A third of the runs have values that expire. Drawn beside the stream of the others, for the same reason.
    fn draw_expiry(&mut self, mut random: Random) {
        self.expiring = pick(&mut random, &[0.0, 0.0, 0.0, 0.0, 0.2, 0.6]);
    }

    /// Half of the runs with faults go on with a core of the nodes. Not where layouts change or are sealed: that takes every node that
    /// nobody has declared dead.
    fn draw_survivors(&mut self, random: &mut Random) {
        let drawn = pick(random, &[Survivors::All, Survivors::Quorum]);
        if !self.faults.is_empty() && self.layout_changes.is_none() && self.actor_gc_requests.is_none() {
            self.survivors = drawn;
        }
    }

    /// In one run of eight nobody waits for the disk. Not where N changes: there may be one copy of everything. Nor where dead actors
    /// are sealed: that takes stores which forget nothing (docs/decisions/0063).
    fn draw_durability(&mut self, random: &mut Random) {
        if random.chance(0.125) && !self.changes_replicas() && self.actor_gc_requests.is_none() {
            self.durability = Durability::Os;
        }
    }

    /// One run of forty has values above 9 kB.
    fn draw_large_values(&mut self, random: &mut Random) {
        if random.chance(0.025) {
            self.padding = pick(random, &LARGE_PADDINGS);
            self.operations = self.operations.min(LARGE_OPERATIONS);
        }
    }

    /// In a tenth of the runs nodes hold so few hints that they refuse some.
    fn draw_hint_bytes(&mut self, random: &mut Random) {
        if random.chance(0.1) {
            self.hint_bytes = pick(random, &[1_000, 4_000, 20_000]);
        }
    }

    /// Is N changed, too?
    pub fn changes_replicas(&self) -> bool {
        self.max_replicas > self.replicas
    }

    /// A tenth of the runs are calm; the others have each class with a chance of their own.
    fn draw_faults(random: &mut Random) -> BTreeSet<Fault> {
        let share = pick(random, &[0.0, 0.1, 0.2, 0.2, 0.3, 0.3, 0.4, 0.4, 0.6, 0.8]);
        Fault::ALL.into_iter().filter(|_| random.chance(share)).collect()
    }

    /// The core's, as this run has them.
    pub fn node_config(&self) -> NodeConfig {
        let (page_objects, recent_dots) = (self.page_objects, self.recent_dots);
        // Where pages are short, filling has to wait for its turn, too.
        let fill_bytes_per_second =
            if page_objects == 1 { SLOW_BOOTSTRAP_RATE } else { NodeConfig::default().bootstrap_bytes_per_second };
        // Where few dots are remembered, hardly a head is: writes read what they supersede, as they do where many keys are written.
        let heads = recent_dots.saturating_sub(2).min(NodeConfig::default().cached_versions);
        let (sealing, hint_bytes) = (self.actor_gc, self.hint_bytes);
        NodeConfig {
            page_objects,
            recent_dots,
            cached_versions: heads,
            bootstrap_bytes_per_second: fill_bytes_per_second,
            actor_gc: sealing,
            hint_bytes,
            ..NodeConfig::default()
        }
    }

    /// No fault at all: everything must succeed.
    pub fn is_fault_free(&self) -> bool {
        let everyone_stays = self.layout_changes.is_none() && self.survivors == Survivors::All;
        self.faults.is_empty()
            && self.network == NetworkFaults::NONE
            && everyone_stays
            && self.actor_gc_requests.is_none()
    }
}

impl NetworkFaults {
    /// Nothing lost, nothing late.
    pub const NONE: NetworkFaults =
        NetworkFaults { loss: 0.0, duplication: 0.0, replay: 0.0, tail: 0.0, delay: Duration::from_millis(2) };

    fn draw(random: &mut Random, foul: f64) -> Self {
        if !random.chance(foul) {
            return Self::NONE;
        }
        Self {
            loss: pick(random, &[0.0, 0.0, 0.01, 0.1, 0.3]),
            duplication: pick(random, &[0.0, 0.0, 0.02, 0.2]),
            replay: pick(random, &[0.0, 0.0, 0.02, 0.1]),
            tail: pick(random, &[0.0, 0.0, 0.01, 0.1]),
            delay: Duration::from_millis(pick(random, &[1, 5, 50, 300])),
        }
    }
}

fn pick<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    choices[random.below(choices.len() as u64) as usize]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_always_draws_the_same() {
        let draw = |seed| format!("{:?}", RunConfig::draw(&mut Random::from_seed(seed)));
        assert_eq!(draw(5), draw(5));
        assert_ne!(draw(5), draw(6));
    }

    #[test]
    fn every_fault_is_drawn_by_some_seed_and_some_seeds_are_calm() {
        let draws: Vec<RunConfig> = (0..200).map(|seed| RunConfig::draw(&mut Random::from_seed(seed))).collect();
        for fault in Fault::ALL {
            assert!(draws.iter().any(|swarm| swarm.faults.contains(&fault)), "{fault:?}");
        }
        assert!(draws.iter().any(RunConfig::is_fault_free));
        assert!(draws.iter().all(|swarm| swarm.replicas <= swarm.nodes && swarm.partitions.is_power_of_two()));
    }
}
