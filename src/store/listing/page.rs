//! Pages of keys.

use super::{KeyCopy, KeyQuery};
use crate::key_file::NewestEntry;
use bytes::Bytes;
use dunlin_model::base::{Direction, Key, Span};
use dunlin_model::causal::DotSet;
use dunlin_model::ring::PartitionId;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::cmp::Ordering;

/// One page of a key listing.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct KeyPage {
    /// The live keys, in the order of the query. In the order of a field, a key appears once for each of its terms.
    pub keys: Vec<Key>,
    /// The end of the range that this page covers.
    pub reach: PageEnd,
    /// The [`entry_hash`](dunlin_model::causal::entry_hash) of some of the keys, in any order. In a page that is merged from
    /// several replicas, a hash shows that a read quorum has exactly those versions of its key.
    pub entry_hashes: Vec<u64>,
    /// The term of each key if the page is in the order of a field, and otherwise empty.
    pub terms: Vec<Bytes>,
    /// The states of some of the keys, if the query requests them. A merged page has only those that a read quorum has.
    pub copies: Vec<KeyCopy>,
    /// The strong revisions that the page reflects, if it is from one replica of one partition and has requested copies.
    pub revisions: DotSet,
    /// The first keys whose values the query could not examine, in any order. They may be beyond `reach`, and their values
    /// may have been overwritten.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<Key>,
    /// The clock of each listed replica that has one, if the query requests them. Messages carry them next to the page,
    /// because only the last field of a struct can be omitted.
    #[serde(skip)]
    pub clocks: Vec<(PartitionId, DotSet)>,
}

/// The end of the range that a page covers.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum PageEnd {
    /// The page covers all positions up to and including this one, which need not be on the page.
    Through(Bytes),
    /// The page covers the rest of the query's range.
    #[default]
    End,
}

/// A key at one position of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// The term of the field that orders the listing. It is empty in key order.
    pub term: Bytes,
    /// The key.
    pub key: Key,
}

/// The entries of a page in its order, each with its term.
#[derive(Debug, Default)]
pub(super) struct Selection {
    pub(super) entries: Vec<(Bytes, NewestEntry)>,
    pub(super) reach: PageEnd,
    pub(super) skipped: Vec<Key>,
}

impl KeyPage {
    /// Returns the first page of `query`, given all candidates up to `reach` in any order. Candidates that are repeated or
    /// outside that range are ignored. The page has no entry hashes.
    pub fn select(query: &KeyQuery, mut candidates: Vec<Candidate>, reach: PageEnd) -> KeyPage {
        let keys = query.keys();
        let positions = query.positions();
        let direction = query.direction;
        // In key order, `positions` equals `keys`.
        if query.order.is_some() {
            candidates.retain(|candidate| keys.contains(candidate.key.as_bytes()));
        }
        let covered = match reach.through() {
            Some(last) => positions.clone().before(direction, Span::only(last).exit(direction)),
            None => positions.clone(),
        };
        candidates.retain(|candidate| covered.contains(&candidate.position()));
        candidates.sort_by(|one, other| compare(direction, (&one.term, &one.key), (&other.term, &other.key)));
        candidates.dedup_by(|next, kept| match query.folder_of(&kept.key) {
            Some(folder) => next.key.as_bytes().starts_with(folder),
            None => next.key.as_bytes() == kept.key.as_bytes() && next.term == kept.term,
        });
        let mut page = KeyPage { keys: Vec::with_capacity(candidates.len()), reach, ..KeyPage::default() };
        if candidates.len() > query.limit {
            candidates.truncate(query.limit);
            page.reach = candidates.last().map_or(PageEnd::End, |last| PageEnd::at(&last.position()));
        } else if let Some(last) = page.reach.through()
            && positions.remainder(direction, Span::only(last).exit(direction)).is_empty()
        {
            page.reach = PageEnd::End;
        }
        for Candidate { term, key } in candidates {
            page.push(term, key);
        }
        page
    }

    /// Removes the keys, and returns them with their terms.
    pub fn take_candidates(&mut self) -> impl Iterator<Item = Candidate> {
        let mut terms = self.terms.drain(..);
        self.keys.drain(..).map(move |key| Candidate { term: terms.next().unwrap_or_default(), key })
    }

    /// Returns the position of the key at `index`.
    pub fn position(&self, index: usize) -> Option<Cow<'_, [u8]>> {
        Some(position_of(self.terms.get(index).map_or(&[], |term| term), self.keys.get(index)?))
    }

    fn push(&mut self, term: Bytes, key: Key) {
        self.keys.push(key);
        if !term.is_empty() {
            self.terms.push(term);
        }
    }
}

impl PageEnd {
    /// Returns the end of a page whose last covered position is `position`.
    pub fn at(position: &[u8]) -> PageEnd {
        PageEnd::Through(Bytes::copy_from_slice(position))
    }

    /// Returns the last position covered, or `None` if the page reaches the end.
    pub fn through(&self) -> Option<&[u8]> {
        match self {
            PageEnd::Through(position) => Some(position),
            PageEnd::End => None,
        }
    }

    /// Returns whether the page does not end before `position`.
    pub fn covers(&self, direction: Direction, position: &[u8]) -> bool {
        self.through().is_none_or(|last| direction.compare(position, last).is_le())
    }

    /// Returns the end that comes first.
    pub fn earlier(self, other: PageEnd, direction: Direction) -> PageEnd {
        if other.through().is_some_and(|last| self.covers(direction, last)) { other } else { self }
    }
}

impl Candidate {
    /// Returns the term followed by the key.
    pub fn position(&self) -> Cow<'_, [u8]> {
        position_of(&self.term, &self.key)
    }
}

impl Selection {
    /// Removes the part of the page that is beyond `reach`.
    pub(super) fn end_at(&mut self, reach: PageEnd, direction: Direction) {
        self.entries.retain(|(term, entry)| reach.covers(direction, &position_of(term, &entry.key)));
        self.reach = reach.earlier(self.reach.clone(), direction);
    }

    pub(super) fn into_page(self) -> KeyPage {
        let mut page = KeyPage { reach: self.reach, skipped: self.skipped, ..KeyPage::default() };
        page.keys.reserve(self.entries.len());
        page.entry_hashes.reserve(self.entries.len());
        for (term, entry) in self.entries {
            page.push(term, entry.key);
            if entry.entry_hash != 0 {
                page.entry_hashes.push(entry.entry_hash);
            }
        }
        // A key with two terms must not count as two replicas (agreed-copy rule).
        if !page.terms.is_empty() {
            page.entry_hashes.sort_unstable();
            page.entry_hashes.dedup();
        }
        page
    }
}

pub(super) fn position_of<'a>(term: &[u8], key: &'a Key) -> Cow<'a, [u8]> {
    if term.is_empty() { key.as_bytes().into() } else { [term, key.as_bytes()].concat().into() }
}

/// Compares two keys with their terms. At the same position, the key with a partition key is first in both directions,
/// so that it hides the other.
pub(super) fn compare(direction: Direction, one: (&[u8], &Key), other: (&[u8], &Key)) -> Ordering {
    // In key order, this saves a call of `memcmp`.
    let terms =
        if one.0.is_empty() && other.0.is_empty() { Ordering::Equal } else { direction.compare(one.0, other.0) };
    terms.then_with(|| direction.compare(one.1.as_bytes(), other.1.as_bytes())).then_with(|| one.1.cmp(other.1))
}
