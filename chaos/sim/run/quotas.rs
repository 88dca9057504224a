//! Fills a namespace with a quota under faults, and checks the documented bound on the overshoot.

use super::probes::{call, command, key};
use super::simulation::Simulation;
use crate::config::{Encoding, NetworkFaults, RunConfig, pick};
use crate::engine::Verbosity;
use crate::machine::DunlinMachine;
use crate::workload::{ClientRequest, PROBE_PREFIX};
use dunlin_core::control::{ControlInput, PolicyInput};
use dunlin_core::replication::{Command, Condition, Failure, NewContent, Operation, Options, Outcome};
use dunlin_model::base::{Key, KeyPrefix, Random};
use dunlin_model::policy::{PolicyEdit, namespace_entry_name};
use std::time::Duration;

/// The size of a key with its value, and the number of such keys that fill the quota.
const WRITE_BYTES: usize = 200;
const QUOTA_WRITES: usize = 200;

/// The number of faults, and of the bursts of concurrent writes during each.
const FAULTS: usize = 6;
const BURSTS: usize = 5;

/// Longer than the timeout of a request, and than the time in which nodes reconnect.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// Runs one seed. Returns the acknowledged bytes as a percentage of the quota, or the violated property.
pub fn quota_overshoot(seed: u64) -> Result<usize, String> {
    let mut random = Random::from_seed(seed);
    let nodes = pick(&mut random, &[3, 5, 7]);
    let config = config(&mut random, nodes);
    let mut simulation = Simulation::new(config, random.fork(), &DunlinMachine::build, Verbosity::Quiet);
    simulation.start_nodes();
    simulation.run_for(SETTLE_TIME);
    set_quotas(&mut simulation, [PROBE_PREFIX.to_owned()], QUOTA_WRITES * WRITE_BYTES);
    simulation.run_for(4 * SETTLE_TIME);
    let mut requests = Vec::new();
    for _ in 0..FAULTS {
        write_during_fault(&mut simulation, &mut random, &mut requests);
    }
    simulation.heal();
    simulation.converge();
    let mut outcomes = Vec::from_iter(requests.iter().map(|request| simulation.world.clients.take_response(*request)));
    for _ in 0..QUOTA_WRITES {
        outcomes.push(call(&mut simulation, &[0], put(outcomes.len())));
    }
    let written = outcomes.iter().filter(|outcome| matches!(outcome, Some(Outcome::Written(_)))).count();
    if written > QUOTA_WRITES + QUOTA_WRITES / 4 + nodes {
        return Err(format!("{nodes} nodes acknowledged {written} writes, and {QUOTA_WRITES} fill the quota"));
    }
    expect_at_each_node(&mut simulation, "in a full namespace", is_refusal)?;
    for (number, outcome) in outcomes.iter().enumerate() {
        if !outcome.as_ref().is_some_and(is_refusal) {
            let delete = Operation::Write { content: None, seen: None, condition: Condition::Always };
            call(&mut simulation, &[0], command(numbered_key(number), delete));
        }
    }
    expect_at_each_node(&mut simulation, "after deletes", |outcome| matches!(outcome, Outcome::Written(_)))?;
    Ok(100 * written / QUOTA_WRITES)
}

/// Starts to create namespaces with a quota of `bytes` each.
pub(super) fn set_quotas(simulation: &mut Simulation, prefixes: impl IntoIterator<Item = String>, bytes: usize) {
    let edit = |prefix| {
        (namespace_entry_name(&KeyPrefix::new(prefix)), PolicyEdit::Set(format!(r#"{{"max_bytes":{bytes}}}"#)))
    };
    let edits = prefixes.into_iter().map(edit).collect();
    let request = simulation.world.next_admin_request();
    simulation.world.send_control(0, ControlInput::Policies(PolicyInput::Write { request, edits }));
}

fn config(random: &mut Random, nodes: usize) -> RunConfig {
    let network = NetworkFaults {
        loss: pick(random, &[0.0, 0.01, 0.05]),
        duplication: pick(random, &[0.0, 0.2]),
        replay: pick(random, &[0.0, 0.05]),
        tail: pick(random, &[0.0, 0.01]),
        delay: Duration::from_millis(pick(random, &[1, 5, 50])),
    };
    RunConfig {
        keys: 0,
        clients: 0,
        operations: 0,
        network,
        encoding: Encoding::Wire,
        segment_bytes: 1 << 16,
        compaction: None,
        ..RunConfig::scripted(random, nodes, 3)
    }
}

/// Only one node fails at a time, because the bound requires reachable replicas. Adds the ids of the writes to `requests`.
fn write_during_fault(simulation: &mut Simulation, random: &mut Random, requests: &mut Vec<u64>) {
    let nodes = simulation.world.nodes.len();
    let faulty = random.below(nodes as u64) as usize;
    for burst in 0..BURSTS {
        let world = &mut simulation.world;
        for _ in 0..pick(random, &[1, 5, 5, 20, 20, 100]) {
            let node = &world.nodes[random.below(nodes as u64) as usize];
            if node.is_running() {
                requests.push(world.clients.send_probe(&mut world.cx, node, put(requests.len())));
            }
        }
        simulation.run_for(Duration::from_millis(pick(random, &[5, 50, 500, 2000])));
        let world = &mut simulation.world;
        if burst == 0 {
            match random.below(3) {
                0 => world.crash(faulty),
                1 => world.pause(faulty, Duration::from_millis(random.between(100, 4000))),
                _ => world.transport.network().isolate(&[faulty], nodes),
            }
        } else if burst == BURSTS - 2 {
            world.transport.network().heal_partitions();
            world.restart(faulty);
        }
    }
    simulation.run_for(SETTLE_TIME);
}

fn expect_at_each_node(
    simulation: &mut Simulation,
    situation: &str,
    is_expected: fn(&Outcome) -> bool,
) -> Result<(), String> {
    simulation.run_for(SETTLE_TIME);
    for node in 0..simulation.world.nodes.len() {
        let outcome = call(simulation, &[node], put(0));
        if !outcome.as_ref().is_some_and(is_expected) {
            return Err(format!(
                "{situation}, node {node} returned {outcome:?}; {:?}",
                simulation.world.cx.violations()
            ));
        }
    }
    Ok(())
}

fn is_refusal(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Failed(Failure::DiskFull))
}

fn numbered_key(number: usize) -> Key {
    key(&format!("{PROBE_PREFIX}{number}"))
}

/// Returns a strict write, because the bound excludes writes that only fallbacks hold.
fn put(number: usize) -> ClientRequest {
    let key = numbered_key(number);
    let content = NewContent { value: vec![b'x'; WRITE_BYTES - key.as_bytes().len()].into(), ..NewContent::default() };
    let operation = Operation::Write { content: Some(content), seen: None, condition: Condition::Always };
    ClientRequest::Command(Command { key, operation, options: Options::default() })
}
