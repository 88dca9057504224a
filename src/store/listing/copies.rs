//! Finds the states of the keys on a page, so that the coordinator need not read each key.

use super::KeySnapshot;
use super::page::Selection;
use crate::key_file::{NewestEntry, summarize};
use crate::{Body, Disk, Reader, Record, RecordLocation};
use dunlin_model::base::Key;
use dunlin_model::causal::{DotSet, Filled, Version, Versions, bytes_of_all, entry_hash};
use dunlin_model::ring::PartitionId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Maximum size of the contents and contexts that one page carries. Large values are as cheap to read one by one.
const MAX_COPY_BYTES: usize = 512 << 10;

/// Maximum size of the contents that are read for the summaries of one page.
const MAX_SUMMARIZED_BYTES: usize = 8 << 20;

/// The size of one range of a context in memory.
const RANGE_BYTES: usize = 16;

/// Requests the states of the keys on a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyRequest {
    /// The parts of each state.
    pub detail: CopyDetail,
    /// Only this many of the first keys are read.
    pub limit: usize,
    /// The partition whose [`revisions`](super::KeyPage::revisions) the page reports.
    pub partition: Option<PartitionId>,
}

/// The parts of a state that a [`KeyCopy`] has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyDetail {
    /// No context. The values are included only if there are several, because readers merge equal ones.
    Summary,
    /// The whole state.
    Values,
}

/// The state of a key on one replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCopy {
    /// The key.
    pub key: Key,
    /// The live versions, and the context from the same instant (durable-state rule).
    pub state: Filled,
    /// The size of the value that a summary omits.
    pub omitted_bytes: u64,
}

/// Returns copies of the keys of `page`, in its order. Each has the hash of its entry.
/// Omits the records that are unreadable or exceed a limit.
pub(super) fn read_copies<D: Disk>(
    reader: &Reader<D>,
    snapshot: &KeySnapshot,
    page: &Selection,
    request: CopyRequest,
    is_due: &dyn Fn() -> bool,
) -> Vec<KeyCopy> {
    let mut copies = vec![None; page.entries.len().min(request.limit)];
    let mut budget = match request.detail {
        CopyDetail::Summary => MAX_SUMMARIZED_BYTES as u64,
        CopyDetail::Values => MAX_COPY_BYTES as u64,
    };
    let mut unread = Vec::with_capacity(copies.len());
    for ((_, entry), slot) in page.entries.iter().zip(&mut copies) {
        if request.detail == CopyDetail::Summary {
            *slot = stored_summary(entry);
        }
        // An entry without a hash is from an index, so its record may not be the one that matches the snapshot's clock.
        if slot.is_none() && entry.entry_hash != 0 && entry.content_bytes <= budget {
            budget -= entry.content_bytes;
            unread.push((entry, slot));
        }
    }
    let locations: Vec<RecordLocation> = unread.iter().map(|(entry, _)| entry.location).collect();
    let mut clocks = BTreeMap::new();
    let mut bytes = 0;
    reader.read_many(&locations, is_due, |index, Record { partition, body }| {
        let Body::Object { key, object, .. } = body else { return };
        let hash = entry_hash(&key, &object.versions);
        let Some((entry, slot)) = unread.get_mut(index).filter(|(entry, _)| entry.entry_hash == hash) else { return };
        // Sharing the entry's key leaves one allocation less for another thread to free.
        let key = entry.key.clone();
        let copy = match request.detail {
            CopyDetail::Summary => match summarize(&object.versions) {
                Some((version, omitted_bytes)) => summary(key, version, omitted_bytes),
                None => without_context(key, object.versions),
            },
            CopyDetail::Values => {
                let clock = clocks.entry(partition).or_insert_with(|| snapshot.clock(partition));
                KeyCopy { key, state: object.fill(clock), omitted_bytes: 0 }
            }
        };
        bytes += bytes_of_all(&copy.state.versions) + copy.state.context.ranges() * RANGE_BYTES;
        if bytes <= MAX_COPY_BYTES {
            **slot = Some(copy);
        }
    });
    let mut found = Vec::with_capacity(copies.len());
    found.extend(copies.into_iter().flatten());
    found
}

fn stored_summary(entry: &NewestEntry) -> Option<KeyCopy> {
    let (version, omitted_bytes) = entry.summary.as_ref()?.decode()?;
    Some(summary(entry.key.clone(), version, omitted_bytes))
}

fn summary(key: Key, version: Version, omitted_bytes: u64) -> KeyCopy {
    KeyCopy { omitted_bytes, ..without_context(key, [version].into()) }
}

fn without_context(key: Key, versions: Versions) -> KeyCopy {
    KeyCopy { key, state: Filled { versions, context: DotSet::EMPTY }, omitted_bytes: 0 }
}
