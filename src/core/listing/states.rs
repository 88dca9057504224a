//! Reads the candidates of one page, from one replica where that equals a quorum read (agreed-copy rule).

use super::io::{ListingError, ListingIo};
use crate::replication::{Command, KeyView, Operation, Options, Outcome, Quorum, ReadRepair};
use dunlin_model::base::Key;
use dunlin_model::causal::{Filled, entry_hash};
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};

/// Concurrent reads per listing. Bounds the memory for values in flight and leaves capacity for single-key requests.
pub(super) const READ_CONCURRENCY: usize = 32;

/// Reads `keys` concurrently, and returns their views in the same order. `agreed` has the entry hashes that a quorum
/// has reported.
pub(super) async fn read_views(
    io: &impl ListingIo,
    keys: &[Key],
    agreed: &BTreeSet<u64>,
    own_writes: &BTreeMap<Key, Outcome>,
    options: Options,
) -> Result<Vec<(Key, KeyView)>, ListingError> {
    let copies = read_agreed(io, keys, agreed, options).await;
    let mut reads = Vec::new();
    for (key, copy) in keys.iter().zip(&copies) {
        if copy.is_none() {
            reads.push(read_key(io, key, own_writes, options));
        }
    }
    let mut results = join_all(reads).await.into_iter();
    let mut views = Vec::with_capacity(keys.len());
    for (key, copy) in keys.iter().zip(copies) {
        let state = match copy {
            Some(state) => state,
            None => results.next().ok_or(ListingError::UnexpectedOutcome)??,
        };
        views.push((key.clone(), io.view_of(key, state)));
    }
    Ok(views)
}

/// Reads eventual keys from one replica. Returns `None` for each key that still needs a quorum read.
async fn read_agreed(
    io: &impl ListingIo,
    keys: &[Key],
    agreed: &BTreeSet<u64>,
    options: Options,
) -> Vec<Option<Filled>> {
    if agreed.is_empty() || options.read_repair == ReadRepair::Blocking || keys.iter().any(|key| io.is_strong(key)) {
        return vec![None; keys.len()];
    }
    let mut copies = io.try_get_all(keys, Options { r: Quorum::Count(1), ..options }).await;
    for (key, copy) in keys.iter().zip(&mut copies) {
        if let Some(state) = copy
            && !agreed.contains(&entry_hash(key, &state.versions))
        {
            *copy = None;
        }
    }
    copies
}

async fn read_key(
    io: &impl ListingIo,
    key: &Key,
    own_writes: &BTreeMap<Key, Outcome>,
    options: Options,
) -> Result<Filled, ListingError> {
    match own_writes.get(key) {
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
