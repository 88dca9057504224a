//! Builds the pages of a listing.

use super::candidates::{Candidates, ListingMode};
use super::draft::{Draft, ListPage};
use super::io::{ListingError, ListingIo};
use super::item::{ItemFormat, ListItem};
use super::states::{READ_CONCURRENCY, read_views, state_of};
use crate::replication::{InteractiveOperation, KeyView, ListCommand, MAX_PAGE_KEYS, Operation, Options};
use bytes::Bytes;
use dunlin_model::base::Key;
use dunlin_model::filter::{Matcher, Pointer, order_term};
use dunlin_store::{Candidate, KeyPage, KeyQuery};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Builds the pages of one listing. They are not a snapshot: each key is read when the listing reaches it.
#[derive(Debug)]
pub struct Pager {
    /// The part of the listing that remains.
    query: KeyQuery,
    /// The compiled filter, if the listing examines values. Set by the first page.
    matcher: Option<Arc<Matcher>>,
    format: ItemFormat,
    mode: ListingMode,
    options: Options,
    candidates: Candidates,
}

impl Pager {
    /// Starts a listing. The limit and the tenant of `query` are ignored. The timeout in `options` applies to each request
    /// to the node.
    pub fn new(query: KeyQuery, format: ItemFormat, mode: ListingMode, options: Options) -> Pager {
        Pager { query, matcher: None, format, mode, options, candidates: Candidates::default() }
    }

    /// Returns the query for the keys that remain.
    pub fn query(&self) -> &KeyQuery {
        &self.query
    }

    /// Returns the format of the items.
    pub fn format(&self) -> &ItemFormat {
        &self.format
    }

    /// Returns up to `limit` more items and folders.
    ///
    /// The page ends early when it is due, on a failure, or when its values reach 8 MiB, so it may be empty without being
    /// the last. Returns an error only if the listing made no progress; the call can then be retried.
    pub async fn next_page(&mut self, io: &impl ListingIo, limit: usize) -> Result<ListPage, ListingError> {
        if self.matcher.is_none() && self.query.examines_values() {
            let filter = self.query.filter.clone().unwrap_or_default();
            self.matcher = Some(Arc::new(io.compute(|_| Matcher::new(filter)).await??));
        }
        let mut draft = Draft::new(KeyQuery { limit, ..self.query.clone() });
        // After some progress the page is returned, and the next call repeats the request that has failed.
        if let Err(error) = self.fill(io, &mut draft).await
            && !draft.has_progress()
        {
            return Err(error);
        }
        draft.trim();
        self.validate_expiry(io, &mut draft).await?;
        let page = draft.finish();
        if let Some(next) = &page.next {
            self.query.resume_at(next.clone());
        }
        Ok(page)
    }

    /// Counts up to `limit` more items and folders, page by page. Returns their number and the last [`ListPage::next`].
    /// Like a page, a count ends early when it is due or on a failure.
    pub async fn count(&mut self, io: &impl ListingIo, limit: usize) -> Result<(usize, Option<Bytes>), ListingError> {
        let mut count = 0;
        let mut next = None;
        loop {
            let page = match self.next_page(io, MAX_PAGE_KEYS.min(limit - count)).await {
                Ok(page) => page,
                Err(_) if next.is_some() => return Ok((count, next)),
                Err(error) => return Err(error),
            };
            count += page.items.len() + page.folders.len();
            next = page.next;
            if next.is_none() || count >= limit || io.is_page_due() {
                return Ok((count, next));
            }
        }
    }

    async fn fill(&mut self, io: &impl ListingIo, draft: &mut Draft) -> Result<(), ListingError> {
        let mut examined = 0;
        loop {
            // The requests grow with the number of absent keys, so that a small page passes many of them in few rounds.
            let absent = examined - draft.items().count();
            let query = draft.next_query(draft.missing().max(absent).min(MAX_PAGE_KEYS));
            let page = self.list(io, &query).await?;
            let agreed = page.entry_hashes.iter().copied().collect();
            let mut candidates = page.candidates();
            for keys in page.keys.chunks(READ_CONCURRENCY) {
                let chunk: Vec<Candidate> = candidates.by_ref().take(keys.len()).collect();
                let mut found = self.read_items(io, keys, &agreed).await?.into_iter().peekable();
                for candidate in &chunk {
                    if let Some((term, item)) = found.next_if(|(_, item)| item.key == candidate.key) {
                        draft.add(&term, item);
                    } else if let Some(folder) = query.folder_of(&candidate.key) {
                        draft.pass_candidate(candidate);
                        self.search_folder(io, draft, folder).await?;
                        if !draft.has_passed(folder) {
                            return Ok(());
                        }
                    }
                }
                if let Some(last) = chunk.last() {
                    draft.pass_candidate(last);
                }
                if draft.is_too_large() {
                    return Ok(());
                }
            }
            examined += page.keys.len();
            draft.pass_page(&query, &page.reach);
            if draft.missing() == 0 || io.is_page_due() {
                return Ok(());
            }
        }
    }

    /// Examines the other keys of a folder whose first candidate is absent, until one has a value or the page is due
    /// (witness rule).
    async fn search_folder(
        &mut self,
        io: &impl ListingIo,
        draft: &mut Draft,
        folder: &[u8],
    ) -> Result<(), ListingError> {
        let mut limit = READ_CONCURRENCY;
        while !draft.has_passed(folder) && !io.is_page_due() {
            let query = draft.folder_query(folder, limit);
            let page = self.list(io, &query).await?;
            let agreed = page.entry_hashes.iter().copied().collect();
            for keys in page.keys.chunks(READ_CONCURRENCY) {
                if let Some((term, witness)) = self.read_items(io, keys, &agreed).await?.into_iter().next() {
                    draft.add(&term, witness);
                    return Ok(());
                }
            }
            draft.pass_page(&query, &page.reach);
            limit = MAX_PAGE_KEYS.min(2 * limit);
        }
        Ok(())
    }

    async fn list(&mut self, io: &impl ListingIo, query: &KeyQuery) -> Result<KeyPage, ListingError> {
        let command = ListCommand { query: query.clone(), options: self.options };
        self.candidates.next(io, &self.mode, &self.query, command).await
    }

    /// Reads `keys`, and returns the items of those that have a matching value in the same order, each with its term.
    async fn read_items(
        &self,
        io: &impl ListingIo,
        keys: &[Key],
        agreed: &BTreeSet<u64>,
    ) -> Result<Vec<(Bytes, ListItem)>, ListingError> {
        let views = read_views(io, keys, agreed, self.candidates.own_writes(), self.options).await?;
        let confirmed = self.confirm(io, views).await?.into_iter();
        Ok(confirmed.filter_map(|(term, key, view)| Some((term, ListItem::new(key, view, &self.format)?))).collect())
    }

    /// Keeps the keys that satisfy the filter, and adds their terms. A stale replica may have listed a key for a value that
    /// was overwritten since (filter rule, position rule).
    async fn confirm(
        &self,
        io: &impl ListingIo,
        views: Vec<(Key, KeyView)>,
    ) -> Result<Vec<(Bytes, Key, KeyView)>, ListingError> {
        let Some(matcher) = self.matcher.clone() else {
            return Ok(views.into_iter().map(|(key, view)| (Bytes::new(), key, view)).collect());
        };
        let field = self.query.order.as_ref().map(|order| order.field.clone());
        io.compute(move |is_due| {
            let confirm = |(key, view)| Some((matching_term(&view, &matcher, field.as_ref(), is_due)?, key, view));
            views.into_iter().filter_map(confirm).collect()
        })
        .await
    }

    /// Adds the item that expires first to the read set of the listing's transaction, if it has one (listed-expiry
    /// rule). Removes items that have just expired.
    async fn validate_expiry(&self, io: &impl ListingIo, draft: &mut Draft) -> Result<(), ListingError> {
        while let Some(key) = first_to_expire(draft) {
            let read = InteractiveOperation::Key(key.clone(), Operation::Get);
            let Some(command) = self.mode.command(read, self.options.timeout_ms) else { break };
            if !state_of(io.execute_strong(command).await)?.versions.is_empty() {
                break;
            }
            draft.remove(&key);
        }
        Ok(())
    }
}

/// Returns the key of the committed strong value that expires first.
fn first_to_expire(draft: &Draft) -> Option<Key> {
    let expiring = draft.items().filter(|item| item.revision.is_some() && item.expires_at.is_some());
    expiring.min_by_key(|item| item.expires_at).map(|item| item.key.clone())
}

/// Returns the term of the newest value that a read of the key shows, that satisfies the filter and that has `field`.
/// Without a field, the term is empty.
fn matching_term(
    view: &KeyView,
    matcher: &Matcher,
    field: Option<&Pointer>,
    is_due: &dyn Fn() -> bool,
) -> Option<Bytes> {
    let shown = if view.newest_wins { 1 } else { view.values.len() };
    let values = view.values.iter().take(shown).filter_map(|sibling| sibling.content.inline_value());
    let mut matching = values.filter(|value| matcher.matches(value, is_due) == Some(true));
    match field {
        Some(field) => matching.find_map(|value| order_term(field, value)),
        None => matching.next().map(|_| Bytes::new()),
    }
}
