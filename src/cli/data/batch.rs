//! Replaces the values of many keys with few requests.
//!
//! A batch covers only the usual cases. Every key that it does not write goes through [`replace`], which handles counters,
//! locks, retries and errors.

use super::entry::{Content, Entry, Sibling};
use super::namespaces::readable;
use super::replace::{ReplaceError, Replaced, fits_headers, replace, ttl_of};
use super::session::Session;
use anyhow::Result;
use dunlin_api::{BatchOperation, LOCK_TYPE, text_or_base64};
use dunlin_client::{Method, Request, StatusCode};
use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};
use std::time::SystemTime;

/// Maximum number of keys in a batch.
pub(crate) const MAX_BATCH_KEYS: usize = 250;

/// A node runs 32 operations of a batch at a time, and shares its packets and syncs among those of all batches. With this
/// many, a command uses half of the operations that a node allows.
pub(crate) const MAX_CONCURRENT_BATCHES: usize = 16;

/// A batch is full once its keys and values have this many bytes. Larger values gain nothing from a batch.
const MAX_BATCH_BYTES: usize = 256 << 10;

/// A batch is full once it has this many writes of one key. A node runs them in order, so they take as long as a full batch.
const MAX_WRITES_OF_A_KEY: usize = 8;

/// Number of the remaining keys of one batch that are written at once.
const MAX_CONCURRENT_SINGLE_WRITES: usize = 4;

/// How a write replaces the values of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteKind {
    /// Without a condition, which takes the least work.
    Plain,
    /// With a condition, because a plain write could be refused, become a sibling, or overwrite a lock.
    Conditional,
}

/// The prefixes whose keys need a conditional write. None of them starts with another.
pub(super) struct WriteKinds(BTreeSet<Vec<u8>>);

/// Writes of one small value each. Those of the same key take effect in order.
#[derive(Default)]
pub(super) struct Batch {
    writes: Vec<Write>,
    /// The number of writes of each key.
    keys: BTreeMap<Vec<u8>, usize>,
    most_writes_of_a_key: usize,
    bytes: usize,
}

struct Write {
    entry: Entry,
    kind: WriteKind,
    progress: Progress,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// The key is not known to have a value.
    Untried,
    /// It has a value, which could be a lock.
    HasValue,
    Replaceable,
    Written,
    /// It needs [`replace`].
    Unusual,
}

#[derive(Serialize)]
struct Operations<'a> {
    ops: &'a [BatchOperation],
}

#[derive(Deserialize)]
struct Results {
    results: Vec<OperationResult>,
}

/// The fields of a [`dunlin_api::BatchResult`] that the commands need.
#[derive(Deserialize)]
pub(crate) struct OperationResult {
    status: u16,
    content_type: Option<String>,
}

impl OperationResult {
    pub(crate) fn status(&self) -> Option<StatusCode> {
        StatusCode::from_u16(self.status).ok()
    }
}

impl WriteKinds {
    /// Reads the namespaces.
    pub(super) async fn fetch(session: &Session) -> Result<WriteKinds> {
        let mut namespaces = readable(session).await?;
        namespaces.retain(|namespace| {
            namespace.is_strong() || namespace.settings.get("blind_writes").is_some_and(|policy| policy != "overwrite")
        });
        Ok(WriteKinds::new(namespaces.iter().map(|namespace| namespace.prefix.as_bytes())))
    }

    fn new<'a>(prefixes: impl IntoIterator<Item = &'a [u8]>) -> WriteKinds {
        let mut kinds = WriteKinds(BTreeSet::new());
        for prefix in BTreeSet::from_iter(prefixes) {
            if kinds.of(prefix) == WriteKind::Plain {
                kinds.0.insert(prefix.to_vec());
            }
        }
        kinds
    }

    pub(super) fn of(&self, key: &[u8]) -> WriteKind {
        match self.0.range::<[u8], _>((Unbounded, Included(key))).next_back() {
            Some(prefix) if key.starts_with(prefix) => WriteKind::Conditional,
            _ => WriteKind::Plain,
        }
    }
}

impl Batch {
    /// Returns whether a batch can write `entry`.
    pub(super) fn takes(entry: &Entry) -> bool {
        value_of(entry).is_some_and(|(sibling, value)| value.len() < MAX_BATCH_BYTES && fits_headers(&sibling.metadata))
    }

    /// Adds an entry that it [takes](Self::takes).
    pub(super) fn push(&mut self, entry: Entry, kind: WriteKind) {
        self.bytes += entry.key.len() + value_of(&entry).map_or(0, |(_, value)| value.len());
        let count = self.keys.entry(entry.key.clone()).or_default();
        *count += 1;
        self.most_writes_of_a_key = self.most_writes_of_a_key.max(*count);
        self.writes.push(Write { entry, kind, progress: Progress::Untried });
    }

    pub(super) fn is_full(&self) -> bool {
        self.writes.len() >= MAX_BATCH_KEYS
            || self.bytes >= MAX_BATCH_BYTES
            || self.most_writes_of_a_key >= MAX_WRITES_OF_A_KEY
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.keys.contains_key(key)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.keys.keys()
    }

    /// Returns each key with its outcome, in the order in which they were added.
    pub(super) async fn write(mut self, session: &Session) -> Vec<(Vec<u8>, Result<Replaced, ReplaceError>)> {
        let mut stopped = self.write_together(session).await.err().map(|error| error.to_string());
        let mut outcomes = BTreeMap::new();
        let remaining = Vec::from_iter(self.writes.iter().enumerate().filter(|(_, write)| !write.is_done()));
        let mut singles = Vec::new();
        for (position, write) in remaining {
            singles.push(async move { (position, replace(session, &write.entry).await) });
        }
        let concurrency = if self.most_writes_of_a_key > 1 { 1 } else { MAX_CONCURRENT_SINGLE_WRITES };
        let mut singles = stream::iter(singles).buffer_unordered(concurrency);
        while stopped.is_none()
            && let Some((position, outcome)) = singles.next().await
        {
            match outcome {
                Err(ReplaceError::Cluster(error)) => stopped = Some(error),
                outcome => _ = outcomes.insert(position, outcome),
            }
        }
        drop(singles);
        let with_outcome = |(position, write): (usize, Write)| {
            let outcome = match outcomes.remove(&position) {
                Some(outcome) => outcome,
                None if write.is_done() => Ok(Replaced::Completely),
                None => Err(ReplaceError::Cluster(stopped.clone().unwrap_or_default())),
            };
            (write.entry.key, outcome)
        };
        self.writes.into_iter().enumerate().map(with_outcome).collect()
    }

    async fn write_together(&mut self, session: &Session) -> Result<()> {
        // A plain write supersedes only the versions that it has read.
        let strict = [("r", "quorum"), ("sloppy", "false")];
        self.put(session, &strict, Condition::None, |write| write.kind == WriteKind::Plain).await?;
        // A false condition costs as much as a write, so one key shows whether reading all of them first is worthwhile.
        let is_untried = |write: &Write| write.kind == WriteKind::Conditional && write.progress == Progress::Untried;
        self.read(session, 1, is_untried).await?;
        if self.writes.iter().any(|write| write.progress == Progress::Replaceable) {
            self.read(session, MAX_BATCH_KEYS, is_untried).await?;
        }
        self.put(session, &[], Condition::Absent, is_untried).await?;
        self.read(session, MAX_BATCH_KEYS, |write| write.progress == Progress::HasValue).await?;
        self.put(session, &[], Condition::Present, |write| write.progress == Progress::Replaceable).await
    }

    /// Finds out whether the first `count` of the `selected` keys have a value that may be replaced.
    async fn read(&mut self, session: &Session, count: usize, selected: impl Fn(&Write) -> bool) -> Result<()> {
        let writes = Vec::from_iter(self.writes.iter_mut().filter(|write| selected(write)).take(count));
        let gets = Vec::from_iter(writes.iter().map(|write| {
            let (key, key_b64) = text_or_base64(&write.entry.key);
            BatchOperation::Get { key, key_b64 }
        }));
        let mut results = send(session, &[], &gets).await?.into_iter();
        for write in writes {
            write.progress = match results.next() {
                // Nodes of release 0.4.0 return a lock as a value.
                Some(read) if read.content_type.as_deref() == Some(LOCK_TYPE) => Progress::Unusual,
                Some(OperationResult { status: 200 | 409, .. }) => Progress::Replaceable,
                Some(OperationResult { status: 404, .. }) => Progress::Untried,
                _ => Progress::Unusual,
            };
        }
        Ok(())
    }

    /// Writes the `selected` values that have not expired.
    async fn put(
        &mut self,
        session: &Session,
        parameters: &[(&str, &str)],
        condition: Condition,
        selected: impl Fn(&Write) -> bool,
    ) -> Result<()> {
        let now = session.now().await?;
        let mut writes = Vec::new();
        let mut puts = Vec::new();
        for write in self.writes.iter_mut().filter(|write| selected(write)) {
            if let Some(put) = put_of(&write.entry, condition, now) {
                puts.push(put);
                writes.push(write);
            }
        }
        let mut results = send(session, parameters, &puts).await?.into_iter();
        for write in writes {
            write.progress = match results.next().map(|result| result.status) {
                Some(200..300) => Progress::Written,
                Some(412) => Progress::HasValue,
                _ => Progress::Unusual,
            };
        }
        self.keep_order();
        Ok(())
    }

    /// Marks for a repeat each write that has overtaken an earlier one of its key.
    fn keep_order(&mut self) {
        let mut unwritten = BTreeSet::<&[u8]>::new();
        for Write { entry, progress, .. } in &mut self.writes {
            if *progress != Progress::Written {
                unwritten.insert(entry.key.as_slice());
            } else if unwritten.contains(entry.key.as_slice()) {
                *progress = Progress::Unusual;
            }
        }
    }
}

impl Write {
    fn is_done(&self) -> bool {
        self.progress == Progress::Written
    }
}

/// The state of the key that a write requires.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    None,
    Absent,
    Present,
}

/// Returns one result for each operation, or none if the whole request was refused, as a proxy may do because of its size.
pub(crate) async fn send(
    session: &Session,
    parameters: &[(&str, &str)],
    operations: &[BatchOperation],
) -> Result<Vec<OperationResult>> {
    if operations.is_empty() {
        return Ok(Vec::new());
    }
    let request = session.with_timeout(Request::raw(Method::POST, "/batch").json(&Operations { ops: operations }));
    let request = request.queries(parameters.iter().copied());
    let response = session.send(|| request.clone()).await?;
    let results = response.parse::<Results>().map(|parsed| parsed.results).unwrap_or_default();
    Ok(if results.len() == operations.len() { results } else { Vec::new() })
}

fn value_of(entry: &Entry) -> Option<(&Sibling, &[u8])> {
    match entry.siblings.as_slice() {
        [sibling @ Sibling { content: Content::Inline(value), .. }] => Some((sibling, value)),
        _ => None,
    }
}

fn put_of(entry: &Entry, condition: Condition, now: SystemTime) -> Option<BatchOperation> {
    let (sibling, bytes) = value_of(entry).filter(|(sibling, _)| sibling.is_live_at(now))?;
    let (key, key_b64) = text_or_base64(&entry.key);
    let (value, value_b64) = text_or_base64(bytes);
    Some(BatchOperation::Put {
        key,
        key_b64,
        value,
        value_b64,
        content_type: Some(sibling.content_type.clone()).filter(|content_type| !content_type.is_empty()),
        ttl: ttl_of(&sibling.expiry, now).map(Into::into),
        metadata: sibling.metadata.clone(),
        headers: sibling.headers.clone(),
        context: None,
        if_match: (condition == Condition::Present).then(|| "*".into()),
        if_none_match: (condition == Condition::Absent).then(|| "*".into()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::entry::Expiry;

    #[test]
    fn key_needs_a_condition_under_any_of_its_prefixes() {
        use WriteKind::{Conditional, Plain};
        let kinds = WriteKinds::new(["ab", "a", "b/"].map(str::as_bytes));
        let found = ["abc", "ac", "b", "b/", "b/y", "c", "0"].map(|key| kinds.of(key.as_bytes()));
        assert_eq!(found, [Conditional, Conditional, Plain, Conditional, Conditional, Plain, Plain]);
    }

    fn batch_of(keys: &[&str]) -> Batch {
        let mut batch = Batch::default();
        for key in keys {
            let sibling = Sibling {
                content: Content::Inline(Vec::<u8>::new().into()),
                content_type: String::new(),
                metadata: BTreeMap::new(),
                headers: BTreeMap::new(),
                expiry: Expiry::Never,
            };
            batch.push(Entry { key: key.as_bytes().to_vec(), siblings: vec![sibling] }, WriteKind::Plain);
        }
        batch
    }

    #[test]
    fn batch_takes_a_few_writes_of_one_key() {
        assert!(!batch_of(&["a"; MAX_WRITES_OF_A_KEY - 1]).is_full());
        assert!(batch_of(&["a"; MAX_WRITES_OF_A_KEY]).is_full());
    }

    #[test]
    fn writes_after_a_failed_one_of_their_key_are_repeated() {
        let mut batch = batch_of(&["a", "a", "b", "a"]);
        for (position, write) in batch.writes.iter_mut().enumerate() {
            write.progress = if position == 1 { Progress::Unusual } else { Progress::Written };
        }
        batch.keep_order();
        assert_eq!(Vec::from_iter(batch.writes.iter().map(Write::is_done)), [true, false, true, false]);
    }
}
