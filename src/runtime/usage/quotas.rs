//! Charges writes to the quotas of their namespaces.

use super::exchange::UsageExchange;
use crate::auth::{Authenticator, Caller};
use crate::fairness::lock;
use dunlin_api::Role;
use dunlin_core::usage::PartitionBytes;
use dunlin_model::base::limits::MAX_INLINE_VALUE_BYTES;
use dunlin_model::base::{Key, KeyPrefix};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

/// Between two measurements, all nodes together accept one part in this many of the remaining quota.
const ALLOWANCE_DIVISOR: u64 = 4;

/// A write waits for a new measurement if the last one is this old. From half this age, it starts one without waiting.
const MAX_AGE: Duration = Duration::from_secs(1);

/// Once a measurement has taken this long, requests use the previous one.
const SLOW_MEASUREMENT: Duration = Duration::from_millis(500);

/// The least time between the starts of two measurements of a namespace.
const MIN_INTERVAL: Duration = Duration::from_millis(5);

/// How long a write waits to be charged to one namespace.
const CHARGE_TIMEOUT: Duration = Duration::from_secs(10);

/// For display, a measurement is reused for this many times as long as its duration exceeded [`MAX_AGE`].
const DISPLAY_REUSE_FACTOR: u32 = 20;

/// Why a write was refused. Nothing was written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QuotaError {
    /// The namespace is full, or the write is larger than the whole quota.
    #[error("the write exceeds the quota of {limit} bytes of the namespace {prefix:?}; delete keys or raise max_bytes")]
    Exceeded {
        /// The prefix of the namespace.
        prefix: KeyPrefix,
        /// The quota in bytes.
        limit: u64,
    },
    /// The write needed a new measurement, which did not finish in time.
    #[error("the usage of the namespace {0:?} is still being measured; retry")]
    Unmeasured(KeyPrefix),
}

/// The usage of all namespaces, as one node knows it.
#[derive(Debug)]
pub struct Quotas {
    authenticator: Arc<Authenticator>,
    exchange: Option<Arc<UsageExchange>>,
    accounts: Mutex<BTreeMap<KeyPrefix, Arc<Account>>>,
}

/// Bytes that were charged to a namespace. Drop it when the write has ended.
#[derive(Debug)]
pub(crate) struct Charge {
    account: Arc<Account>,
    bytes: u64,
}

#[derive(Debug)]
struct Account {
    prefix: KeyPrefix,
    exchange: Arc<UsageExchange>,
    /// Charges writes in the order of their arrival.
    queue: tokio::sync::Mutex<()>,
    state: Mutex<State>,
    measured: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The result of the last measurement, its sum, and the number of nodes that were up.
    partitions: PartitionBytes,
    used: u64,
    nodes: u64,
    /// When the last measurement ran.
    last: Option<Range<Instant>>,
    measuring_since: Option<Instant>,
    /// The charged bytes that `used` may not include.
    charged: u64,
    /// The part of `charged` whose writes have ended, so that the next measurement includes them.
    ended: u64,
}

impl Quotas {
    /// Without an `exchange`, nothing is measured and every write is accepted.
    pub(crate) fn new(authenticator: Arc<Authenticator>, exchange: Option<Arc<UsageExchange>>) -> Quotas {
        Quotas { authenticator, exchange, accounts: Mutex::default() }
    }

    /// Charges writes of the given sizes in bytes to every namespace that contains their keys and has a quota.
    pub(crate) async fn charge(&self, caller: &Caller, writes: &[(&Key, usize)]) -> Result<Vec<Charge>, QuotaError> {
        self.charge_copying(caller, writes, &BTreeSet::new()).await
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
        // All requests take the namespaces in the same order, so they cannot deadlock.
        for ((prefix, limit), bytes) in self.bytes_by_quota(caller, writes) {
            let Some(account) = self.account(&prefix) else { continue };
            let growing = copying.iter().filter(|key| key.as_bytes().starts_with(prefix.as_bytes())).count();
            let bytes = bytes + limit.saturating_sub(bytes).min((growing * MAX_INLINE_VALUE_BYTES) as u64);
            let charged = Box::pin(timeout(CHARGE_TIMEOUT, account.charge(limit, bytes))).await;
            charges.push(charged.map_err(|_| QuotaError::Unmeasured(prefix))??);
        }
        Ok(charges)
    }

    /// Returns the bytes under each prefix within 500 ms. If a measurement takes longer, returns the previous result or
    /// omits the prefix. `prefixes` must name all namespaces, because the state of the others is discarded.
    pub(crate) async fn usage(&self, prefixes: &BTreeSet<KeyPrefix>) -> BTreeMap<KeyPrefix, u64> {
        lock(&self.accounts).retain(|prefix, _| prefixes.contains(prefix));
        let accounts: Vec<_> = prefixes.iter().filter_map(|prefix| self.account(prefix)).collect();
        let reads: Vec<_> = accounts.iter().map(Account::usage).collect();
        futures_util::future::join_all(reads).await.into_iter().flatten().collect()
    }

    fn bytes_by_quota(&self, caller: &Caller, writes: &[(&Key, usize)]) -> BTreeMap<(KeyPrefix, u64), u64> {
        let rules = self.authenticator.rules();
        let mut totals = BTreeMap::new();
        // A backup can hold more than the quota, and must still be restored completely.
        if !rules.has_quotas || (rules.restoring.is_some() && caller.has_role(Role::Admin)) {
            return totals;
        }
        for (key, bytes) in writes {
            let namespaces = rules.namespaces.matches(key.as_bytes());
            for (prefix, limit) in namespaces.filter_map(|(prefix, namespace)| Some((prefix, namespace.max_bytes?))) {
                *totals.entry((prefix.clone(), limit)).or_default() += (key.as_bytes().len() + bytes) as u64;
            }
        }
        totals
    }

    fn account(&self, prefix: &KeyPrefix) -> Option<Arc<Account>> {
        let exchange = self.exchange.as_ref()?;
        let create = || {
            let state = Mutex::new(State { nodes: exchange.nodes().len() as u64, ..State::default() });
            Arc::new(Account {
                prefix: prefix.clone(),
                exchange: Arc::clone(exchange),
                queue: tokio::sync::Mutex::default(),
                state,
                measured: Notify::default(),
            })
        };
        Some(Arc::clone(lock(&self.accounts).entry(prefix.clone()).or_insert_with(create)))
    }
}

impl Account {
    async fn charge(self: &Arc<Self>, limit: u64, bytes: u64) -> Result<Charge, QuotaError> {
        let arrived = Instant::now();
        let _turn = self.queue.lock().await;
        loop {
            let measured = self.measured.notified();
            if let Some(result) = self.try_charge(limit, bytes, arrived) {
                return result;
            }
            let _ = timeout(SLOW_MEASUREMENT, measured).await;
        }
    }

    /// Returns `None` if the write must wait for the measurement in progress.
    fn try_charge(self: &Arc<Self>, limit: u64, bytes: u64, arrived: Instant) -> Option<Result<Charge, QuotaError>> {
        let mut state = lock(&self.state);
        let is_slow = state.measuring_since.is_some_and(|since| since.elapsed() >= SLOW_MEASUREMENT);
        let includes_earlier_deletes = state.last.as_ref().is_some_and(|last| last.start >= arrived);
        if bytes > limit || (state.used >= limit && (includes_earlier_deletes || is_slow)) {
            return Some(Err(QuotaError::Exceeded { prefix: self.prefix.clone(), limit }));
        }
        let age = state.last.as_ref().map_or(Duration::MAX, |last| last.end.elapsed());
        let allowance = limit.saturating_sub(state.used).div_ceil(ALLOWANCE_DIVISOR * state.nodes);
        if age >= MAX_AGE / 2 || state.charged >= allowance / 2 {
            self.start_measurement(&mut state);
        }
        if state.charged >= allowance || (age >= MAX_AGE && !is_slow) {
            return None;
        }
        state.charged += bytes;
        Some(Ok(Charge { account: Arc::clone(self), bytes }))
    }

    async fn usage(self: &Arc<Self>) -> Option<(KeyPrefix, u64)> {
        let measured = self.measured.notified();
        let last = lock(&self.state).last.clone();
        let reuse = |last: &Range<Instant>| (last.end - last.start).saturating_sub(MAX_AGE) * DISPLAY_REUSE_FACTOR;
        if last.is_none_or(|last| last.end.elapsed() >= reuse(&last)) {
            let started = self.start_measurement(&mut lock(&self.state));
            let _ = timeout_at(started + SLOW_MEASUREMENT, measured).await;
        }
        let state = lock(&self.state);
        state.last.is_some().then(|| (self.prefix.clone(), state.used))
    }

    /// Starts a measurement unless one is in progress. Returns when it was started.
    fn start_measurement(self: &Arc<Self>, state: &mut State) -> Instant {
        *state.measuring_since.get_or_insert_with(|| {
            tokio::spawn(Arc::clone(self).measure(state.last.clone(), state.partitions.clone()));
            Instant::now()
        })
    }

    async fn measure(self: Arc<Self>, last: Option<Range<Instant>>, previous: PartitionBytes) {
        if let Some(last) = last {
            sleep_until(last.start + MIN_INTERVAL).await;
        }
        let started = Instant::now();
        let included = std::mem::take(&mut lock(&self.state).ended);
        let partitions = self.exchange.measure(&self.prefix, previous).await;
        let mut state = lock(&self.state);
        *state = State {
            used: partitions.values().copied().fold(0, u64::saturating_add),
            partitions,
            nodes: self.exchange.nodes().len() as u64,
            last: Some(started..Instant::now()),
            measuring_since: None,
            charged: state.charged - included,
            ended: state.ended,
        };
        self.measured.notify_waiters();
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        lock(&self.account.state).ended += self.bytes;
    }
}
