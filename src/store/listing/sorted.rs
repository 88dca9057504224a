//! Keeps the order that one page has found by reading many records, so that later pages need not read them again.
//! See docs/internals/find.md.

use super::memory_index::last_sequence;
use super::page::position_of;
use super::{KeyQuery, KeySnapshot, PageEnd, Search};
use crate::Disk;
use crate::format::sealed::SealedSegment;
use crate::key_file::{KeyFileError, KeyRun};
use bytes::Bytes;
use dunlin_model::base::{Direction, Key, Span};
use dunlin_model::filter::{Filter, Pointer};
use dunlin_model::ring::PartitionId;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Maximum number of ranges that a store keeps.
const MAX_RANGES: usize = 4;

/// Maximum size of one range in bytes. The page that follows it sorts the records again.
const MAX_RANGE_BYTES: usize = 16 << 20;

/// The memory of a position, besides its bytes.
const POSITION_OVERHEAD_BYTES: usize = 80;

/// An unused range is discarded after this many updates of the indexes, which is about a minute.
const MAX_IDLE_UPDATES: u32 = 240;

/// The ranges of the latest queries, least recently used first. A page removes the range that it uses.
#[derive(Default)]
pub(super) struct SortedRanges(Mutex<VecDeque<Kept>>);

/// A range that is complete for the records of one snapshot.
pub(super) struct Kept {
    range: SortedRange,
    sealed: Arc<[SealedSegment]>,
    /// The entries of the segment that was being written.
    run: KeyRun,
    idle_updates: u32,
}

/// The positions of all matching keys from the start of a page on. Some may belong to overwritten values.
pub(super) struct SortedRange {
    keys: Span,
    filter: Option<Arc<Filter>>,
    field: Pointer,
    direction: Direction,
    /// Only its part up to `reach` is complete.
    span: Span,
    reach: PageEnd,
    /// Each position, with the length of its term.
    positions: BTreeMap<Bytes, usize>,
    bytes: usize,
    /// The partitions of which keys may be missing.
    omitted: BTreeSet<PartitionId>,
}

impl SortedRanges {
    /// Removes and returns a range that covers the start of a page.
    pub(super) fn take(&self, search: Search<'_>, snapshot: &KeySnapshot) -> Option<Kept> {
        let mut ranges = self.lock();
        let index = ranges.iter().rposition(|kept| kept.precedes(snapshot) && kept.range.serves(search))?;
        ranges.remove(index)
    }

    /// Keeps a range that is complete for `snapshot`, except in the `omitted` partitions.
    pub(super) fn keep(&self, mut range: SortedRange, snapshot: &KeySnapshot, omitted: BTreeSet<PartitionId>) {
        let Some(run) = snapshot.runs.last() else { return };
        range.omitted.extend(omitted);
        let kept = Kept { range, sealed: Arc::clone(&snapshot.sealed), run: run.clone(), idle_updates: 0 };
        let mut ranges = self.lock();
        if ranges.len() == MAX_RANGES {
            ranges.pop_front();
        }
        ranges.push_back(kept);
    }

    /// Counts an update of the indexes, and discards the ranges that are no longer used.
    pub(super) fn discard_idle(&self) {
        self.lock().retain_mut(|kept| {
            kept.idle_updates += 1;
            kept.idle_updates < MAX_IDLE_UPDATES
        });
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Kept>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Kept {
    /// Returns whether `snapshot` differs only by further records in the same segment, and whether reading those is
    /// cheaper than sorting again.
    fn precedes(&self, snapshot: &KeySnapshot) -> bool {
        let Some(run) = snapshot.runs.last() else { return false };
        Arc::ptr_eq(&self.sealed, &snapshot.sealed)
            && run.segment() == self.run.segment()
            && (self.run.len()..=self.run.len() + self.range.positions.len()).contains(&run.len())
    }

    /// Returns the range, and the keys whose positions it may lack because they are written in the later `snapshot`.
    pub(super) fn open<D: Disk>(self, snapshot: &KeySnapshot) -> Result<(SortedRange, Vec<Bytes>), KeyFileError> {
        let mut written = Vec::new();
        if let Some(run) = snapshot.runs.last().filter(|run| run.len() > self.run.len()) {
            let through = last_sequence::<D>(&self.run)?;
            let keys = &self.range.keys;
            for mut cursor in run.cursors_from::<D>(&keys.start).skip(self.run.chunks()) {
                while let Some(entry) = cursor.next()?
                    && keys.contains(entry.key.as_bytes())
                {
                    if entry.sequence > through {
                        written.push(Bytes::copy_from_slice(entry.key.as_bytes()));
                    }
                }
            }
        }
        Ok((self.range, written))
    }
}

impl SortedRange {
    /// Starts an empty range with the positions of `query`, which is in the order of `field`.
    pub(super) fn new(query: &KeyQuery, field: &Pointer) -> Self {
        SortedRange {
            keys: query.keys(),
            filter: query.filter.clone(),
            field: field.clone(),
            direction: query.direction,
            span: query.positions(),
            reach: PageEnd::End,
            positions: BTreeMap::new(),
            bytes: 0,
            omitted: BTreeSet::new(),
        }
    }

    fn serves(&self, Search { query, wanted, .. }: Search<'_>) -> bool {
        query.order.as_ref().is_some_and(|order| order.field == self.field)
            && query.direction == self.direction
            && query.keys() == self.keys
            && query.filter == self.filter
            && self.covers_start_of(&query.positions())
            && !self.omitted.iter().any(|partition| wanted(*partition))
    }

    /// Returns whether the range is complete for the first part of `span`.
    pub(super) fn covers_start_of(&self, span: &Span) -> bool {
        !span.is_empty()
            && self.span.start <= span.start
            && span.end <= self.span.end
            && self.reach.through().is_none_or(|last| span.contains(last))
    }

    /// Adds a position. The range ends earlier if it becomes too large.
    pub(super) fn insert(&mut self, term: &[u8], key: &Key) {
        let position = Bytes::from(position_of(term, key).into_owned());
        if !self.span.contains(&position) || !self.reach.covers(self.direction, &position) {
            return;
        }
        let bytes = position_bytes(&position);
        if self.positions.insert(position, term.len()).is_none() {
            self.bytes += bytes;
        }
        while self.bytes > MAX_RANGE_BYTES
            && let Some(removed) = self.last()
        {
            self.remove(&removed);
            let last = PageEnd::Through(self.last().unwrap_or_default());
            self.end_at(last);
        }
    }

    /// Declares that positions beyond `reach` may be missing.
    pub(super) fn end_at(&mut self, reach: PageEnd) {
        self.reach = reach.earlier(self.reach.clone(), self.direction);
    }

    /// Removes up to `count` positions from the start of `span`, which the range must cover. Returns their keys, and the
    /// end of the part that has no others. The caller must insert the current positions of those keys.
    pub(super) fn take_keys(&mut self, span: &Span, count: usize) -> (Vec<Bytes>, PageEnd) {
        let direction = self.direction;
        let mut within = self.positions.range(span.start.clone()..span.end.clone());
        let mut taken: Vec<(Bytes, usize)> = Vec::new();
        let mut reach = self.reach.clone();
        let in_order = std::iter::from_fn(|| match direction {
            Direction::Ascending => within.next(),
            Direction::Descending => within.next_back(),
        });
        for (position, term_bytes) in in_order.take_while(|(position, _)| self.reach.covers(direction, position)) {
            if let Some((last, _)) = taken.last().filter(|_| taken.len() >= count) {
                reach = PageEnd::Through(last.clone());
                break;
            }
            taken.push((position.clone(), *term_bytes));
        }
        let mut keys = Vec::with_capacity(taken.len());
        for (position, term_bytes) in taken {
            self.remove(&position);
            keys.push(position.slice(term_bytes..));
        }
        (keys, reach)
    }

    fn last(&self) -> Option<Bytes> {
        let last = match self.direction {
            Direction::Ascending => self.positions.last_key_value(),
            Direction::Descending => self.positions.first_key_value(),
        };
        last.map(|(position, _)| position.clone())
    }

    fn remove(&mut self, position: &[u8]) {
        if self.positions.remove(position).is_some() {
            self.bytes -= position_bytes(position);
        }
    }
}

fn position_bytes(position: &[u8]) -> usize {
    POSITION_OVERHEAD_BYTES + position.len()
}
