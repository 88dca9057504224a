//! What a node knows of the layouts, all of it durable.

use super::live::{MAX_LIVE_LAYOUTS, TransferMode, active_members, members};
use super::trackers::Trackers;
use crate::base::{NodeId, WallTime};
use crate::causal::Actor;
use crate::paxos::Acceptor;
use crate::replication::LayoutTracker;
use crate::ring::{Layout, MAX_NODES};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Orders are numbered by the wall clock up to here, in milliseconds: beyond the year 10,000, and no clock that is wrong uses
/// the numbers up.
pub(super) const MAX_CHANGE_TIME_MS: u64 = 1 << 48;

/// The durable state of a [`super::LayoutKeeper`]. Decoding validates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Unchecked")]
pub struct LayoutState {
    /// The live versions, ascending, without a gap, at least one.
    pub(super) versions: Vec<Arc<Layout>>,
    /// Versions that have ended here, until this node has given up what it owned in them alone.
    pub(super) ending: Vec<Arc<Layout>>,
    /// The version read by; never goes back.
    pub(super) reading: u64,
    pub(super) trackers: Trackers,
    pub(super) acceptor: Acceptor<Arc<Layout>>,
    /// The number of the last order to pause or resume transfers, in the whole cluster; odd while they pause.
    pub(super) transfer_stamp: u64,
    /// None once others have told what matters of it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) lost: Option<LostState>,
    /// The actor of the store for which it was last asked whether anything is forgotten.
    #[serde(skip_serializing_if = "Option::is_none")]
    checked_actor: Option<Actor>,
}

/// What a node has lost with a disk on which it knew more than now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LostState {
    pub(super) loss: DiskLoss,
    pub(super) freshness: LayoutFreshness,
}

/// How a node came to forget what it knew of the layouts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DiskLoss {
    /// Its disk is that of an earlier time.
    Restored,
    /// Its disk is a new one.
    Empty,
}

/// Does a node know which versions others go by?
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LayoutFreshness {
    /// As well as any node does.
    Current,
    /// Not since its disk was lost: the others may have active on it to go by a newer version, and no longer serve its older
    /// one in full.
    Unknown,
}

/// A state as it is read.
#[derive(Deserialize)]
struct Unchecked {
    versions: Vec<Arc<Layout>>,
    ending: Vec<Arc<Layout>>,
    reading: u64,
    trackers: Trackers,
    acceptor: Acceptor<Arc<Layout>>,
    transfer_stamp: u64,
    #[serde(default)]
    lost: Option<LostState>,
    #[serde(default)]
    checked_actor: Option<Actor>,
}

/// Why bytes are no state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LayoutStateError {
    /// None, or more than [`MAX_LIVE_LAYOUTS`].
    #[error("{0} live layouts; 1 to {MAX_LIVE_LAYOUTS} are expected")]
    Count(usize),
    /// The versions do not follow one another, or belong to different clusters.
    #[error("layout {0} does not follow the one before it")]
    Order(u64),
    /// What is read by is not live.
    #[error("layout {0} is read by and is not live")]
    Reading(u64),
    /// More trackers than there can be nodes.
    #[error("{0} trackers: there cannot be so many nodes")]
    Trackers(usize),
}

impl LayoutState {
    /// The state of a node that knows this layout and nothing else: the first of a new cluster, or the one given to
    /// a node that is about to join.
    pub fn new(layout: Arc<Layout>) -> Self {
        Self {
            reading: layout.version,
            versions: vec![layout],
            ending: Vec::new(),
            trackers: Trackers::default(),
            acceptor: Acceptor::default(),
            transfer_stamp: 0,
            lost: None,
            checked_actor: None,
        }
    }

    /// The same, of a node that may once have known more. One that is alone has nobody to ask.
    pub fn after_loss(mut self, loss: DiskLoss) -> Self {
        if self.newest().nodes.len() == 1 {
            return self;
        }
        // Its promises of that time are not the last that it gave.
        self.acceptor.discard_promise();
        Self { lost: Some(LostState { loss, freshness: LayoutFreshness::Unknown }), ..self }
    }

    /// Has it been settled what a store under this actor may have forgotten?
    pub fn is_checked_for(&self, actor: Actor) -> bool {
        self.checked_actor == Some(actor)
    }

    /// The same, and that is settled.
    pub fn checked_for(self, actor: Actor) -> Self {
        Self { checked_actor: Some(actor), ..self }
    }

    /// Has it not heard yet all that it may have known?
    pub fn is_recovering(&self) -> bool {
        self.lost.is_some()
    }

    pub(super) fn mark_fresh(&mut self) {
        if let Some(lost) = &mut self.lost {
            lost.freshness = LayoutFreshness::Current;
        }
    }

    /// By now its own word is what others count on, and it has data that may be missed.
    pub(super) fn note_caught_up(&mut self, own: LayoutTracker) {
        let oldest = self.oldest();
        let is_current = |lost: &&mut LostState| lost.freshness == LayoutFreshness::Current;
        if let Some(lost) = self.lost.as_mut().filter(is_current).filter(|_| own.sync_acknowledged >= oldest) {
            lost.loss = DiskLoss::Restored;
        }
    }

    pub(super) fn freshness(&self) -> LayoutFreshness {
        self.lost.map_or(LayoutFreshness::Current, |lost| lost.freshness)
    }

    /// Whether replicas fill.
    pub(super) fn transfers(&self) -> TransferMode {
        if self.transfer_stamp.is_multiple_of(2) { TransferMode::Running } else { TransferMode::Paused }
    }

    /// An operator's order. Its number is above all that have been heard of, and follows the clock: of two orders at nodes
    /// that had not heard of one another's the later holds, as far as their clocks agree.
    pub(super) fn set_transfers(&mut self, transfers: TransferMode, wall: WallTime) {
        let lowest = self.transfer_stamp.saturating_add(1).max(wall.0.min(MAX_CHANGE_TIME_MS) * 2);
        let pause = u64::from(transfers == TransferMode::Paused);
        self.transfer_stamp = lowest.saturating_add(u64::from(lowest % 2 != pause));
    }

    /// The version in force.
    pub fn newest(&self) -> &Arc<Layout> {
        self.versions.last().expect("there is always a live version")
    }

    /// The number of the version read by.
    pub fn reading(&self) -> u64 {
        self.reading
    }

    /// The live versions, ascending.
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

    /// What everyone who counts has acknowledged.
    pub(super) fn settled(&self) -> u64 {
        self.trackers.minimum(&active_members(&self.versions), |tracker| tracker.acknowledged)
    }

    /// What everyone who counts has closed.
    pub(super) fn closed(&self) -> u64 {
        self.trackers.minimum(&active_members(&self.versions), |tracker| tracker.closed)
    }

    /// Can it be the version after the newest?
    pub(super) fn follows(&self, layout: &Layout) -> bool {
        follows(self.newest(), layout)
    }

    /// Is the node in no live version, or in the newest only? Then nobody who knows less counts it, and it has to
    /// take over what the others read by.
    fn is_newcomer(&self, node: NodeId) -> bool {
        let older = self.versions.len().saturating_sub(1);
        self.versions.iter().take(older).all(|layout| layout.node(node).is_none())
    }

    /// Raises the read version to one reported by peers. This applies only to a newcomer and to a node that has lost its
    /// disk; other members advance by the trackers alone.
    pub(super) fn adopt_reading(&mut self, me: NodeId, reading: u64) {
        let is_newcomer = self.is_newcomer(me) && self.acceptor.accepted().is_none();
        if (is_newcomer || self.lost.is_some()) && self.version(reading).is_some() {
            self.reading = self.reading.max(reading);
        }
    }

    /// Does what the trackers allow: reads by the newest version, ends old ones.
    ///
    /// Only the newest is ever gone over to, and not by who has accepted a next one. Otherwise old nodes could come
    /// to read by a version, and end those before it, while a node new in the next version, whom they do not count
    /// yet, still reads by an older one (docs/layout.md, "Two changes at once").
    pub(super) fn advance(&mut self) {
        let newest = self.newest().version;
        let active = active_members(&self.versions);
        let has_accepted = self.acceptor.accepted().is_some();
        // The others may be complete in a version that this node has not heard of yet, and not in this one.
        let is_behind = active.iter().any(|node| self.trackers.of(*node).acknowledged > newest);
        if !has_accepted && !is_behind && self.trackers.minimum(&active, |tracker| tracker.synced) >= newest {
            self.reading = newest;
        }
        // One end at a time: with a version those who were in it alone stop counting, and that is to be seen first.
        if self.ending.is_empty() {
            self.end_before(self.trackers.minimum(&active, |tracker| tracker.sync_acknowledged));
        }
    }

    /// Ends the versions older than this one. The newest never ends.
    pub(super) fn end_before(&mut self, version: u64) {
        let version = version.min(self.newest().version);
        let (ended, live) = std::mem::take(&mut self.versions).into_iter().partition(|l| l.version < version);
        self.versions = live;
        self.ending.extend::<Vec<_>>(ended);
        self.reading = self.reading.max(self.oldest());
    }

    /// Is there room for another version, and is nothing half given up? A partition that this node owned in an ended
    /// version and would own again in the next could otherwise look complete there.
    pub(super) fn can_adopt(&self) -> bool {
        self.ending.is_empty() && self.versions.len() < MAX_LIVE_LAYOUTS
    }

    /// Takes the version after the newest. What was promised about it is done with.
    pub(super) fn adopt(&mut self, layout: Arc<Layout>) {
        self.versions.push(layout);
        self.acceptor = Acceptor::default();
    }

    /// Takes others' live versions, all newer than its own, in place of its own.
    pub(super) fn replace(&mut self, versions: Vec<Arc<Layout>>) {
        self.ending.append(&mut self.versions);
        self.versions = versions;
        self.acceptor = Acceptor::default();
        self.reading = self.reading.max(self.oldest());
    }

    /// What was owned in these versions and no live one is given up.
    pub(super) fn remove_ended(&mut self, ended: &[Arc<Layout>]) {
        let newest = ended.last().map_or(0, |layout| layout.version);
        self.ending.retain(|layout| layout.version > newest);
    }

    /// Forgets the trackers of others who have left.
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
        if self.version(self.reading).is_none() {
            return Err(LayoutStateError::Reading(self.reading));
        }
        if self.trackers.len() > MAX_LIVE_LAYOUTS * MAX_NODES + 1 {
            return Err(LayoutStateError::Trackers(self.trackers.len()));
        }
        Ok(self)
    }
}

/// Is the second the next version of the first, as far as that can be told?
pub(super) fn follows(before: &Layout, after: &Layout) -> bool {
    before.version.checked_add(1) == Some(after.version)
        && before.cluster == after.cluster
        && before.partitioning == after.partitioning
        && after.epoch == before.epoch + u64::from(!after.actors.is_empty())
}

impl TryFrom<Unchecked> for LayoutState {
    type Error = LayoutStateError;
    fn try_from(read: Unchecked) -> Result<Self, LayoutStateError> {
        let Unchecked { versions, ending, reading, trackers, acceptor, transfer_stamp, lost, checked_actor } = read;
        LayoutState { versions, ending, reading, trackers, acceptor, transfer_stamp, lost, checked_actor }.check()
    }
}
