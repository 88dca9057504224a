//! Faults that do not end by themselves, through which the cluster must keep serving or be repairable.

use dunlin_core::store::Durability;

use super::probes::check_progress;
use super::simulation::Simulation;
use crate::faults::choose_survivors;
use crate::node::Death;

/// Leaves a minority of the nodes dead, stalled or cut off, and checks that the others make progress.
pub(super) fn faulty_minority(simulation: &mut Simulation) {
    let world = &mut simulation.world;
    let layout = world.nodes.newest_layout();
    let healthy = choose_survivors(&layout, layout.nodes.len() / 2 + 1, world.cx.random());
    let (healthy, faulty): (Vec<usize>, Vec<usize>) =
        world.nodes.living().into_iter().partition(|node| healthy.contains(&world.nodes[*node].id()));
    let mut faults = Vec::new();
    for &node in &faulty {
        let fault = match world.cx.random().below(3) {
            0 if world.cx.config().durability != Durability::Memory => {
                world.kill(node);
                world.nodes[node].storage.machine_mut().end_process();
                world.nodes[node].set_death(Some(Death::Missing));
                "dead"
            }
            1 => {
                world.nodes[node].storage.stall();
                "stalled"
            }
            _ => {
                world.transport.network().isolate(&[node], world.nodes.len());
                "cut off"
            }
        };
        world.cx.count(&format!("progress: node {fault}"));
        faults.push((node, fault));
    }
    check_progress(simulation, &healthy, &format!("with the faults {faults:?}"));
    faulty.into_iter().for_each(|node| simulation.world.nodes[node].set_death(None));
}
