//! The writer of the table.

use super::draw::{TABLE_PREFIX, draw_field, draw_group, draw_key};
use super::history::Table;
use crate::checkers::{Document, SortedMap};
use crate::workload::bulk::{ClusterIo, NodeIo};
use bytes::Bytes;
use dunlin_core::listing::ListingError;
use dunlin_core::replication::{Comparison, KeyOperation, NewContent, Options, StrongOperation, Transaction};
use dunlin_model::base::Key;
use dunlin_model::causal::DotSet;
use std::collections::BTreeSet;
use std::time::Duration;

/// The fractions of the writes that delete a key, and that add a sibling to an eventual key.
const DELETES: f64 = 0.3;
const SIBLINGS: f64 = 0.1;

/// The pause before a sibling is written. It exceeds the error of the cluster time, so that the sibling is the newest.
const SIBLING_DELAY: Duration = Duration::from_millis(300);

/// Changes one eventual key, or several strong keys in a transaction.
pub(crate) async fn write_random_change(cluster: &ClusterIo, table: &Table) {
    let group = draw_group(cluster);
    if cluster.until_success(async |node| Ok(node.is_strong_prefix(TABLE_PREFIX.as_bytes()))).await {
        return commit_transaction(cluster, table, group).await;
    }
    let key = draw_key(cluster, group);
    match draw_value(cluster, table) {
        Some(document) if cluster.chance(SIBLINGS) => add_sibling(cluster, table, key, document).await,
        document => replace(cluster, table, key, document).await,
    }
}

/// Deletes the keys whose siblings are unknown. The cluster must have converged.
pub(crate) async fn resolve_unknown_puts(cluster: &ClusterIo, table: &Table) {
    let keys: BTreeSet<Bytes> = table.take_unknown_puts().into_iter().map(|(key, _)| key).collect();
    for key in keys {
        replace(cluster, table, key, None).await;
    }
}

/// Replaces the values that a read returns. Unlike a plain write, it cannot supersede later writes if it is delayed.
pub(crate) async fn overwrite(node: &NodeIo, key: &Key, value: Option<Bytes>) -> Result<(), ListingError> {
    let state = node.get(key, Options::default()).await?;
    // The read of a strong key has no context.
    let seen = if node.is_strong_prefix(key.as_bytes()) { state.live_dots() } else { state.context };
    node.write(key, value, Some(seen), Options::default()).await
}

/// Draws a new document, or `None` for a delete.
pub(super) fn draw_value(cluster: &ClusterIo, table: &Table) -> Option<Document> {
    if cluster.chance(DELETES) { None } else { Some(table.new_document(draw_field(cluster))) }
}

/// Returns the write that gives a strong key these `siblings`, of which there is at most one.
pub(super) fn operation_for(siblings: &[Document]) -> KeyOperation {
    match siblings.first() {
        Some(document) => KeyOperation::Put(NewContent { value: document.to_json(), ..NewContent::default() }),
        None => KeyOperation::Delete,
    }
}

async fn replace(cluster: &ClusterIo, table: &Table, key: Bytes, document: Option<Document>) {
    let seen = cluster.until_success(async |node| node.get(&node.key(&key), Options::default()).await).await.context;
    table.begin_change([(key.clone(), Vec::from_iter(document.clone()))].into());
    write_eventual(cluster, table, key, document, seen).await;
}

async fn add_sibling(cluster: &ClusterIo, table: &Table, key: Bytes, document: Document) {
    cluster.sleep(SIBLING_DELAY).await;
    let mut siblings = table.siblings(&key);
    siblings.insert(0, document.clone());
    table.begin_change([(key.clone(), siblings)].into());
    write_eventual(cluster, table, key, Some(document), DotSet::EMPTY).await;
}

async fn write_eventual(cluster: &ClusterIo, table: &Table, key: Bytes, document: Option<Document>, seen: DotSet) {
    let write = async |node: NodeIo| {
        let value = document.as_ref().map(Document::to_json);
        let result = node.write(&node.key(&key), value, Some(seen.clone()), Options::default()).await;
        if let (Err(_), Some(document)) = (&result, &document) {
            table.add_unknown_put(key.clone(), document.clone());
        }
        result
    };
    cluster.until_success(write).await;
    table.acknowledge_change();
}

/// The transaction compares and replaces a guard, so that only one of its attempts applies. The guard's key is the
/// name of the group, which is in the group's partition but outside its prefix.
async fn commit_transaction(cluster: &ClusterIo, table: &Table, group: &'static str) {
    let guard = Bytes::from(group.trim_end_matches('/'));
    let comparison = match table.siblings(&guard).first() {
        Some(document) => Comparison::Value(document.to_json()),
        None => Comparison::Revision(0),
    };
    let mut changes = SortedMap::from([(guard.clone(), vec![table.new_document(None)])]);
    for _ in 0..cluster.pick(&[1, 2, 4]) {
        let group = if cluster.chance(0.3) { draw_group(cluster) } else { group };
        changes.insert(draw_key(cluster, group), Vec::from_iter(draw_value(cluster, table)));
    }
    table.begin_change(changes.clone());
    let commit = async |node: NodeIo| {
        let comparisons = vec![(node.key(&guard), comparison.clone())];
        let then = changes.iter().map(|(key, siblings)| (node.key(key), operation_for(siblings))).collect();
        node.call_strong(StrongOperation::Execute(Transaction {
            comparisons,
            then,
            otherwise: Vec::new(),
            idempotency: None,
            author: None,
        }))
        .await
    };
    cluster.until_success(commit).await;
    table.acknowledge_change();
}
