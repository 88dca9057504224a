//! The durable record of this node's runs, and of the latest run of each peer.

use crate::replication::{DiskPosition, Run};
use dunlin_model::base::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

/// Maximum number of ended runs that are kept. A peer's record of an older run cannot be checked and is accepted.
pub(super) const MAX_ENDED_RUNS: usize = 128;

/// The runs that led to the current contents of this node's disk, and the runs that peers have reported.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RunHistory {
    /// Runs with a lower number need no check. They are too old, or the node has resynchronized since.
    checked_from: u64,
    /// The earlier runs, oldest first, each with the position that the next start found on disk.
    ended: VecDeque<Run>,
    current: Run,
    /// Set if the disk may have lost records that no peer has recorded.
    suspect: bool,
    peers: BTreeMap<NodeId, Run>,
    /// How far the wall clock was behind the last confirmed cluster time, in milliseconds.
    clock_lag_ms: u64,
}

impl RunHistory {
    /// Ends the previous run at `log`, the last sequence number that recovery found, and starts the run of the process
    /// `boot_id`. The result must be durable before the process contacts a peer.
    pub fn start_run(mut self, boot_id: u64, log: u64) -> Self {
        self.current.position.log = log;
        if self.current.number > 0 {
            self.ended.push_back(self.current);
        }
        if self.ended.len() > MAX_ENDED_RUNS
            && let Some(oldest) = self.ended.pop_front()
        {
            self.checked_from = oldest.number.saturating_add(1);
        }
        self.current = Run { number: self.current.number.saturating_add(1), boot_id, ..self.current };
        self
    }

    /// Makes the node resynchronize as soon as it reaches a peer, whatever that peer has recorded.
    pub fn assume_lost_records(self) -> Self {
        Self { suspect: true, ..self }
    }

    /// Returns whether this disk has everything that the node had at `recorded`, a peer's record of it.
    pub fn contains(&self, recorded: &Run) -> bool {
        let has_reached = |run: &Run| run.boot_id == recorded.boot_id && run.position.covers(recorded.position);
        recorded.boot_id == self.current.boot_id
            || recorded.number < self.checked_from
            || self.ended.iter().any(has_reached)
    }

    /// Returns the latest run that `peer` has reported.
    pub fn of_peer(&self, peer: NodeId) -> Option<Run> {
        self.peers.get(&peer).copied()
    }

    pub(crate) fn clock_lag_ms(&self) -> u64 {
        self.clock_lag_ms
    }

    pub(super) fn set_clock_lag(&mut self, lag_ms: u64) {
        self.clock_lag_ms = lag_ms;
    }

    pub(crate) fn current(&self) -> Run {
        self.current
    }

    pub(super) fn position_mut(&mut self) -> &mut DiskPosition {
        &mut self.current.position
    }

    pub(super) fn is_suspect(&self) -> bool {
        self.suspect
    }

    /// Records a peer's run and returns the record that it replaces.
    pub(super) fn record_peer(&mut self, peer: NodeId, run: Run) -> Option<Run> {
        self.peers.insert(peer, run)
    }

    pub(super) fn retain_peers(&mut self, keep: impl Fn(NodeId) -> bool) {
        self.peers.retain(|peer, _| keep(*peer));
    }

    /// Records that all replicas are bootstrapping, which makes up for the runs up to the number `lost`.
    pub(super) fn restart_after(&mut self, lost: u64) {
        self.current.number = self.current.number.max(lost.saturating_add(1));
        self.checked_from = self.current.number;
        self.ended.clear();
        self.suspect = false;
    }
}
