//! Runs the [`SchemaDriver`] on simulated nodes, as their services do.

use crate::checkers::Property;
use crate::engine::Phase;
use crate::run::script::{Pending, spawn, wait_for};
use crate::run::simulation::Simulation;
use crate::workload::{ClusterIo, NodeIo, PROPOSALS, ProcessId};
use dunlin_core::control::LiveLayouts;
use dunlin_core::schema::{SchemaDriver, SchemaError, Switch, can_end_freeze};
use dunlin_model::ring::{Layout, SchemaChange};
use futures_util::future::{Either, select};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

/// Shorter than most steps of a change.
const OBSERVATION_INTERVAL: Duration = Duration::from_millis(5);

/// How often a driver that waits for its node checks whether the process has exited.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The faults end after this many failed attempts. Without faults, an attempt must succeed within the same number.
pub(super) const MAX_ATTEMPTS: usize = 30;
const ATTEMPT_INTERVAL: Duration = Duration::from_secs(2);

/// The response to a request, or `None` if its node has exited.
pub(super) type Response = Option<Result<(), SchemaError<Infallible>>>;

/// How far a change has come in the view of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Proposing,
    /// A conversion lets the replicas catch up, and does not refuse writes yet.
    CatchingUp,
    Freezing,
    /// All nodes refuse writes.
    Frozen,
    /// The change is applied or cancelled.
    Ending,
}

impl Step {
    fn after(previous: Option<Step>, layouts: &LiveLayouts) -> Step {
        let newest = layouts.newest();
        if SchemaChange::is_freezing(newest) {
            if layouts.versions.len() == 1 { Step::Frozen } else { Step::Freezing }
        } else if SchemaChange::is_pending(newest) {
            Step::CatchingUp
        } else if matches!(previous, None | Some(Step::Proposing)) {
            Step::Proposing
        } else {
            Step::Ending
        }
    }
}

/// Calls `attempt` with its number until it returns true.
pub(super) fn repeat(
    simulation: &mut Simulation,
    mut attempt: impl FnMut(&mut Simulation, usize) -> Option<bool>,
) -> Option<()> {
    for number in 0..2 * MAX_ATTEMPTS {
        if attempt(simulation, number)? {
            return Some(());
        }
        if number == MAX_ATTEMPTS && simulation.world.cx.phase() == Phase::Safety {
            simulation.world.cx.count("ranges: faults ended early");
            simulation.heal();
        }
        simulation.run_for(ATTEMPT_INTERVAL);
    }
    simulation.world.cx.fail(Property::Availability, "a change of a schema fails without faults".into());
    None
}

/// Sends the `requests` to random nodes at once. Returns their responses when no change is pending any more.
///
/// The node of the first request crashes when it reaches the step `crash`. `on_step` is called at each of its steps.
pub(super) fn send(
    simulation: &mut Simulation,
    requests: &[Vec<Switch>],
    mut crash: Option<Step>,
    mut on_step: impl FnMut(&mut Simulation, Step),
) -> Option<Vec<Response>> {
    let proposals = simulation.world.cx.counters().get(PROPOSALS);
    let mut sent = Vec::new();
    for request in requests {
        let switches = request.clone();
        let world = &mut simulation.world;
        let node = world.cx.random().below(world.nodes.len() as u64) as usize;
        let process = (node, world.nodes[node].boot());
        let switch = async move |node: &NodeIo| SchemaDriver::new(node, node).switch(&switches).await;
        sent.push((node, spawn_on(simulation, process, switch)));
    }
    let first_node = sent[0].0;
    let mut step = None;
    let mut takeovers = BTreeMap::new();
    wait_for(simulation, "changing a schema", OBSERVATION_INTERVAL, |simulation| {
        simulation.world.watchers.on_schema_change();
        end_abandoned_freezes(simulation, &mut takeovers);
        let has_proposed = simulation.world.cx.counters().get(PROPOSALS) > proposals;
        if let Some(view) = simulation.world.nodes[first_node].view().filter(|_| has_proposed) {
            let next = Step::after(step, &view.layouts);
            if step.replace(next) != Some(next) {
                on_step(simulation, next);
            }
        }
        if let Some(step) = crash.take_if(|crash| step == Some(*crash)) {
            simulation.world.cx.count(&format!("schema: crashed at {step:?}"));
            simulation.world.crash(first_node);
        }
        sent.iter().all(|(_, response)| response.borrow().is_some()) && is_settled(simulation)
    })?;
    sent.into_iter().map(|(_, response)| response.take()).collect()
}

/// Runs a script that writes between two requests. The next layout change can still commit a freeze whose proposer has
/// crashed, and the writes then wait for a node to end it.
pub(super) fn run_writes(
    simulation: &mut Simulation,
    step: &str,
    script: impl AsyncFnOnce(ClusterIo) + 'static,
) -> Option<()> {
    let result = spawn(simulation, script);
    let mut takeovers = BTreeMap::new();
    wait_for(simulation, step, OBSERVATION_INTERVAL, |simulation| {
        end_abandoned_freezes(simulation, &mut takeovers);
        result.borrow().is_some()
    })
}

/// Starts a driver on each node that could end a freeze, unless one is `running` there.
fn end_abandoned_freezes(simulation: &mut Simulation, running: &mut BTreeMap<ProcessId, Pending<Option<()>>>) {
    running.retain(|_, result| result.borrow().is_none());
    let nodes = simulation.world.nodes.iter().filter(|node| node.view().is_some_and(can_end_freeze));
    for process in Vec::from_iter(nodes.map(|node| (node.index(), node.boot()))) {
        // The service only logs a failure, and tries again.
        let end_freeze = async |node: &NodeIo| drop(SchemaDriver::new(node, node).end_abandoned_freeze().await);
        running.entry(process).or_insert_with(|| spawn_on(simulation, process, end_freeze));
    }
}

/// Starts `task`, which ends without a result when its process exits.
fn spawn_on<T: 'static>(
    simulation: &mut Simulation,
    process: ProcessId,
    task: impl AsyncFnOnce(&NodeIo) -> T + 'static,
) -> Pending<Option<T>> {
    spawn(simulation, async move |cluster| {
        let node = cluster.connect(process);
        let mut task = pin!(task(&node));
        while !node.has_exited() {
            let exit = std::future::poll_fn(|_| match node.has_exited() {
                true => std::task::Poll::Ready(()),
                false => std::task::Poll::Pending,
            });
            // The exit comes first, because the task would otherwise see the view of the next process.
            let check = select(exit, Box::pin(cluster.sleep(EXIT_CHECK_INTERVAL)));
            if let Either::Right((result, _)) = select(check, &mut task).await {
                return Some(result);
            }
        }
        None
    })
}

/// Returns whether all live layouts of all living nodes have the same schemas, and no pending change.
fn is_settled(simulation: &Simulation) -> bool {
    let nodes = &simulation.world.nodes;
    let newest = nodes.newest_layout();
    let is_same = |layout: &Layout| {
        layout.strong == newest.strong
            && layout.counters == newest.counters
            && layout.partition_keys == newest.partition_keys
    };
    let mut layouts = nodes.living().into_iter().flat_map(|node| nodes[node].metadata.layouts().versions());
    layouts.all(|layout| !SchemaChange::is_pending(layout) && is_same(layout))
}
