//! The inputs and effects of the quota protocol.

use crate::control::View;
use crate::replication::QuotaMessage;
use crate::usage::cache::PartitionBytes;
use dunlin_model::base::{KeyPrefix, NodeId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// An event for a [`QuotaNode`](super::QuotaNode).
#[derive(Debug)]
pub enum QuotaInput {
    /// Charges a write to one quota. [`QuotaEffect::Decided`] follows, possibly much later.
    Charge {
        /// The id of the charge. It must be higher than all earlier ones.
        charge: u64,
        /// The prefix of the namespace.
        prefix: KeyPrefix,
        /// The quota in bytes.
        limit: u64,
        /// The size of the write.
        bytes: u64,
    },
    /// The write with this charge has ended, or has stopped waiting for the decision.
    Release(KeyPrefix, u64),
    /// A client of this node has deleted a key in the namespace.
    Deleted(KeyPrefix),
    /// Data may have been written without charges, so all measurements are outdated.
    Invalidate,
    /// Measures namespaces for display. [`QuotaEffect::Listed`] follows within five minutes, and must precede the next call.
    List(Vec<KeyPrefix>),
    /// A message from a peer.
    Message(NodeId, QuotaMessage),
    /// The result of [`QuotaEffect::Scan`].
    Scanned {
        /// The id from the effect.
        id: ScanId,
        /// The size of each prefix, in the order of the effect.
        bytes: Vec<PartitionBytes>,
        /// The nodes for which this node held hints before the scan.
        hint_targets: Vec<NodeId>,
    },
    /// The control plane has published a view.
    View(Arc<View>),
    /// The deadline has passed.
    Tick,
}

/// An action that the driver of a [`QuotaNode`](super::QuotaNode) performs.
#[derive(Debug, PartialEq, Eq)]
pub enum QuotaEffect {
    /// Send a message to peers.
    Send(Vec<NodeId>, QuotaMessage),
    /// Measure these prefixes in the local store. A scan that fails, or repeats one in progress, needs no response.
    Scan(ScanId, Vec<KeyPrefix>),
    /// Continue or refuse the write with this charge.
    Decided(u64, QuotaDecision),
    /// The result of [`QuotaInput::List`], in bytes.
    Listed(BTreeMap<KeyPrefix, u64>),
}

/// The result of a charge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QuotaDecision {
    /// The write may proceed.
    Accepted,
    /// The namespace is full, or the write is larger than the whole quota.
    Refused,
}

/// Identifies the request that a scan serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScanId {
    pub(super) from: NodeId,
    pub(super) request: u64,
}

impl ScanId {
    /// Returns a number that is the same for the repetitions of a request, and almost certainly differs for all others.
    pub fn number(self) -> u64 {
        self.request
    }
}
