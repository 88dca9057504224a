//! Requests that check whether a cluster serves its clients. They use keys outside the checked histories.

use std::time::Duration;

use bytes::Bytes;
use dunlin_core::replication::{
    Command, Condition, KeyOperation, ListCommand, NewContent, Operation, Options, Outcome, StrongCommand,
    StrongOperation, Transaction,
};
use dunlin_model::base::Key;
use dunlin_store::KeyQuery;

use super::final_reads::EXPIRY_TIMEOUT;
use super::simulation::Simulation;
use crate::checkers::Property;
use crate::config::{RunConfig, placed_key};
use crate::workload::{ClientRequest, PROBE_PREFIX, STRONG_PREFIX};

/// Requests must succeed after this time. It covers failure detection, and the messages that faults have delayed.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(45);

/// The number of consecutive rounds in which every request must succeed, and the pause between two rounds.
const ROUNDS: usize = 3;
const ROUND_PAUSE: Duration = Duration::from_secs(2);

/// The number of eventual keys, and of strong keys.
const KEYS: usize = 4;

const TTL_MS: u64 = 500;

/// The time to wait for a response. It exceeds the timeout of a request.
const MAX_WAIT: Duration = Duration::from_secs(4);

/// Checks that `nodes` serve reads, writes, listings and transactions without errors, and delete expired values.
/// `situation` describes the faults.
pub(super) fn check_progress(simulation: &mut Simulation, nodes: &[usize], situation: &str) {
    let config = simulation.world.cx.config().clone();
    let mut prefixes = vec![PROBE_PREFIX.to_owned()];
    prefixes.extend(config.strong.map(|_| format!("{STRONG_PREFIX}{PROBE_PREFIX}")));
    let end = simulation.now() + PROGRESS_TIMEOUT;
    let mut rounds = 0;
    while rounds < ROUNDS && !simulation.has_failed() {
        let mut outcomes =
            prefixes.iter().flat_map(|prefix| round(&config, prefix)).map(|probe| call(simulation, nodes, probe));
        match outcomes.find(|outcome| matches!(outcome, None | Some(Outcome::Failed(_)))) {
            None => rounds += 1,
            Some(_) if simulation.now() < end => rounds = 0,
            Some(outcome) => simulation.world.cx.fail(Property::Availability, format!("{situation}: {outcome:?}")),
        }
        simulation.run_for(ROUND_PAUSE);
    }
    // Expiry needs a majority of the nodes to be reachable and to agree on the time.
    if simulation.world.nodes.iter().any(|node| node.clock.was_wrong()) {
        return;
    }
    for prefix in prefixes {
        let is_empty = |outcome| matches!(outcome, Some(Outcome::Listed(page)) if page.keys.is_empty());
        if !simulation.wait_until(EXPIRY_TIMEOUT, |simulation| is_empty(call(simulation, nodes, list(&prefix)))) {
            simulation.world.cx.fail(Property::Expiry, format!("{situation}: expired keys remain in {prefix}"));
        }
    }
}

fn round(config: &RunConfig, prefix: &str) -> Vec<ClientRequest> {
    let keys = (0..KEYS).map(|number| placed_key(config, &format!("{prefix}{number}")));
    let content = NewContent { expiry: Some(TTL_MS).into(), ..NewContent::default() };
    let put = |condition| Operation::Write { content: Some(content.clone()), seen: None, condition };
    let mut probes = vec![list(prefix)];
    for key in keys.clone() {
        let operations = [put(Condition::Always), put(Condition::Exists), Operation::Get];
        probes.extend(operations.map(|operation| command(key.clone(), operation)));
    }
    if prefix.starts_with(STRONG_PREFIX) {
        let then = keys.map(|key| (key, KeyOperation::Put(content.clone()))).collect();
        let operation = StrongOperation::Execute(Transaction {
            comparisons: Vec::new(),
            then,
            otherwise: Vec::new(),
            idempotency: None,
            author: None,
        });
        probes.push(ClientRequest::Strong(StrongCommand::new(operation, Options::default().timeout_ms)));
    }
    probes
}

pub(super) fn key(name: &str) -> Key {
    Key::new(name).expect("the key is short")
}

pub(super) fn command(key: Key, operation: Operation) -> ClientRequest {
    ClientRequest::Command(Command { key, operation, options: Options::default() })
}

/// Returns a listing, which includes the expired keys that are still stored.
pub(super) fn list(prefix: &str) -> ClientRequest {
    let query = KeyQuery { prefix: prefix.to_owned().into(), from: Bytes::new(), limit: KEYS, ..KeyQuery::default() };
    ClientRequest::List(ListCommand { query, options: Options::default() })
}

/// Sends a request to one of `nodes` and waits for its outcome. Returns `None` if that node is not running.
pub(super) fn call(simulation: &mut Simulation, nodes: &[usize], probe: ClientRequest) -> Option<Outcome> {
    let world = &mut simulation.world;
    let node = *world.cx.random().pick(nodes).filter(|node| world.nodes[**node].is_running())?;
    let request = world.clients.send_probe(&mut world.cx, &world.nodes[node], probe);
    let until = simulation.now() + MAX_WAIT;
    while simulation.step(until) {
        if let Some(outcome) = simulation.world.clients.take_response(request) {
            return Some(outcome);
        }
    }
    None
}
