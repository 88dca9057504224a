//! Reads the candidates of one page, unless the page has their states (agreed-copy rule).

use super::page_context::{ListingError, PageContext};
use crate::client::NodeClient;
use crate::replication::{Command, KeyView, ListCommand, Operation, Options, Outcome};
use dunlin_model::base::Key;
use dunlin_model::causal::Filled;
use dunlin_store::{KeyCopy, KeyPage};
use futures_util::future::join_all;
use std::collections::BTreeMap;

/// The states that arrived with a page: one slot for each of its keys that has not been read yet.
#[derive(Debug, Default)]
pub(super) struct Copies(std::vec::IntoIter<Option<KeyCopy>>);

impl Copies {
    pub(super) fn take_from(page: &mut KeyPage) -> Copies {
        let mut copies = std::mem::take(&mut page.copies);
        // Usually one replica has sent the whole page, so nothing must be searched or cloned.
        if copies.iter().map(|copy| &copy.key).eq(&page.keys) {
            return Copies(copies.into_iter().map(Some).collect::<Vec<_>>().into_iter());
        }
        copies.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        let find = |key| copies.get(copies.binary_search_by(|copy| copy.key.cmp(key)).ok()?).cloned();
        Copies(page.keys.iter().map(find).collect::<Vec<_>>().into_iter())
    }
}

/// Returns the views of `keys` in the same order. Reads those concurrently that have no copy. The keys must be the next
/// ones of the page of `copies`.
pub(super) async fn read_views(
    io: &PageContext<'_, impl NodeClient>,
    keys: &[Key],
    copies: &mut Copies,
    known: &BTreeMap<Key, Outcome>,
    options: Options,
) -> Result<Vec<(Key, KeyView)>, ListingError> {
    let mut reads = Vec::new();
    for (index, key) in keys.iter().enumerate() {
        if !matches!(copies.0.as_slice().get(index), Some(Some(_))) {
            reads.push(read_key(io, key, known, options));
        }
    }
    let mut results = join_all(reads).await.into_iter();
    let mut views = Vec::with_capacity(keys.len());
    for key in keys {
        let copy = match copies.0.next().flatten() {
            Some(copy) => copy,
            None => {
                let state = results.next().ok_or(ListingError::UnexpectedOutcome)??;
                KeyCopy { key: key.clone(), state, omitted_bytes: 0 }
            }
        };
        let mut view = io.view_of(key, copy.state);
        view.omitted_bytes = copy.omitted_bytes;
        views.push((copy.key, view));
    }
    Ok(views)
}

async fn read_key(
    io: &PageContext<'_, impl NodeClient>,
    key: &Key,
    known: &BTreeMap<Key, Outcome>,
    options: Options,
) -> Result<Filled, ListingError> {
    if io.node.view().layouts.newest().is_misplaced(key) {
        return Ok(Filled::default());
    }
    match known.get(key) {
        Some(outcome) => state_of(outcome.clone()),
        None => state_of(io.node.execute(Command { key: key.clone(), operation: Operation::Get, options }).await),
    }
}

/// Returns the state in the outcome of a read.
pub(super) fn state_of(outcome: Outcome) -> Result<Filled, ListingError> {
    match outcome {
        Outcome::Read(read) => Ok(read.state),
        other => Err(ListingError::of(other)),
    }
}

pub(super) async fn stored_keys(node: &impl NodeClient, command: ListCommand) -> Result<KeyPage, ListingError> {
    match node.list(command).await {
        Outcome::Listed(page) => Ok(*page),
        other => Err(ListingError::of(other)),
    }
}
