//! Collects the keys that may have a value: the stored keys, the strong keys that the replicas may not have stored yet,
//! and the writes of the listing's transaction (candidate rule).

use super::io::{ListingError, ListingIo};
use super::range::{KeyRange, ends_before};
use crate::replication::{
    InteractiveOperation, InteractiveRequest, ListCommand, Outcome, Quorum, Sloppiness, StrongCommand, StrongOperation,
    StrongOutcome, TransactionId,
};
use dunlin_model::base::{Key, KeyPrefix};
use dunlin_store::KeyPage;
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
    /// The result of reading each key that the transaction has written.
    own_writes: BTreeMap<Key, Outcome>,
}

#[derive(Debug, Default)]
enum Unstored {
    /// No page has reached a strong prefix.
    #[default]
    NotFetched,
    NotNeeded,
    Keys(BTreeSet<Key>),
}

impl Candidates {
    pub(super) fn own_writes(&self) -> &BTreeMap<Key, Outcome> {
        &self.own_writes
    }

    /// Executes `command`, which requests the first stored keys of `range`, and adds the other candidates.
    pub(super) async fn next(
        &mut self,
        io: &impl ListingIo,
        mode: &ListingMode,
        range: &KeyRange,
        mut command: ListCommand,
    ) -> Result<KeyPage, ListingError> {
        if matches!(self.unstored, Unstored::NotFetched) {
            let mut strong = io.strong_prefixes();
            strong.retain(|prefix| range.overlaps(prefix));
            // Fetching the unstored keys visits every partition, so avoid it while pages end before the strong keys.
            let starts_before = !strong.is_empty() && strong.iter().all(|prefix| range.starts_before(prefix));
            if starts_before && *mode == ListingMode::Committed {
                let page = stored_keys(io, command.clone()).await?;
                if strong.iter().all(|prefix| ends_before(&page, prefix)) {
                    return Ok(page);
                }
            }
            self.unstored = self.fetch(io, mode, range, &strong, command.options.timeout_ms).await?;
        }
        let Unstored::Keys(unstored) = &self.unstored else { return stored_keys(io, command).await };
        // A majority need not include a replica of an eventual write with a local quorum.
        let mut local = None;
        if command.options.r == Quorum::LocalMajority && !range.is_within(&io.strong_prefixes()) {
            local = Some(stored_keys(io, command.clone()).await?);
        }
        // A write that has left its register is only known to be on a majority (pending-write rule).
        command.options.r = command.options.r.at_least_majority(io.replicas());
        command.options.sloppiness = Sloppiness::Strict;
        let limit = command.query.limit;
        let mut page = stored_keys(io, command).await?;
        if let Some(local) = local {
            page = range.combine(local, page, limit);
        }
        Ok(range.merge(page, unstored, limit))
    }

    async fn fetch(
        &mut self,
        io: &impl ListingIo,
        mode: &ListingMode,
        range: &KeyRange,
        strong: &[KeyPrefix],
        timeout_ms: u64,
    ) -> Result<Unstored, ListingError> {
        if let Some(command) = mode.command(InteractiveOperation::ListWrites(range.prefix().clone()), timeout_ms) {
            match io.execute_strong(command).await {
                Outcome::Strong(StrongOutcome::Writes(writes)) => self.own_writes = writes.into_iter().collect(),
                other => return Err(ListingError::of(other)),
            }
        }
        if strong.is_empty() || *mode == ListingMode::BestEffort {
            return Ok(Unstored::NotNeeded);
        }
        let timeout_ms = io.await_switch(strong, timeout_ms).await.map_err(ListingError::Failed)?;
        let mut keys: BTreeSet<Key> = self.own_writes.keys().cloned().collect();
        keys.extend(io.unstored_keys(range.prefix(), timeout_ms).await.map_err(ListingError::of)?);
        Ok(Unstored::Keys(keys))
    }
}

async fn stored_keys(io: &impl ListingIo, command: ListCommand) -> Result<KeyPage, ListingError> {
    match io.list(command).await {
        Outcome::Listed(page) => Ok(page),
        other => Err(ListingError::of(other)),
    }
}
