//! Charges writes to the quotas of their namespaces.

use super::display::DisplayedUsage;
use super::outcomes::{OutcomeCharge, OutcomeLedger};
use crate::auth::{Authenticator, Caller};
use dunlin_core::usage::QuotaInput;
use dunlin_model::base::limits::MAX_INLINE_VALUE_BYTES;
use dunlin_model::base::{Key, KeyPrefix};
use dunlin_runtime::usage::{Charge, UsageExchange};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// How long a write waits to be charged to one namespace.
const CHARGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of refused writes that are remembered.
const MAX_REFUSALS: usize = 1024;

/// How long [`Quotas::full_namespaces`] waits for all its namespaces.
const FULL_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// The approximate size of a change in a history without its key and values, in bytes.
const CHANGE_OVERHEAD_BYTES: usize = 200;

/// Touches and the handovers of locks can fill a history up to this multiple of the quota, so that sessions and waiters
/// survive a full namespace.
const MAX_QUOTAS_WITH_TOUCHES: u64 = 2;

/// Why a write was refused. Nothing was written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QuotaError {
    /// The namespace is full, or the write is larger than the whole quota.
    #[error(
        "the write exceeds the quota of {limit} bytes of the namespace {prefix:?}; delete keys or raise max_bytes. \
         Unfinished uploads and histories also count"
    )]
    Exceeded {
        /// The prefix of the namespace.
        prefix: KeyPrefix,
        /// The quota in bytes.
        limit: u64,
    },
    /// Like `Exceeded`, for a key with a history. Its write needs space even if its value does not grow.
    #[error(
        "the write exceeds the quota of {limit} bytes of the namespace {prefix:?}, which includes its history; wait until \
         old changes expire, turn the history off, or raise max_bytes"
    )]
    ExceededWithHistory {
        /// The prefix of the namespace.
        prefix: KeyPrefix,
        /// The quota in bytes.
        limit: u64,
    },
    /// The idempotency records of recent writes to the namespace have used up this node's share of its quota.
    #[error(
        "the outcomes of the requests with an Idempotency-Key of the last 15 minutes exceed the quota of the namespace \
         {0:?}; wait, omit the header, or raise max_bytes"
    )]
    OutcomesExceeded(KeyPrefix),
    /// The write needed a new measurement, which did not finish in time.
    #[error("the usage of the namespace {0:?} is still being measured; retry")]
    Unmeasured(KeyPrefix),
}

/// The data that a measurement for display covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UsageScope {
    /// One copy of all data. The measurement sends a request to each node.
    Cluster,
    /// This node's part of that copy. The measurement sends no message.
    Local,
}

/// The usage of all namespaces, as one node knows it.
#[derive(Debug)]
pub struct Quotas {
    authenticator: Arc<Authenticator>,
    exchange: Option<Arc<UsageExchange>>,
    cluster_usage: DisplayedUsage,
    local_usage: DisplayedUsage,
    outcomes: OutcomeLedger,
    /// The keys whose writes were refused since the last [`Self::take_refusals`], each with the refusing namespace.
    refusals: Mutex<BTreeMap<Key, KeyPrefix>>,
}

impl Quotas {
    /// Without an `exchange`, nothing is measured and every write is accepted.
    pub(crate) fn new(authenticator: Arc<Authenticator>, exchange: Option<Arc<UsageExchange>>) -> Quotas {
        Quotas {
            authenticator,
            exchange,
            cluster_usage: DisplayedUsage::default(),
            local_usage: DisplayedUsage::default(),
            outcomes: OutcomeLedger::default(),
            refusals: Mutex::default(),
        }
    }

    /// Charges writes of the given sizes in bytes to every namespace that contains their keys and has a quota.
    pub(crate) async fn charge(&self, caller: &Caller, writes: &[(&Key, usize)]) -> Result<Vec<Charge>, QuotaError> {
        if !self.authenticator.rules().has_quotas {
            return Ok(Vec::new());
        }
        // Boxed so that it does not enlarge the future of every write.
        Box::pin(self.charge_copying(caller, writes, &BTreeSet::new())).await
    }

    /// Like [`Self::charge`], but the values of the keys in `copying` can grow to the maximum size. That growth delays
    /// later writes until it is measured, and never causes a refusal.
    pub(crate) async fn charge_copying(
        &self,
        caller: &Caller,
        writes: &[(&Key, usize)],
        copying: &BTreeSet<&Key>,
    ) -> Result<Vec<Charge>, QuotaError> {
        let mut charges = Vec::new();
        let Some(exchange) = &self.exchange else { return Ok(charges) };
        let totals = self.bytes_by_quota(caller, writes);
        if totals.is_empty() {
            return Ok(charges);
        }
        // All requests take the namespaces in the same order, so they cannot deadlock.
        for ((prefix, limit), bytes) in totals {
            let growing = copying.iter().filter(|key| key.as_bytes().starts_with(prefix.as_bytes())).count();
            let bytes = bytes + limit.saturating_sub(bytes).min((growing * MAX_INLINE_VALUE_BYTES) as u64);
            match Box::pin(timeout(CHARGE_TIMEOUT, exchange.charge(&prefix, limit, bytes))).await {
                Ok(Some(charge)) => charges.push(charge),
                Ok(None) if writes.iter().any(|(key, _)| self.has_history_in(&prefix, key)) => {
                    return Err(QuotaError::ExceededWithHistory { prefix, limit });
                }
                Ok(None) => {
                    let mut refusals = self.refusals.lock().unwrap_or_else(PoisonError::into_inner);
                    if let Some((key, _)) = writes.first()
                        && bytes <= limit
                        && refusals.len() < MAX_REFUSALS
                    {
                        refusals.insert(Key::clone(key), prefix.clone());
                    }
                    return Err(QuotaError::Exceeded { prefix, limit });
                }
                Err(_) => return Err(QuotaError::Unmeasured(prefix.clone())),
            }
        }
        Ok(charges)
    }

    /// Reserves room for the idempotency record of a request that writes `keys`, and whose outcome has at most `max_bytes`.
    /// The records may take as many bytes as each quota, of which each of the `nodes` has an equal share.
    pub(crate) async fn charge_outcome(
        &self,
        caller: &Caller,
        keys: &[&Key],
        max_bytes: usize,
        nodes: usize,
    ) -> Result<OutcomeCharge<'_>, QuotaError> {
        let writes = Vec::from_iter(keys.iter().map(|key| (*key, 0)));
        let quotas = self.bytes_by_quota(caller, &writes).into_keys();
        let allowances = quotas.map(|(prefix, limit)| (prefix, limit / nodes.max(1) as u64)).collect();
        self.outcomes.charge(allowances, max_bytes as u64).await.map_err(QuotaError::OutcomesExceeded)
    }

    /// Returns whether any quota limits the writes of `caller` to `key`.
    pub(crate) fn applies(&self, caller: &Caller, key: &Key) -> bool {
        !self.bytes_by_quota(caller, &[(key, 0)]).is_empty()
    }

    /// Fails if a namespace of `key` would be full even with `freed` bytes less.
    pub(crate) async fn check_room(&self, caller: &Caller, key: &Key, freed: u64) -> Result<(), QuotaError> {
        let full = self.find_full(caller, key, |usage, limit| usage.saturating_sub(freed) >= limit).await?;
        full.map_or(Ok(()), |(prefix, limit)| Err(QuotaError::Exceeded { prefix, limit }))
    }

    /// Fails if a namespace of `key` has no room for the change that a touch adds to its history.
    pub(crate) async fn check_room_for_touch(&self, caller: &Caller, key: &Key) -> Result<(), QuotaError> {
        let full = self.find_full(caller, key, |usage, limit| usage / MAX_QUOTAS_WITH_TOUCHES >= limit).await?;
        full.map_or(Ok(()), |(prefix, limit)| Err(QuotaError::ExceededWithHistory { prefix, limit }))
    }

    /// Returns a namespace of `key` that refuses writes, and whose usage and quota satisfy `is_full`, with that quota.
    async fn find_full(
        &self,
        caller: &Caller,
        key: &Key,
        is_full: impl Fn(u64, u64) -> bool,
    ) -> Result<Option<(KeyPrefix, u64)>, QuotaError> {
        let Some(exchange) = &self.exchange else { return Ok(None) };
        // A refusal then reports a new measurement.
        self.on_delete(key);
        for (prefix, limit) in self.bytes_by_quota(caller, &[(key, 0)]).into_keys() {
            let Ok(charge) = timeout(CHARGE_TIMEOUT, exchange.charge(&prefix, limit, 1)).await else {
                return Err(QuotaError::Unmeasured(prefix.clone()));
            };
            if charge.is_none() && is_full(exchange.known_usage(&prefix), limit) {
                return Ok(Some((prefix, limit)));
            }
        }
        Ok(None)
    }

    /// Returns the keys whose writes this node has refused since the last call, each with the refusing namespace.
    pub(crate) fn take_refusals(&self) -> BTreeMap<Key, KeyPrefix> {
        std::mem::take(&mut *self.refusals.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the namespaces of `keys` that would refuse any write.
    pub(crate) async fn full_namespaces(&self, keys: &[&Key]) -> BTreeSet<KeyPrefix> {
        let mut full = BTreeSet::new();
        let rules = Arc::clone(&self.authenticator.rules());
        let Some(exchange) = &self.exchange else {
            return BTreeSet::new();
        };
        let mut limits = BTreeMap::new();
        for key in keys {
            for (prefix, namespace) in rules.namespaces.matches(key.as_bytes()) {
                limits.extend(namespace.max_bytes.map(|limit| (prefix, limit)));
            }
        }
        let deadline = Instant::now() + FULL_CHECK_TIMEOUT;
        for (prefix, limit) in limits {
            if let Ok(None) = timeout_at(deadline, exchange.charge(prefix, limit, 1)).await {
                full.insert(prefix.clone());
            }
        }
        full
    }

    /// Lets the next write through this node use the space that a finished delete of `key` has freed.
    pub(crate) fn on_delete(&self, key: &Key) {
        let Some(exchange) = &self.exchange else { return };
        for (prefix, namespace) in self.authenticator.rules().namespaces.matches(key.as_bytes()) {
            if namespace.max_bytes.is_some() {
                exchange.handle(QuotaInput::Deleted(prefix.clone()));
            }
        }
    }

    /// Returns the bytes in each namespace within 500 ms. If the measurement takes longer, returns the previous result,
    /// which may lack some namespaces. `permanent` has the prefixes of the namespaces that are in the layout.
    pub(crate) async fn usage(&self, scope: UsageScope, permanent: Vec<KeyPrefix>) -> BTreeMap<KeyPrefix, u64> {
        let mut prefixes = BTreeSet::from_iter(permanent);
        prefixes.extend(self.authenticator.rules().namespaces.iter().map(|(prefix, _)| prefix.clone()));
        let Some(exchange) = self.exchange.as_ref().filter(|_| !prefixes.is_empty()) else { return BTreeMap::new() };
        let all = || prefixes.iter().cloned().collect();
        let usage = match scope {
            UsageScope::Cluster => self.cluster_usage.get(|| exchange.measure_cluster(all())).await,
            UsageScope::Local => self.local_usage.get(|| exchange.measure_locally(all())).await,
        };
        prefixes.into_iter().filter_map(|prefix| usage.get(&prefix).map(|bytes| (prefix, *bytes))).collect()
    }

    fn has_history_in(&self, prefix: &KeyPrefix, key: &Key) -> bool {
        key.as_bytes().starts_with(prefix.as_bytes())
            && self.authenticator.rules().namespaces.history_of(key.as_bytes()).is_some()
    }

    fn bytes_by_quota(&self, caller: &Caller, writes: &[(&Key, usize)]) -> BTreeMap<(KeyPrefix, u64), u64> {
        let rules = self.authenticator.rules();
        let mut totals = BTreeMap::new();
        if !rules.has_quotas || rules.restores.is_restoring(caller) {
            return totals;
        }
        for (key, bytes) in writes {
            let mut bytes = key.as_bytes().len() + bytes;
            // The change has a copy of the new value. The old one only moves into it.
            if rules.namespaces.history_of(key.as_bytes()).is_some() {
                bytes = 2 * bytes + CHANGE_OVERHEAD_BYTES;
            }
            let namespaces = rules.namespaces.matches(key.as_bytes());
            for (prefix, limit) in namespaces.filter_map(|(prefix, namespace)| Some((prefix, namespace.max_bytes?))) {
                *totals.entry((prefix.clone(), limit)).or_default() += bytes as u64;
            }
        }
        totals
    }
}
