//! A page that is being built, and the position at which it ends.

use super::item::{ListDetail, ListItem};
use crate::client::{MAX_PAGE_BYTES, read_window};
use crate::replication::MAX_PAGE_KEYS;
use bytes::Bytes;
use dunlin_model::base::limits::MAX_INLINE_VALUE_BYTES;
use dunlin_model::base::{Key, Span};
use dunlin_store::{KeyPage, KeyQuery, PageEnd};
use std::collections::BTreeSet;

/// One page of a listing.
#[derive(Debug, Default)]
pub struct ListPage {
    /// The keys that are in no folder, in the order of the listing.
    pub items: Vec<ListItem>,
    /// The folders, in the order of the listing.
    pub folders: Vec<Bytes>,
    /// The bound for [`KeyQuery::resume_at`]. `None` if the listing is complete.
    pub next: Option<Bytes>,
    /// The number of keys whose values the query could not examine. It is a lower bound from 100 on. In the order of a
    /// field such keys have no position, so the first page counts all of them.
    pub skipped: usize,
}

/// The items found so far. A folder is represented by its *witness*, the first of its keys that has a value.
#[derive(Debug)]
pub(super) struct Draft {
    query: KeyQuery,
    /// The positions that the page may cover.
    positions: Span,
    /// The positions that have not been examined yet.
    rest: Span,
    /// An item can be in `rest` if it was listed for an overwritten value of its field.
    items: Vec<PlacedItem>,
    /// In the order of a field: the keys of the items.
    keys: BTreeSet<Key>,
    /// The size of the terms and values in bytes of JSON.
    bytes: usize,
    /// The largest that one item has added to `bytes`.
    largest_bytes: usize,
    /// The keys that were reported to have opaque values.
    skipped: BTreeSet<Key>,
}

#[derive(Debug)]
struct PlacedItem {
    /// The term followed by the key. `None` in key order, where the key is the position.
    position: Option<Box<[u8]>>,
    item: ListItem,
}

impl PlacedItem {
    fn position(&self) -> &[u8] {
        self.position.as_deref().unwrap_or(self.item.key.as_bytes())
    }
}

impl Draft {
    /// Starts a page of up to `query.limit` items and folders.
    pub(super) fn new(query: KeyQuery) -> Draft {
        let positions = query.positions();
        let items = Vec::with_capacity(query.limit.min(MAX_PAGE_KEYS));
        Draft {
            query,
            rest: positions.clone(),
            positions,
            items,
            keys: BTreeSet::new(),
            bytes: 0,
            largest_bytes: 0,
            skipped: BTreeSet::new(),
        }
    }

    /// Returns the query for the first `limit` candidates that have not been examined.
    pub(super) fn next_query(&self, limit: usize) -> KeyQuery {
        let mut query = KeyQuery { limit, ..self.query.clone() };
        if self.has_progress() {
            query.resume_at(self.rest.clone().entry(query.direction));
        }
        query
    }

    /// Like [`Self::next_query`], for all keys of a folder.
    pub(super) fn folder_query(&self, folder: &[u8], limit: usize) -> KeyQuery {
        let Span { start, end } = Span::of_prefix(folder).intersection(self.rest.clone());
        KeyQuery { from: start, end, delimiter: Bytes::new(), limit, ..self.query.clone() }
    }

    /// Adds an item with the term of the value that was read, unless it belongs to an earlier page (position rule).
    pub(super) fn add(&mut self, term: &[u8], mut item: ListItem) {
        let mut position = None;
        if !term.is_empty() {
            position = Some([term, item.key.as_bytes()].concat().into_boxed_slice());
        }
        let is_in_page = self.positions.contains(position.as_deref().unwrap_or(item.key.as_bytes()));
        if !is_in_page || (!term.is_empty() && !self.keys.insert(item.key.clone())) {
            return;
        }
        if let Some(folder) = self.query.folder_of(&item.key) {
            self.pass(Span::of_prefix(folder));
            item.values = None;
        }
        let bytes = term.len() + item.value_bytes();
        self.bytes += bytes;
        self.largest_bytes = self.largest_bytes.max(bytes);
        self.items.push(PlacedItem { position, item });
    }

    pub(super) fn skip(&mut self, keys: impl IntoIterator<Item = Key>) {
        self.skipped.extend(keys);
    }

    /// Returns the skipped keys that belong to this page. The draft must have been trimmed.
    pub(super) fn take_skipped(&mut self) -> Vec<Key> {
        let mut skipped = std::mem::take(&mut self.skipped);
        if skipped.is_empty() || self.query.order.as_ref().is_some_and(|order| !order.resume.is_empty()) {
            return Vec::new();
        }
        for item in self.items() {
            skipped.remove(&item.key);
        }
        let keys = self.query.keys();
        let is_later = |key: &Key| self.query.order.is_none() && self.rest.contains(key.as_bytes());
        skipped.into_iter().filter(|key| keys.contains(key.as_bytes()) && !is_later(key)).collect()
    }

    /// Returns whether `position` is in the part of the page that has been examined.
    pub(super) fn has_examined(&self, position: &[u8]) -> bool {
        !self.rest.contains(position)
    }

    /// Records that all positions up to and including `span` have been examined.
    pub(super) fn pass(&mut self, span: Span) {
        let direction = self.query.direction;
        self.rest = self.rest.clone().remainder(direction, span.exit(direction));
    }

    /// Records that the keys of `page` up to and including `index` have been examined.
    pub(super) fn pass_candidate(&mut self, page: &KeyPage, index: usize) {
        if let Some(position) = page.position(index) {
            self.pass(Span::only(&position));
        }
    }

    /// Records that all candidates of a page of `query` have been examined.
    pub(super) fn pass_page(&mut self, query: &KeyQuery, reach: &PageEnd) {
        self.pass(reach.through().map_or_else(|| query.positions(), Span::only));
    }

    pub(super) fn has_passed(&self, folder: &[u8]) -> bool {
        Span::of_prefix(folder).intersection(self.rest.clone()).is_empty()
    }

    pub(super) fn has_progress(&self) -> bool {
        self.rest != self.positions
    }

    /// Returns the number of items that the page still needs.
    pub(super) fn missing(&self) -> usize {
        if self.rest.is_empty() || self.is_too_large() {
            return 0;
        }
        self.query
            .limit
            .saturating_sub(self.items.iter().filter(|placed| !self.rest.contains(placed.position())).count())
    }

    /// Returns the number of candidates to read at once. Before the first, any value may have the maximum size.
    pub(super) fn read_window(&self, detail: ListDetail) -> usize {
        let is_unknown = detail == ListDetail::Values && !self.has_progress();
        read_window(self.bytes, if is_unknown { MAX_INLINE_VALUE_BYTES } else { self.largest_bytes })
    }

    pub(super) fn is_too_large(&self) -> bool {
        self.bytes >= MAX_PAGE_BYTES
    }

    /// Sorts the items, and removes those that belong to a later page.
    pub(super) fn trim(&mut self) {
        self.items.retain(|placed| !self.rest.contains(placed.position()));
        self.items.sort_by(|one, other| self.query.direction.compare(one.position(), other.position()));
        if self.items.len() <= self.query.limit {
            return;
        }
        self.items.truncate(self.query.limit);
        self.rest = self.positions.clone();
        if let Some(last) = self.items.last() {
            self.pass(
                self.query.folder_of(&last.item.key).map_or_else(|| Span::only(last.position()), Span::of_prefix),
            );
        }
    }

    pub(super) fn items(&self) -> impl Iterator<Item = &ListItem> {
        self.items.iter().map(|placed| &placed.item)
    }

    /// Removes an item. If it is a witness, the page ends there, because its folder may have another key.
    pub(super) fn remove(&mut self, key: &Key) {
        self.items.retain(|placed| placed.item.key != *key);
        if self.query.folder_of(key).is_some() {
            self.rest = self.positions.clone();
            self.pass(Span::only(key.as_bytes()));
            self.trim();
        }
    }

    /// Returns the page. The draft must have been trimmed.
    pub(super) fn finish(self) -> ListPage {
        let mut page = ListPage { items: Vec::with_capacity(self.items.len()), ..ListPage::default() };
        for PlacedItem { item, .. } in self.items {
            match self.query.folder_of(&item.key) {
                Some(folder) => page.folders.push(Bytes::copy_from_slice(folder)),
                None => page.items.push(item),
            }
        }
        if !self.rest.is_empty() {
            page.next = Some(self.rest.entry(self.query.direction));
        }
        page
    }
}
