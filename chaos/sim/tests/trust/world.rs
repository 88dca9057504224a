//! The nodes, their connections, and a model of the layout protocol: one sequence of decided layouts, which spreads over
//! the connections independently of the policies.

use super::node::Node;
use dunlin_core::control::{LayoutFreshness, LiveLayouts, PolicyInput};
use dunlin_core::replication::PolicyMessage;
use dunlin_model::base::{NodeId, Now, Random, Time, WallTime};
use dunlin_model::ring::Layout;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const STEP_MS: u64 = 50;
const MAX_DELAY_MS: u64 = 150;

pub(super) struct World {
    pub(super) random: Random,
    pub(super) nodes: BTreeMap<NodeId, Node>,
    /// The layouts that were decided last.
    pub(super) layouts: LiveLayouts,
    /// One side of the partition.
    pub(super) separated: BTreeSet<NodeId>,
    now_ms: u64,
    /// The connected pairs, with the lower id first.
    links: BTreeSet<(NodeId, NodeId)>,
    /// The arrival time, sender and receiver of each message in flight.
    messages: Vec<(u64, NodeId, NodeId, PolicyMessage)>,
}

impl World {
    pub(super) fn new(random: Random, layouts: LiveLayouts) -> World {
        World {
            random,
            nodes: BTreeMap::new(),
            layouts,
            separated: BTreeSet::new(),
            now_ms: 1_000,
            links: BTreeSet::new(),
            messages: Vec::new(),
        }
    }

    pub(super) fn now(&self) -> Now {
        Now { time: Time(self.now_ms * 1_000), wall: WallTime(self.now_ms) }
    }

    pub(super) fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    pub(super) fn start(&mut self, id: NodeId) {
        if self.nodes[&id].process.is_none() {
            let now = self.now();
            self.nodes.get_mut(&id).unwrap().start(now, &mut self.random);
        }
    }

    pub(super) fn stop(&mut self, id: NodeId) {
        self.node(id).process = None;
        self.links.retain(|(one, other)| *one != id && *other != id);
        self.publish_links();
    }

    /// Decides the next layout, which `voters` learn at once.
    pub(super) fn decide(&mut self, next: Layout, voters: &[NodeId]) {
        self.layouts.versions.push(Arc::new(next));
        self.layouts.revision += 1;
        for voter in voters {
            self.nodes.get_mut(voter).unwrap().set_layouts(self.layouts.clone());
        }
    }

    pub(super) fn run(&mut self, duration_ms: u64) {
        let mut admitted = self.admitted_pairs();
        for _ in 0..duration_ms.div_ceil(STEP_MS) {
            self.now_ms += STEP_MS;
            if self.links != admitted {
                let connected = admitted.iter().filter(|pair| self.links.contains(pair) || self.random.chance(0.3));
                self.links = connected.copied().collect();
                self.publish_links();
            }
            self.spread_layouts();
            self.deliver();
            let now = self.now();
            let mut has_changed = false;
            for node in self.nodes.values_mut() {
                has_changed |= node.step(now, &mut self.random);
                for (to, message) in node.outbox.drain(..) {
                    self.messages.push((self.now_ms + self.random.below(MAX_DELAY_MS), node.id, to, message));
                }
            }
            if has_changed {
                admitted = self.admitted_pairs();
            }
        }
    }

    fn admitted_pairs(&self) -> BTreeSet<(NodeId, NodeId)> {
        let running = || self.nodes.values().filter(|node| node.process.is_some());
        let mut pairs = BTreeSet::new();
        for one in running() {
            for other in running().filter(|other| one.id < other.id) {
                if self.separated.contains(&one.id) == self.separated.contains(&other.id)
                    && one.admit(&other.certificate).is_ok()
                    && other.admit(&one.certificate).is_ok()
                {
                    pairs.insert((one.id, other.id));
                }
            }
        }
        pairs
    }

    fn publish_links(&mut self) {
        let mut links: BTreeMap<NodeId, BTreeMap<NodeId, u64>> = BTreeMap::new();
        for (from, to) in self.directed_links() {
            links.entry(from).or_default().insert(to, self.nodes[&to].running().boot_id);
        }
        let now = self.now();
        for node in self.nodes.values_mut() {
            node.set_links(now, links.remove(&node.id).unwrap_or_default());
        }
    }

    fn directed_links(&self) -> Vec<(NodeId, NodeId)> {
        self.links.iter().flat_map(|&(one, other)| [(one, other), (other, one)]).collect()
    }

    fn deliver(&mut self) {
        let now = self.now();
        for (at_ms, from, to, message) in std::mem::take(&mut self.messages) {
            if at_ms > self.now_ms {
                self.messages.push((at_ms, from, to, message));
            } else if self.links.contains(&(from.min(to), from.max(to)))
                && !self.nodes[&to].disk.layouts.is_fenced(from)
            {
                self.node(to).replicate(now, PolicyInput::Message { from, message });
            }
        }
    }

    fn spread_layouts(&mut self) {
        for (from, to) in self.directed_links() {
            let (theirs, own) = (&self.nodes[&from].disk.layouts, &self.nodes[&to].disk.layouts);
            let is_unknown = own.freshness == LayoutFreshness::Unknown && own.revision == theirs.revision;
            // Nodes that have all lost their disks stop waiting for a current peer after a while.
            let confirmation = if theirs.freshness == LayoutFreshness::Current { 0.3 } else { 0.02 };
            let next = if theirs.revision > own.revision && self.random.chance(0.3) {
                LiveLayouts { freshness: own.freshness, ..theirs.clone() }
            } else if is_unknown && self.random.chance(confirmation) {
                LiveLayouts { freshness: LayoutFreshness::Current, ..own.clone() }
            } else {
                continue;
            };
            self.node(to).set_layouts(next);
        }
        if self.layouts.versions.len() > 1 && self.random.chance(0.2) {
            self.finish_change();
        }
    }

    /// Ends the old layout once all active members have the new one. One node notices that first.
    fn finish_change(&mut self) {
        let revision = self.layouts.revision;
        let first = self.random.pick(&self.layouts.newest().nodes).unwrap().id;
        let is_known = self.layouts.active_members().iter().all(|id| self.nodes[id].disk.layouts.revision == revision);
        if is_known && self.nodes[&first].process.is_some() {
            self.layouts =
                LiveLayouts { revision: revision + 1, ..LiveLayouts::single(Arc::clone(self.layouts.newest())) };
            self.nodes.get_mut(&first).unwrap().set_layouts(self.layouts.clone());
        }
    }
}
