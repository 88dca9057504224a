//! Runs `async` client code to its end.

use super::simulation::Simulation;
use crate::checkers::Property;
use crate::engine::Phase;
use crate::workload::{ClusterIo, JobError};
use futures_util::FutureExt;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// The faults of a run end if one step takes this long. Without faults, the step must finish within the same time.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs until `is_done` returns true, which it asks once per `interval`. Returns `None` if the run has failed.
pub(super) fn wait_for(
    simulation: &mut Simulation,
    step: &str,
    interval: Duration,
    mut is_done: impl FnMut(&mut Simulation) -> bool,
) -> Option<()> {
    let mut deadline = simulation.now() + STEP_TIMEOUT;
    while !simulation.has_failed() {
        if is_done(simulation) {
            return Some(());
        }
        if simulation.now() < deadline {
            simulation.run_for(interval);
        } else if simulation.world.cx.phase() == Phase::Safety {
            simulation.world.cx.count("ranges: faults ended early");
            simulation.heal();
            deadline = simulation.now() + STEP_TIMEOUT;
        } else {
            simulation.world.cx.fail(Property::Availability, format!("{step}: no progress without faults"));
        }
    }
    None
}

/// The result of a script, once it has ended.
pub(super) type Pending<T> = Rc<RefCell<Option<T>>>;

/// Starts `script` beside the others.
pub(super) fn spawn<T: 'static>(
    simulation: &mut Simulation,
    script: impl AsyncFnOnce(ClusterIo) -> T + 'static,
) -> Pending<T> {
    let result = Rc::new(RefCell::new(None));
    let sender = Rc::clone(&result);
    let world = &mut simulation.world;
    world.clients.start_script(&mut world.cx, &world.nodes, |cluster| {
        script(cluster).map(move |outcome| *sender.borrow_mut() = Some(outcome)).boxed_local()
    });
    result
}

/// Returns the result of `script`, or `None` if the run has failed. An error of the script fails the run.
pub(super) fn run_script<T: 'static>(
    simulation: &mut Simulation,
    step: &str,
    script: impl AsyncFnOnce(ClusterIo) -> Result<T, JobError> + 'static,
) -> Option<T> {
    let result = spawn(simulation, script);
    wait_for(simulation, step, Duration::from_millis(10), |_| result.borrow().is_some())?;
    let cx = &mut simulation.world.cx;
    match result.take()? {
        Ok(value) => return Some(value),
        Err(JobError::Violation(violation)) => cx.fail(violation.property, format!("{step}: {}", violation.detail)),
        Err(error) => cx.fail(Property::Availability, format!("{step}: {error:?}")),
    }
    None
}
