//! Builds pages of the keys whose values match a filter.

use super::indexes::Indexes;
use super::memory_index::IndexSource;
use super::page::Merge;
use super::{IndexStatus, KeyLister, KeyPage, KeyQuery, KeySnapshot, ListError};
use crate::key_file::{KeyFileError, NewestCursor, NewestEntry};
use crate::merged::{KEYS_FAMILY, MergeError, MergeInput, MergeOptions, MergedFiles, Merger, Sources};
use crate::{Body, Disk, Reader, Record};
use bytes::Bytes;
use dunlin_model::base::Tenant;
use dunlin_model::base::limits::MAX_KEY_BYTES;
use dunlin_model::causal::Version;
use dunlin_model::filter::{IndexDefinition, Matcher, Pointer, Term};
use dunlin_model::policy::Namespaces;
use dunlin_model::ring::PartitionId;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

/// An index also has entries for records that were overwritten since. A lookup with more candidates than this removes
/// those, which costs a seek in the key files. Fewer are cheaper to leave to the coordinator's reads.
const MAX_UNCHECKED_CANDIDATES: usize = 32;

/// Lists and filters keys from any thread, and maintains the indexes. Use one per store.
pub struct KeyFinder<D: Disk> {
    disk: Arc<D>,
    reader: Reader<D>,
    lister: KeyLister<D>,
    indexes: Indexes<D>,
    merger: Mutex<Merger<D>>,
}

/// A request for one page.
#[derive(Clone, Copy)]
pub struct Search<'a> {
    /// The range and the filter.
    pub query: &'a KeyQuery,
    /// Selects the partitions.
    pub wanted: &'a dyn Fn(PartitionId) -> bool,
    /// The indexes that may be used.
    pub indexes: &'a [IndexDefinition],
    /// Called after each key of a filtered page, and during slow matches. The page ends when it returns `true`.
    pub is_due: &'a dyn Fn() -> bool,
}

/// Returns the indexes that `namespaces` define. Invalid pointers, which the HTTP API refuses, are skipped.
pub fn indexes_of(namespaces: &Namespaces) -> Vec<IndexDefinition> {
    let mut definitions = Vec::new();
    for (prefix, namespace) in namespaces.iter() {
        let fields = namespace.indexes.iter().flat_map(|fields| fields.iter().cloned());
        let pointers = fields.filter_map(|field| Pointer::try_from(field).ok());
        definitions.extend(pointers.map(|pointer| IndexDefinition::new(prefix.clone(), pointer)));
    }
    definitions
}

impl<D: Disk> KeyFinder<D> {
    /// Creates a finder for the store on `disk`. It keeps at most half as many key files open as `reader` does segments.
    pub fn new(disk: Arc<D>, reader: Reader<D>) -> Self {
        let lister = KeyLister::new(disk.clone()).with_max_open_files(reader.max_open_segments() / 2);
        KeyFinder { indexes: Indexes::new(disk.clone()), disk, reader, lister, merger: Mutex::new(Merger::new()) }
    }

    /// Returns a page with every key in its range whose newest record has a version that matches the filter. Expiry is
    /// ignored. The page may also have keys whose record is unreadable, or that matched before they were overwritten.
    pub fn page(&self, snapshot: &KeySnapshot, search: Search<'_>) -> Result<KeyPage, ListError> {
        let Search { query, wanted, indexes, .. } = search;
        let Some(filter) = &query.filter else { return self.lister.page(snapshot, query, wanted) };
        let matcher = Matcher::new(Arc::clone(filter))?;
        if let Some((definition, term)) = IndexDefinition::choose(indexes, &query.prefix, filter) {
            let merged = self.merged_files();
            let sealed = &snapshot.sealed;
            let page = merged.read(definition.id(), sealed, |terms| {
                merged.read(KEYS_FAMILY, sealed, |keys| {
                    self.look_up(snapshot, search, &matcher, (definition, term), [terms, keys])
                })
            });
            match page {
                Ok(page) => return Ok(page),
                // If the error was in a key file instead, the scan reports it.
                Err(error) => self.indexes.discard_corrupt(definition.id(), &error),
            }
        }
        let scan = |candidates| self.filtered(snapshot, search, &matcher, candidates, None);
        self.lister.read(snapshot, query, scan).map_err(|error| self.lister.failed(error))
    }

    /// Does one step of bringing the indexes in line with `definitions` and the segments of `snapshot`. Writes at most
    /// one file, and only if `reserve_bytes` of disk space stay free. Calls must not overlap.
    pub fn update_indexes(
        &self,
        snapshot: &KeySnapshot,
        definitions: &[IndexDefinition],
        reserve_bytes: u64,
    ) -> IndexStatus {
        self.lister.evict_unused(snapshot);
        self.indexes.update(&self.source(snapshot), definitions, reserve_bytes)
    }

    /// Does one step of merging the key files, and the index files of `definitions`. Returns false if there was nothing to
    /// merge. `snapshot` must not be older than that of the previous call.
    pub fn merge_files(
        &self,
        snapshot: &KeySnapshot,
        definitions: &[IndexDefinition],
        options: MergeOptions,
    ) -> Result<bool, MergeError> {
        self.lister.evict_unused(snapshot);
        let keys = snapshot.codec.keys();
        let input = MergeInput {
            disk: &self.disk,
            files: self.merged_files(),
            sealed: &snapshot.sealed,
            families: definitions.iter().map(IndexDefinition::id).chain([KEYS_FAMILY]).collect(),
            key: keys.segment_key(keys.current()),
            open: &|family, sealed| match family {
                KEYS_FAMILY => self.lister.key_file(snapshot, sealed).ok(),
                _ => self.indexes.file((sealed.segment, family)),
            },
        };
        let merged = self.merger.lock().unwrap_or_else(PoisonError::into_inner).step(input, options);
        merged.inspect_err(|MergeError { family, error }| match *family {
            Some(KEYS_FAMILY) => drop(self.lister.failed(error.clone())),
            Some(family) => self.indexes.discard_corrupt(family, error),
            None => {}
        })
    }

    /// Returns the files that [`KeyFinder::merge_files`] has written or opened.
    pub fn merged_files(&self) -> &MergedFiles<D> {
        &self.lister.merged
    }

    /// Returns the state of the indexes without changing it.
    pub fn index_status(&self, snapshot: &KeySnapshot, definitions: &[IndexDefinition]) -> IndexStatus {
        self.indexes.status(snapshot, definitions)
    }

    /// Examines up to `limit` keys of `range` in order, and passes the live ones to `visit`. Returns the exclusive end
    /// of the examined range. The range must be within the keys of clients, or within one internal keyspace.
    pub fn visit_live(
        &self,
        snapshot: &KeySnapshot,
        range: Range<&[u8]>,
        limit: usize,
        visit: impl FnMut(&NewestEntry),
    ) -> Result<Vec<u8>, ListError> {
        // A bound between the keys of clients can be one byte longer than a key. Internal keys are longer still.
        let keyspace = range.start.get(..=MAX_KEY_BYTES).filter(|_| range.end.len() > MAX_KEY_BYTES + 1);
        let prefix = Bytes::copy_from_slice(keyspace.unwrap_or_default());
        let from = Bytes::copy_from_slice(range.start);
        let query = KeyQuery { prefix, from, limit, filter: None, tenant: Tenant::SYSTEM };
        let examined = self.lister.read(snapshot, &query, |mut merge| {
            let mut entries = Vec::new();
            while let Some(entry) = merge.next_key(&query.prefix)?
                && entry.key.as_bytes() < range.end
            {
                if entries.len() == limit {
                    return Ok((entries, entry.key.as_bytes().to_vec()));
                }
                entries.push(entry);
            }
            Ok((entries, range.end.to_vec()))
        });
        let (entries, end) = examined.map_err(|error| self.lister.failed(error))?;
        entries.iter().filter(|entry| entry.kind.is_live() && snapshot.keeps(entry)).for_each(visit);
        Ok(end)
    }

    /// Returns the versions in the record of `entry`, or none if it is unreadable.
    pub fn versions(&self, entry: &NewestEntry) -> Vec<Version> {
        self.reader.read_untracked(entry.location).map(|record| record.body.versions().to_vec()).unwrap_or_default()
    }

    fn look_up(
        &self,
        snapshot: &KeySnapshot,
        search: Search<'_>,
        matcher: &Matcher,
        lookup @ (_, term): (&IndexDefinition, Term),
        [terms, keys]: [&Sources<D>; 2],
    ) -> Result<KeyPage, KeyFileError> {
        let source = self.source(snapshot);
        let mut candidates = Merge::new();
        for cursor in terms.merged_from(&[term.as_bytes(), search.query.start()].concat()) {
            candidates.add_cursor(NewestCursor::of_term(cursor, term))?;
        }
        for segment in snapshot.with_unsealed(&terms.unmerged) {
            self.indexes.add_candidates(&mut candidates, &source, segment, search.query, lookup)?;
        }
        let are_many = candidates.has_more_than(MAX_UNCHECKED_CANDIDATES, &search.query.prefix)?;
        let all_keys = if are_many { Some(self.lister.merge(snapshot, keys, search.query)?) } else { None };
        self.filtered(snapshot, search, matcher, candidates, all_keys)
    }

    /// Builds a page of the `candidates` that match and are not superseded in `all_keys`.
    fn filtered(
        &self,
        snapshot: &KeySnapshot,
        search: Search<'_>,
        matcher: &Matcher,
        mut candidates: Merge<D>,
        mut all_keys: Option<Merge<D>>,
    ) -> Result<KeyPage, KeyFileError> {
        let selected = |entry: &NewestEntry| {
            Ok((search.wanted)(entry.partition)
                && snapshot.keeps(entry)
                && !all_keys.as_mut().map_or(Ok(false), |all_keys| all_keys.supersedes(entry))?
                && self.may_match(matcher, entry, search.is_due))
        };
        candidates.page(search.query, selected, search.is_due)
    }

    /// An unreadable record may match. The coordinator's read then gets the key from other replicas, and reports the
    /// corruption if the record is still current. The coordinator also decides about a value that takes too long.
    fn may_match(&self, matcher: &Matcher, entry: &NewestEntry, is_due: &dyn Fn() -> bool) -> bool {
        match self.reader.read_untracked(entry.location) {
            Ok(Record { body: Body::Object { object, .. }, .. }) => object
                .versions
                .iter()
                .filter_map(|version| version.content.inline_value())
                .any(|value| matcher.matches(value, is_due) != Some(false)),
            _ => true,
        }
    }

    fn source<'a>(&'a self, snapshot: &'a KeySnapshot) -> IndexSource<'a, D> {
        IndexSource { disk: &*self.disk, reader: &self.reader, lister: &self.lister, snapshot }
    }
}
