//! The messages that confirm policy changes and change schemas. They require cluster version 4.

use super::messages::{documents, layout_update, layouts};
use dunlin_core::replication::{LayoutMessage, Message, PolicyMessage};
use dunlin_model::base::{ClusterVersion, KeyPrefix};
use dunlin_model::ring::{KeySchema, Layout, SchemaChange};
use std::sync::Arc;

/// Returns a policy change, its acknowledgement, and the two layouts of a schema change.
pub fn metadata_messages() -> Vec<Message> {
    let [first, second] = documents();
    let layout = Layout { cluster_version: ClusterVersion::V4, ..Layout::clone(&layouts()[0]) };
    let schema = KeySchema { partition_segments: Some(1), ..KeySchema::default() };
    let frozen = SchemaChange::begin(&layout, KeyPrefix::new("chat/"), schema, "{}".into()).unwrap();
    let applied = SchemaChange::apply(&frozen, 1 << 50).unwrap();
    vec![
        Message::Policy(PolicyMessage::Replicate { id: 1, entries: second.changes_since(&first) }),
        Message::Policy(PolicyMessage::Acknowledge { id: 1, is_saved: true }),
        Message::Layout(LayoutMessage::Update(layout_update(&[frozen, applied].map(Arc::new), 3))),
    ]
}
