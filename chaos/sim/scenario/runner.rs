//! Executes the steps of a scenario on a simulated cluster.

use super::step::{Action, Step};
use super::{Scenario, letter};
use crate::checkers::Property;
use crate::config::RunConfig;
use crate::engine::{Phase, Verbosity};
use crate::faults::restore_cluster;
use crate::machine::DunlinMachine;
use crate::node::{Death, SimNode};
use crate::oracle::{WriteId, WriteKind, write_of};
use crate::run::{CHECK_INTERVAL, Report, STARTUP_TIME, Simulation};
use crate::workload::{RESPONSE_MARGIN, Workload};
use dunlin_core::replication::{Command, Options, Outcome, Overlap, Quorum, Sloppiness};
use dunlin_model::base::{Key, NodeId, Random, Time};
use dunlin_model::ring::{Layout, LayoutNode};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Enough partitions that every set of primaries owns at least one.
const PARTITIONS: u32 = 64;

/// The number of key names to try in order to find one with the requested placement.
const MAX_KEY_NAMES: u32 = 10_000;

/// The nodes must agree on a layout change within this time.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

struct Runner<'a> {
    scenario: &'a Scenario,
    simulation: Simulation,
    /// The index of each named client.
    clients: BTreeMap<&'a str, usize>,
    /// The clients that use sloppy quorums.
    sloppy: BTreeSet<&'a str>,
    /// The name of the value of each put.
    values: BTreeMap<WriteId, &'a str>,
}

pub(super) fn run(scenario: &Scenario, seed: u64, verbosity: Verbosity) -> Report {
    let mut random = Random::from_seed(seed);
    let config = config(scenario, &mut random);
    let simulation = Simulation::new(config, random, &DunlinMachine::build, verbosity);
    let mut runner =
        Runner { scenario, simulation, clients: BTreeMap::new(), sloppy: BTreeSet::new(), values: BTreeMap::new() };
    if let Err(detail) = runner.run() {
        runner.simulation.world.cx.fail(Property::Scenario, detail);
    }
    runner.simulation.into_report(seed, format!("--scenario {} --seed {seed}", scenario.path.display()))
}

/// The scenario determines the cluster size, the requests and the faults. The seed determines the rest.
fn config(scenario: &Scenario, random: &mut Random) -> RunConfig {
    let drawn = RunConfig::scripted(random, scenario.nodes, scenario.replicas);
    let steps = || scenario.lines.iter().map(|line| &line.step);
    let spares: BTreeSet<usize> = steps().filter(|step| matches!(step, Step::Spare(_))).flat_map(Step::nodes).collect();
    RunConfig {
        initial_nodes: scenario.nodes - spares.len(),
        partitions: PARTITIONS,
        keys: scenario.keys.len(),
        clients: 0,
        operations: 0,
        think_time: Duration::ZERO,
        padding: drawn.padding.min(9_000),
        layout_changes: steps().any(|step| matches!(step, Step::Change { .. })).then_some(RunConfig::SCRIPTED),
        ..drawn
    }
}

impl<'a> Runner<'a> {
    fn run(&mut self) -> Result<(), String> {
        let keys = self.scenario.keys.iter().map(|name| self.find_key(name)).collect::<Result<_, _>>()?;
        self.simulation.world.clients.workload_mut().set_keys(keys);
        self.simulation.start_nodes();
        self.simulation.run_for(STARTUP_TIME);
        for line in &self.scenario.lines {
            if self.simulation.has_failed() {
                break;
            }
            self.execute(&line.step).map_err(|error| format!("line {}: {:?}: {error}", line.number, line.text))?;
        }
        Ok(())
    }

    /// Returns a key that starts with `name` and has the primaries that the scenario requests, if any.
    fn find_key(&self, name: &str) -> Result<Key, String> {
        let wanted = self.scenario.lines.iter().find_map(|line| match &line.step {
            Step::Placement { key, nodes } if key == name => Some(self.ids(nodes)),
            _ => None,
        });
        let layout = self.simulation.world.nodes.first_layout();
        let fits = |key: &Key| {
            let primaries: BTreeSet<NodeId> = layout.primaries(layout.partitioning.of(key)).iter().copied().collect();
            wanted.as_ref().is_none_or(|wanted| primaries == *wanted)
        };
        let mut keys = (0..MAX_KEY_NAMES).filter_map(|number| Key::new(format!("{name}-{number}")).ok());
        keys.find(fits).ok_or_else(|| format!("no partition has the primaries requested for {name}"))
    }

    fn ids(&self, nodes: &[usize]) -> BTreeSet<NodeId> {
        nodes.iter().map(|node| self.simulation.world.nodes[*node].id()).collect()
    }

    fn key_index(&self, name: &str) -> usize {
        self.scenario.keys.iter().position(|key| key == name).unwrap_or_default()
    }

    fn execute(&mut self, step: &'a Step) -> Result<(), String> {
        let world = &mut self.simulation.world;
        match step {
            Step::Cluster { .. } | Step::Spare(_) | Step::Placement { .. } => {}
            Step::Request { client, key, node, action } => return self.request(client, key, *node, action),
            Step::Sloppy(client) => {
                self.sloppy.insert(client);
            }
            Step::Crash(nodes) => {
                for node in nodes.iter() {
                    world.kill(*node);
                    world.cut_power(*node);
                }
            }
            Step::Restart(nodes) => {
                for node in nodes.iter() {
                    world.restart(*node);
                }
                self.simulation.run_for(STARTUP_TIME);
            }
            Step::DiskLost(node) => {
                world.record_disk_loss();
                world.kill(*node);
                world.nodes.wipe(*node);
            }
            Step::BackUp => {
                return if world.nodes.iter_mut().all(SimNode::back_up) {
                    Ok(())
                } else {
                    Err("a backup failed".into())
                };
            }
            Step::Restore if world.nodes.iter().all(|node| node.storage.machine().has_backup()) => {
                restore_cluster(world)
            }
            Step::Restore => return Err("the cluster has no backup".into()),
            Step::Pause(nodes, duration) => {
                for node in nodes.iter() {
                    world.pause(*node, *duration);
                }
            }
            Step::Isolate(nodes) => world.transport.network().isolate(nodes, world.nodes.len()),
            Step::Heal => world.transport.network().heal_partitions(),
            Step::ClockJumps(node, by_ms) => world.nodes[*node].clock.jump(*by_ms),
            Step::Wait(duration) => self.simulation.run_for(*duration),
            Step::Change { joins, leaves } => return self.change_layout(*joins, *leaves),
            Step::HintFor(node) => {
                return if self.hints_for(&[*node]) > 0 { Ok(()) } else { Err("no such hint exists".into()) };
            }
            Step::NoHint => {
                let hints = self.hints_for(&Vec::from_iter(0..self.scenario.nodes));
                return if hints == 0 { Ok(()) } else { Err(format!("{hints} hints are pending")) };
            }
            Step::End { key, values } => return self.check_final_values(key, values),
        }
        Ok(())
    }

    fn hints_for(&mut self, nodes: &[usize]) -> usize {
        let targets = self.ids(nodes);
        self.simulation.world.nodes.iter_mut().map(|node| node.hints(&targets)).sum()
    }

    fn request(&mut self, client: &'a str, key: &str, node: usize, action: &'a Action) -> Result<(), String> {
        if !self.simulation.world.nodes[node].is_running() {
            return Err(format!("node {} is down", letter(node)));
        }
        let key = self.key_index(key);
        let overlap =
            if matches!(action, Action::Read(_) | Action::RejectedRead) { Overlap::Majority } else { Overlap::Unknown };
        let mut options = Options { overlap, ..Options::default() };
        if self.sloppy.contains(client) {
            options.sloppiness = Sloppiness::Sloppy;
        }
        let next = self.clients.len();
        let client = *self.clients.entry(client).or_insert(next);
        let kind = match action {
            Action::Read(_) | Action::RejectedRead => None,
            Action::Delete => Some(WriteKind::Delete),
            Action::Write(_) | Action::RejectedWrite(_) => Some(WriteKind::Put),
        };
        let mut write = None;
        let response = self.call(node, |workload, request, now| {
            let command = workload.scripted_request(client, key, kind, options, request, now);
            write = workload.write_of(request);
            command
        });
        if let (Action::Write(value) | Action::RejectedWrite(value), Some(write)) = (action, write) {
            self.values.insert(write, value);
        }
        match (action, &response) {
            (Action::Read(expected), _) => self.check_read(expected, response),
            (Action::RejectedRead, Some(Outcome::Failed(_))) => Ok(()),
            (Action::Write(_) | Action::Delete, Some(Outcome::Written(_))) => Ok(()),
            (Action::RejectedWrite(_), Some(Outcome::Failed(failure))) if failure.nothing_written() => Ok(()),
            _ => Err(format!("the response is {response:?}")),
        }
    }

    /// Sends the command that `build` creates to `node`, and runs until the response arrives or is overdue.
    fn call(&mut self, node: usize, build: impl FnOnce(&mut Workload, u64, Time) -> Command) -> Option<Outcome> {
        let mut until = self.simulation.now();
        let world = &mut self.simulation.world;
        let request = world.clients.send_scripted(&mut world.cx, &world.nodes[node], |workload, request, now| {
            let command = build(workload, request, now);
            until = now + Duration::from_millis(command.options.timeout_ms) + RESPONSE_MARGIN;
            command
        });
        while !self.simulation.world.clients.is_idle() && self.simulation.step(until) {}
        self.simulation.world.clients.take_response(request)
    }

    fn check_read(&self, expected: &[String], response: Option<Outcome>) -> Result<(), String> {
        let Some(Outcome::Read(read)) = response else { return Err(format!("the response is {response:?}")) };
        let writes = read.state.versions.iter().filter_map(|version| write_of(&version.content.value));
        let mut values: Vec<&str> = writes.map(|write| self.values.get(&write).copied().unwrap_or("?")).collect();
        values.sort_unstable();
        if values == expected { Ok(()) } else { Err(format!("the read returned {values:?}")) }
    }

    /// Runs the liveness phase with all its checks, then checks that every node returns the expected values.
    fn check_final_values(&mut self, key: &str, expected: &[String]) -> Result<(), String> {
        if self.simulation.world.cx.phase() == Phase::Safety {
            self.simulation.run_liveness_phase();
        }
        if self.simulation.has_failed() {
            return Ok(());
        }
        let key = self.key_index(key);
        for node in self.simulation.world.nodes.living() {
            let response =
                self.call(node, |workload, request, now| workload.final_read(key, Quorum::All, request, now));
            self.check_read(expected, response).map_err(|error| format!("at node {}: {error}", letter(node)))?;
        }
        Ok(())
    }

    /// Adds, removes or replaces a node. A node that is down when it is replaced is declared dead.
    fn change_layout(&mut self, joins: Option<usize>, leaves: Option<usize>) -> Result<(), String> {
        let world = &mut self.simulation.world;
        let newest = world.nodes.newest_layout();
        let leaving = leaves.map(|node| world.nodes[node].id());
        let mut nodes: Vec<LayoutNode> = newest.nodes.iter().filter(|node| Some(node.id) != leaving).cloned().collect();
        nodes.extend(joins.map(|node| world.nodes.full_layout().nodes[node].clone()));
        let mut next = newest.change(nodes, newest.replicas).map_err(|error| error.to_string())?;
        if let Some(dead) = leaves.filter(|node| joins.is_some() && !world.nodes[*node].is_running()) {
            next = next.declaring_dead([world.nodes[dead].id()]).map_err(|error| error.to_string())?;
            world.record_disk_loss();
            world.nodes[dead].set_death(Some(Death::Final));
        }
        self.apply_layout(newest.version, next)
    }

    fn apply_layout(&mut self, expected: u64, next: Layout) -> Result<(), String> {
        let world = &mut self.simulation.world;
        let running = world.nodes.living().into_iter().find(|node| world.nodes[*node].is_running());
        world.propose_layout(running.ok_or("all nodes are down")?, expected, next);
        let until = self.simulation.now() + CHANGE_TIMEOUT;
        while self.simulation.world.nodes.newest_layout().version == expected {
            if self.simulation.now() >= until || self.simulation.has_failed() {
                return Err("the nodes did not agree on the new layout".into());
            }
            self.simulation.run_for(CHECK_INTERVAL);
        }
        Ok(())
    }
}
