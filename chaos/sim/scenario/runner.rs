//! A story carried out, sentence by sentence.

use super::sentence::{Action, Step};
use super::{Line, Scenario, letter};
use crate::WriteId;
use crate::deaths::Grave;
use crate::dunlin::DunlinMachine;
use crate::oracle::WriteKind;
use crate::report::Report;
use crate::run::{FIRST_MEETING, LOOK};
use crate::swarm::{Detection, NetworkFaults, RunConfig, Survivors};
use crate::trace::Verbosity;
use crate::world::{ANSWER_MARGIN, Phase, World};
use dunlin_core::base::{Key, NodeId, Random};
use dunlin_core::node::{ControlInput, NodeConfig};
use dunlin_core::replication::{Options, Outcome, Quorum};
use dunlin_core::ring::{Layout, LayoutNode};
use dunlin_core::store::Durability;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// So many that any choice of owners has some.
const PARTITIONS: u32 = 64;

/// Names that are tried until a key falls to the nodes that the story gives it.
const MOST_NAMES: u32 = 10_000;

/// An operator's change is agreed on within less, or not at all.
const AGREED_WITHIN: Duration = Duration::from_secs(15);

/// A world that a story happens to.
struct Stage<'a> {
    scenario: &'a Scenario,
    world: World,
    /// Clients by their names.
    clients: BTreeMap<&'a str, usize>,
    /// What the values are called.
    values: BTreeMap<WriteId, &'a str>,
}

/// Plays a story.
pub(super) fn play(scenario: &Scenario, seed: u64, voice: Verbosity) -> Report {
    let mut random = Random::from_seed(seed);
    let swarm = swarm(scenario, &mut random);
    let world = World::built(swarm, random, &DunlinMachine::build, voice);
    let mut stage = Stage { scenario, world, clients: BTreeMap::new(), values: BTreeMap::new() };
    stage.set();
    for line in &scenario.lines {
        if !stage.world.broken.is_empty() {
            break;
        }
        if let Err(why) = stage.carry_out(&line.sentence) {
            stage.fails(line, &why);
        }
    }
    stage.world.report(seed, format!("--scenario {} --seed {seed}", scenario.path.display()))
}

/// Load and faults are the story's; all else is drawn.
fn swarm(scenario: &Scenario, random: &mut Random) -> RunConfig {
    let drawn = RunConfig::draw(random);
    let sentences = || scenario.lines.iter().map(|line| &line.sentence);
    let outside: BTreeSet<usize> = sentences().filter_map(outside_of).flatten().copied().collect();
    let changes = sentences().any(|sentence| matches!(sentence, Step::Change { .. }));
    RunConfig {
        nodes: scenario.nodes,
        replicas: scenario.copies,
        max_replicas: scenario.copies,
        initial_nodes: scenario.nodes - outside.len(),
        partitions: PARTITIONS,
        keys: scenario.keys.len(),
        clients: 0,
        operations: 0,
        think_time: Duration::ZERO,
        listings: 0.0,
        padding: drawn.padding.min(9_000),
        // Not quite fair: requests may fail when the story breaks something.
        network: NetworkFaults { delay: Duration::from_millis(1), ..NetworkFaults::NONE },
        detection: Detection::Real,
        scrub: None,
        // None comes by itself; that there are some is for the judges.
        layout_changes: changes.then_some(Duration::MAX),
        actor_gc_requests: None,
        deaths: false,
        policy_changes: None,
        faults: BTreeSet::new(),
        hint_bytes: NodeConfig::default().hint_bytes,
        durability: Durability::Fsync,
        survivors: Survivors::All,
        ..drawn
    }
}

fn outside_of(sentence: &Step) -> Option<&Vec<usize>> {
    match sentence {
        Step::Spare(nodes) => Some(nodes),
        _ => None,
    }
}

impl<'a> Stage<'a> {
    /// Every node starts, and they find each other.
    fn set(&mut self) {
        let keys = self.scenario.keys.iter().map(|key| self.key_named(key)).collect();
        match keys {
            Ok(keys) => self.world.workload.set_keys(keys),
            Err(why) => self.world.breaks("the story", why),
        }
        self.world.start();
        self.world.go_on_for(FIRST_MEETING);
    }

    fn fails(&mut self, line: &Line, why: &str) {
        self.world.breaks("the story", format!("line {}: {:?}: {why}", line.number, line.text));
    }

    /// A key of this name, on the nodes that the story says.
    fn key_named(&self, name: &str) -> Result<Key, String> {
        let homes = self.scenario.lines.iter().find_map(|line| match &line.sentence {
            Step::Placement { key, nodes } if key == name => Some(self.ids(nodes)),
            _ => None,
        });
        let layout = &self.world.first;
        let fits = |key: &Key| {
            let owners = layout.primaries(layout.partitioning.of(key)).iter().copied().collect::<BTreeSet<NodeId>>();
            homes.as_ref().is_none_or(|homes| owners == *homes)
        };
        let names = (0..MOST_NAMES).map(|number| Key::new(format!("{name}-{number}")).expect("a short key"));
        names.into_iter().find(fits).ok_or_else(|| format!("{name} cannot be on those nodes and no others"))
    }

    fn ids(&self, nodes: &[usize]) -> BTreeSet<NodeId> {
        nodes.iter().map(|node| self.world.layout.nodes[*node].id).collect()
    }

    fn carry_out(&mut self, sentence: &'a Step) -> Result<(), String> {
        let world = &mut self.world;
        match sentence {
            Step::Cluster { .. } | Step::Spare(_) | Step::Placement { .. } => {}
            Step::Request { client, key, node, action: wish } => return self.ask(client, key, *node, wish),
            Step::Crash(nodes) => nodes.iter().for_each(|node| {
                world.kill(*node);
                world.cut_power(*node);
            }),
            Step::Restart(nodes) => {
                nodes.iter().for_each(|node| world.restart(*node));
                world.go_on_for(FIRST_MEETING);
            }
            Step::DiskLost(node) => {
                world.lose();
                world.kill(*node);
                world.empty_disk(*node);
            }
            Step::Pause(nodes, length) => nodes.iter().for_each(|node| world.pause(*node, *length)),
            Step::Isolate(nodes) => world.network.isolate(nodes, world.swarm.nodes),
            Step::Heal => world.network.heal_partitions(),
            Step::ClockJumps(node, size_ms) => world.stations[*node].skew_ms += size_ms,
            Step::Wait(length) => world.go_on_for(*length),
            Step::Change { joins, leaves } => return self.change(*joins, *leaves),
            Step::HintFor(node) => return self.hints(&[*node]),
            Step::NoHint => {
                let all: Vec<usize> = (0..self.scenario.nodes).collect();
                return match self.hints(&all) {
                    Ok(()) => Err("one does".into()),
                    Err(_) => Ok(()),
                };
            }
            Step::End { key, values } => return self.end(key, values),
        }
        Ok(())
    }

    /// Does anybody hold a hint for one of these?
    fn hints(&mut self, nodes: &[usize]) -> Result<(), String> {
        let targets = self.ids(nodes);
        let running = self.world.stations.iter_mut().filter_map(|station| station.running.as_mut());
        let held: usize = running.map(|running| running.process.hints(&targets)).sum();
        if held > 0 { Ok(()) } else { Err("none does".into()) }
    }

    fn key(&self, name: &str) -> usize {
        self.scenario.keys.iter().position(|key| key == name).unwrap_or_default()
    }

    /// A client asks a node, and waits for the answer.
    fn ask(&mut self, client: &'a str, key: &str, node: usize, wish: &'a Action) -> Result<(), String> {
        if self.world.stations[node].running.is_none() {
            return Err(format!("{} is down", letter(node)));
        }
        let (key, next) = (self.key(key), self.clients.len());
        let client = *self.clients.entry(client).or_insert(next);
        let kind = match wish {
            Action::Read(_) => None,
            Action::Delete => Some(WriteKind::Delete),
            Action::Write(_) | Action::RejectedWrite(_) => Some(WriteKind::Put),
        };
        let (world, options) = (&mut self.world, Options::default());
        let request = world.new_request();
        let command = world.workload.scripted_request(client, key, kind, options, request, world.now);
        if let (Action::Write(value) | Action::RejectedWrite(value), Some(write)) =
            (wish, world.workload.write_of(request))
        {
            self.values.insert(write, value);
        }
        world.command(node, request, command);
        let outcome = self.answer_to(request, options.timeout_ms);
        match (wish, &outcome) {
            (Action::Read(expected), Some(Outcome::Read(_))) => self.sees(expected, &outcome),
            (Action::Write(_) | Action::Delete, Some(Outcome::Written(_))) => Ok(()),
            (Action::RejectedWrite(_), Some(Outcome::Failed(failure))) if failure.nothing_written() => Ok(()),
            _ => Err(format!("the answer is {outcome:?}")),
        }
    }

    fn answer_to(&mut self, request: u64, timeout_ms: u64) -> Option<Outcome> {
        let until = self.world.now + Duration::from_millis(timeout_ms) + ANSWER_MARGIN;
        while !self.world.last_answers.contains_key(&request) && self.world.step(until) {}
        self.world.last_answers.remove(&request)
    }

    fn sees(&self, expected: &[String], outcome: &Option<Outcome>) -> Result<(), String> {
        let Some(Outcome::Read(read)) = outcome else { return Err(format!("the answer is {outcome:?}")) };
        let values = read.state.versions.iter().filter_map(|version| crate::write_of(&version.content.value));
        let mut seen: Vec<&str> =
            values.map(|write| self.values.get(&write).copied().unwrap_or("a stranger")).collect();
        seen.sort_unstable();
        if seen == expected { Ok(()) } else { Err(format!("seen is {seen:?}")) }
    }

    /// All that was broken is mended, every promise is judged, and then every node must show these values.
    fn end(&mut self, key: &str, expected: &[String]) -> Result<(), String> {
        if self.world.phase == Phase::Storm {
            self.world.calm();
        }
        if !self.world.broken.is_empty() {
            return Ok(());
        }
        let key = self.key(key);
        for node in self.world.living() {
            let world = &mut self.world;
            let request = world.new_request();
            let command = world.workload.final_read(key, Quorum::All, request, world.now);
            let timeout_ms = command.options.timeout_ms;
            world.command(node, request, command);
            let outcome = self.answer_to(request, timeout_ms);
            self.sees(expected, &outcome).map_err(|why| format!("at {}: {why}", letter(node)))?;
        }
        Ok(())
    }

    /// An operator changes the layout. Whoever is down when it is replaced is declared dead.
    fn change(&mut self, joins: Option<usize>, leaves: Option<usize>) -> Result<(), String> {
        let newest = self.world.newest_layout();
        let all = Arc::clone(&self.world.layout);
        let is =
            |number: Option<usize>, node: &LayoutNode| number.is_some_and(|number| all.nodes[number].id == node.id);
        let stay = newest.nodes.iter().filter(|node| !is(leaves, node)).cloned();
        let nodes = stay.chain(joins.map(|node| all.nodes[node].clone())).collect();
        let mut next = newest.change(nodes, newest.replicas).map_err(|error| error.to_string())?;
        let dead = leaves.filter(|node| joins.is_some() && self.world.stations[*node].running.is_none());
        if let Some(dead) = dead {
            next = next.declaring_dead([all.nodes[dead].id]).map_err(|error| error.to_string())?;
            self.world.lose();
            self.world.stations[dead].grave = Some(Grave::Closed);
        }
        self.apply(&newest, next)
    }

    fn apply(&mut self, newest: &Layout, next: Layout) -> Result<(), String> {
        let world = &mut self.world;
        let running = |node: &usize| world.stations[*node].running.is_some();
        let operator = world.living().into_iter().find(running).ok_or("everybody is down")?;
        world.next_change += 1;
        let (request, expected) = (world.next_change, newest.version);
        world.control_later(operator, ControlInput::Apply { request, expected, layout: Arc::new(next) });
        let until = world.now + AGREED_WITHIN;
        while world.newest_layout().version == expected && world.now < until && world.broken.is_empty() {
            world.go_on_for(LOOK);
        }
        if world.newest_layout().version > expected { Ok(()) } else { Err("nobody agrees on it".into()) }
    }
}
