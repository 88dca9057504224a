//! Jobs that page through a listing.

use super::io::NodeIo;
use super::observation::{Guarantee, JobError, Observation, Values, covers};
use crate::checkers::{Property, Violation};
use crate::config::STRONG_PREFIX;
use dunlin_core::listing::{ItemFormat, ListItem, ListingError, ListingMode, Pager};
use dunlin_core::replication::{InteractiveOperation, KeyOperation, NewContent, Options, OtherWriters, TransactionId};
use dunlin_model::base::Key;
use dunlin_model::causal::TokenSecret;
use dunlin_store::KeyQuery;

/// The number of failed pages that a listing repeats.
const MAX_RETRIES: usize = 2;

/// Returns the query for all strong keys.
pub(crate) fn strong_query() -> KeyQuery {
    KeyQuery { prefix: STRONG_PREFIX.into(), ..KeyQuery::default() }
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
    let cluster = node.cluster();
    let format = ItemFormat::Values(TokenSecret::new([0; 32]));
    let mut pager = Pager::new(query.clone(), format, mode, options);
    let mut values = Values::new();
    let mut retries = 0;
    loop {
        let limit = cluster.pick(&[1, 1, 2, 5, 100]);
        match pager.next_page(node, limit).await {
            Ok(page) if page.items.len() > limit => return Err(mismatch(format!("{page:?} exceeds {limit} items"))),
            Ok(page) => {
                for item in page.items {
                    add_item(&mut values, query, item)?;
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

fn add_item(
    values: &mut Values,
    query: &KeyQuery,
    ListItem { key, values: listed, .. }: ListItem,
) -> Result<(), JobError> {
    if !covers(query, &key) || values.last_key_value().is_some_and(|(last, _)| *last >= key) {
        return Err(mismatch(format!("key {key} follows {:?} in a listing of {query:?}", values.keys())));
    }
    let siblings = listed.expect("the format includes the values").siblings;
    let wanted = query.filter.as_ref().and_then(|filter| filter.value.as_ref());
    if !siblings.iter().any(|sibling| wanted.is_none_or(|wanted| sibling.content.value == *wanted)) {
        return Err(mismatch(format!("key {key} is listed without a value that matches the query")));
    }
    values.insert(key, siblings);
    Ok(())
}

/// Lists the strong keys in an exclusive transaction, optionally after a write that it later rolls back.
pub(crate) async fn list_in_transaction(node: NodeIo, written: Option<Key>) -> Result<Observation, JobError> {
    let id = node.begin(OtherWriters::Fail).await?;
    let values = match &written {
        Some(key) => list_own_write(&node, id, key).await?,
        None => list_within(&node, id).await?,
    };
    node.cluster().think().await;
    // The listing must still be true at the commit (listed-expiry rule).
    let begun = node.cluster().now();
    node.commit(id).await?;
    node.cluster().count("listing: transaction committed");
    Ok(Observation { query: strong_query(), values, guarantee: Guarantee::Transaction { written }, begun })
}

async fn list_within(node: &NodeIo, id: TransactionId) -> Result<Values, JobError> {
    list_all(node, &strong_query(), ListingMode::Transaction { id, user: String::new() }, Options::default()).await
}

async fn list_own_write(node: &NodeIo, id: TransactionId, key: &Key) -> Result<Values, JobError> {
    let value = node.cluster().pick(&[None, Some("own write")]);
    let write = match value {
        Some(value) => KeyOperation::Put(NewContent { value: value.into(), ..NewContent::default() }),
        None => KeyOperation::Delete,
    };
    node.apply(id, InteractiveOperation::Begin).await?;
    node.apply(id, InteractiveOperation::Apply(key.clone(), write)).await?;
    let values = list_within(node, id).await?;
    let listed = values.get(key).map(|siblings| siblings[0].content.value.as_ref());
    if listed != value.map(str::as_bytes) {
        let detail = format!("a transaction wrote {value:?} to key {key}, but listed {listed:?}");
        return Err(JobError::Violation(Violation::new(Property::Serializability, detail)));
    }
    node.apply(id, InteractiveOperation::Rollback).await?;
    Ok(values)
}
