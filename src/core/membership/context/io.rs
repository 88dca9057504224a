//! Inputs, effects and counters of the detector.

use crate::membership::members::{Identity, IdentityError, MemberEvent};
use bytes::Bytes;
use dunlin_model::base::NodeId;

/// An input to the detector.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DetectorInput {
    /// A datagram was received.
    Datagram {
        /// The sender, as authenticated by the transport.
        sender: NodeId,
        /// The address to respond to.
        from: String,
        /// The untrusted payload.
        bytes: Bytes,
    },
    /// A full sync request or response was received over a stream.
    FullSync {
        /// The sender, as authenticated by the transport.
        sender: NodeId,
        /// The address to respond to.
        from: String,
        /// The untrusted payload.
        bytes: Bytes,
    },
    /// The deadline has passed.
    Tick,
    /// Replaces this node's identity and gossips the change.
    UpdateIdentity(Identity),
    /// Announces that this node is leaving. Afterwards the detector only responds to messages.
    Leave,
}

/// An action for the driver to perform. All sends are best effort.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DetectorEffect {
    /// Send a datagram.
    SendDatagram {
        /// The receiver's membership address.
        to: String,
        /// At most [`crate::membership::MAX_DATAGRAM_BYTES`].
        bytes: Bytes,
    },
    /// Send a full sync message over a stream.
    SendFullSync {
        /// The receiver's membership address.
        to: String,
        /// At most [`crate::membership::MAX_FULL_SYNC_BYTES`].
        bytes: Bytes,
    },
    /// Members have changed. [`crate::membership::Detector::members`] returns their current records.
    Changed(Vec<MemberEvent>),
    /// An identity update was invalid and has been ignored.
    UpdateRefused(IdentityError),
}

/// Counts of rejected input and of refutations since the detector was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counters {
    /// Messages that were undecodable, too long, or in an unknown format.
    pub malformed: u64,
    /// Messages from another cluster.
    pub foreign_cluster: u64,
    /// Messages whose header named a sender other than the authenticated one.
    pub false_sender: u64,
    /// Records about this node that it refuted by raising its incarnation.
    pub refutations: u64,
}
