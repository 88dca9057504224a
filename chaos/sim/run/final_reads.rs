//! The reads and writes with which the simulator checks a converged cluster.

use super::script::{run_script, wait_for};
use super::simulation::{CHECK_INTERVAL, STARTUP_TIME, Simulation};
use crate::checkers::{
    Property, check_accurate_errors, check_dots, check_lost, check_plain_contexts, check_resurrected_at_end,
};
use crate::engine::Event;
use crate::oracle::WriteSet;
use crate::world::World;
use dunlin_core::node::NodeEvent;
use dunlin_core::replication::{Outcome, Quorum};
use dunlin_model::base::WallTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// The time to wait for the final requests. It exceeds their timeout.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// The time within which all unused chunks must be gone. It exceeds the longest delay of a client plus the collector's.
const COLLECTION_TIMEOUT: Duration = Duration::from_secs(600);

/// The time between two searches for unused chunks.
const AUDIT_INTERVAL: Duration = Duration::from_secs(5);

/// The time within which the replicas must delete an expired value.
pub(super) const EXPIRY_TIMEOUT: Duration = Duration::from_secs(10);

/// Reads every key at every living node, from all replicas or, if nodes stay down, from a majority.
///
/// Returns (key, node, request id) for each read.
pub(super) fn read_all_keys(simulation: &mut Simulation) -> Vec<(usize, usize, u64)> {
    let world = &mut simulation.world;
    (0..world.nodes.len()).for_each(|node| world.detect(node));
    let r = if world.nodes.missing().is_empty() { Quorum::All } else { Quorum::Majority };
    let mut reads = Vec::new();
    for key in 0..world.clients.oracle().keys() {
        for node in world.nodes.living() {
            let request = world.clients.send_final_read(&mut world.cx, &world.nodes[node], key, r);
            reads.push((key, node, request));
        }
    }
    let until = simulation.now() + MAX_WAIT;
    while simulation.step(until) && !simulation.world.clients.is_idle() {}
    reads
}

/// Checks that all nodes return the same values for each key, and that the history explains these values.
pub(super) fn check_values(simulation: &mut Simulation) {
    let expired_by = await_expiry(simulation);
    let reads = read_all_keys(simulation);
    if simulation.has_failed() {
        return;
    }
    let (reads, counter_reads) =
        reads.split_at(reads.partition_point(|(key, ..)| *key < simulation.world.cx.config().keys));
    check_counters(&mut simulation.world, counter_reads);
    let World { cx, clients, .. } = &mut simulation.world;
    let mut first_reads = BTreeMap::new();
    for &(key, node, request) in reads {
        let response = clients.take_response(request);
        let Some(Outcome::Read(result)) = response else {
            cx.fail(
                Property::Availability,
                format!("the final read of key {key} at node {node} returned {response:?}"),
            );
            continue;
        };
        if result
            .state
            .versions
            .iter()
            .filter_map(|version| version.content.expires_at)
            .any(|at| Some(at) <= expired_by)
        {
            cx.fail(Property::Expiry, format!("key {key} still has a value that expired by {expired_by:?}"));
        }
        let (values, violations) = clients.workload_mut().observed_values(key, &result);
        cx.report(violations);
        // A value with a TTL can expire between two reads, even long after its deadline if a clock has jumped.
        let values: WriteSet = values.iter().filter(|id| clients.oracle().write(*id).expires.is_none()).collect();
        let (first, expected, _) = first_reads.entry(key).or_insert((node, values.clone(), result.state.context));
        if *expected != values {
            let detail = format!("key {key}: node {first} returned {expected:?}, but node {node} returned {values:?}");
            cx.fail(Property::Convergence, detail);
        }
    }
    check_alarms(&mut simulation.world);
    let World { cx, clients, .. } = &mut simulation.world;
    for (key, (_, live, _)) in &first_reads {
        cx.report(check_accurate_errors(clients.oracle(), *key, live));
        cx.report(check_lost(clients.oracle(), *key, live));
        cx.report(check_plain_contexts(clients.oracle(), *key));
        cx.report(check_resurrected_at_end(clients.oracle(), *key, live));
    }
    for (key, (_, live, context)) in &first_reads {
        cx.report(check_dots(clients.oracle(), *key, &clients.workload().lineage(*key), live, context));
    }
}

/// Checks that each counter has the same increments at all nodes, and that only deleted and expired ones are missing.
fn check_counters(World { cx, clients, .. }: &mut World, reads: &[(usize, usize, u64)]) {
    let oracle = clients.oracle();
    let mut first_values = BTreeMap::new();
    for &(key, node, request) in reads {
        let Some(included) = clients.counters().final_value(request) else {
            return cx.fail(Property::Availability, format!("the final read of counter {key} at node {node} failed"));
        };
        cx.report(check_lost(oracle, key, included));
        cx.report(check_resurrected_at_end(oracle, key, included));
        let lasting: WriteSet = included.iter().filter(|id| oracle.write(*id).expires.is_none()).collect();
        let first = first_values.entry(key).or_insert(lasting.clone());
        if *first != lasting {
            cx.fail(Property::Convergence, format!("counter {key} includes {first:?}, but {lasting:?} at node {node}"));
        }
    }
}

/// Gives the nodes time to delete expired values. Returns the expiry time up to which they must have, if any.
fn await_expiry(simulation: &mut Simulation) -> Option<WallTime> {
    let confirmed_time = |simulation: &Simulation| {
        let times = simulation.world.nodes.iter().filter(|node| node.is_running()).map(|node| {
            let now = node.cluster_time(simulation.now());
            node.view().is_none_or(|view| view.time.is_confirmed(now.time)).then_some(now.wall)
        });
        times.min().flatten()
    };
    let before = confirmed_time(simulation).filter(|_| simulation.world.cx.config().expiring > 0.0)?;
    simulation.run_for(EXPIRY_TIMEOUT);
    confirmed_time(simulation).filter(|after| *after > before).and(Some(before))
}

/// Fails the run if the core itself has reported an inconsistency.
fn check_alarms(world: &mut World) {
    let mut count = |event: NodeEvent| world.cx.counters().get(&format!("{event:?}"));
    let mismatches = count(NodeEvent::DataHashesDiffer);
    let stale_counters = count(NodeEvent::CounterBehind);
    let internal_errors = count(NodeEvent::InternalError);
    if internal_errors > 0 {
        world.cx.fail(Property::AccurateErrors, format!("requests have met {internal_errors} internal errors"));
    }
    if mismatches > 0 && world.nodes.disk_losses() == 0 {
        let detail = format!("replicas had equal clocks but different data {mismatches} times, and no disk was lost");
        world.cx.fail(Property::DataHash, detail);
    }
    if stale_counters > 0 {
        let detail = format!("{stale_counters} writes failed because the coordinator's counter was behind its dots");
        world.cx.fail(Property::UniqueDot, detail);
    }
}

/// Checks that every living node accepts a write of every key.
pub(super) fn check_writable(simulation: &mut Simulation) {
    let living = simulation.world.nodes.living();
    for key in 0..simulation.world.cx.config().keys {
        for &node in &living {
            let mut response = write(simulation, key, node);
            // A process notices an earlier power loss only at its next append, and exits. Retry after its restart.
            if response.is_none() && !simulation.world.nodes[node].is_running() {
                simulation.run_for(STARTUP_TIME);
                response = write(simulation, key, node);
            }
            if !matches!(response, Some(Outcome::Written(_))) {
                let detail = format!("the final write of key {key} at node {node} returned {response:?}");
                return simulation.world.cx.fail(Property::Availability, detail);
            }
        }
    }
}

fn write(simulation: &mut Simulation, key: usize, node: usize) -> Option<Outcome> {
    let World { cx, nodes, clients, .. } = &mut simulation.world;
    let request =
        clients.send_scripted(cx, &nodes[node], |workload, request, now| workload.final_write(key, request, now));
    let until = simulation.now() + MAX_WAIT;
    while !simulation.world.clients.is_idle() && simulation.step(until) {}
    simulation.world.clients.take_response(request)
}

/// Checks that every living node reads every strong key, that a transaction commits, and that the whole history of the
/// strong keys is strictly serializable.
pub(super) fn check_strong_keys(simulation: &mut Simulation) {
    let living = simulation.world.nodes.living();
    let keys = simulation.world.clients.strong_keys();
    let reads = living.iter().flat_map(|node| keys.clone().map(|key| (*node, Some(key))));
    for (node, key) in reads.chain(living.first().map(|node| (*node, None))) {
        let World { cx, nodes, clients, .. } = &mut simulation.world;
        let request = clients.send_final_strong(cx, &nodes[node], key);
        let until = simulation.now() + MAX_WAIT;
        while !simulation.world.clients.is_idle() && simulation.step(until) {}
        // A process notices an earlier power loss only at its next append, and exits without a response.
        if let Some(Outcome::Failed(failure)) = simulation.world.clients.take_response(request) {
            let detail = format!("the final request for the strong key {key:?} at node {node} failed: {failure:?}");
            simulation.world.cx.fail(Property::Availability, detail);
            break;
        }
    }
    let World { cx, clients, .. } = &mut simulation.world;
    cx.report(clients.check_strong());
}

/// Checks the locks and the idempotency keys, and that the locks can be taken again.
pub(super) fn check_services(simulation: &mut Simulation) {
    let services = simulation.world.clients.services();
    wait_for(simulation, "the last rounds of locks and idempotency keys", CHECK_INTERVAL, |_| !services.is_running());
    let spread = simulation.world.clients.oracle().clock_spread();
    let disk_losses = simulation.world.nodes.disk_losses();
    let finishing = services.clone();
    run_script(simulation, "locks and idempotency keys", async move |cluster| {
        finishing.finish(cluster, spread, disk_losses).await
    });
    let World { cx, clients, .. } = &mut simulation.world;
    cx.report(services.check(clients.oracle().clock_spread()));
}

/// Waits until the cluster holds exactly the chunks that its values refer to.
pub(super) fn check_chunks(simulation: &mut Simulation) {
    // A layout change may restart the collector's wait, which is longer than the interval of these requests.
    simulation.world.cx.events().cancel(|event| matches!(event, Event::RequestActorGc));
    let end = simulation.now() + COLLECTION_TIMEOUT;
    while !simulation.has_failed() {
        let World { cx, nodes, clients, .. } = &mut simulation.world;
        let Some(finding) = clients.chunked().and_then(|chunked| chunked.audit(cx, nodes)) else { return };
        if cx.now() >= end {
            return cx.fail(Property::ChunkCollection, finding);
        }
        simulation.run_for(AUDIT_INTERVAL);
    }
}
