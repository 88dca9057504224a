//! Reads the history of a namespace, and waits for its next change.

use super::authorization::KeyAccess;
use super::error::{ServiceError, unexpected};
use super::key_value::KeyValueService;
use crate::auth::Caller;
use dunlin_api::Role;
use dunlin_core::replication::{
    ChangesCommand, ChangesExtent, HistoryKeys, HistoryPage, HistoryQuery, HistoryStart, Outcome, Positions,
    StrongCommand, StrongOperation, StrongOutcome, Wait, WatchedKeys, WatchedPrefixes,
};
use dunlin_model::ring::{HistoryShard, PartitionId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// The least default timeout of a page, in milliseconds. Finding a start can take a dozen reads in every partition.
const MIN_DEFAULT_TIMEOUT_MS: u64 = 10_000;

/// The longest wait of one request to the core, which keeps the request even if its client disconnects.
const MAX_REQUEST_WAIT: Duration = Duration::from_secs(15);

/// Time between two reads while changes cannot be followed.
const FALLBACK_INTERVAL: Duration = Duration::from_secs(1);

/// A request for one page of changes.
#[derive(Debug, Clone)]
pub struct HistoryRequest {
    /// The keys whose changes are returned.
    pub keys: HistoryKeys,
    /// The first change.
    pub start: HistoryStart,
    /// The maximum number of changes.
    pub limit: usize,
    /// The part of the history to read.
    pub shard: HistoryShard,
    /// How long to wait if there is no change.
    pub wait: Duration,
    /// The timeout of each read, in milliseconds.
    pub timeout_ms: Option<u64>,
}

/// Learns from the change logs of the watches which partitions have new changes, so that an idle reader reads nothing.
struct Signal<'a> {
    service: &'a KeyValueService,
    keys: WatchedKeys,
    shard: HistoryShard,
    positions: Option<Positions>,
}

/// Returns a page of changes. Requires the `read` role for all its keys. A wait also ends when `interrupted` completes.
pub async fn read_history(
    service: &KeyValueService,
    caller: &Caller,
    request: HistoryRequest,
    interrupted: impl Future<Output = ()>,
) -> Result<HistoryPage, ServiceError> {
    let HistoryRequest { keys, start, limit, shard, wait, timeout_ms } = request;
    let (keys, watched) = match keys {
        HistoryKeys::Key(key) => (HistoryKeys::Key(service.place(key.clone())), WatchedKeys::Key(service.place(key))),
        HistoryKeys::Prefix(prefix) => {
            (HistoryKeys::Prefix(prefix.clone()), WatchedKeys::Prefixes(WatchedPrefixes::new(vec![prefix.to_vec()])))
        }
    };
    let timeout_ms = timeout_ms.unwrap_or(service.defaults().timeout_ms.max(MIN_DEFAULT_TIMEOUT_MS));
    let mut query = HistoryQuery { keys, start, limit, shard, only: None };
    authorize(service, caller, &query.keys)?;
    if wait.is_zero() {
        return read_page(service, &query, timeout_ms).await;
    }
    let _counted = service.metrics().watches().start();
    let deadline = Instant::now() + wait;
    let mut signal = Signal { service, keys: watched, shard, positions: None };
    // A change that the first read misses must follow these positions.
    signal.ask(FALLBACK_INTERVAL).await;
    tokio::pin!(interrupted);
    loop {
        let page = read_page(service, &query, timeout_ms).await?;
        if !page.changes.is_empty() || page.has_more {
            return Ok(page);
        }
        query.only = tokio::select! {
            changed = signal.next() => changed,
            () = sleep_until(deadline) => return Ok(page),
            () = &mut interrupted => return Ok(page),
        };
        query.start = HistoryStart::After(page.next);
        authorize(service, &service.authenticator().resolve(caller.credential(), service.now()), &query.keys)?;
    }
}

fn authorize(service: &KeyValueService, caller: &Caller, keys: &HistoryKeys) -> Result<(), ServiceError> {
    caller.authorize_history()?;
    match keys {
        HistoryKeys::Key(key) => KeyAccess::new(service, caller).authorize_key(Role::Read, key)?,
        HistoryKeys::Prefix(prefix) => KeyAccess::new(service, caller).authorize_prefix(Role::Read, prefix)?,
    }
    Ok(())
}

async fn read_page(
    service: &KeyValueService,
    query: &HistoryQuery,
    timeout_ms: u64,
) -> Result<HistoryPage, ServiceError> {
    let core = service.core();
    let permit = service.listing_permits().of_prefix(core, query.keys.as_bytes()).acquire(1);
    let _permit =
        timeout(Duration::from_millis(timeout_ms), permit).await.map_err(|_| ServiceError::TooManyListings)?;
    let operation = StrongOperation::ReadHistory(Box::new(query.clone()));
    match core.execute_strong(StrongCommand::new(operation, timeout_ms)).await {
        Outcome::Strong(StrongOutcome::History(page)) => Ok(*page),
        other => Err(unexpected(other, core)),
    }
}

impl Signal<'_> {
    /// Waits for a change, and returns its partitions. Returns `None` if any partition may have changed.
    async fn next(&mut self) -> Option<BTreeSet<PartitionId>> {
        if self.positions.is_none() {
            tokio::time::sleep(FALLBACK_INTERVAL).await;
            return self.ask(FALLBACK_INTERVAL).await;
        }
        loop {
            let partitions = self.ask(MAX_REQUEST_WAIT).await?;
            if !partitions.is_empty() {
                return Some(partitions);
            }
        }
    }

    /// Returns the partitions of the shard that have changed since the last call, or `None` if they are not known.
    async fn ask(&mut self, max_wait: Duration) -> Option<BTreeSet<PartitionId>> {
        let after = self.positions.take();
        let is_established = after.is_some();
        let command = ChangesCommand {
            keys: self.keys.clone(),
            after,
            wait: if is_established { Wait::ForChange } else { Wait::No },
            timeout_ms: max_wait.as_millis() as u64,
            get_options: BTreeMap::new(),
        };
        let Outcome::Changes(changes) = self.service.core().changes(command).await else { return None };
        self.positions = Some(changes.positions);
        let partitions = changes.keys.iter().map(|key| changes.layout.partitioning.of(key));
        let partitions = partitions.filter(|partition| self.shard.contains(*partition));
        (is_established && changes.extent != ChangesExtent::Unknown).then(|| partitions.collect())
    }
}
