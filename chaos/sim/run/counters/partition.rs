//! Updates counters and a set on both sides of a network partition. The set has one key per member.

use super::requests::{expect, increment, send, send_once, start};
use crate::config::{RunConfig, eventual_key, pick, placed_key};
use crate::run::actor_churn::{collect_actors, config, replace_disk};
use crate::run::probes::{call, list};
use crate::run::simulation::Simulation;
use dunlin_core::control::ActorGcMode;
use dunlin_core::replication::{Condition, CounterOperation, NewContent, Operation, Outcome, Quorum};
use dunlin_model::base::{Key, Random};
use dunlin_model::causal::DotSet;
use std::time::Duration;

/// The partition key of all keys.
const GROUP: &str = "probe/cart/";

/// The time within which the nodes detect a partition.
const DETECTION_TIME: Duration = Duration::from_secs(20);

/// A cluster, and the two sides of its partition.
struct Sides {
    simulation: Simulation,
    /// The quorum of all requests during the partition.
    quorum: Quorum,
    /// A replica of the keys, which executes the deletes.
    remover: usize,
    /// The nodes on the other side.
    others: Vec<usize>,
}

/// Runs one seed. The values must be exact after the partition, and stay so through a lost disk and actor GC.
pub fn partitioned_updates(seed: u64) -> Result<(), String> {
    let mut sides = Sides::new(seed)?;
    let tokens = sides.write_initial_values()?;
    sides.write_once(0)?;
    let world = &mut sides.simulation.world;
    world.transport.network().isolate(&sides.others, world.nodes.len());
    sides.simulation.run_for(DETECTION_TIME);
    sides.update_counters()?;
    sides.update_set(tokens)?;
    sides.simulation.run_for(DETECTION_TIME);
    sides.simulation.heal();
    sides.simulation.converge();
    sides.check()?;
    replace_disk(&mut sides.simulation, sides.remover);
    // The writes after the second round fold the subtotals.
    for round in 1..=2 {
        sides.write_once(round)?;
        collect_actors(&mut sides.simulation);
        for name in ["sum", "deleted", "restored"] {
            sides.send(sides.remover, name, increment(0))?;
        }
        sides.check()?;
    }
    sides.write_once(3)
}

impl Sides {
    /// Even seeds cut the cluster between its two zones and use local quorums. Odd seeds cut it anywhere.
    fn new(seed: u64) -> Result<Sides, String> {
        let mut random = Random::from_seed(seed);
        let nodes = pick(&mut random, &[3, 4, 5]);
        let config = RunConfig {
            nodes,
            initial_nodes: nodes,
            zones: 2,
            counters: 1,
            partition_keys: true,
            actor_gc: ActorGcMode::OnRequest,
            ..config(&mut random)
        };
        let key = placed_key(&config, &format!("{GROUP}sum"));
        let simulation = start(config, random.fork());
        let layout = simulation.world.nodes.newest_layout();
        let replica = pick(&mut random, layout.primaries(layout.partitioning.of(&key)));
        let remover = simulation.world.nodes.index_of(replica).ok_or("a replica is not a node")?;
        let mut others: Vec<usize> = (0..nodes).filter(|node| *node != remover).collect();
        if seed.is_multiple_of(2) {
            others.retain(|node| layout.nodes[*node].zone != layout.nodes[remover].zone);
            return Ok(Sides { simulation, quorum: Quorum::LocalMajority, remover, others });
        }
        random.shuffle(&mut others);
        others.truncate(pick(&mut random, &[1, 1, 2, 4]));
        Ok(Sides { simulation, quorum: Quorum::Count(1), remover, others })
    }

    /// Returns the contexts of the two members that will be removed.
    fn write_initial_values(&mut self) -> Result<[DotSet; 2], String> {
        let mut writes = vec![("sum", increment(1_000)), ("deleted", increment(1_000))];
        writes.extend(["set/contested", "set/kept", "set/removed"].map(|member| (member, add(None))));
        for (name, operation) in writes {
            let key = self.key(name);
            send(&mut self.simulation, self.others[0], &key, operation, Quorum::All)?;
        }
        Ok([self.expect("set/contested", Some(""))?, self.expect("set/removed", Some(""))?])
    }

    /// Sends the same increment and the same reset with idempotency keys to every node, between plain increments.
    fn write_once(&mut self, round: u8) -> Result<(), String> {
        let simulation = &mut self.simulation;
        // The register takes such writes only in a namespace of counters.
        let [sum, reset] = [1, 2].map(|suffix| eventual_key(simulation.world.cx.config(), 0, suffix));
        let nodes = simulation.world.nodes.len();
        for node in 0..nodes {
            send_once(simulation, node, &sum, increment(100), 2 * round)?;
            let set = Operation::Counter(CounterOperation::Set { value: 50, ttl_ms: None });
            send_once(simulation, node, &reset, set, 2 * round + 1)?;
            for key in [&sum, &reset] {
                send(simulation, node, key, increment(1), Quorum::All)?;
            }
        }
        expect(simulation, &sum, Some(&((100 + nodes) * (usize::from(round) + 1)).to_string()))?;
        expect(simulation, &reset, Some(&(50 + nodes).to_string())).map(drop)
    }

    fn update_counters(&mut self) -> Result<(), String> {
        for node in 0..self.simulation.world.nodes.len() {
            self.send(node, "sum", increment(3))?;
            self.send(node, "sum", increment(-2))?;
        }
        for node in self.others.clone() {
            self.send(node, "deleted", increment(1))?;
        }
        self.send(self.remover, "deleted", increment(100))?;
        let delete = CounterOperation::Delete { seen: None, condition: Condition::Always };
        self.send(self.remover, "deleted", Operation::Counter(delete))?;
        // A restore needs a replica, which the other side is sure to have only if it is a zone.
        let second = if self.quorum == Quorum::LocalMajority { self.others[0] } else { self.remover };
        for node in [self.remover, second] {
            self.send(node, "restored", Operation::Counter(CounterOperation::Set { value: 7, ttl_ms: None }))?;
        }
        Ok(())
    }

    /// Each write is either plain or has a token. The removes come last, so that the newest write must not win.
    fn update_set(&mut self, [contested, removed]: [DotSet; 2]) -> Result<(), String> {
        let mut random = self.simulation.world.cx.random().fork();
        let mut token = |context| if random.chance(0.5) { Some(context) } else { None };
        self.send(self.others[0], "set/contested", add(token(contested.clone())))?;
        self.send(self.others[0], "set/added", add(None))?;
        for (member, context) in [("set/contested", contested), ("set/removed", removed)] {
            let remove = Operation::Write { content: None, seen: token(context), condition: Condition::Always };
            self.send(self.remover, member, remove)?;
        }
        Ok(())
    }

    fn check(&mut self) -> Result<(), String> {
        let nodes = self.simulation.world.nodes.len();
        let members = ["set/added", "set/contested", "set/kept"];
        for node in 0..nodes {
            match call(&mut self.simulation, &[node], list(&format!("{GROUP}set/"))) {
                Some(Outcome::Listed(page)) if page.keys == members.map(|member| self.key(member)) => {}
                other => return Err(format!("node {node} lists {other:?} instead of {members:?}")),
            }
        }
        for member in members {
            self.expect(member, Some(""))?;
        }
        self.expect("set/removed", None)?;
        self.expect("sum", Some(&(1_000 + nodes).to_string()))?;
        self.expect("deleted", Some(&self.others.len().to_string()))?;
        self.expect("restored", Some("7"))?;
        Ok(())
    }

    fn key(&self, name: &str) -> Key {
        placed_key(self.simulation.world.cx.config(), &format!("{GROUP}{name}"))
    }

    fn send(&mut self, node: usize, name: &str, operation: Operation) -> Result<Outcome, String> {
        let key = self.key(name);
        send(&mut self.simulation, node, &key, operation, self.quorum)
    }

    /// Checks the value of a key, and returns its context.
    fn expect(&mut self, name: &str, value: Option<&str>) -> Result<DotSet, String> {
        let key = self.key(name);
        Ok(expect(&mut self.simulation, &key, value)?.context)
    }
}

fn add(seen: Option<DotSet>) -> Operation {
    Operation::Write { content: Some(NewContent::default()), seen, condition: Condition::Always }
}
