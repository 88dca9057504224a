//! Tracks which layout state is durable, and defers actions until it is.

use super::effect::LayoutEffect;
use super::state::{LayoutFreshness, LayoutState};
use super::trackers;
use crate::replication::{Ballot, LayoutDigest, LayoutTracker, LayoutUpdate};
use dunlin_model::base::NodeId;
use std::collections::BTreeMap;

/// Maximum number of actions waiting for the disk, which may be full for days. Above the limit, Paxos actions are
/// dropped like lost messages; almost all of them belong to attempts that have timed out.
pub(super) const MAX_DEFERRED: usize = 256;

/// An action that may run only after the state it depends on is durable.
#[derive(Debug)]
pub(super) enum Deferred {
    Effect(LayoutEffect),
    /// Start phase 1. Persisting the ballot first ensures that it is never reused.
    Prepare(Ballot),
    /// Send this version, which was chosen in a proposal of this node, to all peers.
    Announce(u64),
    /// Count this node's acceptance of its own proposal.
    OwnAccept {
        version: u64,
        ballot: Ballot,
        read_version: u64,
    },
}

impl Deferred {
    fn is_operator_response(&self) -> bool {
        matches!(self, Deferred::Effect(LayoutEffect::Applied { .. } | LayoutEffect::TransfersSet { .. }))
    }
}

/// The working copy and the durable copy of the layout state. At most one write is in flight.
#[derive(Debug)]
pub(super) struct DurableState {
    me: NodeId,
    current: LayoutState,
    /// Actions waiting for `current` to become durable.
    deferred: Vec<Deferred>,
    /// The state being written, and the actions waiting for it.
    saving: Option<(LayoutState, Vec<Deferred>)>,
    /// The state on disk, with the later trackers of peers that needed no save.
    saved: LayoutState,
    /// Hash of each live layout in `saved`. Cached because hashing reads the whole placement table.
    hashes: BTreeMap<u64, u64>,
}

impl DurableState {
    pub(super) fn new(me: NodeId, saved: LayoutState) -> Self {
        let hashes = saved.versions.iter().map(|layout| (layout.version, layout.hash())).collect();
        Self { me, current: saved.clone(), deferred: Vec::new(), saving: None, saved, hashes }
    }

    pub(super) fn current(&self) -> &LayoutState {
        &self.current
    }

    pub(super) fn current_mut(&mut self) -> &mut LayoutState {
        &mut self.current
    }

    /// Returns the durable state. Gossip and published layouts are derived only from this copy.
    pub(super) fn saved(&self) -> &LayoutState {
        &self.saved
    }

    pub(super) fn defer(&mut self, action: Deferred) {
        self.deferred.push(action);
    }

    #[cfg(test)]
    pub(super) fn deferred(&self) -> &[Deferred] {
        &self.deferred
    }

    /// Returns the state to write, if no write is in flight and the state needs a save or an action is waiting.
    pub(super) fn start_save(&mut self) -> Option<LayoutState> {
        if self.deferred.len() > MAX_DEFERRED {
            self.deferred.retain(Deferred::is_operator_response);
        }
        if self.saving.is_some() || (self.current == self.saved && self.deferred.is_empty()) {
            return None;
        }
        if self.deferred.is_empty() && !self.current.needs_save(self.me, &self.saved) {
            self.saved.trackers.clone_from(&self.current.trackers);
            return None;
        }
        self.saving = Some((self.current.clone(), std::mem::take(&mut self.deferred)));
        Some(self.current.clone())
    }

    /// Completes the write in flight, if any, and returns the actions that were waiting for it.
    pub(super) fn finish_save(&mut self) -> Option<Vec<Deferred>> {
        let (saved, released) = self.saving.take()?;
        self.hashes.retain(|version, _| saved.version(*version).is_some());
        for layout in &saved.versions {
            self.hashes.entry(layout.version).or_insert_with(|| layout.hash());
        }
        self.saved = saved;
        Some(released)
    }

    /// Returns the hash of a durable live layout.
    pub(super) fn hash_of(&self, version: u64) -> Option<u64> {
        self.hashes.get(&version).copied()
    }

    /// Returns the durable trackers of the members of all live layouts.
    pub(super) fn trackers(&self) -> BTreeMap<NodeId, LayoutTracker> {
        self.saved.trackers.of_all(&self.saved.members())
    }

    /// Returns the digest of the durable state.
    ///
    /// A node of unknown freshness alters the tracker hash. Its digest then differs from all others, so peers always
    /// respond, and the receivers of its updates can detect the condition.
    pub(super) fn digest(&self) -> LayoutDigest {
        let newest = self.saved.newest().version;
        let hash = trackers::hash(&self.trackers());
        LayoutDigest {
            oldest: self.saved.oldest(),
            newest,
            newest_hash: self.hash_of(newest).unwrap_or_default(),
            trackers: if self.saved.freshness() == LayoutFreshness::Unknown { !hash ^ self.me.0 } else { hash },
            transfer_stamp: self.saved.transfer_stamp,
        }
    }

    /// Returns the durable state as a gossip update, including the layouts newer than `peer_newest`.
    pub(super) fn update(&self, peer_newest: u64) -> LayoutUpdate {
        let versions = self.saved.versions.iter().filter(|layout| layout.version > peer_newest);
        LayoutUpdate {
            digest: self.digest(),
            versions: versions.cloned().collect(),
            read_version: self.saved.read_version,
            trackers: self.trackers(),
        }
    }
}
