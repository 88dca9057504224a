//! Reads the changes in the history of a namespace. See docs/internals/history.md.
//!
//! | File | Responsibility |
//! |---|---|
//! | `logs` | Finds the positions that the registers have assigned |
//! | `records` | Reads the change at a position, and finds the first one from a time |
//! | `page` | Merges the changes of the partitions |

mod logs;
mod page;
mod records;

use super::consensus::request::Request;
use crate::replication::{
    Failure, HistoryCursor, HistoryKeys, HistoryPage, HistoryQuery, HistoryStart, Outcome, StrongOutcome,
    TransactionError,
};
use dunlin_model::base::KeyPrefix;
use dunlin_model::register::{HistoryLog, revision_at};
use dunlin_model::ring::{History, PartitionId};
use page::Page;
use records::Records;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// How often a query for the oldest changes starts over because some have expired while it was running.
const MAX_RESTARTS: usize = 3;

const GONE: Failure = Failure::Transaction(TransactionError::HistoryGone);

/// Returns one page of changes.
pub(super) async fn read(request: &Request, query: HistoryQuery) -> Result<Outcome, Failure> {
    let prefix = query.keys.as_bytes();
    let view = request.io().view();
    // An outdated setting would make a valid cursor look expired, and readers do not retry that.
    if view.may_lack_namespaces() {
        return Err(Failure::NotReady);
    }
    let Some(history) = view.namespaces.history_of(prefix) else {
        let has_cursor = matches!(query.start, HistoryStart::After(_));
        return Err(if has_cursor { GONE } else { TransactionError::NoHistory(KeyPrefix::new(prefix)).into() });
    };
    request.check_strong(prefix)?;
    for _ in 0..=MAX_RESTARTS {
        match read_page(request, history, &query).await {
            Err(failure) if failure == GONE && query.start == HistoryStart::Oldest => {}
            result => return result.map(|page| Outcome::Strong(StrongOutcome::History(page.into()))),
        }
    }
    Err(Failure::Overloaded)
}

async fn read_page(request: &Request, history: History, query: &HistoryQuery) -> Result<HistoryPage, Failure> {
    let due = request.io().after(request.remaining() / 2);
    let mut partitions = partitions_of(request, &query.keys);
    partitions.retain(|partition| query.shard.contains(*partition));
    let source = partitions.iter().fold(history.id, |seed, each| xxh3_64_with_seed(&each.0.to_le_bytes(), seed));
    let mut wanted = partitions.clone();
    if let HistoryStart::After(cursor) = &query.start {
        if cursor.source != source || cursor.positions.len() != partitions.len() {
            return Err(GONE);
        }
        wanted.retain(|partition| query.only.as_ref().is_none_or(|only| only.contains(partition)));
    }
    let logs = logs::read(request, history, query.keys.as_bytes(), &wanted).await?;
    let records = Records::new(request, history);
    let now = request.io().now().wall;
    let starts = match &query.start {
        HistoryStart::After(cursor) => cursor.positions.clone(),
        HistoryStart::Now => logs.values().map(|log| log.end()).collect(),
        HistoryStart::Oldest => records.first_positions(&logs, history.horizon(now)).await?,
        HistoryStart::Time(since) if *since < history.complete_from => return Err(GONE),
        // A recovery has discarded the earlier changes (history-floor rule).
        HistoryStart::Time(since) if logs.values().any(|log| revision_at(*since) < log.start(now)) => return Err(GONE),
        HistoryStart::Time(since) => {
            let starts = records.first_positions(&logs, history.horizon(now).max(*since)).await?;
            let may_lack = |(log, start): (&HistoryLog, &u64)| *start > log.start(now) && log.time() >= *since;
            if *since < history.horizon(now) && logs.values().zip(&starts).any(may_lack) {
                return Err(GONE);
            }
            starts
        }
    };
    let mut page = Page::new(&query.keys, query.limit);
    for (partition, start) in partitions.into_iter().zip(starts) {
        match logs.get(&partition) {
            Some(log) if !(log.start(now)..=log.end()).contains(&start) => return Err(GONE),
            log => page.add_partition(partition, start..log.map_or(start, |log| log.end())),
        }
    }
    page.fill(&records, || request.io().now().time >= due).await?;
    let reached = page.reached().unwrap_or(now);
    let (changes, positions, has_more) = page.finish();
    let lag_ms = if has_more { request.io().now().wall.0.saturating_sub(reached.0).max(1) } else { 0 };
    Ok(HistoryPage { changes, next: HistoryCursor { source, positions }, has_more, lag_ms })
}

/// Returns the partitions that can have `keys`, in ascending order.
fn partitions_of(request: &Request, keys: &HistoryKeys) -> Vec<PartitionId> {
    let view = request.io().view();
    let only = match keys {
        HistoryKeys::Key(key) => Some(request.partition_of(key)),
        HistoryKeys::Prefix(prefix) => view.layouts.partition_of_prefix(prefix),
    };
    only.map_or_else(|| view.layout().partitioning.all().collect(), |partition| vec![partition])
}
