//! Which keys are strong, and how a request reaches them.

use super::core_handle::CoreHandle;
use super::error::{ServiceError, failed};
use super::request::RequestOptions;
use crate::auth::Caller;
use arc_swap::ArcSwap;
use bytes::Bytes;
use dunlin_api::Consistency;
use dunlin_core::control::LiveLayouts;
use dunlin_core::replication::{
    Command, Failure, InteractiveOperation, InteractiveRequest, ListCommand, Operation, Outcome, Quorum, Sloppiness,
    StrongCommand, StrongOperation, StrongOutcome, TransactionId,
};
use dunlin_model::base::{Key, KeyPrefix, WallTime};
use dunlin_store::{KeyPage, KeyQuery, PageEnd};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How often a request checks whether its keys have finished switching to strong consistency.
const SWITCH_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The strong prefixes of the node's layouts. Lookups take no lock. Clones share the state.
#[derive(Debug, Clone, Default)]
pub struct ConsistencyMap {
    /// The setting `cluster.consistency`.
    configured: Consistency,
    prefixes: Arc<ArcSwap<Prefixes>>,
}

#[derive(Debug, Default)]
struct Prefixes {
    /// The prefixes of the newest layout.
    strong: Vec<KeyPrefix>,
    /// The prefixes that all nodes treat as strong (switch rule).
    usable: Vec<KeyPrefix>,
    /// Whether a forced recovery is in progress. Each partition serves requests as soon as it has recovered.
    is_recovering: bool,
}

fn covers(prefixes: &[KeyPrefix], key: &[u8]) -> bool {
    prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
}

impl ConsistencyMap {
    /// Creates the map. If `configured` is strong, no key is eventual, even before the layouts say so.
    pub fn new(configured: Consistency, layouts: &LiveLayouts) -> ConsistencyMap {
        let map = ConsistencyMap { configured, prefixes: Arc::default() };
        map.update(layouts);
        map
    }

    /// Adopts the prefixes of `layouts`.
    pub fn update(&self, layouts: &LiveLayouts) {
        let oldest = layouts.oldest();
        let newest = layouts.newest();
        let is_recovering = oldest.strong_generation() != newest.strong_generation();
        let usable = if is_recovering && !layouts.is_settled() { Vec::new() } else { oldest.strong.prefixes.clone() };
        self.prefixes.store(Arc::new(Prefixes { strong: newest.strong.prefixes.clone(), usable, is_recovering }));
    }

    /// Returns the consistency of `key`. For a prefix, it is strong only if all keys with that prefix are.
    pub fn of(&self, key: &[u8]) -> Consistency {
        if covers(&self.prefixes.load().strong, key) { Consistency::Strong } else { self.configured }
    }

    /// Returns the prefixes that were made strong.
    pub fn strong_prefixes(&self) -> Vec<KeyPrefix> {
        self.prefixes.load().strong.clone()
    }

    /// Returns whether `key` is strong on all nodes, and no recovery is in progress.
    pub fn is_usable(&self, key: &[u8]) -> bool {
        let prefixes = self.prefixes.load();
        covers(&prefixes.usable, key) && !prefixes.is_recovering
    }

    /// Waits until none of `keys` is between eventual and strong, and returns what remains of the timeout.
    ///
    /// Nodes learn at slightly different times that a switch has ended. Waiting makes a new namespace usable through
    /// every node as soon as one node reports it.
    pub(super) async fn await_switch(&self, keys: &[&[u8]], timeout_ms: u64) -> Result<u64, Failure> {
        let is_switching =
            || keys.iter().any(|key| !covers(&self.prefixes.load().usable, key) && self.of(key) == Consistency::Strong);
        if !is_switching() {
            return Ok(timeout_ms);
        }
        let started = Instant::now();
        while started.elapsed() < Duration::from_millis(timeout_ms / 2) {
            tokio::time::sleep(SWITCH_POLL_INTERVAL).await;
            if !is_switching() {
                return Ok(timeout_ms.saturating_sub(started.elapsed().as_millis() as u64));
            }
        }
        Err(Failure::NotReady)
    }
}

/// Returns the time at which the front end evaluates expiry. For a strong key only the core does, because this node's
/// clock could hide a value that another node still returns (strong-expiry rule).
pub(super) fn expiry_time(consistency: Consistency, now: WallTime) -> WallTime {
    match consistency {
        Consistency::Eventual => now,
        Consistency::Strong => WallTime(0),
    }
}

/// An interactive transaction, and the caller that uses it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Session {
    id: TransactionId,
    user: String,
}

impl Session {
    pub(super) fn new(id: TransactionId, caller: &Caller) -> Session {
        Session { id, user: caller.name().to_owned() }
    }

    pub(super) async fn run(&self, core: &CoreHandle, operation: InteractiveOperation, timeout_ms: u64) -> Outcome {
        core.execute_strong(StrongCommand::new(self.operation(operation), timeout_ms)).await
    }

    /// Addresses an operation to this transaction.
    pub(super) fn operation(&self, operation: InteractiveOperation) -> StrongOperation {
        StrongOperation::Continue(InteractiveRequest { id: self.id, user: Some(self.user.clone()), operation })
    }
}

/// How a request for one key is executed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Mode {
    Eventual,
    Strong,
    Transaction(Session),
}

impl Mode {
    /// Fails if the request has an option that does not apply to its key.
    pub(super) fn of(
        core: &CoreHandle,
        caller: &Caller,
        key: &Key,
        options: &RequestOptions,
    ) -> Result<Mode, ServiceError> {
        let mode = match (options.transaction, core.consistency().of(key.as_bytes())) {
            (Some(id), _) => Mode::Transaction(Session::new(id, caller)),
            (None, Consistency::Strong) => Mode::Strong,
            (None, Consistency::Eventual) => return Ok(Mode::Eventual),
        };
        let given = [("r", options.r.is_some()), ("w", options.w.is_some()), ("sloppy", options.sloppiness.is_some())];
        match given.into_iter().find(|(_, is_given)| *is_given) {
            Some((name, _)) => Err(ServiceError::QuorumOfStrongKey(name)),
            None => Ok(mode),
        }
    }

    pub(super) fn consistency(&self) -> Consistency {
        match self {
            Mode::Eventual => Consistency::Eventual,
            Mode::Strong | Mode::Transaction(_) => Consistency::Strong,
        }
    }

    /// Executes a command for a strong key.
    pub(super) async fn execute(&self, core: &CoreHandle, mut command: Command) -> Outcome {
        let switched = core.consistency().await_switch(&[command.key.as_bytes()], command.options.timeout_ms).await;
        command.options.timeout_ms = match switched {
            Ok(timeout_ms) => timeout_ms,
            Err(failure) => return Outcome::Failed(failure),
        };
        let Mode::Transaction(session) = self else { return core.execute(command).await };
        let Command { key, operation, options } = command;
        let operation = session.operation(InteractiveOperation::Key(key, operation));
        core.execute_strong(StrongCommand { operation, timeout_ms: options.timeout_ms, explain: options.explain }).await
    }
}

/// Completes the candidates of a listing with the strong keys that the replicas may not have stored yet, and with the
/// writes of the listing's transaction.
#[derive(Debug)]
pub(super) struct StrongCandidates {
    session: Option<Session>,
    /// Whether the client asked for one replica. It then accepts that recent writes are missing.
    is_best_effort: bool,
    /// `None` until the first page that may have strong keys.
    keys: Option<BTreeSet<Key>>,
    needs_majority: bool,
    own_writes: BTreeMap<Key, Outcome>,
}

impl StrongCandidates {
    pub(super) fn new(caller: &Caller, options: &RequestOptions) -> StrongCandidates {
        let session = options.transaction.map(|id| Session::new(id, caller));
        let is_best_effort = options.r == Some(Quorum::Count(1)) && session.is_none();
        StrongCandidates { session, is_best_effort, keys: None, needs_majority: false, own_writes: BTreeMap::new() }
    }

    /// Like [`CoreHandle::list`], with the additional candidates.
    pub(super) async fn list(&mut self, core: &CoreHandle, mut command: ListCommand) -> Result<KeyPage, ServiceError> {
        if self.keys.is_none() {
            let strong = overlapping(core.consistency().strong_prefixes(), &command.query);
            // Fetching the candidates visits every partition, so avoid it while the pages end before the strong keys.
            let first = strong.iter().map(KeyPrefix::as_bytes).min().filter(|first| command.query.start() < *first);
            if let Some(first) = first.filter(|_| self.session.is_none() && !self.is_best_effort) {
                let page = stored_keys(core, command.clone()).await?;
                if page.reach.through().is_some_and(|last| last.as_bytes() < first) {
                    return Ok(page);
                }
            }
            self.keys = Some(self.fetch(core, &command.query.prefix, &strong, command.options.timeout_ms).await?);
        }
        if self.needs_majority {
            let replicas = core.status().replicas;
            let options = &mut command.options;
            options.r = options.r.at_least_majority(replicas);
            options.sloppiness = Sloppiness::Strict;
        }
        let from = command.query.from.clone();
        let limit = command.query.limit;
        let page = stored_keys(core, command).await?;
        Ok(merged(page, self.keys.iter().flatten().filter(|key| key.as_bytes() >= from.as_ref()), limit))
    }

    /// Returns the result of reading `key` within the transaction, if the transaction has written it.
    pub(super) fn own_write(&self, key: &Key) -> Option<Outcome> {
        self.own_writes.get(key).cloned()
    }

    /// Reads `key` within the listing's transaction, and returns whether it has no value. False outside a transaction.
    pub(super) async fn has_expired_in_transaction(
        &self,
        core: &CoreHandle,
        key: &Key,
        timeout_ms: u64,
    ) -> Result<bool, ServiceError> {
        let Some(session) = &self.session else { return Ok(false) };
        match session.run(core, InteractiveOperation::Key(key.clone(), Operation::Get), timeout_ms).await {
            Outcome::Read(read) => Ok(read.state.versions.is_empty()),
            other => Err(unexpected(other, core)),
        }
    }

    async fn fetch(
        &mut self,
        core: &CoreHandle,
        prefix: &Bytes,
        strong: &[KeyPrefix],
        timeout_ms: u64,
    ) -> Result<BTreeSet<Key>, ServiceError> {
        if let Some(session) = &self.session {
            match session.run(core, InteractiveOperation::ListWrites(prefix.clone()), timeout_ms).await {
                Outcome::Strong(StrongOutcome::Writes(writes)) => self.own_writes = writes.into_iter().collect(),
                other => return Err(unexpected(other, core)),
            }
        }
        self.needs_majority = !strong.is_empty() && !self.is_best_effort;
        if !self.needs_majority {
            return Ok(BTreeSet::new());
        }
        let strong: Vec<&[u8]> = strong.iter().map(KeyPrefix::as_bytes).collect();
        let switched = core.consistency().await_switch(&strong, timeout_ms).await;
        let timeout_ms = switched.map_err(|failure| failed(failure, core, None))?;
        let keys = core.unstored_keys(prefix, timeout_ms).await.map_err(|outcome| unexpected(outcome, core))?;
        Ok(keys.into_iter().chain(self.own_writes.keys().cloned()).collect())
    }
}

async fn stored_keys(core: &CoreHandle, command: ListCommand) -> Result<KeyPage, ServiceError> {
    match core.list(command).await {
        Outcome::Listed(page) => Ok(page),
        other => Err(unexpected(other, core)),
    }
}

/// Keeps the prefixes that may have keys in the range of `query`.
fn overlapping(mut prefixes: Vec<KeyPrefix>, query: &KeyQuery) -> Vec<KeyPrefix> {
    prefixes.retain(|prefix| {
        let prefix = prefix.as_bytes();
        let start = query.start();
        start.starts_with(prefix) || (start < prefix && prefix.starts_with(&query.prefix))
    });
    prefixes
}

/// Adds those of the ascending keys `more` that are within the range of `page`, and shortens it to `limit` keys.
fn merged<'a>(mut page: KeyPage, more: impl Iterator<Item = &'a Key>, limit: usize) -> KeyPage {
    let last = page.reach.through().cloned();
    page.keys.extend(more.take_while(|key| last.as_ref().is_none_or(|last| *key <= last)).cloned());
    page.keys.sort();
    page.keys.dedup();
    if page.keys.len() > limit {
        page.keys.truncate(limit);
        page.reach = page.keys.last().cloned().map_or(page.reach, PageEnd::Through);
    }
    page
}

/// Returns the error for an outcome that is not the success that a request expects.
pub(super) fn unexpected(outcome: Outcome, core: &CoreHandle) -> ServiceError {
    match outcome {
        Outcome::Failed(failure) => failed(failure, core, None),
        _ => ServiceError::UnexpectedOutcome { in_doubt: false },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(names: &str) -> Vec<Key> {
        names.chars().map(|name| Key::new(name.to_string()).unwrap()).collect()
    }

    #[test]
    fn only_prefixes_in_the_remaining_range_overlap() {
        let overlaps = |prefix: &'static str, from: &'static str| {
            let query = KeyQuery { prefix: prefix.into(), from: from.into(), ..KeyQuery::default() };
            !overlapping(vec![KeyPrefix::new("st/")], &query).is_empty()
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

    #[test]
    fn merged_page_keeps_its_range_and_its_limit() {
        let page = |names, last| KeyPage {
            keys: keys(names),
            reach: keys(last).pop().map_or(PageEnd::End, PageEnd::Through),
            entry_hashes: Vec::new(),
        };
        let more = keys("abcz");
        assert_eq!(merged(page("bd", "e"), more.iter(), 9), page("abcd", "e"));
        assert_eq!(merged(page("bd", ""), more.iter(), 9), page("abcdz", ""));
        assert_eq!(merged(page("bd", ""), more.iter(), 3), page("abc", "c"));
    }
}
