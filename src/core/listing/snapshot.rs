//! Makes a page of strong keys within one partition key a snapshot (unchanged-register rule, hold rule).

use super::draft::Draft;
use super::page_context::{ListingError, PageContext};
use super::states::{state_of, stored_keys};
use crate::client::{NodeClient, READ_CONCURRENCY};
use crate::replication::{
    Command, Failure, Hold, ListCommand, MAX_PAGE_KEYS, Operation, Options, Outcome, Quorum, Sloppiness,
    SnapshotOperation, StrongCommand, StrongOperation, StrongOutcome,
};
use bytes::Bytes;
use dunlin_model::base::{Key, WallTime};
use dunlin_model::causal::DotSet;
use dunlin_store::KeyPage;
use futures_util::future::join_all;
use std::time::Duration;

/// Maximum number of times that the locked keys are read. Each repetition means that a transaction has committed.
const MAX_PASSES: usize = 8;

/// The limits of one attempt to read a snapshot.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Attempt {
    /// How long writes may wait. With `None` they do not wait, and any write fails the attempt.
    lease: Option<Duration>,
    /// The page ends after this many requests for stored keys.
    requests: usize,
    /// The maximum number of keys per request.
    keys: usize,
}

/// Each attempt gets more time or reads less than the previous one, so that a slow listing makes progress too.
pub(super) const ATTEMPTS: [Attempt; 6] = [
    Attempt { lease: None, requests: usize::MAX, keys: MAX_PAGE_KEYS },
    Attempt { lease: Some(Duration::from_millis(150)), requests: 12, keys: MAX_PAGE_KEYS },
    Attempt { lease: Some(Duration::from_millis(500)), requests: 12, keys: MAX_PAGE_KEYS },
    Attempt { lease: Some(Duration::from_millis(500)), requests: 1, keys: MAX_PAGE_KEYS },
    Attempt { lease: Some(Duration::from_secs(1)), requests: 1, keys: 32 },
    Attempt { lease: Some(Duration::from_secs(1)), requests: 1, keys: 1 },
];

/// An attempt in progress.
#[derive(Debug, Default)]
pub(super) struct Snapshot {
    prefix: Bytes,
    timeout_ms: u64,
    remaining: Attempt,
    hold: Option<u64>,
    /// The revisions that a replica must have stored. Without a hold, they are those of the first replica that was read.
    stored: Option<DotSet>,
    /// The item of the earlier pages that expires first. A count reads several pages.
    first_to_expire: Option<(WallTime, Key)>,
    /// Whether an item of an earlier page has expired during the attempt.
    has_expired: bool,
}

impl Snapshot {
    /// Starts an attempt on the keys with `prefix`. Also returns its hold, if it has one.
    pub(super) async fn begin(
        io: &PageContext<'_, impl NodeClient>,
        prefix: Bytes,
        attempt: Attempt,
        timeout_ms: u64,
    ) -> Result<(Snapshot, Option<Hold>), ListingError> {
        let mut snapshot = Snapshot { prefix, timeout_ms, remaining: attempt, ..Snapshot::default() };
        let Some(lease) = attempt.lease else { return Ok((snapshot, None)) };
        let (mut hold, locked) = match snapshot.execute(io, SnapshotOperation::Hold(lease)).await {
            Outcome::Strong(StrongOutcome::Held(hold, locked)) => (*hold, locked),
            other => return Err(ListingError::of(other)),
        };
        let outcomes = snapshot.read_together(io, &locked).await?;
        hold.states.extend(locked.into_iter().zip(outcomes));
        snapshot.hold = Some(hold.id);
        snapshot.stored = Some(hold.stored.clone());
        Ok((snapshot, Some(hold)))
    }

    /// Lists the stored keys. Fails as not ready if the page must end before them.
    pub(super) async fn list(
        &mut self,
        io: &PageContext<'_, impl NodeClient>,
        mut command: ListCommand,
    ) -> Result<KeyPage, ListingError> {
        if self.remaining.requests == 0 {
            return Err(ListingError::Failed(Failure::NotReady));
        }
        self.remaining.requests -= 1;
        command.query.limit = command.query.limit.min(self.remaining.keys);
        command.options.r = Quorum::Count(1);
        command.options.sloppiness = Sloppiness::Strict;
        let page = stored_keys(io.node, command.clone()).await?;
        let stored = self.stored.get_or_insert_with(|| page.revisions.clone());
        if self.hold.is_none() && *stored != page.revisions {
            return Err(ListingError::Failed(Failure::NotReady));
        }
        if stored.is_subset(&page.revisions) {
            return Ok(page);
        }
        // The replica lacks a write. A majority has all keys, and the read of each key applies the coverage rule.
        command.options.r = Quorum::Majority;
        command.query.copies = None;
        stored_keys(io.node, command).await
    }

    /// Removes the items that have expired while `draft` was read. The proposer deletes expired keys one by one, also during a
    /// hold, so the page may already lack others with the same expiry time (snapshot-expiry rule).
    pub(super) async fn remove_expired(
        &mut self,
        io: &PageContext<'_, impl NodeClient>,
        draft: &mut Draft,
    ) -> Result<(), ListingError> {
        let mut expiring = Vec::from_iter(draft.items().filter_map(|item| Some((item.expires_at?, item.key.clone()))));
        expiring.sort_unstable();
        let mut rest = expiring.as_slice();
        let mut first = None;
        while let Some((item, later)) = rest.split_first() {
            if self.is_live(io, item).await? {
                first = Some(item.clone());
                break;
            }
            draft.remove(&item.1);
            let (equal, later) = later.split_at(later.partition_point(|(at, _)| *at == item.0));
            for items in equal.chunks(READ_CONCURRENCY) {
                let results = join_all(items.iter().map(|item| self.is_live(io, item))).await;
                for ((_, key), is_live) in items.iter().zip(results) {
                    if !is_live? {
                        draft.remove(key);
                    }
                }
            }
            rest = later;
        }
        if let Some(earlier) = &self.first_to_expire
            && !self.is_live(io, earlier).await?
        {
            self.has_expired = true;
        }
        self.first_to_expire = self.first_to_expire.take().into_iter().chain(first).min();
        Ok(())
    }

    async fn is_live(
        &self,
        io: &PageContext<'_, impl NodeClient>,
        (at, key): &(WallTime, Key),
    ) -> Result<bool, ListingError> {
        match self.execute(io, SnapshotOperation::Expire(key.clone(), *at)).await {
            Outcome::Strong(StrongOutcome::IsSnapshot(is_live)) => Ok(is_live),
            other => Err(ListingError::of(other)),
        }
    }

    /// Ends the attempt. Fails as overloaded unless all of its reads saw the same state.
    pub(super) async fn end(self, io: &PageContext<'_, impl NodeClient>) -> Result<(), ListingError> {
        let operation = match self.hold {
            Some(id) => SnapshotOperation::EndHold(id),
            None => SnapshotOperation::Validate(self.stored.clone().unwrap_or_default()),
        };
        match self.execute(io, operation).await {
            Outcome::Strong(StrongOutcome::IsSnapshot(true)) if !self.has_expired => Ok(()),
            Outcome::Strong(StrongOutcome::IsSnapshot(_)) => Err(ListingError::Failed(Failure::Overloaded)),
            other => Err(ListingError::of(other)),
        }
    }

    /// Returns the states that the `locked` keys of a hold had at one instant. Each can be written only once during the
    /// hold, so two equal passes prove that. A read can take several consensus rounds, so each has its own timeout.
    async fn read_together(
        &self,
        io: &PageContext<'_, impl NodeClient>,
        locked: &[Key],
    ) -> Result<Vec<Outcome>, ListingError> {
        let options = Options { timeout_ms: self.timeout_ms, ..Options::default() };
        let mut previous = Vec::new();
        for _ in 0..MAX_PASSES {
            let mut outcomes = Vec::new();
            for keys in locked.chunks(READ_CONCURRENCY) {
                let read =
                    |key: &Key| io.node.execute(Command { key: key.clone(), operation: Operation::Get, options });
                outcomes.extend(join_all(keys.iter().map(read)).await);
            }
            let states = outcomes.iter().cloned().map(state_of).collect::<Result<Vec<_>, _>>()?;
            if states == previous || locked.len() == 1 {
                return Ok(outcomes);
            }
            previous = states;
        }
        Err(ListingError::Failed(Failure::Overloaded))
    }

    async fn execute(&self, io: &PageContext<'_, impl NodeClient>, operation: SnapshotOperation) -> Outcome {
        let operation = StrongOperation::Snapshot(self.prefix.clone(), operation);
        io.node.execute_strong(StrongCommand::new(operation, self.timeout_ms)).await
    }
}
