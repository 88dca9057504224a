//! The requests of a watcher.

use bytes::Bytes;
use dunlin_core::client::NodeClient;
use dunlin_core::replication::{Command, ListCommand, MAX_PAGE_KEYS, Operation, Options, Outcome};
use dunlin_model::causal::{DotSet, is_deleted};
use dunlin_model::register::is_hidden;
use dunlin_store::KeyQuery;
use std::collections::BTreeMap;

/// Returns the union of [`read_prefix`] for all `prefixes`.
pub(super) async fn read_store(io: &impl NodeClient, prefixes: &[&'static str]) -> Option<BTreeMap<Bytes, DotSet>> {
    let mut store = BTreeMap::new();
    for prefix in prefixes {
        store.extend(read_prefix(io, Bytes::from(*prefix)).await?);
    }
    Some(store)
}

/// Returns the live dots of all keys with `prefix` by an ordinary listing and ordinary reads, or `None` if one of
/// these requests fails.
async fn read_prefix(io: &impl NodeClient, prefix: Bytes) -> Option<BTreeMap<Bytes, DotSet>> {
    let options = Options::default();
    let mut store = BTreeMap::new();
    let mut next = Some(Bytes::new());
    while let Some(from) = next {
        let query = KeyQuery { prefix: prefix.clone(), from, limit: MAX_PAGE_KEYS, ..KeyQuery::default() };
        let listed = io.list(ListCommand { query, options }).await;
        let Outcome::Listed(page) = listed else { return None };
        next = page.reach.through().map(|last| [last, &[0]].concat().into());
        for key in page.keys {
            let command = Command { key: key.clone(), operation: Operation::Get, options };
            let Outcome::Read(read) = io.execute(command).await else { return None };
            let versions = &read.state.versions;
            if !is_deleted(versions) && !is_hidden(io.view().layouts.newest(), &key, versions) {
                store.insert(Bytes::copy_from_slice(key.as_bytes()), read.state.live_dots());
            }
        }
    }
    Some(store)
}
