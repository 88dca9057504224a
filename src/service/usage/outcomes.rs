//! Limits the idempotency records that the writes to a namespace with a quota leave behind.
//!
//! A record is outside the key range of its namespace, so no measurement finds it. It expires after a fixed time, so
//! each node instead adds up the records that its own requests have caused within that time.

use dunlin_model::base::KeyPrefix;
use dunlin_model::base::limits::IDEMPOTENCY_RECORD_TTL_MS;
use dunlin_runtime::fairness::lock;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The bytes of a request's records besides its outcome: two keys, fingerprints and versions.
const OVERHEAD_BYTES: u64 = 256;

/// The least allowance of a node in bytes, so that a small quota still allows about two requests per second.
const MIN_ALLOWANCE_BYTES: u64 = 512 << 10;

/// The records of this period are added up, and are forgotten together.
const PERIOD: Duration = Duration::from_secs(30);

/// How often a request checks whether those in progress have left room for it.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The idempotency records of this node's requests, by namespace.
#[derive(Debug, Default)]
pub(super) struct OutcomeLedger(Mutex<BTreeMap<KeyPrefix, Account>>);

#[derive(Debug, Default)]
struct Account {
    /// The start of each period that has unexpired records, oldest first, with their bytes.
    periods: Vec<(Instant, u64)>,
    /// The most bytes that the requests in progress can add.
    reserved: u64,
}

/// The room for the records of one request. Dropping it counts them, also if the client has disconnected.
#[derive(Debug)]
pub(crate) struct OutcomeCharge<'a> {
    ledger: &'a OutcomeLedger,
    prefixes: Vec<KeyPrefix>,
    reserved: u64,
    bytes: u64,
}

impl OutcomeLedger {
    /// Reserves `max_bytes` for an outcome in each namespace of `allowances`. Fails with one whose allowance is used up.
    pub(super) async fn charge(
        &self,
        allowances: Vec<(KeyPrefix, u64)>,
        max_bytes: u64,
    ) -> Result<OutcomeCharge<'_>, KeyPrefix> {
        let reserved = OVERHEAD_BYTES + max_bytes;
        // Each reservation ends within the timeout of its request.
        while !self.try_reserve(&allowances, reserved)? {
            sleep(POLL_INTERVAL).await;
        }
        let prefixes = allowances.into_iter().map(|(prefix, _)| prefix).collect();
        Ok(OutcomeCharge { ledger: self, prefixes, reserved, bytes: reserved })
    }

    /// Returns false if the result depends on the requests in progress.
    fn try_reserve(&self, allowances: &[(KeyPrefix, u64)], bytes: u64) -> Result<bool, KeyPrefix> {
        if allowances.is_empty() {
            return Ok(true);
        }
        let retention = Duration::from_millis(IDEMPOTENCY_RECORD_TTL_MS) + PERIOD;
        let mut accounts = lock(&self.0);
        for (prefix, allowance) in allowances {
            let Some(account) = accounts.get_mut(prefix) else { continue };
            account.periods.retain(|(start, _)| start.elapsed() < retention);
            let used: u64 = account.periods.iter().map(|(_, bytes)| bytes).sum();
            let allowance = MIN_ALLOWANCE_BYTES.max(*allowance);
            if used >= allowance {
                return Err(prefix.clone());
            }
            if used + account.reserved >= allowance {
                return Ok(false);
            }
        }
        if allowances.iter().any(|(prefix, _)| !accounts.contains_key(prefix)) {
            // The accounts of removed namespaces would otherwise accumulate.
            accounts.retain(|_, account| {
                account.reserved > 0 || account.periods.last().is_some_and(|(start, _)| start.elapsed() < retention)
            });
        }
        for (prefix, _) in allowances {
            accounts.entry(prefix.clone()).or_default().reserved += bytes;
        }
        Ok(true)
    }
}

impl OutcomeCharge<'_> {
    /// Counts the size of `outcome` instead of the largest possible one.
    pub(crate) fn settle_for(self, outcome: &impl Serialize) {
        if !self.prefixes.is_empty()
            && let Ok(encoded) = rmp_serde::to_vec(outcome)
        {
            self.settle(encoded.len());
        }
    }

    /// Counts an outcome of this size instead of the largest possible one.
    pub(crate) fn settle(mut self, outcome_bytes: usize) {
        self.bytes = OVERHEAD_BYTES + outcome_bytes as u64;
    }
}

impl Drop for OutcomeCharge<'_> {
    fn drop(&mut self) {
        for prefix in &self.prefixes {
            let mut accounts = lock(&self.ledger.0);
            let Some(account) = accounts.get_mut(prefix) else { continue };
            account.reserved = account.reserved.saturating_sub(self.reserved);
            match account.periods.last_mut() {
                Some((start, bytes)) if start.elapsed() < PERIOD => *bytes += self.bytes,
                _ => account.periods.push((Instant::now(), self.bytes)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[tokio::test(start_paused = true)]
    async fn allowance_is_per_namespace_and_returns_when_the_records_expire() {
        let ledger = OutcomeLedger::default();
        let charge = |prefix: &str| ledger.charge(vec![(KeyPrefix::new(prefix), 1)], MIN_ALLOWANCE_BYTES);
        let running = charge("a/").await.unwrap();
        assert!(charge("a/").now_or_never().is_none(), "the request in progress may use the allowance");
        running.settle(10);
        drop(charge("a/").await.unwrap());
        assert_eq!(charge("a/").await.unwrap_err(), KeyPrefix::new("a/"), "a canceled request counts in full");
        charge("b/").await.unwrap();
        tokio::time::advance(Duration::from_millis(IDEMPOTENCY_RECORD_TTL_MS) + PERIOD).await;
        charge("a/").await.unwrap();
    }
}
