//! A cluster without faults that counts all messages between its nodes.

use crate::checkers::Property;
use crate::config::{Encoding, NetworkFaults, RunConfig, StrongWorkload};
use crate::engine::Verbosity;
use crate::machine::DunlinMachine;
use crate::run::quotas::set_quotas;
use crate::run::script::{run_script, wait_for};
use crate::run::simulation::{CHECK_INTERVAL, Simulation};
use crate::workload::{ClusterIo, JobError, NodeIo};
use crate::world::Traffic;
use dunlin_core::node::{NodeConfig, Watch, WatchEvent, WatchStart};
use dunlin_core::replication::WatchedPrefixes;
use dunlin_model::base::{Random, Time};
use futures_util::FutureExt;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// The maximum latency of a link and of a disk operation. It is too short to cause hedged requests.
const LATENCY: Duration = Duration::from_micros(200);

/// The time after the start in which the nodes find each other and finish gossiping about it.
const WARM_UP: Duration = Duration::from_secs(10);

/// The duration of an idle measurement. It includes one full sync of the membership table by each node.
const IDLE_TIME: Duration = Duration::from_secs(10);

/// The least time for the messages that follow the last response.
const SETTLE_TIME: Duration = Duration::from_millis(1_500);

/// Measurements last a multiple of this many microseconds, because all nodes measure clocks together at this interval.
const PERIOD_US: u64 = 2_000_000;

/// How long a call of a watch waits for a change, as in the runtime.
const WATCH_WAIT_MS: u64 = 8_000;

/// The parameters that all cluster sizes share.
#[derive(Debug, Clone, Copy)]
pub struct ScalingOptions {
    /// The seed of each cluster.
    pub seed: u64,
    /// The number of partitions, a power of two.
    pub partitions: u32,
    /// The usual number of requests in a measurement, at least 10. Some measurements use a fraction or a multiple.
    pub requests: usize,
}

/// The mean number and size of the messages that nodes send. Sizes exclude framing and QUIC.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Cost {
    /// The number of messages.
    pub messages: f64,
    /// Their total encoded size.
    pub bytes: f64,
}

impl Cost {
    pub(crate) fn add(&mut self, traffic: &Traffic, divisor: f64) {
        self.messages += traffic.messages as f64 / divisor;
        self.bytes += traffic.bytes as f64 / divisor;
    }

    fn per(self, divisor: f64) -> Cost {
        Cost { messages: self.messages / divisor, bytes: self.bytes / divisor }
    }
}

/// Returns the configuration of nodes with one shard, three replicas, the default settings and the real control plane.
pub(crate) fn config(random: &mut Random, nodes: usize, partitions: u32) -> RunConfig {
    let NodeConfig { page_objects, recent_dots, actor_gc, .. } = NodeConfig::default();
    RunConfig {
        partitions,
        partition_keys: true,
        shards: 1,
        keys: 0,
        clients: 0,
        operations: 0,
        page_objects,
        recent_dots,
        actor_gc,
        segment_bytes: 1 << 20,
        network: NetworkFaults { delay: LATENCY, ..NetworkFaults::NONE },
        encoding: Encoding::Wire,
        flush_delay: LATENCY,
        compaction: None,
        ..RunConfig::scripted(random, nodes, 3)
    }
}

/// A failed request or a violation stops the simulation. [`Cluster::finish`] reports it, and invalidates all results.
pub(super) struct Cluster {
    simulation: Simulation,
    /// The traffic of each kind in the last idle measurement.
    idle: BTreeMap<&'static str, Traffic>,
    /// The number of changes that watches have reported.
    watched_changes: Rc<Cell<usize>>,
    /// The number of watches that have not failed.
    open_watches: Rc<Cell<usize>>,
    started_watches: usize,
}

impl Cluster {
    /// Starts `nodes` nodes with a strong namespace.
    pub(super) fn start(nodes: usize, options: ScalingOptions) -> Cluster {
        let mut random = Random::from_seed(options.seed);
        let strong = Some(StrongWorkload { keys: 0, clients: 0, operations: 0, transactions: 0.0 });
        Self::new(RunConfig { strong, ..config(&mut random, nodes, options.partitions) }, random)
    }

    /// Starts `nodes` nodes, and one more that is not in the layout.
    pub(super) fn with_spare(nodes: usize, options: ScalingOptions) -> Cluster {
        let mut random = Random::from_seed(options.seed);
        let config = config(&mut random, nodes + 1, options.partitions);
        Self::new(RunConfig { initial_nodes: nodes, layout_changes: Some(RunConfig::SCRIPTED), ..config }, random)
    }

    fn new(config: RunConfig, random: Random) -> Cluster {
        let mut simulation = Simulation::new(config, random, &DunlinMachine::build, Verbosity::Quiet);
        simulation.start_nodes();
        simulation.finish_strong_namespace();
        simulation.run_for(WARM_UP);
        Cluster {
            simulation,
            idle: BTreeMap::new(),
            watched_changes: Rc::default(),
            open_watches: Rc::default(),
            started_watches: 0,
        }
    }

    /// Returns the traffic per idle node and second. Later measurements subtract it.
    pub(super) fn measure_idle(&mut self) -> Cost {
        self.begin();
        self.simulation.run_for(IDLE_TIME);
        self.idle = self.simulation.world.transport.take_sent();
        let mut cost = Cost::default();
        for traffic in self.idle.values() {
            cost.add(traffic, self.simulation.world.nodes.len() as f64 * IDLE_TIME.as_secs_f64());
        }
        cost
    }

    /// Calls `request` with a random node and each number below `count`, and pauses for `interval` after each call.
    /// Returns the traffic per call.
    pub(super) fn measure(
        &mut self,
        count: usize,
        interval: Duration,
        request: impl AsyncFn(NodeIo, usize) -> Result<(), JobError> + 'static,
    ) -> Cost {
        let started = self.begin();
        run_script(&mut self.simulation, "measuring", async move |cluster| {
            for number in 0..count {
                request(cluster.connect_to_any()?, number).await?;
                cluster.sleep(interval).await;
            }
            Ok(())
        });
        self.end(started).per(count as f64)
    }

    /// Like [`Cluster::measure`] for requests that each delete a counter. Includes the traffic until all tombstones are purged.
    pub(super) fn measure_purges(
        &mut self,
        count: usize,
        interval: Duration,
        request: impl AsyncFn(NodeIo, usize) -> Result<(), JobError> + 'static,
    ) -> Cost {
        let copies = self.simulation.world.nodes.newest_layout().copies();
        let remaining = stored_keys(&self.simulation).saturating_sub(count * copies);
        let deletes = self.measure(count, interval, request);
        let started = self.begin();
        wait_for(&mut self.simulation, "purging", SETTLE_TIME, |simulation| stored_keys(simulation) <= remaining);
        let purges = self.end(started).per(count as f64);
        Cost { messages: deletes.messages + purges.messages, bytes: deletes.bytes + purges.bytes }
    }

    /// Adds the spare to the layout. Returns the traffic per node, and the metadata files that each node writes.
    pub(super) fn measure_join(&mut self) -> (Cost, Cost) {
        let started = self.begin();
        let world = &mut self.simulation.world;
        world.monitor.saves().start(&world.nodes);
        let nodes = world.nodes.len() as f64;
        let before = world.nodes.newest_layout();
        let after = before.change(world.nodes.full_layout().nodes.clone(), before.replicas);
        world.propose_layout(0, before.version, after.expect("all nodes form a valid layout"));
        wait_for(&mut self.simulation, "joining", CHECK_INTERVAL, |simulation| {
            simulation.world.nodes.views().all(|(_, view)| view.layouts.oldest().version > before.version)
        });
        let traffic = self.end(started);
        let (files, bytes) = self.simulation.world.monitor.saves().totals();
        (traffic.per(nodes), Cost { messages: files as f64, bytes: bytes as f64 }.per(nodes))
    }

    /// Creates namespaces with a quota of `bytes` each. Returns the traffic per node, with the first measurements.
    pub(super) fn measure_new_quotas(&mut self, prefixes: Vec<String>, bytes: usize) -> Cost {
        let started = self.begin();
        set_quotas(&mut self.simulation, prefixes, bytes);
        self.end(started).per(self.simulation.world.nodes.len() as f64)
    }

    /// Starts a watch of `prefix` on each of the first `nodes` nodes. The watches stay open.
    pub(super) fn start_watches(&mut self, nodes: usize, prefix: &'static str) {
        for node in 0..nodes {
            let world = &mut self.simulation.world;
            let process = (node, world.nodes[node].boot());
            let open = Rc::clone(&self.open_watches);
            let changes = Rc::clone(&self.watched_changes);
            world.clients.start_script(&mut world.cx, &world.nodes, |cluster: ClusterIo| {
                watch(cluster.connect(process), prefix, open, changes).boxed_local()
            });
            self.started_watches += 1;
        }
        self.simulation.run_for(SETTLE_TIME);
    }

    /// Fails the run unless all watches are open, and have reported `expected` changes since the last call.
    pub(super) fn expect_watched_changes(&mut self, expected: usize) {
        let open = self.open_watches.get();
        let changes = self.watched_changes.take();
        if open != self.started_watches || changes < expected {
            let detail = format!("{open} of {} watches reported {changes} of {expected} changes", self.started_watches);
            self.simulation.world.cx.fail(Property::Watch, detail);
        }
    }

    /// Returns the first violation as an error.
    pub(super) fn finish(self) -> Result<(), String> {
        self.simulation.world.cx.violations().first().map_or(Ok(()), |violation| Err(violation.to_string()))
    }

    fn begin(&mut self) -> Time {
        self.simulation.world.transport.take_sent();
        self.simulation.now()
    }

    /// Waits for late messages, and returns the traffic since `started` that exceeds that of the idle cluster.
    fn end(&mut self, started: Time) -> Cost {
        let elapsed = self.simulation.now().since(started);
        let total = Duration::from_micros(((elapsed + SETTLE_TIME).as_micros() as u64).next_multiple_of(PERIOD_US));
        self.simulation.run_for(total - elapsed);
        let share = total.div_duration_f64(IDLE_TIME);
        let mut cost = Cost::default();
        for (kind, sent) in self.simulation.world.transport.take_sent() {
            let (idle_messages, idle_bytes) = self.idle.get(kind).map_or((0, 0), |idle| (idle.messages, idle.bytes));
            // A kind that is below its idle rate by chance must not hide the cost of another kind.
            cost.messages += (sent.messages as f64 - idle_messages as f64 * share).max(0.0);
            cost.bytes += (sent.bytes as f64 - idle_bytes as f64 * share).max(0.0);
        }
        cost
    }
}

/// Returns the number of keys, summed over all replicas.
fn stored_keys(simulation: &Simulation) -> usize {
    let nodes = &simulation.world.nodes;
    let layout = nodes.newest_layout();
    let mut keys = 0;
    for node in nodes.iter() {
        for partition in layout.partitioning.all().filter(|partition| layout.is_primary(*partition, node.id())) {
            keys +=
                node.process().and_then(|process| process.replica_state(partition)).map_or(0, |replica| replica.keys);
        }
    }
    keys
}

/// Counts the changes under `prefix` until the watch fails.
async fn watch(node: NodeIo, prefix: &'static str, open: Rc<Cell<usize>>, changes: Rc<Cell<usize>>) {
    let mut watch = Watch::new(WatchedPrefixes::new([prefix]), WatchStart::Changes);
    open.set(open.get() + 1);
    while let Ok(events) = watch.next(&node, WATCH_WAIT_MS).await {
        changes.set(changes.get() + events.iter().filter(|event| matches!(event, WatchEvent::Changed(..))).count());
    }
    open.set(open.get() - 1);
}
