//! Finds the keys of one page whose values match a filter, in key order. See docs/internals/find.md.

use super::indexes::IndexReader;
use super::is_opaque;
use super::memory_index::IndexSource;
use super::merge::Merge;
use super::page::{Selection, compare, position_of};
use super::sorted::SortedRanges;
use super::{KeyQuery, ListError, PageEnd};
use crate::key_file::{KeyFileError, NewestEntry, Traversal};
use crate::merged::Sources;
use crate::{Body, Disk, Record};
use bytes::Bytes;
use dunlin_model::base::{Direction, Key, Span};
use dunlin_model::causal::searchable_values;
use dunlin_model::filter::{IndexDefinition, Matcher, OPAQUE_TERM, scope_of, split_entry};
use dunlin_model::ring::PartitionId;
use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeSet;

/// An index also has entries for records that were overwritten since. A lookup of one term with more candidates than this
/// removes those, which costs a seek in the key files. Fewer are cheaper to leave to the coordinator's reads.
const MAX_UNCHECKED_CANDIDATES: usize = 32;

/// The number of index entries that take as long to read as a small record, or as a KiB of a large one.
pub(super) const ENTRIES_PER_RECORD: usize = 16;

/// The number of index entries that a range lookup reads before it continues its scan.
const ENTRIES_PER_STEP: usize = 1024;

/// Maximum number of steps of a range lookup. If the range has more entries, the page is that of the scan.
const MAX_STEPS: usize = 256;

/// Maximum number of candidates that a range lookup keeps for one page.
const MAX_RANGE_CANDIDATES: usize = 4096;

/// Maximum total size of the terms of a page.
const MAX_PAGE_TERM_BYTES: usize = 1 << 20;

/// Maximum number of skipped keys that a page reports. It keeps a lookup cheap among any number of opaque values.
const MAX_SKIPPED_KEYS: usize = 100;

/// A request for one page.
#[derive(Clone, Copy)]
pub struct Search<'a> {
    /// The range, the order and the filter.
    pub query: &'a KeyQuery,
    /// Selects the partitions.
    pub wanted: &'a dyn Fn(PartitionId) -> bool,
    /// The indexes that may be used.
    pub indexes: &'a [IndexDefinition],
    /// Called between the keys of a filtered page, and during slow matches. The page ends when it returns `true`.
    pub is_due: &'a dyn Fn() -> bool,
}

/// The reason that an attempt to build a page has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum SearchError {
    /// The page may succeed without this file.
    #[error(transparent)]
    File(#[from] KeyFileError),
    #[error(transparent)]
    Other(#[from] ListError),
}

/// One attempt to build a page.
pub(super) struct Searcher<'a, D: Disk> {
    pub(super) search: Search<'a>,
    pub(super) matcher: &'a Matcher,
    pub(super) source: IndexSource<'a, D>,
    pub(super) key_files: &'a Sources<D>,
    /// The first keys with opaque values.
    pub(super) skipped: RefCell<BTreeSet<Key>>,
    /// The partitions of the keys that were not wanted.
    pub(super) omitted: RefCell<BTreeSet<PartitionId>>,
    pub(super) sorted: &'a SortedRanges,
}

impl<D: Disk> Searcher<'_, D> {
    /// Reads the record of every key.
    pub(super) fn scan(&self) -> Result<Selection, KeyFileError> {
        let mut page = Selection::default();
        self.fill(&mut page, &mut self.all_keys()?, None, |_| (self.search.is_due)())?;
        Ok(page)
    }

    /// Adds the first keys that `index` has as opaque to the skipped keys.
    pub(super) fn look_up_opaque(&self, index: &IndexReader<'_, D>) -> Result<(), KeyFileError> {
        let query = self.search.query;
        let traversal = self.source.lister.index_traversal(OPAQUE_TERM, &query.keys(), query.direction);
        let mut entries = index.keys_of_term(OPAQUE_TERM, &traversal)?;
        if entries.peek().is_none() {
            return Ok(());
        }
        let mut all_keys = self.all_keys()?;
        while self.skipped.borrow().len() < MAX_SKIPPED_KEYS
            && let Some(entry) = entries.next_key()?
        {
            match all_keys.find_live(entry.key.as_bytes())? {
                Some(current) if self.stands_for(&entry, &current) => self.skip(&current.key),
                _ => index.count_overwritten(&entry),
            }
        }
        Ok(())
    }

    fn skip(&self, key: &Key) {
        let mut skipped = self.skipped.borrow_mut();
        skipped.insert(key.clone());
        if skipped.len() > MAX_SKIPPED_KEYS {
            match self.search.query.direction {
                Direction::Ascending => skipped.pop_last(),
                Direction::Descending => skipped.pop_first(),
            };
        }
    }

    /// Reads the records that have `term`.
    pub(super) fn look_up_term(&self, index: &IndexReader<'_, D>, term: &[u8]) -> Result<Selection, KeyFileError> {
        let query = self.search.query;
        let traversal = self.source.lister.index_traversal(term, &query.keys(), query.direction);
        let mut candidates = index.keys_of_term(term, &traversal)?;
        self.add_unindexed(&mut candidates, index, &query.keys())?;
        // Unlike an index entry, the entry of an unindexed segment has a hash, so it must be current (agreed-copy rule).
        let needs_check = !index.unindexed().is_empty() || candidates.has_more_than(MAX_UNCHECKED_CANDIDATES)?;
        let all_keys = if needs_check { Some(self.all_keys()?) } else { None };
        let mut page = Selection::default();
        self.fill(&mut page, &mut candidates, all_keys, |_| (self.search.is_due)())?;
        Ok(page)
    }

    /// Reads the records that have an entry in `terms`.
    ///
    /// The first key is known only after the last entry, so a scan fills the page sooner if many keys match. Both therefore
    /// advance in steps of equal cost, until one of them is complete.
    pub(super) fn look_up_range(&self, index: &IndexReader<'_, D>, terms: &Span) -> Result<Selection, KeyFileError> {
        let query = self.search.query;
        let keys = query.keys();
        let mut unscanned = self.all_keys()?;
        let mut entries = index.entries(&self.scoped_traversal(terms, Direction::Ascending))?;
        let mut candidates = FirstEntries::new(query.direction, MAX_RANGE_CANDIDATES);
        let mut scanned = Selection::default();
        for step in 0..MAX_STEPS {
            for _ in 0..ENTRIES_PER_STEP {
                let Some(entry) = entries.next_key()? else {
                    return self.read_candidates(index, candidates.finish(PageEnd::End), step * ENTRIES_PER_STEP);
                };
                let (term, key) = split_entry(entry.key.as_bytes());
                if keys.contains(key) && self.is_wanted(&entry) {
                    candidates.insert(Bytes::new(), entry.without_prefix(term.len()));
                }
            }
            let mut budget = ENTRIES_PER_STEP;
            self.fill(&mut scanned, &mut unscanned, None, |entry| exhausts(&mut budget, entry))?;
            if scanned.entries.len() >= query.limit || scanned.reach == PageEnd::End {
                break;
            }
        }
        Ok(scanned)
    }

    /// Builds the page of a range lookup. The next page repeats the work of reading `budget` index entries, so this one
    /// spends at least as much on records.
    fn read_candidates(
        &self,
        index: &IndexReader<'_, D>,
        found: Selection,
        mut budget: usize,
    ) -> Result<Selection, KeyFileError> {
        let direction = self.search.query.direction;
        let mut candidates = Merge::new(direction);
        candidates.add_entries(found.entries.into_iter().map(|(_, entry)| entry));
        self.add_unindexed(&mut candidates, index, &self.search.query.keys())?;
        let mut page = Selection::default();
        let is_last = |entry: &NewestEntry| exhausts(&mut budget, entry) && (self.search.is_due)();
        self.fill(&mut page, &mut candidates, Some(self.all_keys()?), is_last)?;
        page.end_at(found.reach, direction);
        Ok(page)
    }

    /// Adds the `candidates` that match to `page`. With `all_keys`, it omits those that have been overwritten.
    fn fill(
        &self,
        page: &mut Selection,
        candidates: &mut Merge<D>,
        mut all_keys: Option<Merge<D>>,
        is_last: impl FnMut(&NewestEntry) -> bool,
    ) -> Result<(), KeyFileError> {
        let select = |candidate: &NewestEntry| {
            if !self.is_wanted(candidate) {
                return Ok(None);
            }
            let current = match &mut all_keys {
                Some(all_keys) => all_keys.find_live(candidate.key.as_bytes())?,
                None => Some(candidate.clone()),
            };
            Ok(current.filter(|current| self.stands_for(candidate, current) && self.may_match(current)))
        };
        candidates.fill(page, self.search.query, select, is_last)
    }

    /// Returns the keys of the query's range in all segments.
    pub(super) fn all_keys(&self) -> Result<Merge<D>, KeyFileError> {
        self.source.lister.merge(
            self.source.snapshot,
            self.key_files,
            &self.search.query.keys(),
            self.search.query.direction,
        )
    }

    /// Adds the `keys` of the segments that have no index yet.
    pub(super) fn add_unindexed(
        &self,
        merge: &mut Merge<D>,
        index: &IndexReader<'_, D>,
        keys: &Span,
    ) -> Result<(), KeyFileError> {
        let traversal = self.source.lister.key_traversal(keys, self.search.query.direction);
        for segment in index.unindexed() {
            self.source.lister.add_keys(merge, self.source.snapshot, *segment, &traversal)?;
        }
        Ok(())
    }

    /// Selects the index entries in `span`. If the query's prefix is within one partition key, they are from its scope.
    pub(super) fn scoped_traversal(&self, span: &Span, direction: Direction) -> Traversal {
        let prefix = &self.search.query.prefix;
        let partition_key = self.source.lister.partition_key_of(prefix);
        let scope = partition_key.map(|partition_key| scope_of(partition_key.bytes_in(prefix)));
        self.source.lister.index_traversal(&scope.unwrap_or_default(), span, direction)
    }

    pub(super) fn is_wanted(&self, entry: &NewestEntry) -> bool {
        if !entry.kind.is_live() {
            return false;
        }
        if !(self.search.wanted)(entry.partition) {
            self.omitted.borrow_mut().insert(entry.partition);
            return false;
        }
        self.source.snapshot.keeps(entry)
    }

    /// Returns whether an index entry makes `current`, the snapshot's newest entry of its key, a candidate. An index can be
    /// ahead of the snapshot, and its newer entry then hides that of `current`.
    pub(super) fn stands_for(&self, index_entry: &NewestEntry, current: &NewestEntry) -> bool {
        index_entry.sequence >= current.sequence && self.is_wanted(current)
    }

    /// An unreadable record may match. The coordinator's read then gets the key from other replicas, and reports the
    /// corruption if the record is still current. The coordinator also decides about a value that takes too long.
    pub(super) fn may_match(&self, entry: &NewestEntry) -> bool {
        match self.source.reader.read_untracked(entry.location) {
            Ok(record @ Record { body: Body::Object { .. }, .. }) => self.matching_values(&record).next().is_some(),
            _ => true,
        }
    }

    /// Also adds a record with an opaque value to the skipped keys.
    pub(super) fn matching_values<'r>(&self, record: &'r Record) -> impl Iterator<Item = Cow<'r, [u8]>> {
        if let Body::Object { key, object, .. } = &record.body
            && self.search.query.skips_opaque_values()
            && object.versions.iter().any(|version| is_opaque(&version.content))
        {
            self.skip(key);
        }
        let values = searchable_values(record.body.versions());
        values.filter(|value| self.matcher.matches(value, self.search.is_due) != Some(false))
    }
}

/// Returns the cost of reading the record of `entry`, as a number of index entries.
pub(super) fn record_cost(entry: &NewestEntry) -> usize {
    ENTRIES_PER_RECORD * (1 + (entry.location.length as usize >> 10))
}

/// Subtracts the cost of the record of `entry` from `budget`, and returns whether nothing is left.
fn exhausts(budget: &mut usize, entry: &NewestEntry) -> bool {
    *budget = budget.saturating_sub(record_cost(entry));
    *budget == 0
}

/// Keeps the first entries in the order of a listing, of any number that arrive in another order.
pub(super) struct FirstEntries {
    direction: Direction,
    limit: usize,
    /// Entries beyond its reach have been discarded.
    kept: Selection,
}

impl FirstEntries {
    pub(super) fn new(direction: Direction, limit: usize) -> Self {
        FirstEntries { direction, limit, kept: Selection::default() }
    }

    pub(super) fn insert(&mut self, term: Bytes, entry: NewestEntry) {
        if self.kept.reach.covers(self.direction, &position_of(&term, &entry.key)) {
            self.kept.entries.push((term, entry));
        }
        if self.kept.entries.len() / 2 > self.limit {
            self.trim();
        }
    }

    /// Returns whether no entry beyond `reach` would be kept.
    pub(super) fn is_full_at(&mut self, reach: &PageEnd) -> bool {
        self.trim();
        let Some((term, last)) = self.kept.entries.last() else { return false };
        let is_full = self.kept.entries.len() >= self.limit || self.kept.reach != PageEnd::End;
        is_full && reach.covers(self.direction, &position_of(term, &last.key))
    }

    /// Returns the page, given that all entries up to `reach` have been inserted.
    pub(super) fn finish(mut self, reach: PageEnd) -> Selection {
        self.trim();
        self.kept.end_at(reach, self.direction);
        self.kept
    }

    /// Sorts the entries, keeps the newest at each position, and discards those that exceed a limit.
    fn trim(&mut self) {
        let entries = &mut self.kept.entries;
        entries.sort_by(|(term, entry), (other_term, other)| {
            compare(self.direction, (term, &entry.key), (other_term, &other.key))
                .then(other.sequence.cmp(&entry.sequence))
        });
        entries.dedup_by(|(term, entry), (kept_term, kept)| term == kept_term && entry.key == kept.key);
        let mut term_bytes = 0;
        for (count, (term, entry)) in (1..entries.len()).zip(entries.iter()) {
            term_bytes += term.len();
            if count >= self.limit || term_bytes >= MAX_PAGE_TERM_BYTES {
                self.kept.reach = PageEnd::at(&position_of(term, &entry.key));
                entries.truncate(count);
                return;
            }
        }
    }
}
