//! The persisted layout state of a node.

use super::live::{MAX_LIVE_LAYOUTS, TransferMode, active_members, members};
use super::paxos::Acceptor;
use super::trackers::Trackers;
use crate::replication::LayoutTracker;
use dunlin_model::base::{NodeId, WallTime};
use dunlin_model::ring::{Layout, MAX_NODES};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Upper bound on the wall-clock time used in a transfer stamp, in milliseconds (after the year 10,000). Keeps a wrong
/// clock from exhausting the stamps.
pub(super) const MAX_CHANGE_TIME_MS: u64 = 1 << 48;

/// The durable state of a [`super::LayoutReplicator`]. Deserialization validates it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Unchecked")]
pub struct LayoutState {
    /// The live versions: at least one, ascending and consecutive.
    pub(super) versions: Vec<Arc<Layout>>,
    /// Ended versions, retained until this node has dropped the partitions that it no longer owns.
    pub(super) ending: Vec<Arc<Layout>>,
    /// The version that reads use. Never decreases.
    #[serde(rename = "reading")]
    pub(super) read_version: u64,
    pub(super) trackers: Trackers,
    pub(super) acceptor: Acceptor<Arc<Layout>>,
    /// Orders the cluster-wide changes of the transfer mode; the highest stamp wins. Odd while transfers are paused.
    pub(super) transfer_stamp: u64,
    /// Set after disk loss, until the lost state has been recovered from peers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) lost: Option<LostState>,
}

/// A [`LayoutState`] with version numbers in place of its layouts. An earlier state, the *snapshot*, has the layouts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayoutProgress {
    versions: Vec<u64>,
    ending: Vec<u64>,
    read_version: u64,
    trackers: Vec<(LayoutTracker, Vec<NodeId>)>,
    acceptor: Acceptor<u64>,
    transfer_stamp: u64,
    lost: Option<LostState>,
}

/// Recovery progress after disk loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LostState {
    pub(super) loss: DiskLoss,
    pub(super) freshness: LayoutFreshness,
}

/// How a node lost its layout state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DiskLoss {
    /// The disk was restored from a backup.
    Restored,
    /// The disk was replaced with an empty one.
    Empty,
}

/// Whether a node's layouts can be trusted for routing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LayoutFreshness {
    /// The layouts are as current as those of any other member.
    Current,
    /// The node lost its disk and has not synchronized with a peer since. It may have acknowledged newer versions
    /// before, which would have allowed the cluster to end the ones that it has now.
    Unknown,
}

/// A deserialized state before validation.
#[derive(Deserialize)]
struct Unchecked {
    versions: Vec<Arc<Layout>>,
    ending: Vec<Arc<Layout>>,
    #[serde(rename = "reading")]
    read_version: u64,
    trackers: Trackers,
    acceptor: Acceptor<Arc<Layout>>,
    transfer_stamp: u64,
    #[serde(default)]
    lost: Option<LostState>,
}

/// Why a deserialized layout state is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LayoutStateError {
    /// There are no live versions, or more than [`MAX_LIVE_LAYOUTS`].
    #[error("found {0} live layouts, expected 1 to {MAX_LIVE_LAYOUTS}")]
    Count(usize),
    /// A [`LayoutProgress`] refers to a version that its snapshot lacks.
    #[error("layout {0} is not in the snapshot")]
    Missing(u64),
    /// The versions are not consecutive, or belong to different clusters.
    #[error("layout {0} does not follow the previous layout")]
    Order(u64),
    /// The read version is not live.
    #[error("the read version {0} is not a live layout")]
    ReadVersion(u64),
    /// There are more trackers than the live layouts can have nodes.
    #[error("found {0} progress trackers, which exceeds the maximum number of nodes")]
    Trackers(usize),
}

impl LayoutState {
    /// Creates the initial state from the first layout of a new cluster, or from the layout given to a joining node.
    pub fn new(layout: Arc<Layout>) -> Self {
        Self {
            read_version: layout.version,
            versions: vec![layout],
            ending: Vec::new(),
            trackers: Trackers::default(),
            acceptor: Acceptor::default(),
            transfer_stamp: 0,
            lost: None,
        }
    }

    /// Returns the state without its layouts, or `None` if `snapshot` lacks one of them.
    pub fn progress_since(&self, snapshot: &LayoutState) -> Option<LayoutProgress> {
        let number = |layout: &Arc<Layout>| match snapshot.stored_layout(layout.version) {
            Ok(stored) if stored == *layout => Ok(layout.version),
            _ => Err(LayoutStateError::Missing(layout.version)),
        };
        Some(LayoutProgress {
            versions: self.versions.iter().map(number).collect::<Result<_, _>>().ok()?,
            ending: self.ending.iter().map(number).collect::<Result<_, _>>().ok()?,
            read_version: self.read_version,
            trackers: self.trackers.grouped(),
            acceptor: self.acceptor.try_map(number).ok()?,
            transfer_stamp: self.transfer_stamp,
            lost: self.lost,
        })
    }

    /// Returns the state for which [`Self::progress_since`] this snapshot is `progress`. Fails if that state is invalid.
    pub fn with_progress(&self, progress: &LayoutProgress) -> Result<Self, LayoutStateError> {
        let layout = |version: &u64| self.stored_layout(*version);
        let state = Self {
            versions: progress.versions.iter().map(layout).collect::<Result<_, _>>()?,
            ending: progress.ending.iter().map(layout).collect::<Result<_, _>>()?,
            read_version: progress.read_version,
            trackers: Trackers::from_groups(&progress.trackers),
            acceptor: progress.acceptor.try_map(layout)?,
            transfer_stamp: progress.transfer_stamp,
            lost: progress.lost,
        };
        state.check()
    }

    /// Finds an ended, live or accepted layout.
    fn stored_layout(&self, version: u64) -> Result<Arc<Layout>, LayoutStateError> {
        let accepted = self.acceptor.accepted().map(|(_, layout)| layout);
        let mut layouts = self.ending.iter().chain(&self.versions).chain(accepted);
        layouts.find(|layout| layout.version == version).cloned().ok_or(LayoutStateError::Missing(version))
    }

    /// Returns whether the node `me` must save this state before it replaces `saved`. A peer's tracker is durable on
    /// that peer, so it needs a save only if it ends a phase, which must not begin again after a restart.
    pub(super) fn needs_save(&self, me: NodeId, saved: &LayoutState) -> bool {
        let without_trackers = |state: &Self| Self { trackers: Trackers::default(), ..state.clone() };
        without_trackers(self) != without_trackers(saved)
            || self.trackers.of(me) != saved.trackers.of(me)
            || self.common_progress() != saved.common_progress()
    }

    /// Marks the state as possibly outdated by disk loss. Has no effect in a single-node cluster, which has no peers to
    /// recover from.
    pub fn after_loss(mut self, loss: DiskLoss) -> Self {
        if self.newest().nodes.len() == 1 {
            return self;
        }
        self.acceptor.discard_promise();
        Self { lost: Some(LostState { loss, freshness: LayoutFreshness::Unknown }), ..self }
    }

    /// Returns whether state lost with a disk has yet to be recovered from peers.
    pub fn is_recovering(&self) -> bool {
        self.lost.is_some()
    }

    pub(super) fn mark_fresh(&mut self) {
        if let Some(lost) = &mut self.lost {
            lost.freshness = LayoutFreshness::Current;
        }
    }

    /// Ends the special treatment of an empty disk once this node has acknowledged a live version. From then on the
    /// cluster relies on its acknowledgements, and it may hold the last copy of some data.
    pub(super) fn note_caught_up(&mut self, own: LayoutTracker) {
        let oldest = self.oldest();
        let is_current = |lost: &&mut LostState| lost.freshness == LayoutFreshness::Current;
        if let Some(lost) = self.lost.as_mut().filter(is_current)
            && own.sync_acknowledged >= oldest
        {
            lost.loss = DiskLoss::Restored;
        }
    }

    pub(super) fn freshness(&self) -> LayoutFreshness {
        self.lost.map_or(LayoutFreshness::Current, |lost| lost.freshness)
    }

    pub(super) fn transfers(&self) -> TransferMode {
        if self.transfer_stamp.is_multiple_of(2) { TransferMode::Running } else { TransferMode::Paused }
    }

    /// Sets the transfer mode with a stamp above all known ones. The stamp follows the wall clock, so the later of two
    /// concurrent changes wins if the clocks agree.
    pub(super) fn set_transfers(&mut self, transfers: TransferMode, wall: WallTime) {
        let lowest = self.transfer_stamp.saturating_add(1).max(wall.0.min(MAX_CHANGE_TIME_MS) * 2);
        let pause = u64::from(transfers == TransferMode::Paused);
        self.transfer_stamp = lowest.saturating_add(u64::from(lowest % 2 != pause));
    }

    /// Returns the newest layout.
    pub fn newest(&self) -> &Arc<Layout> {
        self.versions.last().expect("there is always a live version")
    }

    /// Returns the version that reads use.
    pub fn read_version(&self) -> u64 {
        self.read_version
    }

    /// Returns the live layouts in ascending order.
    pub fn versions(&self) -> &[Arc<Layout>] {
        &self.versions
    }

    pub(super) fn oldest(&self) -> u64 {
        self.versions.first().map_or(0, |layout| layout.version)
    }

    pub(super) fn version(&self, number: u64) -> Option<&Arc<Layout>> {
        self.versions.iter().find(|layout| layout.version == number)
    }

    pub(super) fn members(&self) -> BTreeSet<NodeId> {
        members(&self.versions)
    }

    /// Returns the newest version that all active members have reached in each phase.
    pub(super) fn common_progress(&self) -> LayoutTracker {
        let active = active_members(&self.versions);
        LayoutTracker {
            acknowledged: self.trackers.minimum(&active, |tracker| tracker.acknowledged),
            synced: self.trackers.minimum(&active, |tracker| tracker.synced),
            sync_acknowledged: self.trackers.minimum(&active, |tracker| tracker.sync_acknowledged),
            closed: self.trackers.minimum(&active, |tracker| tracker.closed),
        }
    }

    /// Returns whether `layout` is a valid successor of the newest layout.
    pub(super) fn follows(&self, layout: &Layout) -> bool {
        follows(self.newest(), layout)
    }

    /// Returns whether `node` is absent from the live versions up to `version`, apart from the newest. Nodes that have not
    /// received the later versions do not wait for such a node.
    fn is_newcomer(&self, node: NodeId, version: u64) -> bool {
        let last = version.min(self.newest().version - 1);
        self.versions.iter().filter(|layout| layout.version <= last).all(|layout| layout.node(node).is_none())
    }

    /// Raises the read version to one reported by peers. This applies only to a newcomer and to a node that has lost
    /// its disk; other members advance by the trackers alone.
    pub(super) fn adopt_read_version(&mut self, me: NodeId, read_version: u64) {
        let is_newcomer = self.is_newcomer(me, read_version) && self.acceptor.accepted().is_none();
        if (is_newcomer || self.lost.is_some()) && self.version(read_version).is_some() {
            self.read_version = self.read_version.max(read_version);
        }
    }

    /// Switches reads to the newest version and ends old versions, as far as the trackers allow.
    ///
    /// Reads switch only to the newest version, and not while a next one is accepted. Otherwise the existing nodes
    /// could end a version that a node joining in the next one still reads from, because they do not wait for that node
    /// yet.
    pub(super) fn advance(&mut self) {
        let newest = self.newest().version;
        let active = active_members(&self.versions);
        let has_accepted = self.acceptor.accepted().is_some();
        // The trackers may refer to a newer version, in which case they say nothing about this one.
        let is_behind = active.iter().any(|node| self.trackers.of(*node).acknowledged > newest);
        if !has_accepted && !is_behind && self.trackers.minimum(&active, |tracker| tracker.synced) >= newest {
            self.read_version = newest;
        }
        // End one batch at a time: ending a version changes the set of active members.
        if self.ending.is_empty() {
            self.end_before(self.trackers.minimum(&active, |tracker| tracker.sync_acknowledged));
        }
    }

    /// Ends all versions older than `version`, except the newest.
    pub(super) fn end_before(&mut self, version: u64) {
        let version = version.min(self.newest().version);
        let (ended, live) = std::mem::take(&mut self.versions).into_iter().partition(|l| l.version < version);
        self.versions = live;
        self.ending.extend::<Vec<_>>(ended);
        self.read_version = self.read_version.max(self.oldest());
    }

    /// Returns whether another version can be adopted. Ended versions must be cleaned up first, or a partition that
    /// this node regains could appear complete.
    pub(super) fn can_adopt(&self) -> bool {
        self.ending.is_empty() && self.versions.len() < MAX_LIVE_LAYOUTS
    }

    /// Appends the next version and resets the acceptor for the one after it.
    pub(super) fn adopt(&mut self, layout: Arc<Layout>) {
        self.versions.push(layout);
        self.acceptor = Acceptor::default();
    }

    /// Ends all local versions and replaces them with a peer's newer ones.
    pub(super) fn replace(&mut self, versions: Vec<Arc<Layout>>) {
        self.ending.append(&mut self.versions);
        self.versions = versions;
        self.acceptor = Acceptor::default();
        self.read_version = self.read_version.max(self.oldest());
    }

    /// Removes ended versions whose partitions have been dropped.
    pub(super) fn remove_ended(&mut self, ended: &[Arc<Layout>]) {
        let newest = ended.last().map_or(0, |layout| layout.version);
        self.ending.retain(|layout| layout.version > newest);
    }

    /// Removes the trackers of other nodes that are in no live version.
    pub(super) fn prune_trackers(&mut self, me: NodeId) {
        let members = self.members();
        self.trackers.retain(|node| node == me || members.contains(&node));
    }

    fn check(self) -> Result<Self, LayoutStateError> {
        if !(1..=MAX_LIVE_LAYOUTS).contains(&self.versions.len()) {
            return Err(LayoutStateError::Count(self.versions.len()));
        }
        let accepted = self.acceptor.accepted().into_iter().map(|(_, layout)| layout);
        let chain: Vec<&Arc<Layout>> = self.versions.iter().chain(accepted).collect();
        let broken = chain.windows(2).find_map(|pair| match pair {
            [before, after] if !follows(before, after) => Some(after.version),
            _ => None,
        });
        let overlap = self.ending.iter().find(|layout| layout.version >= self.oldest()).map(|layout| layout.version);
        if let Some(version) = broken.or(overlap) {
            return Err(LayoutStateError::Order(version));
        }
        if self.version(self.read_version).is_none() {
            return Err(LayoutStateError::ReadVersion(self.read_version));
        }
        if self.trackers.len() > MAX_LIVE_LAYOUTS * MAX_NODES + 1 {
            return Err(LayoutStateError::Trackers(self.trackers.len()));
        }
        Ok(self)
    }
}

/// Returns whether `after` is a valid successor of `before`.
pub(super) fn follows(before: &Layout, after: &Layout) -> bool {
    before.version.checked_add(1) == Some(after.version)
        && before.cluster == after.cluster
        && before.partitioning == after.partitioning
        && before.cluster_version <= after.cluster_version
        && after.epoch == before.epoch + u64::from(!after.actors.is_empty())
}

impl TryFrom<Unchecked> for LayoutState {
    type Error = LayoutStateError;
    fn try_from(read: Unchecked) -> Result<Self, LayoutStateError> {
        let Unchecked { versions, ending, read_version, trackers, acceptor, transfer_stamp, lost } = read;
        LayoutState { versions, ending, read_version, trackers, acceptor, transfer_stamp, lost }.check()
    }
}
