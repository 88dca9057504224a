//! Collects the keys that may have a value: the stored keys, the strong keys that the replicas may not have stored yet,
//! and the writes of the listing's transaction (candidate rule).

use super::counters::{CATCH_UP_DELAYS, KnownWrites, divergent_keys, examined_counters};
use super::page_context::{ListingError, PageContext, unstored_keys};
use super::snapshot::{Attempt, Snapshot};
use super::states::{Copies, read_views, stored_keys};
use crate::client::{NodeClient, READ_CONCURRENCY};
use crate::replication::{
    Failure, InteractiveOperation, InteractiveRequest, KeyView, ListCommand, Options, Outcome, Quorum, Sloppiness,
    StrongCommand, StrongOperation, StrongOutcome, TransactionId,
};
use bytes::Bytes;
use dunlin_model::base::{Key, KeyPrefix, Span};
use dunlin_model::filter::order_term;
use dunlin_store::{Candidate, KeyPage, KeyQuery};
use std::collections::{BTreeMap, BTreeSet};

/// Which strong keys a listing must include.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ListingMode {
    /// Those that the responding replicas have stored. Recent writes may be missing.
    BestEffort,
    /// All that were committed before the listing started.
    Committed,
    /// All that an exclusive transaction sees, including its own writes.
    Transaction {
        /// The transaction.
        id: TransactionId,
        /// The user that began it.
        user: String,
    },
}

impl ListingMode {
    /// Returns the mode outside a transaction. `r` is the quorum that the client itself has requested, not a default.
    pub fn of_quorum(r: Option<Quorum>) -> ListingMode {
        if r == Some(Quorum::Count(1)) { ListingMode::BestEffort } else { ListingMode::Committed }
    }

    /// Addresses an operation to the transaction, if there is one.
    pub(super) fn command(&self, operation: InteractiveOperation, timeout_ms: u64) -> Option<StrongCommand> {
        let ListingMode::Transaction { id, user } = self else { return None };
        let request = InteractiveRequest { id: *id, user: Some(user.clone()), operation };
        Some(StrongCommand::new(StrongOperation::Continue(request), timeout_ms))
    }
}

/// The candidates that a listing fetches only once.
#[derive(Debug, Default)]
pub(super) struct Candidates {
    unstored: Unstored,
    /// The result of reading each key that the transaction has written, or that the hold of the snapshot describes.
    known: BTreeMap<Key, Outcome>,
    /// The keys whose stored state may be outdated.
    outdated: BTreeSet<Key>,
    /// Whether the replicas are known to have the latest write of all other strong keys.
    is_covered: bool,
    /// The outdated keys that have no position, because their values are opaque.
    opaque: Vec<Key>,
    snapshot: Option<Snapshot>,
    /// Set by the first page of a query of counters.
    known_writes: Option<KnownWrites>,
    /// The counters of which no replica may have the whole sum. Set if the replicas have not caught up with each other.
    divergent: Option<Vec<Candidate>>,
}

#[derive(Debug, Default)]
enum Unstored {
    /// No page has reached a strong prefix.
    #[default]
    NotFetched,
    NotNeeded,
    Keys(Vec<Candidate>),
}

impl Candidates {
    pub(super) fn known(&self) -> &BTreeMap<Key, Outcome> {
        &self.known
    }

    pub(super) fn is_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    pub(super) fn snapshot_mut(&mut self) -> Option<&mut Snapshot> {
        self.snapshot.as_mut()
    }

    /// Starts over with one attempt to read a snapshot of `range`. [`Self::end_snapshot`] must follow.
    pub(super) async fn begin_snapshot(
        &mut self,
        io: &PageContext<'_, impl NodeClient>,
        range: &KeyQuery,
        attempt: Attempt,
        options: Options,
    ) -> Result<(), ListingError> {
        let strong = strong_prefixes_in(io, range);
        let timeout_ms = io.await_switch(&strong, options.timeout_ms).await?;
        let (snapshot, hold) = Snapshot::begin(io, range.shared_prefix(), attempt, timeout_ms).await?;
        *self = Candidates { snapshot: Some(snapshot), is_covered: true, ..Candidates::default() };
        if let Some(hold) = hold {
            self.known.extend(hold.states);
            self.outdated = self.known.keys().cloned().chain(hold.unstored).collect();
        }
        self.unstored = Unstored::Keys(self.locate(io, range, options).await?);
        Ok(())
    }

    /// Fails unless all reads since [`Self::begin_snapshot`] saw the same state.
    pub(super) async fn end_snapshot(&mut self, io: &PageContext<'_, impl NodeClient>) -> Result<(), ListingError> {
        std::mem::take(self).snapshot.ok_or(ListingError::UnexpectedOutcome)?.end(io).await
    }

    /// Executes `command`, which requests stored keys within the listing's remaining `range`, and adds the other candidates.
    /// The page has only copies that equal the result of a read.
    pub(super) async fn next(
        &mut self,
        io: &PageContext<'_, impl NodeClient>,
        mode: &ListingMode,
        range: &KeyQuery,
        command: ListCommand,
    ) -> Result<KeyPage, ListingError> {
        let mut page = if examined_counters(io, range).is_empty() {
            self.collect(io, mode, range, command).await?
        } else {
            self.collect_with_counters(io, mode, range, command).await?
        };
        page.copies.retain(|copy| !self.outdated.contains(&copy.key));
        page.skipped.extend(self.opaque.iter().cloned());
        if !self.is_covered {
            remove_strong_copies(io, range, &mut page);
        }
        Ok(page)
    }

    /// Like [`Self::collect`], but also finds the counters that match only with the increments of several replicas
    /// (whole-sum rule).
    async fn collect_with_counters(
        &mut self,
        io: &PageContext<'_, impl NodeClient>,
        mode: &ListingMode,
        range: &KeyQuery,
        mut command: ListCommand,
    ) -> Result<KeyPage, ListingError> {
        command.query.reports_clocks = self.divergent.is_none();
        let mut page = self.collect(io, mode, range, command.clone()).await?;
        let mut delays = CATCH_UP_DELAYS.into_iter();
        while self.divergent.is_none() {
            if self.known_writes.get_or_insert_with(|| KnownWrites::of(&page)).are_on_one_replica(&page) {
                return Ok(page);
            }
            match delays.next() {
                Some(delay) => io.node.sleep(delay).await,
                None => {
                    let keys = divergent_keys(io, range, command.options).await?;
                    self.divergent = Some(self.positions_of(io, range, keys, command.options).await?);
                }
            }
            page = self.collect(io, mode, range, command.clone()).await?;
        }
        let candidates = page.take_candidates().chain(self.divergent.iter().flatten().cloned()).collect();
        let KeyPage { keys, terms, reach, .. } = KeyPage::select(&command.query, candidates, page.reach);
        Ok(KeyPage { keys, terms, reach, ..page })
    }

    async fn collect(
        &mut self,
        io: &PageContext<'_, impl NodeClient>,
        mode: &ListingMode,
        range: &KeyQuery,
        mut command: ListCommand,
    ) -> Result<KeyPage, ListingError> {
        if matches!(self.unstored, Unstored::NotFetched) {
            let strong = strong_prefixes_in(io, range);
            // Fetching the unstored keys visits every partition, so avoid it while pages end before the strong keys.
            let starts_before = !strong.is_empty() && strong.iter().all(|prefix| starts_before(range, prefix));
            if starts_before && *mode == ListingMode::Committed {
                let page = stored_keys(io.node, command.clone()).await?;
                if strong.iter().all(|prefix| ends_before(range, &page, prefix)) {
                    return Ok(page);
                }
            }
            self.unstored = self.fetch(io, mode, range, &strong, command.options).await?;
        }
        let Unstored::Keys(unstored) = &self.unstored else { return stored_keys(io.node, command).await };
        // A majority need not include a replica of an eventual write with a local quorum.
        let mut local = None;
        if command.options.r == Quorum::LocalMajority
            && !is_within(range, &io.node.view().layouts.newest().strong.prefixes)
        {
            let mut page = stored_keys(io.node, command.clone()).await?;
            remove_strong_copies(io, range, &mut page);
            command.query.copies = None;
            local = Some(page);
        }
        // A write that has left its register is only known to be on a majority (pending-write rule).
        command.options.r = command.options.r.at_least_majority(io.node.view().layout().copies());
        command.options.sloppiness = Sloppiness::Strict;
        let query = command.query.clone();
        let mut page = match &mut self.snapshot {
            Some(snapshot) => snapshot.list(io, command).await?,
            None => stored_keys(io.node, command).await?,
        };
        if unstored.is_empty() && local.is_none() {
            return Ok(page);
        }
        let mut candidates: Vec<Candidate> = page.take_candidates().chain(unstored.iter().cloned()).collect();
        if let Some(mut local) = local {
            candidates.extend(local.take_candidates());
            local.skipped.append(&mut page.skipped);
            page = KeyPage { reach: page.reach.earlier(local.reach, query.direction), ..local };
        }
        let KeyPage { keys, terms, reach, .. } = KeyPage::select(&query, candidates, page.reach);
        Ok(KeyPage { keys, terms, reach, ..page })
    }

    async fn fetch(
        &mut self,
        io: &PageContext<'_, impl NodeClient>,
        mode: &ListingMode,
        range: &KeyQuery,
        strong: &[KeyPrefix],
        options: Options,
    ) -> Result<Unstored, ListingError> {
        let timeout_ms = options.timeout_ms;
        if let Some(command) = mode.command(InteractiveOperation::ListWrites(range.prefix.clone()), timeout_ms) {
            match io.node.execute_strong(command).await {
                Outcome::Strong(StrongOutcome::Writes(writes)) => self.known = writes.into_iter().collect(),
                other => return Err(ListingError::of(other)),
            }
        }
        if strong.is_empty() || *mode == ListingMode::BestEffort {
            return Ok(Unstored::NotNeeded);
        }
        let timeout_ms = io.await_switch(strong, timeout_ms).await?;
        self.outdated = self.unstored_keys(io, range, timeout_ms).await?.into_iter().collect();
        self.outdated.extend(self.known.keys().cloned());
        Ok(Unstored::Keys(self.locate(io, range, options).await?))
    }

    async fn unstored_keys(
        &mut self,
        io: &PageContext<'_, impl NodeClient>,
        range: &KeyQuery,
        timeout_ms: u64,
    ) -> Result<Vec<Key>, ListingError> {
        let shared = range.shared_prefix();
        self.is_covered = false;
        if io.node.view().layouts.partition_of_prefix(&shared).is_some() {
            return unstored_keys(io.node, StrongOperation::ListUnstored { prefix: shared }, timeout_ms).await;
        }
        match unstored_keys(io.node, StrongOperation::SummarizeUnstored { prefix: range.prefix.clone() }, timeout_ms)
            .await
        {
            Err(ListingError::Failed(Failure::NotReady)) => {
                unstored_keys(io.node, StrongOperation::ListUnstored { prefix: range.prefix.clone() }, timeout_ms).await
            }
            result => {
                self.is_covered = result.is_ok();
                result
            }
        }
    }

    /// Returns the positions of the outdated keys.
    async fn locate(
        &mut self,
        io: &PageContext<'_, impl NodeClient>,
        range: &KeyQuery,
        options: Options,
    ) -> Result<Vec<Candidate>, ListingError> {
        let keys: Vec<Key> =
            self.outdated.iter().filter(|key| !io.node.view().layouts.newest().is_misplaced(key)).cloned().collect();
        self.positions_of(io, range, keys, options).await
    }

    /// In the order of a field the positions depend on the values, so the keys are read.
    async fn positions_of(
        &mut self,
        io: &PageContext<'_, impl NodeClient>,
        range: &KeyQuery,
        keys: Vec<Key>,
        options: Options,
    ) -> Result<Vec<Candidate>, ListingError> {
        let Some(order) = &range.order else {
            return Ok(keys.into_iter().map(|key| Candidate { term: Bytes::new(), key }).collect());
        };
        let mut candidates = Vec::new();
        for keys in keys.chunks(READ_CONCURRENCY) {
            let views = read_views(io, keys, &mut Copies::default(), &self.known, options).await?;
            self.opaque.extend(views.iter().filter(|(_, view)| view.shows_opaque_value()).map(|(key, _)| key.clone()));
            let field = order.field.clone();
            let locate = move |(key, view): (Key, KeyView)| {
                Some(Candidate { term: order_term(&field, view.values.first()?.content.inline_value()?)?, key })
            };
            candidates.extend(io.compute(|_| views.into_iter().filter_map(locate).collect::<Vec<_>>()).await?);
        }
        Ok(candidates)
    }
}

fn remove_strong_copies(io: &PageContext<'_, impl NodeClient>, range: &KeyQuery, page: &mut KeyPage) {
    for prefix in strong_prefixes_in(io, range) {
        page.copies.retain(|copy| !copy.key.as_bytes().starts_with(prefix.as_bytes()));
    }
}

fn strong_prefixes_in(io: &PageContext<'_, impl NodeClient>, range: &KeyQuery) -> Vec<KeyPrefix> {
    io.node.view().layouts.newest().strong.prefixes.iter().filter(|prefix| overlaps(range, prefix)).cloned().collect()
}

/// Returns whether keys with `prefix` may be in `range`.
fn overlaps(range: &KeyQuery, prefix: &KeyPrefix) -> bool {
    !range.keys().intersection(Span::of_prefix(prefix.as_bytes())).is_empty()
}

/// Returns whether all keys of `range` have one of `prefixes`.
pub(super) fn is_within(range: &KeyQuery, prefixes: &[KeyPrefix]) -> bool {
    let shared = range.shared_prefix();
    prefixes.iter().any(|prefix| shared.starts_with(prefix.as_bytes()))
}

/// Returns whether `range` starts before all keys with `prefix`. In the order of a field, they can be anywhere.
fn starts_before(range: &KeyQuery, prefix: &KeyPrefix) -> bool {
    let direction = range.direction;
    let entry = Span::of_prefix(prefix.as_bytes()).entry(direction);
    range.order.is_none() && direction.compare(&range.keys().entry(direction), &entry).is_lt()
}

/// Returns whether a page of `range`, which must be in key order, ends before all keys with `prefix`.
fn ends_before(range: &KeyQuery, page: &KeyPage, prefix: &KeyPrefix) -> bool {
    let entry = Span::of_prefix(prefix.as_bytes()).entry(range.direction);
    page.reach.through().is_some_and(|last| range.direction.has_passed(&entry, last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_prefixes_in_the_remaining_range_overlap() {
        let overlaps = |prefix: &'static str, from: &'static str| {
            overlaps(
                &KeyQuery { prefix: prefix.into(), from: from.into(), ..KeyQuery::default() },
                &KeyPrefix::new("st/"),
            )
        };
        for (prefix, from) in
            [("", ""), ("", "a"), ("", "st/z"), ("s", ""), ("st/", ""), ("st/a", ""), ("st/a", "st/ab")]
        {
            assert!(overlaps(prefix, from), "{prefix:?} from {from:?}");
        }
        for (prefix, from) in [("", "st0"), ("a", ""), ("s", "su"), ("t", ""), ("sta", "")] {
            assert!(!overlaps(prefix, from), "{prefix:?} from {from:?}");
        }
    }
}
