//! All nodes of a simulated cluster.

use super::sim_node::{Death, SimNode};
use crate::config::{Detection, first_layout, identity_of, view_of};
use crate::engine::{Context, Stream};
use crate::machine::{BootOptions, EmptyDisk, Machine, Process};
use dunlin_core::control::{ActorGcMode, Control, LayoutReplicator, LayoutTimings, PolicyReplicator, View};
use dunlin_core::membership::{Detector, DetectorConfig, Identity};
use dunlin_model::base::NodeId;
use dunlin_model::causal::Actor;
use dunlin_model::ring::{Layout, LayoutNode};
use dunlin_store::RotationReason;
use std::collections::BTreeSet;
use std::ops::{Index, IndexMut};
use std::sync::Arc;

/// The nodes of a run, by index.
pub(crate) struct Nodes {
    nodes: Vec<SimNode>,
    /// A layout that contains every node, in index order.
    all: Arc<Layout>,
    /// The layout that the cluster starts with.
    first: Arc<Layout>,
    /// The number of injected faults that can lose the data of a disk.
    disk_losses: usize,
}

impl Nodes {
    /// Creates one stopped node for each node of `all`.
    pub(crate) fn new(cx: &Context, all: Arc<Layout>, machines: Vec<Box<dyn Machine>>) -> Self {
        let first = first_layout(cx.config(), &all);
        let nodes = machines.into_iter().enumerate().map(|(index, machine)| SimNode::new(index, &all, &first, machine));
        Self { nodes: nodes.collect(), all, first, disk_losses: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &SimNode> {
        self.nodes.iter()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut SimNode> {
        self.nodes.iter_mut()
    }

    pub(crate) fn index_of(&self, id: NodeId) -> Option<usize> {
        self.iter().position(|node| node.id() == id)
    }

    /// Returns a layout that contains every node, in index order.
    pub(crate) fn full_layout(&self) -> &Arc<Layout> {
        &self.all
    }

    pub(crate) fn first_layout(&self) -> &Arc<Layout> {
        &self.first
    }

    /// Returns the newest layout in the view of any running node, or on any disk if no node is running.
    pub(crate) fn newest_layout(&self) -> Arc<Layout> {
        let newest = self.views().map(|(_, view)| view.layouts.newest()).max_by_key(|layout| layout.version);
        let saved = self.iter().flat_map(|node| node.metadata.layouts().versions().to_vec());
        let newest = newest.cloned().or_else(|| saved.max_by_key(|layout| layout.version));
        newest.unwrap_or_else(|| Arc::clone(&self.first))
    }

    /// Returns the index and view of each node that runs a control plane.
    pub(crate) fn views(&self) -> impl Iterator<Item = (usize, &View)> {
        self.iter().filter_map(|node| Some((node.index(), node.view()?)))
    }

    /// Returns the nodes that have not failed permanently.
    pub(crate) fn living(&self) -> Vec<usize> {
        self.iter().filter(|node| node.death().is_none()).map(SimNode::index).collect()
    }

    /// Returns the living nodes that are not in `layout`.
    pub(crate) fn spares(&self, layout: &Layout) -> Vec<LayoutNode> {
        let living = self.living().into_iter().map(|node| &self.all.nodes[node]);
        living.filter(|node| layout.node(node.id).is_none()).cloned().collect()
    }

    /// Returns the nodes that stay down in the liveness phase.
    pub(crate) fn missing(&self) -> BTreeSet<NodeId> {
        self.iter().filter(|node| node.death() == Some(Death::Missing)).map(SimNode::id).collect()
    }

    pub(crate) fn disk_losses(&self) -> usize {
        self.disk_losses
    }

    pub(crate) fn count_disk_losses(&mut self, losses: usize) {
        self.disk_losses += losses;
    }

    /// Replaces the disk of a stopped node with an empty one.
    pub(crate) fn wipe(&mut self, node: usize) {
        self.nodes[node].storage.wipe();
        self.nodes[node].metadata.wipe(&self.first);
    }

    /// Replaces the disk of a stopped node with the directory that it had before its first start.
    pub(crate) fn provision_again(&mut self, node: usize) {
        self.nodes[node].storage.provision_again();
        self.nodes[node].metadata.provision_again(&self.first);
    }

    /// Opens the store of a stopped node. Returns the new process, or `None` if recovery fails.
    pub(crate) fn open(&mut self, cx: &mut Context, node: usize) -> Option<Box<dyn Process>> {
        self[node].begin_boot();
        let all_up = self.iter().map(|peer| Some(peer.boot())).collect();
        self[node].detector.set_peers(all_up);
        let is_founder = self.first.node(self[node].id()).is_some() && !self[node].storage.was_replaced();
        let options = BootOptions {
            node: self[node].id(),
            boot_id: cx.random().u64(),
            actor: cx.random().u64(),
            shards: cx.config().shards,
            seed: cx.random().u64(),
            view: match cx.config().detection {
                Detection::Scripted => view_of(&self.all, node, self[node].detector.peers()),
                Detection::Real => Arc::new(View::initial(self[node].id(), &self.layout_replicator(cx, node))),
            },
            empty_disk: if is_founder { EmptyDisk::Complete } else { EmptyDisk::Bootstrapping },
            config: cx.config().node_config(),
            segment_bytes: cx.config().segment_bytes,
            durability: cx.config().durability,
            versions: self[node].versions(),
        };
        self[node].open(&options)
    }

    /// Starts a process that [`Nodes::open`] returned, with a control plane in runs with real failure detectors.
    pub(crate) fn run(&mut self, cx: &mut Context, node: usize, process: Box<dyn Process>) {
        let control = (cx.config().detection == Detection::Real).then(|| self.control(cx, node, &*process));
        self[node].run(process, control);
    }

    fn control(&mut self, cx: &mut Context, node: usize, process: &dyn Process) -> Control {
        let Actor(actor) = process.actor();
        let actor_gc = cx.config().actor_gc;
        let mut runs = self[node].metadata.runs().clone().start_run(self[node].boot(), process.last_sequence());
        if process.rotation_reason() == Some(RotationReason::MachineRestart) && actor_gc != ActorGcMode::Never {
            runs = runs.assume_lost_records();
        }
        self[node].metadata.set_runs(runs.clone());
        let id = self[node].id();
        let wall = self[node].clock.read(cx.now()).wall;
        let first_incarnation = self[node].metadata.next_incarnation(wall);
        let config = DetectorConfig { first_incarnation, ..DetectorConfig::default() };
        let newest = self[node].metadata.layouts().newest();
        let layout_version = newest.version;
        let layout_hash = newest.hash();
        let cluster_versions = self[node].versions().supported;
        let identity =
            Identity { cluster_versions, layout_version, layout_hash, actor, ..identity_of(&self.all, node) };
        let seeds = self.all.nodes.iter().map(|node| node.membership_address.clone()).collect();
        let detector = Detector::new(config, identity, seeds, cx.random().fork()).expect("simulated names are short");
        let layouts = self.layout_replicator(cx, node);
        let random = cx.stream(Stream::Layout).clone().fork();
        let saved = self[node].metadata.recover_policies();
        let is_lost = self[node].metadata.replacements() > 0 && saved == Default::default();
        let mut policies = PolicyReplicator::new(id, saved, random).with_initial_sync(self.iter().map(SimNode::id));
        if is_lost {
            policies.on_lost_policies();
        }
        Control::new(id, layouts, policies, detector, runs, cx.config().shards)
            .with_actor_gc(actor_gc)
            .with_durability(cx.config().durability)
    }

    fn layout_replicator(&self, cx: &mut Context, node: usize) -> LayoutReplicator {
        let state = self[node].metadata.layouts().clone();
        LayoutReplicator::new(self[node].id(), LayoutTimings::default(), state, cx.stream(Stream::Layout).fork())
    }
}

impl Index<usize> for Nodes {
    type Output = SimNode;

    fn index(&self, node: usize) -> &SimNode {
        &self.nodes[node]
    }
}

impl IndexMut<usize> for Nodes {
    fn index_mut(&mut self, node: usize) -> &mut SimNode {
        &mut self.nodes[node]
    }
}
