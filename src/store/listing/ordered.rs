//! Builds one page in the order of a field. See docs/internals/find.md.

use super::indexes::IndexReader;
use super::merge::Merge;
use super::page::{Selection, position_of};
use super::search::{ENTRIES_PER_RECORD, FirstEntries, SearchError, Searcher, record_cost};
use super::sorted::SortedRange;
use super::{ListError, PageEnd};
use crate::key_file::NewestEntry;
use crate::{Disk, ReadError};
use bytes::Bytes;
use dunlin_model::base::{Direction, Key, Span};
use dunlin_model::filter::{Pointer, entries_at, order_term, positions_of_tie, split_entry, tie_of};

/// Maximum number of index entries that are checked against the key files in one pass.
const MAX_BATCH_ENTRIES: usize = 4096;

/// Maximum cost of a page, as a number of index entries. It equals two million small records. A page cannot end among
/// records whose order is unknown, so it fails instead.
const MAX_COST: usize = ENTRIES_PER_RECORD << 21;

/// A page does not run out of time before it has cost this much for each requested key. Keys that change often have many
/// overwritten entries, and a key can be missed if it moves between two pages (recheck rule).
const MIN_COST_PER_KEY: usize = 64;

/// The order is kept for later pages if a page has sorted more than twice its limit of records, and more than this many.
const MIN_KEPT_RECORDS: usize = 64;

/// A page that is being built.
pub(super) struct OrderedPage<'a, D: Disk> {
    searcher: &'a Searcher<'a, D>,
    field: &'a Pointer,
    positions: Span,
    first: FirstEntries,
    /// Also has the positions that do not fit on the page.
    sorted: SortedRange,
    /// The number of records that were read to find their positions.
    sorted_records: usize,
    /// The work so far, as a number of index entries.
    cost: usize,
}

impl<'a, D: Disk> OrderedPage<'a, D> {
    pub(super) fn new(searcher: &'a Searcher<'a, D>, field: &'a Pointer) -> Self {
        let query = searcher.search.query;
        let first = FirstEntries::new(query.direction, query.limit);
        let sorted = SortedRange::new(query, field);
        OrderedPage { searcher, field, positions: query.positions(), first, sorted, sorted_records: 0, cost: 0 }
    }

    /// Reads the record of every key.
    pub(super) fn scan(mut self) -> Result<Selection, SearchError> {
        self.add_all()?;
        Ok(self.first.finish(PageEnd::End))
    }

    /// Reads the index entries in `terms` until the page is full, unless an earlier page has sorted their records.
    pub(super) fn look_up(mut self, index: &IndexReader<'_, D>, terms: &Span) -> Result<Selection, SearchError> {
        let searcher = self.searcher;
        let query = searcher.search.query;
        let snapshot = searcher.source.snapshot;
        let kept = searcher.sorted.take(searcher.search, snapshot);
        let is_resumed = kept.is_some();
        if let Some(kept) = kept {
            let (sorted, written) = kept.open::<D>(snapshot)?;
            self.sorted = sorted;
            self.add_keys(written)?;
        }
        self.add_unindexed(index, &query.keys())?;
        // The next page reads the unindexed records again, so this one spends at least as much on the index.
        let min_cost = (2 * self.cost).max(MIN_COST_PER_KEY.saturating_mul(query.limit));
        let reach = if is_resumed && self.sorted.covers_start_of(&self.positions) {
            self.read_sorted(min_cost)?
        } else {
            let reach = self.read_index(index, terms, min_cost)?;
            self.sorted.end_at(reach.clone());
            reach
        };
        if is_resumed || self.sorted_records > query.limit.saturating_mul(2).max(MIN_KEPT_RECORDS) {
            searcher.sorted.keep(self.sorted, snapshot, searcher.omitted.take());
        }
        Ok(self.first.finish(reach))
    }

    /// Adds the keys at the first positions of the sorted range. Returns how far it has read.
    fn read_sorted(&mut self, min_cost: usize) -> Result<PageEnd, SearchError> {
        let query = self.searcher.search.query;
        let mut rest = self.positions.clone();
        let mut batch_size = query.limit.clamp(1, MAX_BATCH_ENTRIES);
        loop {
            let (keys, reach) = self.sorted.take_keys(&rest, batch_size);
            self.add_keys(keys)?;
            let Some(last) = reach.through() else { return Ok(PageEnd::End) };
            rest = rest.remainder(query.direction, Span::only(last).exit(query.direction));
            if !self.sorted.covers_start_of(&rest) || self.may_end_at(&reach, min_cost) {
                return Ok(reach);
            }
            batch_size = MAX_BATCH_ENTRIES.min(2 * batch_size);
        }
    }

    /// Adds the first index entries in `terms`. Returns how far it has read.
    fn read_index(
        &mut self,
        index: &IndexReader<'_, D>,
        terms: &Span,
        min_cost: usize,
    ) -> Result<PageEnd, SearchError> {
        let search = self.searcher.search;
        let direction = search.query.direction;
        let keys = search.query.keys();
        let mut uncounted_keys = self.searcher.all_keys()?;
        let span = entries_at(self.positions.clone()).intersection(terms.clone());
        let mut entries = index.entries(&self.searcher.scoped_traversal(&span, direction))?;
        let mut batch = Vec::new();
        let mut batch_size = search.query.limit.min(MAX_BATCH_ENTRIES);
        let mut entries_read = 0_usize;
        while let Some(entry) = entries.next_key()? {
            self.charge(1)?;
            entries_read += 1;
            // The range has so few keys that reading all their records costs less than the entries have so far.
            if entries_read.is_multiple_of(ENTRIES_PER_RECORD) && uncounted_keys.next_key()?.is_none() {
                self.add_all()?;
                return Ok(PageEnd::End);
            }
            // The page must not end at another key, because its cursor would show that key to the client.
            let (term, key) = split_entry(entry.key.as_bytes());
            if !keys.contains(key) || !self.searcher.is_wanted(&entry) {
                continue;
            }
            batch.push((Bytes::copy_from_slice(term), entry.without_prefix(term.len())));
            if batch.len() < batch_size {
                continue;
            }
            self.add_batch(index, std::mem::take(&mut batch))?;
            batch_size = MAX_BATCH_ENTRIES.min(2 * batch_size);
            if let Some(reach) = reach_after(&entry.key, entries.peek(), direction)
                && self.may_end_at(&reach, min_cost)
            {
                return Ok(reach);
            }
        }
        self.add_batch(index, batch)?;
        Ok(PageEnd::End)
    }

    fn may_end_at(&mut self, reach: &PageEnd, min_cost: usize) -> bool {
        self.first.is_full_at(reach) || (self.cost >= min_cost && (self.searcher.search.is_due)())
    }

    fn add_all(&mut self) -> Result<(), SearchError> {
        let mut keys = self.searcher.all_keys()?;
        while let Some(entry) = keys.next_key()? {
            if self.searcher.is_wanted(&entry) {
                self.add_record(&entry)?;
            }
        }
        Ok(())
    }

    /// Adds the current records of `keys`, which may be in any order.
    fn add_keys(&mut self, mut keys: Vec<Bytes>) -> Result<(), SearchError> {
        if keys.is_empty() {
            return Ok(());
        }
        keys.sort_unstable();
        keys.dedup();
        let Searcher { search, source, key_files, .. } = self.searcher;
        let mut all_keys =
            source.lister.merge(source.snapshot, key_files, &search.query.keys(), Direction::Ascending)?;
        for key in keys {
            if let Some(current) = all_keys.find_live(&key)?
                && self.searcher.is_wanted(&current)
            {
                self.add_record(&current)?;
            }
        }
        Ok(())
    }

    /// Adds the current records of the segments that have no index yet.
    fn add_unindexed(&mut self, index: &IndexReader<'_, D>, keys: &Span) -> Result<(), SearchError> {
        if index.unindexed().is_empty() {
            return Ok(());
        }
        let mut unindexed = Merge::new(self.searcher.search.query.direction);
        self.searcher.add_unindexed(&mut unindexed, index, keys)?;
        let mut all_keys = self.searcher.all_keys()?;
        while let Some(entry) = unindexed.next_key()? {
            if let Some(current) = all_keys.find_live(entry.key.as_bytes())?
                && self.searcher.stands_for(&entry, &current)
            {
                self.add_record(&current)?;
            }
        }
        Ok(())
    }

    /// Adds the index entries whose records are current and match.
    fn add_batch(
        &mut self,
        index: &IndexReader<'_, D>,
        mut batch: Vec<(Bytes, NewestEntry)>,
    ) -> Result<(), SearchError> {
        let Searcher { search, source, key_files, .. } = self.searcher;
        batch.sort_by(|(_, one), (_, other)| one.key.cmp(&other.key));
        let mut all_keys =
            source.lister.merge(source.snapshot, key_files, &search.query.keys(), Direction::Ascending)?;
        let mut current: Option<NewestEntry> = None;
        for (term, entry) in batch {
            if current.as_ref().is_none_or(|current| current.key.as_bytes() != entry.key.as_bytes()) {
                current = all_keys.find_live(entry.key.as_bytes())?;
            }
            let Some(current) = current.as_ref().filter(|current| self.searcher.stands_for(&entry, current)) else {
                index.count_overwritten(&entry);
                continue;
            };
            if tie_of(&term).is_some() || current.sequence != entry.sequence {
                self.add_record(current)?;
            } else if search.query.filter.is_none() {
                self.insert(term, current);
            } else {
                self.charge(record_cost(current))?;
                if self.searcher.may_match(current) {
                    self.insert(term, current);
                }
            }
        }
        Ok(())
    }

    /// Adds the position of each matching value of a record. An unreadable record could be anywhere, so it is an error.
    fn add_record(&mut self, entry: &NewestEntry) -> Result<(), ListError> {
        self.charge(record_cost(entry))?;
        self.sorted_records += 1;
        let record = self.searcher.source.reader.read_untracked(entry.location).map_err(|error| match error {
            ReadError::Corrupt { reason: ReadError::NO_SEGMENT, .. } => ListError::Stale,
            error => ListError::Unreadable(error.to_string()),
        })?;
        for value in self.searcher.matching_values(&record) {
            if let Some(term) = order_term(self.field, &value) {
                self.insert(term, entry);
            }
        }
        Ok(())
    }

    fn insert(&mut self, term: Bytes, entry: &NewestEntry) {
        self.sorted.insert(&term, &entry.key);
        if self.positions.contains(&position_of(&term, &entry.key)) {
            self.first.insert(term, entry.clone());
        }
    }

    fn charge(&mut self, cost: usize) -> Result<(), ListError> {
        self.cost += cost;
        if self.cost > MAX_COST { Err(ListError::TooManyToSort) } else { Ok(()) }
    }
}

/// Returns the positions that the index entries through `last` cover, or `None` in the middle of a tie.
fn reach_after(last: &Key, next: Option<&Key>, direction: Direction) -> Option<PageEnd> {
    let Some(next) = next else { return Some(PageEnd::End) };
    match tie_of(last.as_bytes()) {
        None => Some(PageEnd::at(last.as_bytes())),
        Some(tie) if next.as_bytes().starts_with(tie) => None,
        Some(tie) => Some(PageEnd::Through(positions_of_tie(tie).exit(direction))),
    }
}
