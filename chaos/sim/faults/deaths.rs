//! Nodes that die for good while the layout changes: operators declare them dead, and some come back all the same.

use super::machine::Arming;
use super::world::{Happening, Phase, World};
use dunlin_core::base::NodeId;
use dunlin_core::node::{ControlInput, LiveLayouts, MAX_LIVE_LAYOUTS};
use dunlin_core::ring::{Layout, LayoutNode};
use std::sync::Arc;
use std::time::Duration;

/// Share of the changes before which a node dies.
const DEATHS: f64 = 0.5;

/// Share of the looks at which an operator who sees a dead node in a layout declares it dead.
const DECLARATIONS: f64 = 0.3;

/// How long after it was declared dead a node may come back with its old disk.
const RETURN: Duration = Duration::from_secs(30);

/// A node that died for good.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Grave {
    /// With its disk.
    Closed,
    /// Its disk is as it was: it may come back when nobody reckons with it any more.
    Unlocked,
    /// It is back, and does not know yet that the cluster goes on without it.
    Open,
    /// It is back, and has never heard of a layout with it. If there was one, it is told so while that is live anywhere; else it is
    /// a member without data again.
    Unaware,
    /// It has not come back from the storm, and nobody declares it dead.
    Missing,
}

impl World {
    /// Now and then a node dies, if the others can make good what it had. Drawn only in runs with deaths, so that the
    /// others are what they were.
    pub(super) fn die(&mut self) {
        if !self.swarm.deaths || !self.layout_random.chance(DEATHS) || !self.may_die() {
            return;
        }
        let living = self.living();
        let Some(node) = self.layout_random.pick(&living).copied() else { return };
        self.declared_dead.remove(&self.layout.nodes[node].id);
        self.lose();
        self.kill(node);
        let grave = if self.layout_random.chance(0.5) { Grave::Closed } else { Grave::Unlocked };
        self.stations[node].machine.end_process();
        if grave == Grave::Closed {
            self.stations[node].machine.wipe();
        }
        self.stations[node].grave = Some(grave);
        self.note(node, "dies", grave as u64, 0);
        self.tally.count("layout: node died for good");
        if self.views().any(|(_, view)| view.layouts.versions.len() > 1) {
            self.tally.count("layout: node died for good during a change");
        }
    }

    /// An operator looks at a node's layouts, and at who is dead.
    pub(super) fn look_after_the_dead(&mut self, node: usize) {
        let control = self.stations[node].running.as_ref().and_then(|running| running.control.as_ref());
        let Some(layouts) = control.map(|control| Arc::clone(&control.view().layouts)) else { return };
        for dead in 0..self.swarm.nodes {
            // Of itself a node does not say so.
            if dead == node || matches!(self.stations[dead].grave, None | Some(Grave::Missing)) {
                continue;
            }
            let id = self.layout.nodes[dead].id;
            if layouts.active_members().contains(&id) {
                if layouts.versions.len() == MAX_LIVE_LAYOUTS || !self.can_decide(layouts.newest()) {
                    // Seen by all: else it may have been declared dead by now.
                    if self.is_buried(dead) && self.views().all(|(_, view)| view.layouts.active_members().contains(&id))
                    {
                        self.put_in_place_again(dead);
                    }
                } else if self.layout_random.chance(DECLARATIONS) {
                    self.declare_dead(node, &layouts, id);
                }
            } else if self.stations[dead].grave == Some(Grave::Unaware) && self.is_past_its_death(dead) {
                self.stations[dead].grave = None;
            } else if self.stations[dead].grave == Some(Grave::Unlocked) && self.phase == Phase::Storm {
                let layouts = &self.stations[dead].layouts;
                let owned = |layout: &&Arc<Layout>| layout.node(id).is_some();
                let newest = layouts.versions().iter().rfind(owned).map(|layout| layout.version);
                self.stations[dead].grave = match newest {
                    None => Some(Grave::Unaware),
                    Some(version) if version >= layouts.reading() => Some(Grave::Open),
                    // It had left, and need not be told that nobody has heard its last word. It may be, so it stays away.
                    Some(_) => Some(Grave::Closed),
                };
                if self.is_buried(dead) {
                    continue;
                }
                let delay = Duration::from_micros(self.layout_random.below(RETURN.as_micros() as u64));
                self.after(delay, Happening::Restart { node: dead });
            }
        }
    }

    /// Has it kept the newest layout, and do neither it nor the living keep one that has it?
    fn is_past_its_death(&self, dead: usize) -> bool {
        let (id, newest) = (self.layout.nodes[dead].id, self.stations[dead].layouts.newest().version);
        let mut kept = self.living().into_iter().chain([dead]).flat_map(|node| self.stations[node].layouts.versions());
        kept.all(|layout| layout.version <= newest && layout.node(id).is_none())
    }

    /// No change is possible any more that could declare it dead: an operator brings it back with an empty disk and the same
    /// id (docs/layout.md).
    fn put_in_place_again(&mut self, dead: usize) {
        self.tally.count("layout: a dead node put in place again");
        self.empty_disk(dead);
        self.stations[dead].grave = None;
        let delay = self.up_to(RETURN);
        self.after(delay, Happening::Restart { node: dead });
    }

    /// A node was told that it was declared dead: it ends, and what it alone acknowledged meanwhile is gone. So is one told whose disk
    /// is that of a time before it left: its operator sets that aside.
    pub(super) fn told_to_be_dead(&mut self, node: usize) {
        let (station, id) = (&self.stations[node], self.layout.nodes[node].id);
        match station.grave {
            Some(grave) if grave == Grave::Open || (grave == Grave::Unaware && self.declared_dead.contains(&id)) => {
                self.tally.count("layout: a dead node came back and was told");
                self.workload.oracle.lose_disk(self.now);
            }
            None if station.layouts.is_recovering() => self.tally.count("backup: of a node that had left"),
            _ => return self.breaks("P9 safe membership", format!("node {node} takes itself for declared dead")),
        }
        self.stations[node].grave = Some(Grave::Closed);
        self.kill(node);
    }

    /// Is a majority of this version's nodes among the living?
    fn can_decide(&self, newest: &Layout) -> bool {
        let living = self.living().into_iter().filter(|node| newest.node(self.layout.nodes[*node].id).is_some());
        living.count() > newest.nodes.len() / 2
    }

    /// Is it dead, and not to be started?
    pub(super) fn is_buried(&self, node: usize) -> bool {
        self.stations[node].grave.is_some_and(|grave| !matches!(grave, Grave::Open | Grave::Unaware))
    }

    /// Those that have not died for good.
    pub(super) fn living(&self) -> Vec<usize> {
        (0..self.swarm.nodes).filter(|node| self.stations[*node].grave.is_none()).collect()
    }

    /// Leaves the dead one out, or puts another in its place. It may have left already and still be waited for.
    fn declare_dead(&mut self, node: usize, layouts: &LiveLayouts, dead: NodeId) {
        let newest = layouts.newest();
        let mut nodes: Vec<LayoutNode> = newest.nodes.iter().filter(|node| node.id != dead).cloned().collect();
        if nodes.len() < newest.replicas || self.layout_random.chance(0.5) {
            let outside = self.outside(newest);
            nodes.extend(self.layout_random.pick(&outside).cloned());
        }
        if nodes.len() < newest.replicas {
            return;
        }
        let next = newest.change(nodes, newest.replicas).and_then(|next| next.declaring_dead([dead]));
        let Ok(layout) = next else { return };
        self.next_change += 1;
        self.tally.count("layout: death declared");
        let (request, expected) = (self.next_change, newest.version);
        self.control_later(node, ControlInput::Apply { request, expected, layout: Arc::new(layout) });
    }

    /// Living members that this layout does not have.
    pub(super) fn outside(&self, layout: &Layout) -> Vec<LayoutNode> {
        let living = self.living().into_iter().map(|node| &self.layout.nodes[node]);
        living.filter(|node| layout.node(node.id).is_none()).cloned().collect()
    }

    /// One at a time, while every copy that reads count on is whole, and enough others are left.
    fn may_die(&mut self) -> bool {
        let all = self.stations.iter().zip(&self.layout.nodes);
        let graves: Vec<NodeId> = all.filter(|(station, _)| station.grave.is_some()).map(|(_, node)| node.id).collect();
        let buried = self.views().all(|(_, view)| graves.iter().all(|dead| !view.layouts.members().contains(dead)));
        let living = self.living();
        buried
            && living.len() > self.swarm.replicas
            && self.losses < super::disturb::MOST_LOSSES
            && living.into_iter().all(|node| self.is_scrubbed(node) && self.is_whole(node))
    }

    /// Does it run, with all that reads count on?
    fn is_whole(&self, node: usize) -> bool {
        let (station, id) = (&self.stations[node], self.layout.nodes[node].id);
        let Some(running) = station.running.as_ref().filter(|_| station.machine.arming() == Arming::Safe) else {
            return false;
        };
        let Some(layout) = running.control.as_ref().map(|control| control.view().layout()) else { return false };
        let mut own = layout.partitioning.all().filter(|partition| layout.is_primary(*partition, id));
        own.all(|partition| running.process.replica_state(partition).is_some_and(|holding| holding.complete))
    }
}
