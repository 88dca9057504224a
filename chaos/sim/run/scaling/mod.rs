//! Measures the traffic between nodes per request and per idle node, for one cluster size.

use super::simulation::Simulation;
use crate::config::{Encoding, NetworkFaults, RunConfig};
use crate::engine::Verbosity;
use crate::machine::DunlinMachine;
use crate::oracle::{FRAME_BYTES, WriteKind};
use crate::world::Traffic;
use dunlin_core::node::NodeConfig;
use dunlin_core::replication::Options;
use dunlin_model::base::Random;
use std::fmt;
use std::time::Duration;

/// The number of keys, and of requests in each measurement.
const KEYS: usize = 200;

/// The mean size of a value.
const VALUE_BYTES: usize = 100;

/// The maximum latency of a link and of a disk operation. It is too short to cause hedged requests.
const LATENCY: Duration = Duration::from_micros(200);

/// The time between two requests, which is enough for all replicas to respond.
const REQUEST_INTERVAL: Duration = Duration::from_millis(5);

/// The time after the start in which the nodes find each other and finish gossiping about it.
const WARM_UP: Duration = Duration::from_secs(10);

/// The duration of the idle measurement. It includes one full sync of the membership table by each node.
const IDLE_TIME: Duration = Duration::from_secs(10);

/// The kinds of messages that serve reads and writes.
pub(super) const REQUEST_KINDS: [&str; 6] =
    ["forward", "forward response", "read", "read response", "replicate", "replicate response"];

/// The mean number and size of the messages that nodes send. Sizes exclude framing and QUIC.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Cost {
    /// The number of messages.
    pub messages: f64,
    /// Their total encoded size.
    pub bytes: f64,
}

/// The result of [`scaling`]. `Display` formats it as a row of the Markdown table with [`ScalingReport::HEADER`].
#[derive(Debug, Clone, PartialEq)]
pub struct ScalingReport {
    /// The size of the cluster.
    pub nodes: usize,
    /// The cost of a read at a random node.
    pub get: Cost,
    /// The cost of a plain write of an existing key at a random node.
    pub put: Cost,
    /// The cost per idle node and second of membership, anti-entropy, cluster time and everything else.
    pub idle: [Cost; 4],
}

impl ScalingReport {
    /// The first two lines of the table.
    pub const HEADER: &str = "| Nodes | GET | PUT | Idle: membership | Idle: anti-entropy | Idle: cluster time | Idle: other |\n\
                              |---|---|---|---|---|---|---|";
}

impl fmt::Display for ScalingReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "| {} |", self.nodes)?;
        let mut costs = [self.get, self.put].into_iter().chain(self.idle);
        costs.try_for_each(|Cost { messages, bytes }| write!(f, " {messages:.1} / {bytes:.0} |"))
    }
}

/// Runs `nodes` nodes with one shard, three replicas, the default settings and the real control plane, without faults.
///
/// Returns an error if a checker finds a violation or a request fails.
pub fn scaling(seed: u64, nodes: usize, partitions: u32) -> Result<ScalingReport, String> {
    let mut random = Random::from_seed(seed);
    let config = config(&mut random, nodes, partitions);
    let mut simulation = Simulation::new(config, random, &DunlinMachine::build, Verbosity::Quiet);
    simulation.start_nodes();
    simulation.run_for(WARM_UP);
    request_each_key(&mut simulation, 0, Some(WriteKind::Put));
    let put = request_each_key(&mut simulation, KEYS, Some(WriteKind::Put));
    let get = request_each_key(&mut simulation, 2 * KEYS, None);
    simulation.run_for(IDLE_TIME);
    let mut idle = [Cost::default(); 4];
    for (kind, traffic) in simulation.world.transport.take_sent() {
        let column = match kind {
            "gossip datagram" | "gossip sync" => 0,
            "clock query" | "clock response" | "pull" | "pull response" => 1,
            "time" => 2,
            _ => 3,
        };
        idle[column].add(&traffic, nodes as f64 * IDLE_TIME.as_secs_f64());
    }
    if let Some(violation) = simulation.world.cx.violations().first() {
        return Err(violation.to_string());
    }
    match simulation.world.clients.workload().succeeded() as usize {
        succeeded if succeeded == 3 * KEYS => Ok(ScalingReport { nodes, get, put, idle }),
        succeeded => Err(format!("only {succeeded} of {} requests succeeded", 3 * KEYS)),
    }
}

pub(super) fn config(random: &mut Random, nodes: usize, partitions: u32) -> RunConfig {
    let NodeConfig { page_objects, recent_dots, actor_gc, .. } = NodeConfig::default();
    RunConfig {
        partitions,
        shards: 1,
        keys: KEYS,
        clients: 0,
        operations: 0,
        padding: 2 * (VALUE_BYTES - FRAME_BYTES),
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

/// Reads or writes each key at a random node, and returns the cost per request. Each request comes from a new client,
/// numbered from `first_client`, so that no write has a token.
fn request_each_key(simulation: &mut Simulation, first_client: usize, write: Option<WriteKind>) -> Cost {
    for key in 0..KEYS {
        let world = &mut simulation.world;
        let node = world.cx.random().below(world.nodes.len() as u64) as usize;
        world.clients.send_scripted(&mut world.cx, &world.nodes[node], |workload, request, now| {
            workload.scripted_request(first_client + key, key, write, Options::default(), request, now)
        });
        simulation.run_for(REQUEST_INTERVAL);
    }
    let mut cost = Cost::default();
    let sent = simulation.world.transport.take_sent();
    for traffic in REQUEST_KINDS.iter().filter_map(|kind| sent.get(kind)) {
        cost.add(traffic, KEYS as f64);
    }
    cost
}

impl Cost {
    pub(super) fn add(&mut self, traffic: &Traffic, divisor: f64) {
        self.messages += traffic.messages as f64 / divisor;
        self.bytes += traffic.bytes as f64 / divisor;
    }
}
