//! The routing snapshot that the control plane publishes to the shards.

use super::cluster_time::ClusterTime;
use super::layouts::{Confirmation, LayoutFreshness, LayoutReplicator, LiveLayouts};
use super::owners::{OwnerTable, Owners};
use super::runs::StoreCheck;
use crate::replication::{LayoutTracker, Options, Overlap, Sloppiness};
use dunlin_model::base::{Key, NodeId, majority};
use dunlin_model::policy::{Namespaces, Policies, parse_namespaces};
use dunlin_model::ring::{History, Layout, LayoutNode, PartitionId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// An immutable snapshot of peer reachability, data ownership and namespace settings.
#[derive(Debug, Clone)]
pub struct View {
    /// This node.
    pub me: NodeId,
    /// The live layout versions. Replace them only with [`Self::with_layouts`].
    pub layouts: Arc<LiveLayouts>,
    /// The owners of each partition under `layouts`.
    pub owner_table: Arc<OwnerTable>,
    /// The state of every other member.
    pub peers: BTreeMap<NodeId, PeerState>,
    /// The nodes that refuse puts for lack of space.
    pub full: BTreeSet<NodeId>,
    /// The nodes that lack CPU time (slow-node rule).
    pub slow: BTreeSet<NodeId>,
    /// Whether this node has verified that it was not declared dead while it was down.
    pub confirmation: Confirmation,
    /// Whether peers have confirmed that this node's disk was not rolled back.
    pub store_check: StoreCheck,
    /// The peers whose record of this node has been compared with its disk.
    pub checked_by: BTreeSet<NodeId>,
    /// The settings of each key prefix.
    pub namespaces: Arc<Namespaces>,
    /// Whether this node may have lost namespaces with its disk or by a rollback, and has not received those of its peers yet.
    pub lacks_policies: bool,
    /// The correction of the local wall clock.
    pub time: ClusterTime,
    /// The zone in this node's settings. A layout that contains the node overrides it.
    pub configured_zone: String,
    /// The network round-trip time to each distant peer, without queueing, rounded to 10 ms.
    pub round_trips: BTreeMap<NodeId, Duration>,
}

/// The state of a peer for request routing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerState {
    /// The peer is connected, and alive or only suspected.
    Up {
        /// A random id of the peer's process. If it changes, requests in flight to the peer are lost.
        boot_id: u64,
    },
    /// The peer is shutting down but still connected. It finishes requests in flight and gets no new ones.
    Leaving {
        /// A random id of the peer's process.
        boot_id: u64,
    },
    /// The peer is down or disconnected, or one of the two nodes has not passed the rollback check. Reads skip it, and writes for it become hints.
    Down,
}

impl View {
    /// Returns whether a node may hold hints. A node outside the newest layout may leave at any time and lose them.
    pub(crate) fn may_hold_hints(&self, node: NodeId) -> bool {
        self.layouts.newest().node(node).is_some()
    }

    /// Returns the view at startup, with the replicator's layouts and without peers or namespaces.
    pub fn initial(me: NodeId, layouts: &LayoutReplicator) -> Self {
        View { confirmation: layouts.confirmation(), ..View::new(me, layouts.live()) }
    }

    /// Returns the view of a confirmed member with these layouts, and without peers or namespaces.
    pub fn new(me: NodeId, layouts: &Arc<LiveLayouts>) -> Self {
        View {
            me,
            layouts: Arc::clone(layouts),
            owner_table: Arc::new(OwnerTable::new(me, layouts)),
            peers: BTreeMap::new(),
            full: BTreeSet::new(),
            slow: BTreeSet::new(),
            confirmation: Confirmation::Confirmed,
            store_check: StoreCheck::initial(me, layouts),
            checked_by: BTreeSet::new(),
            namespaces: Arc::default(),
            lacks_policies: false,
            configured_zone: String::new(),
            round_trips: BTreeMap::new(),
            time: ClusterTime::initial(me, layouts.read_layout()),
        }
    }

    /// Returns the view with other layouts, and computes the owners of all partitions.
    pub fn with_layouts(self, layouts: Arc<LiveLayouts>) -> Self {
        View { owner_table: Arc::new(OwnerTable::new(self.me, &layouts)), layouts, ..self }
    }

    /// Returns the view with the namespaces defined in `policies`. Invalid entries are ignored.
    pub fn with_namespaces(self, policies: &Policies) -> Self {
        View { namespaces: Arc::new(parse_namespaces(policies, |_, _| {})), ..self }
    }

    /// Returns the history that records the changes of `key`.
    pub(crate) fn history_of(&self, key: &Key) -> Option<History> {
        let history = self.namespaces.history_of(key.as_bytes())?;
        (!key.is_internal() && self.layouts.newest().is_strong(key.as_bytes())).then_some(history)
    }

    /// Returns the layout that reads use.
    pub fn layout(&self) -> &Arc<Layout> {
        self.layouts.read_layout()
    }

    /// Returns the effective owners of a partition. A partition that does not exist has none.
    pub fn owners(&self, partition: PartitionId) -> &Owners {
        debug_assert!(self.owner_table.is_computed_from(&self.layouts), "the owner table is outdated");
        self.owner_table.get(partition)
    }

    /// Returns all partitions, grouped by their set of primaries. Each group is in ascending order.
    pub(crate) fn replica_sets(&self) -> &[Arc<[PartitionId]>] {
        self.owner_table.replica_sets()
    }

    /// Returns whether requests may be sent to `node`. Always true for this node, and never for a peer while the local
    /// layouts may be stale.
    pub fn is_up(&self, node: NodeId) -> bool {
        let is_up = || matches!(self.peers.get(&node), Some(PeerState::Up { .. }));
        node == self.me || (self.layouts.freshness == LayoutFreshness::Current && is_up())
    }

    /// Returns whether `node`, which may be this one, should coordinate only if no other owner can (slow-node rule).
    pub fn is_slow(&self, node: NodeId) -> bool {
        self.slow.contains(&node)
    }

    /// Returns the nodes that a layout change waits for and that are not up, once for each live version that has them.
    pub fn down_members(&self) -> impl Iterator<Item = &LayoutNode> {
        self.layouts.active_nodes().filter(|node| !self.is_up(node.id))
    }

    /// Returns the names of the unreachable nodes that the layout change in progress waits for. They may repeat.
    pub fn blocking_nodes(&self, trackers: &BTreeMap<NodeId, LayoutTracker>) -> Vec<String> {
        // A starting node treats all its peers as down.
        let has_started =
            self.store_check == StoreCheck::Confirmed && self.layouts.freshness == LayoutFreshness::Current;
        if self.layouts.versions.len() == 1 || !has_started {
            return Vec::new();
        }
        let version = self.layouts.newest().version;
        let is_awaited = |id| trackers.get(&id).is_none_or(|tracker| tracker.sync_acknowledged < version);
        self.down_members().filter(|node| is_awaited(node.id)).map(|node| node.name.clone()).collect()
    }

    /// Returns whether this node knows that it was removed from the cluster (removal rule).
    pub fn is_removed(&self) -> bool {
        self.store_check == StoreCheck::Removed
    }

    /// Returns this node's zone.
    pub fn zone(&self) -> &str {
        self.owner_table.zone().unwrap_or(&self.configured_zone)
    }

    /// Returns the round-trip time to `node`, or zero if the node is near or has not been measured.
    pub(crate) fn round_trip(&self, node: NodeId) -> Duration {
        self.round_trips.get(&node).copied().unwrap_or_default()
    }

    /// Returns whether `node` is in another site: another zone at a noticeable distance. Delay alone can be due to load.
    pub(crate) fn is_remote(&self, node: NodeId) -> bool {
        !self.round_trip(node).is_zero() && !self.layouts.newest().is_in_zone(node, self.zone())
    }

    /// Returns the longest round-trip time to another site, or zero if there is none.
    pub fn farthest_site(&self) -> Duration {
        let remote = self.layouts.newest().nodes.iter().filter(|node| self.is_remote(node.id));
        remote.map(|node| self.round_trip(node.id)).max().unwrap_or_default()
    }

    /// Returns a number that orders nodes by round-trip time, and then puts this node and its zone first.
    pub(crate) fn distance(&self, node: NodeId) -> u64 {
        let is_in_configured_zone = || self.layout().is_in_zone(node, &self.configured_zone);
        let is_in_other_zone = !self.owner_table.is_in_own_zone(node).unwrap_or_else(is_in_configured_zone);
        if node == self.me { 0 } else { 1 + self.round_trip(node).as_micros() as u64 + u64::from(is_in_other_zone) }
    }

    /// Returns whether full nodes keep a put from reaching `required` of the `owners`. Refusing it is better than an
    /// unknown outcome, or than hints that cannot be delivered.
    pub(crate) fn lacks_space_among(&self, owners: &[NodeId], required: usize) -> bool {
        let usable = owners.iter().filter(|owner| self.is_up(**owner) && !self.full.contains(owner));
        owners.iter().any(|owner| self.full.contains(owner)) && usable.count() < required
    }

    /// Like [`Self::lacks_space_among`], for a majority of the partition's owners in every live layout.
    pub(crate) fn lacks_space(&self, partition: PartitionId) -> bool {
        let mut owners = self.layouts.versions.iter().map(|layout| layout.primaries(partition));
        owners.any(|owners| self.lacks_space_among(owners, majority(owners.len())))
    }

    /// Returns whether the local copy may count toward a read quorum of `required`.
    ///
    /// A node that may have been rolled back serves no strict read (rollback rule). A node that may have been declared
    /// dead must not serve one alone. With a larger quorum, a peer takes part and rejects a dead coordinator. With
    /// N = 1 no other copy exists that could be newer.
    pub(crate) fn trusts_own_copy(&self, required: usize, options: &Options) -> bool {
        let may_be_stale = self.layout().copies() == 1
            || options.sloppiness == Sloppiness::Sloppy
            || options.overlap == Overlap::Waived;
        match self.store_check {
            StoreCheck::Confirmed => self.confirmation == Confirmation::Confirmed || required > 1 || may_be_stale,
            StoreCheck::Unconfirmed => may_be_stale,
            StoreCheck::Pending | StoreCheck::RolledBack(_) | StoreCheck::Removed => false,
        }
    }

    /// Returns whether this node may handle data and layout messages from `peer` (rollback rule).
    pub(crate) fn admits(&self, peer: NodeId) -> bool {
        self.store_check == StoreCheck::Confirmed && self.checked_by.contains(&peer)
    }

    /// Returns whether this node may have forgotten a namespace. It then cannot refuse a request for lack of a setting.
    pub(crate) fn may_lack_namespaces(&self) -> bool {
        self.lacks_policies || self.may_lack_layouts()
    }

    /// Returns whether this node may have forgotten a layout that it has acknowledged.
    pub(crate) fn may_lack_layouts(&self) -> bool {
        self.store_check != StoreCheck::Confirmed || self.layouts.freshness != LayoutFreshness::Current
    }

    /// Returns whether the cluster may have collected the GC epoch of this node's newest layout.
    pub(crate) fn may_have_missed_epochs(&self) -> bool {
        matches!(self.store_check, StoreCheck::Unconfirmed | StoreCheck::RolledBack(_))
            || self.layouts.freshness == LayoutFreshness::Unknown
    }

    /// Returns the boot id of a peer that can still respond.
    pub(crate) fn boot_id_of(&self, node: NodeId) -> Option<u64> {
        match self.peers.get(&node) {
            Some(PeerState::Up { boot_id } | PeerState::Leaving { boot_id }) => Some(*boot_id),
            Some(PeerState::Down) | None => None,
        }
    }
}
