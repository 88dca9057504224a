//! The messages that measure namespaces and lease parts of their quotas. See docs/internals/quotas.md.

use dunlin_model::base::{KeyPrefix, NodeId};
use dunlin_model::ring::PartitionId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A message about quotas. A request is repeated until its response arrives.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum QuotaMessage {
    /// Requests the size of the receiver's data under several prefixes.
    Measure {
        /// The sender's id for the request.
        request: u64,
        /// The prefixes of namespaces.
        prefixes: Vec<KeyPrefix>,
        /// How the sender uses the result.
        purpose: MeasurePurpose,
    },
    /// The response to [`QuotaMessage::Measure`].
    Measured {
        /// The id from the request.
        request: u64,
        /// For each requested prefix, the uncompressed bytes in each partition that has any.
        bytes: Vec<BTreeMap<PartitionId, u64>>,
        /// The nodes for which the sender holds hints, which `bytes` does not include.
        hint_targets: Vec<NodeId>,
    },
    /// Requests an allowance in the namespace with this prefix.
    AllowanceRequest(KeyPrefix, AllowanceRequest),
    /// The response to [`QuotaMessage::AllowanceRequest`].
    AllowanceResponse(KeyPrefix, AllowanceResponse),
}

/// The reason for a measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MeasurePurpose {
    /// The sender grants allowances based on the result.
    Allowances,
    /// The sender shows the result to a client.
    Display,
}

/// A request for permission to write. All sizes are in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AllowanceRequest {
    /// The sender's id for the request.
    pub request: u64,
    /// The quota in the sender's policies.
    pub limit: u64,
    /// The size of the first waiting write, or 0 if none is waiting. A grant covers it.
    pub needed: u64,
    /// The further allowance that the sender expects to use.
    pub wanted: u64,
    /// The sender's unused allowance and its writes in progress.
    pub held: u64,
    /// The usage in the sender's last response, or 0. It serves a receiver that has no measurement of all partitions.
    pub known_usage: u64,
    /// The number of nodes that the sender considers up.
    pub nodes_up: usize,
    /// Whether the sender has deleted a key since its last request, so that a refusal needs a new measurement.
    pub follows_delete: bool,
}

/// A grant or a refusal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllowanceResponse {
    /// The id from the request.
    pub request: u64,
    /// The bytes that are added to the allowance, or `None` if the namespace is full.
    pub granted: Option<u64>,
    /// The measured size of the namespace in bytes.
    pub usage: u64,
}
