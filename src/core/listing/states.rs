//! Reads the candidates of one page, unless the page has their states (agreed-copy rule).

use super::io::{ListingError, ListingIo};
use crate::replication::{Command, KeyView, ListCommand, Operation, Options, Outcome};
use dunlin_model::base::Key;
use dunlin_model::causal::Filled;
use dunlin_store::{KeyCopy, KeyPage};
use futures_util::future::join_all;
use std::collections::BTreeMap;

/// Concurrent reads per listing. Bounds the memory for values in flight and leaves capacity for single-key requests.
pub(super) const READ_CONCURRENCY: usize = 32;

/// The states that arrived with a page, sorted by key.
#[derive(Debug, Default)]
pub(super) struct Copies(Vec<KeyCopy>);

impl Copies {
    pub(super) fn take_from(page: &mut KeyPage) -> Copies {
        page.copies.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        Copies(std::mem::take(&mut page.copies))
    }

    fn get(&self, key: &Key) -> Option<&KeyCopy> {
        self.0.get(self.0.binary_search_by(|copy| copy.key.cmp(key)).ok()?)
    }
}

/// Returns the views of `keys` in the same order. Reads those concurrently that have no copy.
pub(super) async fn read_views(
    io: &impl ListingIo,
    keys: &[Key],
    copies: &Copies,
    known: &BTreeMap<Key, Outcome>,
    options: Options,
) -> Result<Vec<(Key, KeyView)>, ListingError> {
    let copies: Vec<_> = keys.iter().map(|key| copies.get(key)).collect();
    let mut reads = Vec::new();
    for (key, copy) in keys.iter().zip(&copies) {
        if copy.is_none() {
            reads.push(read_key(io, key, known, options));
        }
    }
    let mut results = join_all(reads).await.into_iter();
    let mut views = Vec::with_capacity(keys.len());
    for (key, copy) in keys.iter().zip(copies) {
        let state = match copy {
            Some(copy) => copy.state.clone(),
            None => results.next().ok_or(ListingError::UnexpectedOutcome)??,
        };
        let mut view = io.view_of(key, state);
        view.omitted_bytes = copy.map_or(0, |copy| copy.omitted_bytes);
        views.push((key.clone(), view));
    }
    Ok(views)
}

async fn read_key(
    io: &impl ListingIo,
    key: &Key,
    known: &BTreeMap<Key, Outcome>,
    options: Options,
) -> Result<Filled, ListingError> {
    // A key from before its namespace had partition keys is invisible to clients.
    if key.partition_key().is_none() && io.has_partition_key(key.as_bytes()) {
        return Ok(Filled::default());
    }
    match known.get(key) {
        Some(outcome) => state_of(outcome.clone()),
        None => state_of(io.execute(Command { key: key.clone(), operation: Operation::Get, options }).await),
    }
}

/// Returns the state in the outcome of a read.
pub(super) fn state_of(outcome: Outcome) -> Result<Filled, ListingError> {
    match outcome {
        Outcome::Read(read) => Ok(read.state),
        other => Err(ListingError::of(other)),
    }
}

pub(super) async fn stored_keys(io: &impl ListingIo, command: ListCommand) -> Result<KeyPage, ListingError> {
    match io.list(command).await {
        Outcome::Listed(page) => Ok(page),
        other => Err(ListingError::of(other)),
    }
}
