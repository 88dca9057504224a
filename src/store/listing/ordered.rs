//! Builds one page in the order of a field. See docs/internals/find.md.

use super::indexes::IndexReader;
use super::merge::Merge;
use super::page::{Selection, position_of};
use super::search::{ENTRIES_PER_RECORD, FirstEntries, SearchError, Searcher, record_cost};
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

/// A page that is being built.
pub(super) struct OrderedPage<'a, D: Disk> {
    searcher: &'a Searcher<'a, D>,
    field: &'a Pointer,
    positions: Span,
    first: FirstEntries,
    /// The work so far, as a number of index entries.
    cost: usize,
}

impl<'a, D: Disk> OrderedPage<'a, D> {
    pub(super) fn new(searcher: &'a Searcher<'a, D>, field: &'a Pointer) -> Self {
        let query = searcher.search.query;
        let first = FirstEntries::new(query.direction, query.limit);
        OrderedPage { searcher, field, positions: query.positions(), first, cost: 0 }
    }

    /// Reads the record of every key.
    pub(super) fn scan(mut self) -> Result<Selection, SearchError> {
        let mut keys = self.searcher.all_keys()?;
        while let Some(entry) = keys.next_key()? {
            if self.searcher.is_wanted(&entry) {
                self.add_record(&entry)?;
            }
        }
        Ok(self.first.finish(PageEnd::End))
    }

    /// Reads the index entries in `terms` until the page is full.
    pub(super) fn look_up(mut self, index: &IndexReader<'_, D>, terms: &Span) -> Result<Selection, SearchError> {
        let search = self.searcher.search;
        let direction = search.query.direction;
        let keys = search.query.keys();
        self.add_unindexed(index, &keys)?;
        // The next page reads the unindexed records again, so this one spends at least as much on the index.
        let min_cost = (2 * self.cost).max(MIN_COST_PER_KEY.saturating_mul(search.query.limit));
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
                return self.scan();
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
                && (self.first.is_full_at(&reach) || (self.cost >= min_cost && (search.is_due)()))
            {
                return Ok(self.first.finish(reach));
            }
        }
        self.add_batch(index, batch)?;
        Ok(self.first.finish(PageEnd::End))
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
                self.first.insert(term, current.clone());
            } else {
                self.charge(record_cost(current))?;
                if self.searcher.may_match(current) {
                    self.first.insert(term, current.clone());
                }
            }
        }
        Ok(())
    }

    /// Adds the position of each matching value of a record. An unreadable record could be anywhere, so it is an error.
    fn add_record(&mut self, entry: &NewestEntry) -> Result<(), ListError> {
        self.charge(record_cost(entry))?;
        let record = self.searcher.source.reader.read_untracked(entry.location).map_err(|error| match error {
            ReadError::Corrupt { reason: ReadError::NO_SEGMENT, .. } => ListError::Stale,
            error => ListError::Unreadable(error.to_string()),
        })?;
        for value in self.searcher.matching_values(&record) {
            if let Some(term) = order_term(self.field, &value)
                && self.positions.contains(&position_of(&term, &entry.key))
            {
                self.first.insert(term, entry.clone());
            }
        }
        Ok(())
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
