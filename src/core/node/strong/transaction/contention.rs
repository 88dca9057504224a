//! Tracks which keys are contended, and groups those that transactions use together (group rule).
//!
//! The groups form a union-find structure whose entries expire. The first owner of a key has its entry, and other nodes
//! cache it. Only speed depends on this state, so none of it is durable.

use crate::node::strong::consensus::executor::{Io, lock};
use crate::node::strong::consensus::request::Request;
use crate::replication::{KeyGroup, StrongRequest, StrongResponse, Transaction};
use dunlin_model::base::{NodeId, Now, Time, WallTime};
use futures_util::future::join_all;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Maximum number of keys in the table. At the limit the expired ones are forgotten, or all if most are still in use.
const MAX_KEYS: usize = 16_384;

/// The bounds of the average latency of queued transactions. Lifetimes are multiples of that latency. With fixed ones,
/// the rare conflicts of a fast cluster would join all keys into one group.
const MIN_LATENCY: Duration = Duration::from_millis(5);
const MAX_LATENCY: Duration = Duration::from_secs(1);

/// The average before the first transaction. If it were too low, groups would expire before their first batch ends.
const INITIAL_LATENCY: Duration = Duration::from_millis(150);

/// Each new latency contributes one part in this many to the average.
const LATENCY_WEIGHT: u32 = 8;

/// A key counts as contended for this many latencies after a conflict.
const CONTENDED_LATENCIES: u32 = 8;

/// A key stays in a group for this many latencies after the transaction on the root that has connected the two.
const GROUP_LATENCIES: u32 = 32;

/// A cached group is compared with that of the key's owner after this many latencies.
const CACHED_LATENCIES: u32 = 2;

/// Maximum number of round trips to the owners for one transaction.
const MAX_LOOKUPS: usize = 4;

/// The lookups may take the remaining timeout divided by this number, besides one round trip to the farthest site,
/// but never more than half of it.
const LOOKUP_DIVISOR: u32 = 16;

/// The contended keys that a node knows of. All shards share them. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Contention(Arc<Mutex<Table>>);

#[derive(Debug)]
struct Table {
    /// By key hash.
    entries: BTreeMap<u64, Entry>,
    latency: Duration,
}

#[derive(Debug, Default)]
struct Entry {
    contended_until: Time,
    group: Option<KeyGroup>,
    /// Until then, the key's owner is assumed to have the same group.
    cached_until: Time,
    /// How often the key has joined a group. A key that is used often makes a root that does not expire.
    joins: u64,
}

impl Contention {
    /// Returns whether a key of the transaction has had a conflict recently.
    pub(super) fn affects(&self, transaction: &Transaction, now: Time) -> bool {
        let keys = hashes_of(transaction);
        let table = lock(&self.0);
        keys.iter().filter_map(|key| table.entries.get(key)).any(|entry| entry.contended_until > now)
    }

    /// Records how long a queue has taken to execute a transaction.
    pub(super) fn record_latency(&self, latency: Duration) {
        let mut table = lock(&self.0);
        table.latency = (table.latency * (LATENCY_WEIGHT - 1) + latency) / LATENCY_WEIGHT;
    }

    /// Records that a transaction has met another one.
    pub(super) fn on_conflict(&self, transaction: &Transaction, now: Now) {
        // Readers alone must not keep each other in a queue, because they need no locks outside it.
        if transaction.written_keys().is_empty() {
            return;
        }
        let keys = hashes_of(transaction);
        let mut table = lock(&self.0);
        let until = now.time + table.lifetime(CONTENDED_LATENCIES);
        for key in keys {
            table.entry(key, now).contended_until = until;
        }
    }

    /// Moves the key with this hash to `group`, unless it is in an older one. Returns its previous group.
    pub(super) fn join(&self, key: u64, group: KeyGroup, now: Now) -> Option<KeyGroup> {
        lock(&self.0).entry(key, now).join(group, now)
    }

    /// Returns the group of the key with the hash `root`, if another key is its root.
    pub(super) fn merged_into(&self, root: u64, now: Now) -> Option<KeyGroup> {
        lock(&self.0).entries.get(&root)?.group_at(now).filter(|group| group.root != root)
    }

    /// Merges the groups of a transaction's keys, and returns the root of the result.
    pub(super) async fn merge_groups(&self, request: &Request, transaction: &Transaction) -> u64 {
        let io = request.io();
        let remaining = request.remaining();
        let deadline = io.after((remaining / LOOKUP_DIVISOR + io.view().farthest_site()).min(remaining / 2));
        let own = hashes_of(transaction);
        let mut related = own.clone();
        let mut lookups = 0;
        loop {
            let (group, uncached) = lock(&self.0).merge(&own, &mut related, io.now());
            if uncached.is_empty() || lookups == MAX_LOOKUPS || io.now().time >= deadline {
                return group.root;
            }
            lookups += 1;
            let calls: Vec<_> = uncached.iter().map(|key| join_at_owner(io, *key, group, deadline)).collect();
            let responses = join_all(calls).await;
            let now = io.now();
            let mut table = lock(&self.0);
            let cached_until = now.time + table.lifetime(CACHED_LATENCIES);
            for (key, previous) in uncached.into_iter().zip(responses) {
                let entry = table.entry(key, now);
                if let Some(previous) = previous {
                    related.insert(previous.root);
                    entry.join(previous, now);
                }
                entry.cached_until = cached_until;
            }
        }
    }
}

impl Default for Table {
    fn default() -> Self {
        Table { entries: BTreeMap::new(), latency: INITIAL_LATENCY }
    }
}

impl Table {
    fn lifetime(&self, latencies: u32) -> Duration {
        self.latency.clamp(MIN_LATENCY, MAX_LATENCY) * latencies
    }

    fn entry(&mut self, key: u64, now: Now) -> &mut Entry {
        if self.entries.len() >= MAX_KEYS {
            self.entries.retain(|_, entry| entry.contended_until > now.time || entry.group_at(now).is_some());
            if self.entries.len() > MAX_KEYS / 2 {
                self.entries.clear();
            }
        }
        self.entries.entry(key).or_default()
    }

    /// Moves the `related` keys and their roots to the oldest of their groups. They include a transaction's `own` keys.
    /// Returns that group, and the keys whose owners may have another one.
    fn merge(&mut self, own: &BTreeSet<u64>, related: &mut BTreeSet<u64>, now: Now) -> (KeyGroup, Vec<u64>) {
        let expires_at = wall_after(now, self.lifetime(GROUP_LATENCIES));
        let mut groups = Vec::new();
        for key in related.iter() {
            // Other transactions renew the entry of a root. That must not keep keys in the group that they do not use.
            if let Some(group) = self.entry(*key, now).group_at(now)
                && (group.root != *key || own.contains(key))
            {
                groups.push(group);
            }
        }
        related.extend(groups.iter().map(|group| group.root));
        let mut group = groups.into_iter().min_by_key(precedence).unwrap_or_else(|| {
            let root = own.iter().copied().max_by_key(|key| self.entry(*key, now).joins).unwrap_or_default();
            KeyGroup { root, created_at: now.wall, expires_at }
        });
        if own.contains(&group.root) {
            group.expires_at = expires_at;
        }
        let mut uncached = Vec::new();
        for key in related.iter() {
            let entry = self.entry(*key, now);
            entry.join(group, now);
            if entry.cached_until <= now.time {
                uncached.push(*key);
            }
        }
        (group, uncached)
    }
}

impl Entry {
    /// Returns the group unless it has expired. An expiry that is too distant comes from a wrong clock.
    fn group_at(&self, now: Now) -> Option<KeyGroup> {
        let valid = now.wall..wall_after(now, 2 * MAX_LATENCY * GROUP_LATENCIES);
        self.group.filter(|group| valid.contains(&group.expires_at))
    }

    fn join(&mut self, group: KeyGroup, now: Now) -> Option<KeyGroup> {
        let previous = self.group_at(now);
        self.group = previous.into_iter().chain([group]).min_by_key(precedence);
        self.joins += 1;
        if self.group.map(|group| group.root) != previous.map(|group| group.root) {
            self.cached_until = Time::default();
        }
        previous
    }
}

/// The older group comes first, so that new keys do not move a queue that is in use.
fn precedence(group: &KeyGroup) -> (WallTime, u64, Reverse<WallTime>) {
    (group.created_at, group.root, Reverse(group.expires_at))
}

fn wall_after(now: Now, duration: Duration) -> WallTime {
    WallTime(now.wall.0.saturating_add(duration.as_millis() as u64))
}

fn hashes_of(transaction: &Transaction) -> BTreeSet<u64> {
    transaction.client_keys().into_iter().map(|key| key.hash64()).collect()
}

/// Calls [`Contention::join`] at the owner of a key. Also returns `None` if that node does not respond.
async fn join_at_owner(io: &Io, key: u64, group: KeyGroup, deadline: Time) -> Option<KeyGroup> {
    let owner = queue_node(io, key)?;
    match io.call(&[owner], StrongRequest::JoinGroup(key, group), deadline).next_responsive().await? {
        (_, StrongResponse::Group(previous)) => previous,
        _ => None,
    }
}

/// Returns the node that has the queue and the entry of the key with this hash: its first owner that responds.
pub(super) fn queue_node(io: &Io, key: u64) -> Option<NodeId> {
    io.proposers(io.view().layout().partitioning.partition_of_hash(key)).first().copied()
}
