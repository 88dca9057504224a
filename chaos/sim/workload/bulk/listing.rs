//! Jobs that page through a listing.

use super::io::{ClusterIo, NodeIo};
use super::observation::{Guarantee, JobError, Observation, Values};
use crate::checkers::{Property, Violation, is_in_range};
use crate::config::{STRONG_GROUP, STRONG_PREFIX};
use bytes::Bytes;
use dunlin_core::listing::{ListDetail, ListItem, ListingError, ListingMode, Pager};
use dunlin_core::replication::{InteractiveOperation, KeyOperation, NewContent, Options, OtherWriters, TransactionId};
use dunlin_model::base::{Direction, Key};
use dunlin_store::KeyQuery;

/// The number of failed pages that a listing repeats.
const MAX_RETRIES: usize = 2;

/// Returns the query for all strong keys, or for one group.
pub(crate) fn draw_strong_query(cluster: &ClusterIo) -> KeyQuery {
    KeyQuery { prefix: cluster.pick(&[STRONG_PREFIX, STRONG_GROUP]).into(), ..KeyQuery::default() }
}

fn mismatch(detail: String) -> JobError {
    JobError::Violation(Violation::new(Property::ListingOrder, detail))
}

/// Lists the whole range of `query` in pages of random sizes, and checks that they match the query.
pub(crate) async fn list_all(
    node: &NodeIo,
    query: &KeyQuery,
    mode: ListingMode,
    options: Options,
) -> Result<Values, JobError> {
    let node = node.for_listing();
    let cluster = node.cluster();
    let detail = ListDetail::Values;
    let lists_snapshots = mode == ListingMode::Committed && node.lists_snapshots(&query.prefix);
    let mut remaining = query.clone();
    let mut pager = Pager::new(query.clone(), detail, mode, options);
    let mut values = Values::new();
    let mut retries = 0;
    loop {
        let limit = cluster.pick(&[1, 1, 2, 5, 100]);
        let begun = cluster.now();
        match pager.next_page(&node.page(), limit).await {
            Ok(page) if page.items.len() > limit => return Err(mismatch(format!("{page:?} exceeds {limit} items"))),
            Ok(page) => {
                for item in page.items {
                    add_item(&mut values, query, item)?;
                }
                if lists_snapshots {
                    let query = split_off_page(&mut remaining, page.next.clone());
                    cluster.record_page(Observation {
                        query,
                        values: values.clone(),
                        guarantee: Guarantee::Snapshot,
                        begun,
                    });
                    cluster.count("listing: page is a snapshot");
                }
                if page.next.is_none() {
                    return Ok(values);
                }
            }
            Err(ListingError::Failed(_)) if retries < MAX_RETRIES => {
                cluster.count("listing: page repeated");
                retries += 1;
            }
            Err(error) => return Err(error.into()),
        }
        cluster.think().await;
    }
}

/// Returns the part of `remaining` that a page with the cursor `next` covers, and keeps the rest.
fn split_off_page(remaining: &mut KeyQuery, next: Option<Bytes>) -> KeyQuery {
    let mut covered = remaining.clone();
    let Some(next) = next else { return covered };
    match covered.direction {
        Direction::Ascending if covered.end.is_empty() => covered.end = next.clone(),
        Direction::Ascending => covered.end = covered.end.min(next.clone()),
        Direction::Descending => covered.from = covered.from.max(next.clone()),
    }
    remaining.resume_at(next);
    covered
}

fn add_item(
    values: &mut Values,
    query: &KeyQuery,
    ListItem { key, values: listed, .. }: ListItem,
) -> Result<(), JobError> {
    let is_in_order = match query.direction {
        Direction::Ascending => values.keys().all(|earlier| *earlier < key),
        Direction::Descending => values.keys().all(|earlier| *earlier > key),
    };
    if !is_in_range(query, &key) || !is_in_order {
        return Err(mismatch(format!("key {key} follows {:?} in a listing of {query:?}", values.keys())));
    }
    let siblings = listed.expect("the detail includes the values").siblings;
    let wanted = query.filter.as_ref().and_then(|filter| filter.value.as_ref());
    if !siblings.iter().any(|sibling| wanted.is_none_or(|wanted| sibling.content.value == *wanted)) {
        return Err(mismatch(format!("key {key} is listed without a value that matches the query")));
    }
    values.insert(key, siblings);
    Ok(())
}

/// Lists strong keys in an exclusive transaction, optionally after a write that it later rolls back.
pub(crate) async fn list_in_transaction(node: NodeIo, written: Option<Key>) -> Result<Observation, JobError> {
    let query = draw_strong_query(node.cluster());
    let written = written.filter(|key| is_in_range(&query, key));
    let id = node.begin(&query.prefix, OtherWriters::Fail).await?;
    let values = match &written {
        Some(key) => list_own_write(&node, &query, id, key).await?,
        None => list_within(&node, &query, id).await?,
    };
    node.cluster().think().await;
    // The listing must still be true at the commit (listed-expiry rule).
    let begun = node.cluster().now();
    node.commit(id).await?;
    node.cluster().count("listing: transaction committed");
    if node.has_partition_key(&query.prefix) {
        node.cluster().count("listing: transaction within a partition key");
    }
    Ok(Observation { query, values, guarantee: Guarantee::Transaction { written }, begun })
}

async fn list_within(node: &NodeIo, query: &KeyQuery, id: TransactionId) -> Result<Values, JobError> {
    list_all(node, query, ListingMode::Transaction { id, user: String::new() }, Options::default()).await
}

async fn list_own_write(node: &NodeIo, query: &KeyQuery, id: TransactionId, key: &Key) -> Result<Values, JobError> {
    let value = node.cluster().pick(&[None, Some("own write")]);
    let write = match value {
        Some(value) => KeyOperation::Put(NewContent { value: value.into(), ..NewContent::default() }),
        None => KeyOperation::Delete,
    };
    node.apply(id, InteractiveOperation::Begin).await?;
    node.apply(id, InteractiveOperation::Apply(key.clone(), write)).await?;
    let values = list_within(node, query, id).await?;
    let listed = values.get(key).map(|siblings| siblings[0].content.value.as_ref());
    if listed != value.map(str::as_bytes) {
        let detail = format!("a transaction wrote {value:?} to key {key}, but listed {listed:?}");
        return Err(JobError::Violation(Violation::new(Property::Serializability, detail)));
    }
    node.apply(id, InteractiveOperation::Rollback).await?;
    Ok(values)
}
