//! Builds pages of the keys whose values match a filter.

use super::copies::read_copies;
use super::indexes::{IndexReader, Indexes};
use super::memory_index::IndexSource;
use super::ordered::OrderedPage;
use super::page::Selection;
use super::search::{SearchError, Searcher};
use super::sorted::SortedRanges;
use super::{IndexStatus, KeyLister, KeyPage, KeySnapshot, ListError, Search};
use crate::key_file::NewestEntry;
use crate::merged::{Family, KEYS_FAMILY, MergeError, MergeInput, MergeOptions, MergedFiles, Merger};
use crate::{Disk, Reader};
use bytes::Bytes;
use dunlin_model::base::{Direction, PartitionKey, Span};
use dunlin_model::causal::{Actor, Version};
use dunlin_model::filter::{IndexDefinition, Lookup, Matcher, Pointer};
use dunlin_model::policy::{KeyPrefix, Namespace};
use std::cell::RefCell;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

/// Maximum number of times that a lookup starts over because the index files have changed. It then scans.
const MAX_LOOKUP_RETRIES: usize = 8;

/// Lists and filters keys from any thread, and maintains the indexes. Use one per store.
pub struct KeyFinder<D: Disk> {
    disk: Arc<D>,
    reader: Reader<D>,
    lister: KeyLister<D>,
    indexes: Indexes<D>,
    merger: Mutex<Merger<D>>,
    sorted: SortedRanges,
}

/// Returns the indexes that `namespaces` define. Invalid pointers, which the HTTP API refuses, are skipped.
pub fn indexes_of<'a>(namespaces: impl Iterator<Item = (&'a KeyPrefix, &'a Namespace)>) -> Vec<IndexDefinition> {
    let mut definitions = Vec::new();
    for (prefix, namespace) in namespaces {
        let fields = namespace.indexes.iter().flat_map(|fields| fields.iter().cloned());
        let pointers = fields.filter_map(|field| Pointer::try_from(field).ok());
        definitions.extend(pointers.map(|pointer| IndexDefinition::new(prefix.clone(), pointer)));
    }
    definitions
}

impl<D: Disk> KeyFinder<D> {
    /// Creates a finder for the store on `disk`. It keeps at most half as many key files open as `reader` does segments.
    pub fn new(disk: Arc<D>, reader: Reader<D>) -> Self {
        let lister = KeyLister::new(disk.clone(), reader.max_open_segments() / 2);
        KeyFinder {
            indexes: Indexes::new(disk.clone()),
            disk,
            reader,
            lister,
            merger: Mutex::new(Merger::new()),
            sorted: SortedRanges::default(),
        }
    }

    /// Sets the function that returns the current partition key of all keys that start with the given bytes. Stored keys
    /// with another partition key are misplaced, and are never listed. By default, no key has a partition key.
    pub fn with_placement(self, placement: impl Fn(&[u8]) -> Option<PartitionKey> + Send + Sync + 'static) -> Self {
        KeyFinder { lister: self.lister.with_placement(Arc::new(placement)), ..self }
    }

    /// Returns a page with every key in its range whose newest record has a version that matches the filter. Expiry is
    /// ignored. The page may also have keys whose record is unreadable, or that matched before they were overwritten.
    pub fn page(&self, snapshot: &KeySnapshot, search: Search<'_>) -> Result<KeyPage, ListError> {
        let selection = if search.query.examines_values() {
            self.select(snapshot, search)?
        } else {
            self.lister.select(snapshot, search.query, search.wanted)?
        };
        let clocks = if search.query.reports_clocks { snapshot.clocks(search.wanted) } else { Vec::new() };
        let Some(request) = search.query.copies else { return Ok(KeyPage { clocks, ..selection.into_page() }) };
        let copies = read_copies(&self.reader, snapshot, &selection, request, search.is_due);
        let mut page = KeyPage { copies, clocks, ..selection.into_page() };
        if let Some(partition) = request.partition
            && let Some(revisions) = snapshot.clock(partition).of(Actor::STRONG)
        {
            page.revisions.insert_all(Actor::STRONG, revisions);
        }
        Ok(page)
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
        self.sorted.discard_idle();
        self.indexes.update(&self.source(snapshot), definitions, reserve_bytes)
    }

    /// Does one step of merging the key files, and the index files of `definitions`. Returns false if there was nothing to
    /// merge. `snapshot` must not be older than that of the previous call. Calls must not overlap with
    /// [`KeyFinder::update_indexes`].
    pub fn merge_files(
        &self,
        snapshot: &KeySnapshot,
        definitions: &[IndexDefinition],
        options: MergeOptions,
    ) -> Result<bool, MergeError> {
        self.lister.evict_unused(snapshot);
        let mut families = vec![Family::Keys];
        if !definitions.is_empty() {
            self.indexes.load(snapshot)?;
            families.push(self.indexes.family());
        }
        let keys = snapshot.codec.keys();
        let input = MergeInput {
            disk: &self.disk,
            files: self.merged_files(),
            sealed: &snapshot.sealed,
            families,
            key: keys.segment_key(keys.current()),
            open: &|family, sealed| match family {
                KEYS_FAMILY => self.lister.key_file(snapshot, sealed).ok(),
                _ => self.indexes.file(sealed.segment).map(|file| file.entries().clone()),
            },
        };
        let merged = self.merger.lock().unwrap_or_else(PoisonError::into_inner).step(input, options);
        merged.inspect_err(|MergeError { family, error }| match *family {
            Some(KEYS_FAMILY) => drop(self.lister.failed(error.clone())),
            Some(_) => self.indexes.discard_corrupt(error),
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
        let keys = Span { start: Bytes::copy_from_slice(range.start), end: Bytes::copy_from_slice(range.end) };
        let examined = self.lister.read(snapshot, |sources| {
            let mut merge = self.lister.merge(snapshot, sources, &keys, Direction::Ascending)?;
            let mut entries = Vec::new();
            while let Some(entry) = merge.next_key()? {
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

    fn select(&self, snapshot: &KeySnapshot, search: Search<'_>) -> Result<Selection, ListError> {
        let matcher = Matcher::new(search.query.filter.clone().unwrap_or_default())?;
        let mut lookup = search.query.lookup(search.indexes);
        loop {
            let attempt = self.lister.read(snapshot, |key_files| {
                let searcher = Searcher {
                    search,
                    matcher: &matcher,
                    source: self.source(snapshot),
                    key_files,
                    skipped: RefCell::default(),
                    omitted: RefCell::default(),
                    sorted: &self.sorted,
                };
                let selection = match (&lookup, &search.query.order) {
                    (Some((definition, lookup)), _) => self.look_up(&searcher, definition, lookup),
                    (None, Some(order)) => OrderedPage::new(&searcher, &order.field).scan(),
                    (None, None) => Ok(searcher.scan()?),
                };
                selection.map(|selection| Selection { skipped: Vec::from_iter(searcher.skipped.take()), ..selection })
            });
            match (attempt, lookup.take()) {
                (Ok(page), _) => return Ok(page),
                // The next attempt is a scan. If the error was in a key file instead, the scan reports it.
                (Err(SearchError::File(error)), Some(_)) => self.indexes.discard_corrupt(&error),
                (Err(SearchError::File(error)), None) => return Err(self.lister.failed(error)),
                (Err(SearchError::Other(error)), _) => return Err(error),
            }
        }
    }

    fn look_up(
        &self,
        searcher: &Searcher<'_, D>,
        definition: &IndexDefinition,
        lookup: &Lookup,
    ) -> Result<Selection, SearchError> {
        let mut retries = 0;
        loop {
            let (family, uncovered) = self.indexes.family_for(definition);
            let result = self.merged_files().read(&family, &searcher.source.snapshot.sealed, |files| {
                read_index(searcher, &self.indexes.reader(&searcher.source, files, &uncovered, definition)?, lookup)
            });
            match result {
                // A change to another definition may have replaced a file during the lookup.
                Err(SearchError::File(_))
                    if retries < MAX_LOOKUP_RETRIES && !family.is_same(&self.indexes.family()) =>
                {
                    retries += 1
                }
                result => return result,
            }
        }
    }

    fn source<'a>(&'a self, snapshot: &'a KeySnapshot) -> IndexSource<'a, D> {
        IndexSource { disk: &*self.disk, reader: &self.reader, lister: &self.lister, snapshot }
    }
}

fn read_index<D: Disk>(
    searcher: &Searcher<'_, D>,
    index: &IndexReader<'_, D>,
    lookup: &Lookup,
) -> Result<Selection, SearchError> {
    if searcher.search.query.skips_opaque_values() {
        searcher.look_up_opaque(index)?;
    }
    match (lookup, &searcher.search.query.order) {
        (Lookup::Term(term), _) => Ok(searcher.look_up_term(index, term)?),
        (Lookup::Range(terms), None) => Ok(searcher.look_up_range(index, terms)?),
        (Lookup::Range(terms), Some(order)) => OrderedPage::new(searcher, &order.field).look_up(index, terms),
    }
}
