//! Compares changes with the requests of the writers. The id of a request is its index, its value and its transaction.

use bytes::Bytes;
use dunlin_core::replication::Outcome;
use dunlin_model::base::{Key, Time};
use dunlin_model::register::{Change, ChangeKind, highest_revision};
use std::collections::{BTreeMap, BTreeSet};

pub(super) type Outcomes = Vec<Sent>;

/// One write or transaction as its client saw it.
#[derive(Debug)]
pub(super) struct Sent {
    pub(super) start: Time,
    /// `None` while the outcome is unknown.
    pub(super) end: Option<Time>,
    /// Whether each key gets a value, instead of being deleted.
    pub(super) puts: BTreeMap<Key, bool>,
    pub(super) written: Written,
}

/// What a request has changed.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Written {
    Nothing,
    Unknown,
    /// The keys with their revisions. A delete of an absent key is not among them.
    Keys(BTreeMap<Key, u64>),
}

impl Written {
    pub(super) fn with_results(keys: Vec<Key>, results: Vec<Outcome>) -> Written {
        let changed = keys.into_iter().zip(results).filter_map(|(key, result)| match result {
            Outcome::Written(result) if !(result.created && result.live.is_empty()) => {
                Some((key, highest_revision(&result.context)))
            }
            _ => None,
        });
        Written::Keys(changed.collect())
    }
}

fn id_of(change: &Change) -> Option<usize> {
    Some(change.author.as_ref()?.transaction as usize)
}

/// Checks that `changes` has exactly the writes of each request that had ended before `time`, and nothing that was not sent.
pub(super) fn check_complete(requests: &Outcomes, changes: &[Change], time: Time) -> Result<(), String> {
    let mut found = BTreeMap::<usize, BTreeMap<Key, u64>>::new();
    for change in changes.iter().filter(|change| change.kind != ChangeKind::Expire) {
        let id = id_of(change).ok_or_else(|| format!("{change:?} has no author"))?;
        let value = change.value.as_ref().map(|value| value.content.value.clone());
        if requests[id].puts.get(&change.key).map(|is_put| is_put.then(|| Bytes::from(id.to_string()))) != Some(value) {
            return Err(format!("{change:?} is not a write of {:?}", requests[id]));
        }
        if found.entry(id).or_default().insert(change.key.clone(), change.revision).is_some() {
            return Err(format!("{change:?} appears twice"));
        }
    }
    for change in changes {
        let Some(id) = id_of(change) else { continue };
        let count = change.author.as_ref().and_then(|author| author.changes).map(usize::from);
        if let (Written::Keys(keys), Some(count)) = (&requests[id].written, count)
            && keys.len() != count
        {
            return Err(format!("{change:?} has the wrong number of changes of {:?}", requests[id]));
        }
    }
    for (id, request) in requests.iter().enumerate().filter(|(_, request)| request.end.is_some_and(|end| end < time)) {
        let found = found.remove(&id).unwrap_or_default();
        let is_right = match &request.written {
            Written::Keys(keys) => found == *keys,
            Written::Nothing | Written::Unknown => found.is_empty(),
        };
        if !is_right {
            return Err(format!("at {time:?}, the history has {found:?} of the request {id}, {request:?}"));
        }
    }
    Ok(())
}

/// Checks that each change replaces the value of the one before it, and that the last ones leave the final `values`. That
/// also covers expiries, and the requests with an unknown outcome.
pub(super) fn check_chains(changes: &[Change], values: &BTreeMap<Key, Option<Bytes>>) -> Result<(), String> {
    let mut last = BTreeMap::new();
    for change in changes {
        let before = last.insert(&change.key, change.value.clone()).flatten();
        if change.previous != before {
            return Err(format!("{change:?} follows the value {before:?}"));
        }
    }
    for (key, value) in values {
        let recorded = last.remove(key).flatten().map(|value| value.content.value.clone());
        if recorded != *value {
            return Err(format!("the history of {key:?} ends with {recorded:?}, but its value is {value:?}"));
        }
    }
    Ok(())
}

/// Checks that within each partition key, or each key without one, no request precedes one that had ended before it began,
/// and that the writes of a transaction are adjacent.
pub(super) fn check_order(requests: &Outcomes, changes: &[Change]) -> Result<(), String> {
    let mut groups = BTreeMap::<&[u8], Vec<usize>>::new();
    for change in changes {
        let name = change.key.as_bytes();
        let group = change.key.partition_key().map_or(name, |partition_key| partition_key.bytes_in(name));
        groups.entry(group).or_default().extend(id_of(change));
    }
    for mut ids in groups.into_values() {
        ids.dedup();
        if BTreeSet::from_iter(&ids).len() < ids.len() {
            return Err(format!("the transactions of a partition key are interleaved: {ids:?}"));
        }
        for (index, later) in ids.iter().enumerate() {
            let began_after =
                |earlier: &&usize| requests[*later].end.is_some_and(|end| end < requests[**earlier].start);
            if let Some(earlier) = ids[..index].iter().find(began_after) {
                return Err(format!("the request {earlier} precedes {later}, which had ended before it began"));
            }
        }
    }
    Ok(())
}
