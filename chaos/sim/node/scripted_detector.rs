//! The failure detector of runs that do not use the real one.

use dunlin_model::base::Time;
use std::collections::BTreeMap;

/// Reports the true state of each peer, except where a fault overrides it.
#[derive(Debug)]
pub(crate) struct ScriptedDetector {
    /// For each node, the boot number of the process that is considered up.
    peers: Vec<Option<u64>>,
    /// For each overridden peer, whether it is reported as up, and until when.
    overrides: BTreeMap<usize, (bool, Time)>,
}

impl ScriptedDetector {
    pub(super) fn new(nodes: usize) -> Self {
        Self { peers: vec![None; nodes], overrides: BTreeMap::new() }
    }

    /// Returns the last reported boot number of each node, or `None` for a node reported as down.
    pub(crate) fn peers(&self) -> &[Option<u64>] {
        &self.peers
    }

    pub(crate) fn set_peers(&mut self, peers: Vec<Option<u64>>) {
        self.peers = peers;
    }

    /// Reports the opposite of the current state of `peer` until the given time.
    pub(crate) fn invert(&mut self, peer: usize, until: Time) {
        self.overrides.insert(peer, (self.peers[peer].is_none(), until));
    }

    /// Returns whether `peer` must be reported as up, or `None` if its true state applies.
    pub(crate) fn overridden(&self, peer: usize, now: Time) -> Option<bool> {
        self.overrides.get(&peer).filter(|(_, until)| *until > now).map(|(up, _)| *up)
    }

    pub(crate) fn clear_overrides(&mut self) {
        self.overrides.clear();
    }
}
