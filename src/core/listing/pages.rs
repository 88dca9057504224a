//! Builds the pages of a listing.

use super::candidates::{Candidates, ListingMode};
use super::io::{ListingError, ListingIo};
use super::item::{ItemFormat, ListItem};
use super::range::KeyRange;
use super::states::{read_views, state_of};
use crate::replication::{InteractiveOperation, KeyView, ListCommand, MAX_PAGE_KEYS, Operation, Options};
use dunlin_model::base::Key;
use dunlin_model::filter::{Filter, Matcher};
use dunlin_store::{KeyQuery, PageEnd};
use std::sync::Arc;

/// Concurrent reads per listing. Bounds the memory for values in flight and leaves capacity for single-key requests.
const READ_CONCURRENCY: usize = 32;

/// A page ends once its values reach this size in bytes, because it is built in memory.
const MAX_PAGE_BYTES: usize = 8 << 20;

/// Builds the pages of one listing. They are not a snapshot: each key is read when the listing reaches it.
#[derive(Debug)]
pub struct Pager {
    range: KeyRange,
    filter: Option<Arc<Filter>>,
    /// The compiled filter. Set by the first page.
    matcher: Option<Arc<Matcher>>,
    format: ItemFormat,
    mode: ListingMode,
    options: Options,
    candidates: Candidates,
}

/// One page of a listing.
#[derive(Debug)]
pub struct ListPage {
    /// The items in key order.
    pub items: Vec<ListItem>,
    /// The last key that was examined, which need not be among the items. `None` if the listing is complete.
    pub continue_after: Option<Key>,
}

impl Pager {
    /// Starts a listing of the keys in `range` that have a value which satisfies `filter`. The timeout in `options`
    /// applies to each request to the node.
    pub fn new(
        range: KeyRange,
        filter: Option<Arc<Filter>>,
        format: ItemFormat,
        mode: ListingMode,
        options: Options,
    ) -> Pager {
        Pager { range, filter, matcher: None, format, mode, options, candidates: Candidates::default() }
    }

    /// Returns the keys that remain.
    pub fn range(&self) -> &KeyRange {
        &self.range
    }

    /// Returns the filter, if the listing is a query.
    pub fn filter(&self) -> Option<&Filter> {
        self.filter.as_deref()
    }

    /// Returns the format of the items.
    pub fn format(&self) -> &ItemFormat {
        &self.format
    }

    /// Returns up to `limit` more items.
    ///
    /// The page ends early when it is due, on a failure, or when its values reach 8 MiB, so it may be empty without being
    /// the last. Returns an error only if the listing made no progress; the call can then be retried.
    pub async fn next_page(&mut self, io: &impl ListingIo, limit: usize) -> Result<ListPage, ListingError> {
        if self.matcher.is_none()
            && let Some(filter) = self.filter.clone()
        {
            self.matcher = Some(Arc::new(io.compute(|_| Matcher::new(filter)).await??));
        }
        let mut page = ListPage { items: Vec::new(), continue_after: None };
        // After some progress the page is returned, and the next call repeats the request that has failed.
        if let Err(error) = self.fill(io, &mut page, limit).await
            && page.continue_after.is_none()
        {
            return Err(error);
        }
        self.validate_expiry(io, &mut page.items).await?;
        if let Some(last) = &page.continue_after {
            self.range.advance_past(last);
        }
        Ok(page)
    }

    async fn fill(&mut self, io: &impl ListingIo, page: &mut ListPage, limit: usize) -> Result<(), ListingError> {
        let options = self.options;
        let mut range = self.range.clone();
        let mut bytes = 0;
        loop {
            let missing = MAX_PAGE_KEYS.min(limit - page.items.len());
            let query = KeyQuery { filter: self.filter.clone(), ..range.query(missing) };
            let candidates = self.candidates.next(io, &self.mode, &range, ListCommand { query, options }).await?;
            let agreed = candidates.entry_hashes.into_iter().collect();
            for keys in candidates.keys.chunks(READ_CONCURRENCY) {
                let views = read_views(io, keys, &agreed, self.candidates.own_writes(), options).await?;
                for (key, view) in self.confirm(io, views).await? {
                    if let Some(item) = ListItem::new(key, view, &self.format) {
                        bytes += item.value_bytes();
                        page.items.push(item);
                    }
                }
                page.continue_after = keys.last().cloned();
                if bytes >= MAX_PAGE_BYTES {
                    return Ok(());
                }
            }
            let PageEnd::Through(last) = candidates.reach else {
                page.continue_after = None;
                return Ok(());
            };
            range.advance_past(&last);
            page.continue_after = Some(last);
            if page.items.len() >= limit || io.is_page_due() {
                return Ok(());
            }
        }
    }

    /// Keeps the keys that satisfy the filter. A stale replica may have listed a key for a value that was overwritten
    /// since (filter rule).
    async fn confirm(
        &self,
        io: &impl ListingIo,
        mut views: Vec<(Key, KeyView)>,
    ) -> Result<Vec<(Key, KeyView)>, ListingError> {
        let Some(matcher) = self.matcher.clone() else { return Ok(views) };
        io.compute(move |is_due| {
            views.retain(|(_, view)| shows_match(view, &matcher, is_due));
            views
        })
        .await
    }

    /// Adds the item that expires first to the read set of the listing's transaction, if it has one (listed-expiry
    /// rule). Removes items that have just expired.
    async fn validate_expiry(&self, io: &impl ListingIo, items: &mut Vec<ListItem>) -> Result<(), ListingError> {
        while let Some(key) = first_to_expire(items) {
            let read = InteractiveOperation::Key(key.clone(), Operation::Get);
            let Some(command) = self.mode.command(read, self.options.timeout_ms) else { break };
            if !state_of(io.execute_strong(command).await)?.versions.is_empty() {
                break;
            }
            items.retain(|item| item.key != key);
        }
        Ok(())
    }
}

/// Returns the key of the committed strong value that expires first.
fn first_to_expire(items: &[ListItem]) -> Option<Key> {
    let expiring = items.iter().filter(|item| item.revision.is_some() && item.expires_at.is_some());
    expiring.min_by_key(|item| item.expires_at).map(|item| item.key.clone())
}

/// Returns whether one of the values that a read of the key shows satisfies the filter.
fn shows_match(view: &KeyView, matcher: &Matcher, is_due: &dyn Fn() -> bool) -> bool {
    let shown = if view.newest_wins { 1 } else { view.values.len() };
    view.values
        .iter()
        .take(shown)
        .any(|sibling| sibling.content.inline_value().is_some_and(|value| matcher.matches(value, is_due) == Some(true)))
}
