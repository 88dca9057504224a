//! Requests that must succeed. An error describes the unexpected outcome.

use crate::config::RunConfig;
use crate::engine::Verbosity;
use crate::machine::DunlinMachine;
use crate::run::probes::call;
use crate::run::simulation::Simulation;
use crate::workload::ClientRequest;
use dunlin_core::replication::{
    Command, CounterOperation, Idempotency, IdempotencyKey, KeyRequest, KeyView, Operation, Options, Outcome, Quorum,
    Sloppiness,
};
use dunlin_model::base::{Key, Random, WallTime};
use dunlin_model::causal::Filled;
use dunlin_model::policy::Namespace;
use std::time::Duration;

/// Enough attempts for a register to recover from a lost disk.
const MAX_ATTEMPTS: usize = 60;

/// Starts a cluster without random clients.
pub(super) fn start(config: RunConfig, random: Random) -> Simulation {
    let config = RunConfig { keys: 0, clients: 0, operations: 0, ..config };
    let mut simulation = Simulation::new(config, random, &DunlinMachine::build, Verbosity::Quiet);
    simulation.start();
    simulation
}

pub(super) fn increment(by: i64) -> Operation {
    Operation::Counter(CounterOperation::Increment { by, ttl_ms: None })
}

/// Sends a request to `node`, with `quorum` as both R and W. A quorum of one is sloppy, so that any node can serve it.
pub(super) fn send(
    simulation: &mut Simulation,
    node: usize,
    key: &Key,
    operation: Operation,
    quorum: Quorum,
) -> Result<Outcome, String> {
    let sloppiness = if quorum == Quorum::Count(1) { Sloppiness::Sloppy } else { Sloppiness::Strict };
    let options = Options { r: quorum, w: quorum, sloppiness, ..Options::default() };
    let command = Command { key: key.clone(), operation, options };
    match call(simulation, &[node], ClientRequest::Command(command.clone())) {
        Some(outcome @ (Outcome::Read(_) | Outcome::Written(_) | Outcome::Incremented { .. })) => Ok(outcome),
        other => Err(format!("{command:?} at node {node} returned {other:?}; {:?}", simulation.world.cx.violations())),
    }
}

/// Sends a write with the idempotency key `id` to `node`, and repeats it while it fails.
pub(super) fn send_once(
    simulation: &mut Simulation,
    node: usize,
    key: &Key,
    operation: Operation,
    id: u8,
) -> Result<(), String> {
    let idempotency_key = IdempotencyKey { id: [id; 32], fingerprint: [id; 32], claim: None, is_automatic: false };
    let idempotency =
        Idempotency::of_keys(idempotency_key, &[key], simulation.world.nodes.newest_layout().partitioning);
    let request =
        KeyRequest { idempotency, ..Command { key: key.clone(), operation, options: Options::default() }.into() };
    let mut outcome = None;
    for _ in 0..MAX_ATTEMPTS {
        outcome = call(simulation, &[node], ClientRequest::Idempotent(request.clone()));
        if matches!(outcome, Some(Outcome::Written(_) | Outcome::Incremented { .. })) {
            return Ok(());
        }
        simulation.run_for(Duration::from_secs(1));
    }
    Err(format!("{request:?} at node {node} returned {outcome:?}"))
}

/// Reads `key` from all replicas, and checks that a client sees exactly the value `expected`. Returns the key's state.
pub(super) fn expect(simulation: &mut Simulation, key: &Key, expected: Option<&str>) -> Result<Filled, String> {
    let Outcome::Read(read) = send(simulation, 0, key, Operation::Get, Quorum::All)? else {
        return Err(format!("a read of {key} returned the result of a write"));
    };
    let view = KeyView::new(read.state.clone(), WallTime(0), &Namespace::default());
    let values: Vec<_> = view.values.iter().map(|sibling| String::from_utf8_lossy(&sibling.content.value)).collect();
    if values != expected.as_slice() {
        return Err(format!("{key} is {values:?} instead of {expected:?}"));
    }
    Ok(read.state)
}
