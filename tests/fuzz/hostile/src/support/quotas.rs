//! Samples of the messages about quotas.

use dunlin_core::replication::{
    AllowanceRequest, AllowanceResponse, MeasurePurpose, Message, QuotaMessage, ReportMessage,
};
use dunlin_model::base::{KeyPrefix, NodeId};
use dunlin_model::ring::PartitionId;

/// Returns each kind of message about quotas.
pub fn quota_messages() -> Vec<Message> {
    let prefix = || KeyPrefix::new("k");
    let measure = |purpose| QuotaMessage::Measure { request: 1, prefixes: vec![prefix()], purpose };
    let request = AllowanceRequest {
        request: 1,
        limit: 9,
        needed: 2,
        wanted: 3,
        held: 4,
        known_usage: 5,
        nodes_up: 6,
        follows_delete: true,
    };
    let messages = [
        measure(MeasurePurpose::Allowances),
        measure(MeasurePurpose::Display),
        QuotaMessage::Measured { request: 1, bytes: vec![[(PartitionId(1), 2)].into()], hint_targets: vec![NodeId(3)] },
        QuotaMessage::AllowanceRequest(prefix(), request),
        QuotaMessage::AllowanceResponse(prefix(), AllowanceResponse { request: 1, granted: Some(2), usage: 3 }),
    ];
    messages.map(ReportMessage::Quota).map(Message::Report).into()
}
