//! Builds the pages of a listing.

use super::candidates::{Candidates, ListingMode, is_within};
use super::draft::{Draft, ListPage};
use super::item::{ListDetail, ListItem};
use super::page_context::{ListingError, PageContext};
use super::snapshot::{ATTEMPTS, Attempt};
use super::states::{Copies, read_views, state_of};
use crate::client::{NodeClient, READ_CONCURRENCY};
use crate::replication::{Failure, InteractiveOperation, KeyView, ListCommand, MAX_PAGE_KEYS, Operation, Options};
use bytes::Bytes;
use dunlin_model::base::{Key, Span};
use dunlin_model::filter::{Matcher, Pointer, order_term};
use dunlin_store::{CopyDetail, CopyRequest, KeyPage, KeyQuery};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A recheck requests at least this many keys, so that one snapshot of each replica usually covers the page.
const MIN_RECHECK_KEYS: usize = 256;

/// Builds the pages of one listing. A page is a snapshot if all keys of the range are strong and share a partition key.
#[derive(Debug)]
pub struct Pager {
    /// The part of the listing that remains.
    query: KeyQuery,
    /// The compiled filter, if the listing examines values. Set by the first page.
    matcher: Option<Arc<Matcher>>,
    detail: ListDetail,
    mode: ListingMode,
    options: Options,
    candidates: Candidates,
}

/// What a page returns.
#[derive(Debug, Clone, Copy)]
enum Output {
    Items,
    Count,
}

impl Pager {
    /// Starts a listing. The limit and the tenant of `query` are ignored. The timeout in `options` applies to each request
    /// to the node.
    pub fn new(query: KeyQuery, detail: ListDetail, mode: ListingMode, options: Options) -> Pager {
        Pager { query, matcher: None, detail, mode, options, candidates: Candidates::default() }
    }

    /// Returns the query for the keys that remain.
    pub fn query(&self) -> &KeyQuery {
        &self.query
    }

    /// Returns the parts that the items include.
    pub fn detail(&self) -> ListDetail {
        self.detail
    }

    /// Returns up to `limit` more items and folders.
    ///
    /// The page ends early when it is due, on a failure, or when its values reach 8 MiB, so it may be empty without being
    /// the last. Returns an error only if the listing made no progress; the call can then be retried.
    pub async fn next_page(
        &mut self,
        io: &PageContext<'_, impl NodeClient>,
        limit: usize,
    ) -> Result<ListPage, ListingError> {
        Ok(self.read(io, limit, Output::Items).await?.1)
    }

    /// Counts up to `limit` more items and folders, page by page. Returns their number, and the last page with the
    /// skipped keys of all.
    /// Like a page, a count ends early when it is due or on a failure.
    pub async fn count(
        &mut self,
        io: &PageContext<'_, impl NodeClient>,
        limit: usize,
    ) -> Result<(usize, ListPage), ListingError> {
        self.read(io, limit, Output::Count).await
    }

    /// Like [`Self::read_pages`], but repeats it until it has read a snapshot, if the range has snapshots.
    async fn read(
        &mut self,
        io: &PageContext<'_, impl NodeClient>,
        limit: usize,
        output: Output,
    ) -> Result<(usize, ListPage), ListingError> {
        if self.matcher.is_none() && self.query.examines_values() {
            let filter = self.query.filter.clone().unwrap_or_default();
            self.matcher = Some(Arc::new(io.compute(|_| Matcher::new(filter)).await??));
        }
        // The prefix lock of a transaction already excludes other writers.
        let is_snapshot = !matches!(self.mode, ListingMode::Transaction { .. })
            && io.node.view().layouts.partition_of_prefix(&self.query.shared_prefix()).is_some()
            && is_within(&self.query, &io.node.view().layouts.newest().strong.prefixes);
        if !is_snapshot {
            return self.read_pages(io, limit, output).await;
        }
        let start = self.query.clone();
        for attempt in ATTEMPTS {
            let error = match self.read_snapshot(io, limit, output, attempt).await {
                Ok(result) => return Ok(result),
                Err(error) => error,
            };
            self.query = start.clone();
            if error != ListingError::Failed(Failure::Overloaded) {
                return Err(error);
            }
        }
        Err(ListingError::Failed(Failure::Overloaded))
    }

    async fn read_snapshot(
        &mut self,
        io: &PageContext<'_, impl NodeClient>,
        limit: usize,
        output: Output,
        attempt: Attempt,
    ) -> Result<(usize, ListPage), ListingError> {
        self.candidates.begin_snapshot(io, &self.query, attempt, self.options).await?;
        let read = self.read_pages(io, limit, output).await;
        let ended = self.candidates.end_snapshot(io).await;
        let result = read?;
        ended?;
        Ok(result)
    }

    /// Reads one page, or several for a count. Returns the number of their items and folders, and the last page.
    async fn read_pages(
        &mut self,
        io: &PageContext<'_, impl NodeClient>,
        limit: usize,
        output: Output,
    ) -> Result<(usize, ListPage), ListingError> {
        let page_limit = match output {
            Output::Items => limit,
            Output::Count => MAX_PAGE_KEYS,
        };
        let mut count = 0;
        let mut last = ListPage::default();
        loop {
            last = match self.build_page(io, page_limit.min(limit - count)).await {
                Ok(page) => ListPage { skipped: last.skipped + page.skipped, ..page },
                Err(_) if last.next.is_some() => return Ok((count, last)),
                Err(error) => return Err(error),
            };
            count += last.items.len() + last.folders.len();
            if matches!(output, Output::Items) || last.next.is_none() || count >= limit || io.budget.is_due() {
                return Ok((count, last));
            }
        }
    }

    async fn build_page(
        &mut self,
        io: &PageContext<'_, impl NodeClient>,
        limit: usize,
    ) -> Result<ListPage, ListingError> {
        let mut draft = Draft::new(KeyQuery { limit, ..self.query.clone() });
        // After some progress the page is returned, and the next call repeats the request that has failed.
        if let Err(error) = self.fill(io, &mut draft).await
            && !draft.has_progress()
        {
            return Err(error);
        }
        draft.trim();
        self.validate_expiry(io, &mut draft).await?;
        if let Some(snapshot) = self.candidates.snapshot_mut() {
            snapshot.remove_expired(io, &mut draft).await?;
        }
        let skipped = self.count_skipped(io, &draft.take_skipped()).await;
        let page = ListPage { skipped, ..draft.finish() };
        if let Some(next) = &page.next {
            self.query.resume_at(next.clone());
        }
        Ok(page)
    }

    async fn fill(&mut self, io: &PageContext<'_, impl NodeClient>, draft: &mut Draft) -> Result<(), ListingError> {
        let mut examined = 0;
        let mut needs_recheck = false;
        let mut read = BTreeSet::new();
        loop {
            // The requests grow with the number of absent keys, so that a small page passes many of them in few rounds.
            let absent = examined - draft.items().count();
            let query = draft.next_query(draft.missing().max(absent).min(MAX_PAGE_KEYS));
            let mut page = self.list(io, draft, &query).await?;
            let mut copies = Copies::take_from(&mut page);
            let mut index = 0;
            while let Some(keys) =
                page.keys.get(index..).and_then(|rest| rest.chunks(draft.read_window(self.detail)).next())
            {
                let mut found = self.read_items(io, draft, keys, &mut copies).await?.into_iter().peekable();
                for key in keys {
                    if let Some((term, item)) = found.next_if(|(_, item)| item.key == *key) {
                        draft.add(&term, item);
                    } else if let Some(folder) = query.folder_of(key) {
                        draft.pass_candidate(&page, index);
                        self.search_folder(io, draft, folder).await?;
                        if !draft.has_passed(folder) {
                            return Ok(());
                        }
                    }
                    index += 1;
                    if draft.is_too_large() {
                        break;
                    }
                }
                draft.pass_candidate(&page, index - 1);
                if draft.is_too_large() {
                    return Ok(());
                }
            }
            examined += page.keys.len();
            draft.pass_page(&query, &page.reach);
            let is_finished = draft.missing() == 0 || io.budget.is_due();
            needs_recheck |= !is_finished && self.query.order.is_some() && !self.candidates.is_snapshot();
            if needs_recheck {
                read.extend(page.keys);
            }
            if is_finished {
                return if needs_recheck { self.recheck(io, draft, read).await } else { Ok(()) };
            }
        }
    }

    /// Lists the examined positions again, and adds the keys that are not in `read`. Between two requests for candidates,
    /// a key can move from the range of the second into that of the first (recheck rule).
    async fn recheck(
        &mut self,
        io: &PageContext<'_, impl NodeClient>,
        draft: &mut Draft,
        mut read: BTreeSet<Key>,
    ) -> Result<(), ListingError> {
        let mut query =
            KeyQuery { limit: (2 * read.len()).clamp(MIN_RECHECK_KEYS, MAX_PAGE_KEYS), ..self.query.clone() };
        while !io.budget.is_due() {
            let command = ListCommand { query: query.clone(), options: self.options };
            let mut page = self.candidates.next(io, &self.mode, &self.query, command).await?;
            let mut moved = Vec::new();
            for candidate in page.take_candidates() {
                if draft.has_examined(&candidate.position()) && read.insert(candidate.key.clone()) {
                    moved.push(candidate.key);
                }
            }
            for keys in moved.chunks(READ_CONCURRENCY) {
                for (term, item) in self.read_items(io, draft, keys, &mut Copies::default()).await? {
                    draft.add(&term, item);
                }
                if draft.is_too_large() {
                    return Ok(());
                }
            }
            match page.reach.through() {
                Some(last) if draft.has_examined(last) => query.resume_at(Span::only(last).exit(query.direction)),
                _ => break,
            }
        }
        Ok(())
    }

    /// Returns the number of `keys` from the first that a read confirms as opaque. A replica may have reported a value that
    /// is overwritten or expired, but reading them all would cost more than the page.
    async fn count_skipped(&self, io: &PageContext<'_, impl NodeClient>, mut keys: &[Key]) -> usize {
        while let Some((first, rest)) = keys.split_at_checked(1)
            && !io.budget.is_due()
        {
            match read_views(io, first, &mut Copies::default(), self.candidates.known(), self.options).await {
                Ok(views) if !views.iter().any(|(_, view)| view.shows_opaque_value()) => keys = rest,
                // A value that cannot be read has not been examined either.
                _ => break,
            }
        }
        keys.len()
    }

    /// Examines the other keys of a folder whose first candidate is absent, until one has a value or the page is due
    /// (witness rule).
    async fn search_folder(
        &mut self,
        io: &PageContext<'_, impl NodeClient>,
        draft: &mut Draft,
        folder: &[u8],
    ) -> Result<(), ListingError> {
        let mut limit = READ_CONCURRENCY;
        while !draft.has_passed(folder) && !io.budget.is_due() {
            let query = draft.folder_query(folder, limit);
            let mut page = self.list(io, draft, &query).await?;
            let mut copies = Copies::take_from(&mut page);
            for keys in page.keys.chunks(READ_CONCURRENCY) {
                if let Some((term, witness)) = self.read_items(io, draft, keys, &mut copies).await?.into_iter().next() {
                    draft.add(&term, witness);
                    return Ok(());
                }
            }
            draft.pass_page(&query, &page.reach);
            limit = MAX_PAGE_KEYS.min(2 * limit);
        }
        Ok(())
    }

    async fn list(
        &mut self,
        io: &PageContext<'_, impl NodeClient>,
        draft: &mut Draft,
        query: &KeyQuery,
    ) -> Result<KeyPage, ListingError> {
        let needs_values = query.examines_values() || self.detail == ListDetail::Values;
        let detail = if needs_values { CopyDetail::Values } else { CopyDetail::Summary };
        let copies = Some(CopyRequest { detail, limit: query.limit, partition: None });
        let command = ListCommand { query: KeyQuery { copies, ..query.clone() }, options: self.options };
        let mut page = self.candidates.next(io, &self.mode, &self.query, command).await?;
        draft.skip(page.skipped.drain(..));
        Ok(page)
    }

    /// Reads `keys`, and returns the items of those that have a matching value in the same order, each with its term.
    async fn read_items(
        &self,
        io: &PageContext<'_, impl NodeClient>,
        draft: &mut Draft,
        keys: &[Key],
        copies: &mut Copies,
    ) -> Result<Vec<(Bytes, ListItem)>, ListingError> {
        let views = read_views(io, keys, copies, self.candidates.known(), self.options).await?;
        if self.query.skips_opaque_values() {
            draft.skip(views.iter().filter(|(_, view)| view.shows_opaque_value()).map(|(key, _)| key.clone()));
        }
        let mut items = Vec::with_capacity(views.len());
        let layout = Arc::clone(io.node.view().layouts.newest());
        let mut add = |term, key, view| {
            if let Some(item) = ListItem::new(key, view, self.detail, &io.secret, &layout.strong.prefixes) {
                items.push((term, item));
            }
        };
        if let Some(matcher) = self.matcher.clone() {
            for (term, key, view) in self.confirm(io, matcher, views).await? {
                add(term, key, view);
            }
        } else {
            for (key, view) in views {
                add(Bytes::new(), key, view);
            }
        }
        Ok(items)
    }

    /// Keeps the keys that satisfy the filter, and adds their terms. A stale replica may have listed a key for a value that
    /// was overwritten since (filter rule, position rule).
    async fn confirm(
        &self,
        io: &PageContext<'_, impl NodeClient>,
        matcher: Arc<Matcher>,
        views: Vec<(Key, KeyView)>,
    ) -> Result<Vec<(Bytes, Key, KeyView)>, ListingError> {
        let field = self.query.order.as_ref().map(|order| order.field.clone());
        io.compute(move |is_due| {
            let confirm = |(key, view)| Some((matching_term(&view, &matcher, field.as_ref(), is_due)?, key, view));
            views.into_iter().filter_map(confirm).collect()
        })
        .await
    }

    /// Adds the item that expires first to the read set of the listing's transaction, if it has one (listed-expiry
    /// rule). Removes items that have just expired.
    async fn validate_expiry(
        &self,
        io: &PageContext<'_, impl NodeClient>,
        draft: &mut Draft,
    ) -> Result<(), ListingError> {
        while let Some(key) = first_to_expire(draft) {
            let read = InteractiveOperation::Key(key.clone(), Operation::Get);
            let Some(command) = self.mode.command(read, self.options.timeout_ms) else { break };
            if !state_of(io.node.execute_strong(command).await)?.versions.is_empty() {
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
    let values = view.shown().filter_map(|sibling| sibling.content.inline_value());
    let mut matching = values.filter(|value| matcher.matches(value, is_due) == Some(true));
    match field {
        Some(field) => matching.find_map(|value| order_term(field, value)),
        None => matching.next().map(|_| Bytes::new()),
    }
}
