//! Decides when a node announces its position, and to which peers.

use crate::control::layouts::LiveLayouts;
use dunlin_model::base::{NodeId, Time};
use dunlin_model::ring::{PartitionId, preference};
use dunlin_store::{DiskSpace, Sequence};
use std::collections::BTreeSet;
use std::ops::Bound;
use std::time::Duration;

/// Minimum interval between two announcements of a node with up to [`PEERS_PER_INTERVAL`] peers. A rollback is
/// detected only if the disk lacks a position that was announced.
const INTERVAL: Duration = Duration::from_millis(100);

/// With more peers, announcements become proportionally rarer, which bounds the message rate of a node that writes to
/// all its partitions.
const PEERS_PER_INTERVAL: usize = 16;

/// An announcement reaches at least this many peers, so that a rollback is also detected while the other replicas are down.
pub(super) const MIN_RECIPIENTS: usize = 4;

/// A full node repeats its announcement at this interval.
const FULL_INTERVAL: Duration = Duration::from_secs(1);

/// A summary of records that have become durable. Drivers collect it from [`crate::node::Effect::Durable`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AppendedRecords {
    last_sequence: u64,
    partitions: BTreeSet<PartitionId>,
}

impl AppendedRecords {
    /// Adds one record. The order does not matter.
    pub fn add(&mut self, partition: PartitionId, sequence: Sequence) {
        self.last_sequence = self.last_sequence.max(sequence.0);
        self.partitions.insert(partition);
    }

    pub(super) fn last_sequence(&self) -> u64 {
        self.last_sequence
    }
}

/// The changes that peers have not been sent yet.
#[derive(Debug)]
pub(super) struct Announcer {
    /// The partitions with new records.
    partitions: BTreeSet<PartitionId>,
    /// Whether the layout state or the disk space has changed, on which all peers depend.
    is_for_all: bool,
    is_full: bool,
    /// The peer that was last added to reach [`MIN_RECIPIENTS`].
    last_added: NodeId,
    earliest: Time,
}

impl Announcer {
    pub(super) fn new(me: NodeId) -> Self {
        Self { partitions: BTreeSet::new(), is_for_all: false, is_full: false, last_added: me, earliest: Time(0) }
    }

    pub(super) fn on_appended(&mut self, mut records: AppendedRecords) {
        self.partitions.append(&mut records.partitions);
    }

    pub(super) fn on_layouts_saved(&mut self) {
        self.is_for_all = true;
    }

    pub(super) fn on_space(&mut self, space: DiskSpace) {
        let is_full = space != DiskSpace::Available;
        self.is_for_all |= is_full != self.is_full;
        self.is_full = is_full;
    }

    pub(super) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Returns when the next announcement is due.
    pub(super) fn deadline(&self) -> Time {
        if self.is_for_all || !self.partitions.is_empty() {
            self.earliest
        } else if self.is_full {
            self.earliest + FULL_INTERVAL
        } else {
            Time::NEVER
        }
    }

    /// Starts an announcement of node `me`, and returns its recipients among the connected `peers`.
    pub(super) fn announce(
        &mut self,
        now: Time,
        me: NodeId,
        peers: BTreeSet<NodeId>,
        layouts: &LiveLayouts,
    ) -> BTreeSet<NodeId> {
        self.earliest = now + INTERVAL * peers.len().div_ceil(PEERS_PER_INTERVAL).max(1) as u32;
        let partitions = std::mem::take(&mut self.partitions);
        if std::mem::take(&mut self.is_for_all) || self.is_full {
            return peers;
        }
        let mut recipients = BTreeSet::new();
        for partition in partitions {
            for layout in &layouts.versions {
                let holders = preference(layout, partition, |node| node == me || peers.contains(&node));
                recipients.extend(holders.iter().map(|holder| holder.node).filter(|node| *node != me));
            }
            if recipients.len() == peers.len() {
                break;
            }
        }
        // Taking the other peers in turn lets more of them detect an older snapshot.
        let later = peers.range((Bound::Excluded(self.last_added), Bound::Unbounded));
        for peer in later.chain(&peers) {
            if recipients.len() >= MIN_RECIPIENTS {
                break;
            }
            recipients.insert(*peer);
            self.last_added = *peer;
        }
        recipients
    }
}
