//! Who comes back from the storm: everyone, or in a share of the runs only as few as make a quorum of each partition.

use super::deaths::Grave;
use super::swarm::Survivors;
use super::world::{Happening, World};
use dunlin_core::base::{NodeId, Time};
use std::collections::BTreeSet;

impl World {
    /// Leaves those behind that a core can do without. After the loss of a disk everyone comes back: to fill one takes more
    /// replicas than a quorum (PROTOCOL R6).
    pub(super) fn leave_behind(&mut self) {
        let whole = self.losses == 0 && !self.workload.oracle.lost_any_disk();
        if self.swarm.survivors == Survivors::All || !whole {
            return;
        }
        let core = self.draw_core();
        for node in (0..self.swarm.nodes).filter(|node| !core.contains(node)) {
            self.kill(node);
            self.stations[node].machine.end_process();
            self.stations[node].grave = Some(Grave::Missing);
            self.note(node, "left behind", 0, 0);
            self.tally.count("calm: a node left behind");
        }
        self.workload.oracle.set_missing_nodes(self.swarm.nodes - core.len());
        self.last_straggler = self.last_straggler.max(self.last_data_from_outside(&core));
    }

    /// Delay is a fault, and has not ended while a write is on its way that only its absent sender has (seed 146).
    fn last_data_from_outside(&self, core: &BTreeSet<usize>) -> Time {
        let brings_data = |happening: &Happening| match happening {
            Happening::Deliver { from, kind: "replicate" | "pulled", .. } => !core.contains(from),
            _ => false,
        };
        self.queue.iter().rfind(|(_, happening)| brings_data(happening)).map_or(Time(0), |((at, _), _)| *at)
    }

    /// Takes one after the other away, as long as every partition keeps a majority of its owners.
    fn draw_core(&mut self) -> BTreeSet<usize> {
        let mut core: BTreeSet<usize> = (0..self.swarm.nodes).collect();
        let mut order: Vec<usize> = core.iter().copied().collect();
        self.core_random.shuffle(&mut order);
        for node in order {
            core.remove(&node);
            if !self.has_quorums(&core) {
                core.insert(node);
            }
        }
        core
    }

    fn has_quorums(&self, core: &BTreeSet<usize>) -> bool {
        let core: BTreeSet<NodeId> = core.iter().map(|node| self.layout.nodes[*node].id).collect();
        self.layout.partitioning.all().all(|partition| {
            let owners = self.layout.primaries(partition);
            2 * owners.iter().filter(|owner| core.contains(owner)).count() > owners.len()
        })
    }

    /// Those that were left behind.
    pub(super) fn missing(&self) -> BTreeSet<NodeId> {
        let all = self.stations.iter().zip(&self.layout.nodes);
        all.filter(|(station, _)| station.grave == Some(Grave::Missing)).map(|(_, node)| node.id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{DunlinMachine, Reduction, Verbosity};
    use dunlin_core::base::Random;

    /// A run of this seed at the end of its storm, if data are on their way from a node left behind; and when they arrive.
    fn with_late_data(seed: u64) -> Option<(World, Time)> {
        let mut random = Random::from_seed(seed);
        let swarm = Reduction::default().draw(&mut random);
        if swarm.survivors == Survivors::All || swarm.network.tail == 0.0 {
            return None;
        }
        let mut world = World::built(swarm, random, &DunlinMachine::build, Verbosity::Quiet);
        world.storm();
        world.heal();
        let core = (0..world.swarm.nodes).filter(|node| world.stations[*node].grave != Some(Grave::Missing)).collect();
        let arrival = world.last_data_from_outside(&core);
        (arrival > world.now).then_some((world, arrival))
    }

    /// Seed 146 showed it by chance, and need not after a change. One run in a hundred has such data.
    #[test]
    fn the_last_reads_wait_for_what_those_left_behind_had_sent() {
        let mut runs = (0..3000).filter_map(with_late_data);
        for _ in 0..4 {
            let (mut world, arrival) = runs.next().unwrap();
            world.converge();
            assert!(world.now > arrival, "converged at {:?}, before {arrival:?}", world.now);
        }
    }
}
