//! Makes a query find the counters whose increments are spread over several replicas (whole-sum rule).

use super::page_context::{ListingError, PageContext};
use super::states::stored_keys;
use crate::client::NodeClient;
use crate::replication::{Failure, ListCommand, MAX_PAGE_KEYS, Options};
use dunlin_model::base::{Key, Span};
use dunlin_model::causal::DotSet;
use dunlin_model::ring::PartitionId;
use dunlin_store::{CopyDetail, CopyRequest, KeyPage, KeyQuery};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The waits before a request is repeated. Without a fault, the missing increments are already on their way.
pub(super) const CATCH_UP_DELAYS: [Duration; 4] =
    [Duration::from_millis(5), Duration::from_millis(20), Duration::from_millis(75), Duration::from_millis(200)];

/// Maximum number of counters that a listing reads because their replicas differ.
const MAX_DIVERGENT_KEYS: usize = 100_000;

/// The writes that the replicas had together when a listing began.
#[derive(Debug)]
pub(super) struct KnownWrites(BTreeMap<PartitionId, DotSet>);

impl KnownWrites {
    pub(super) fn of(page: &KeyPage) -> KnownWrites {
        let mut writes = BTreeMap::<PartitionId, DotSet>::new();
        for (partition, clock) in &page.clocks {
            writes.entry(*partition).or_default().union(clock);
        }
        KnownWrites(writes)
    }

    /// Returns whether one of the replicas of each partition of `page` had all these writes when it built its part.
    pub(super) fn are_on_one_replica(&self, page: &KeyPage) -> bool {
        let mut missing = BTreeSet::from_iter(page.clocks.iter().map(|(partition, _)| partition));
        for (partition, clock) in &page.clocks {
            if self.0.get(partition).is_none_or(|dots| dots.is_subset(clock)) {
                missing.remove(partition);
            }
        }
        missing.is_empty()
    }
}

/// Returns the parts of `range` that have counters, if the listing depends on their sums.
pub(super) fn examined_counters(io: &PageContext<'_, impl NodeClient>, range: &KeyQuery) -> Vec<Span> {
    if !range.examines_values() {
        return Vec::new();
    }
    let view = io.node.view();
    let spans = view
        .layouts
        .newest()
        .counters
        .prefixes()
        .iter()
        .map(|prefix| range.keys().intersection(Span::of_prefix(prefix.as_bytes())));
    spans.filter(|span| !span.is_empty()).collect()
}

/// Lists all counters in `range`, and returns those on which the read quorum does not agree. Fails as not ready if that
/// takes too long, so the client repeats the query when anti-entropy has made progress.
pub(super) async fn divergent_keys(
    io: &PageContext<'_, impl NodeClient>,
    range: &KeyQuery,
    options: Options,
) -> Result<Vec<Key>, ListingError> {
    let copies = Some(CopyRequest { detail: CopyDetail::Summary, limit: MAX_PAGE_KEYS, partition: None });
    let mut divergent = Vec::new();
    for Span { start, end } in examined_counters(io, range) {
        let prefix = range.prefix.clone();
        let mut query = KeyQuery { prefix, from: start, end, limit: MAX_PAGE_KEYS, copies, ..KeyQuery::default() };
        loop {
            let page = stored_keys(io.node, ListCommand { query: query.clone(), options }).await?;
            let agreed = BTreeSet::from_iter(page.copies.iter().map(|copy| &copy.key));
            divergent.extend(page.keys.iter().filter(|key| !agreed.contains(key)).cloned());
            let Some(last) = page.reach.through() else { break };
            if divergent.len() > MAX_DIVERGENT_KEYS || io.budget.is_due() {
                return Err(ListingError::Failed(Failure::NotReady));
            }
            query.resume_at(Span::only(last).exit(query.direction));
        }
    }
    Ok(divergent)
}
