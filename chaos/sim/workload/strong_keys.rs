//! The strong keys and values that clients use, and the history of their requests.

use crate::checkers::{
    MajorityLoss, ObservedTransaction, Property, StrongHistory, ValueId, Violation, check_serializable,
    check_serializable_around,
};
use crate::config::{RunConfig, strong_key};
use dunlin_core::replication::{NewContent, Outcome};
use dunlin_model::base::{Key, Random, Time};
use dunlin_model::causal::{Actor, live_hash};
use dunlin_model::register::revision_dot;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(crate) use crate::config::STRONG_PREFIX;

/// Fraction of the writes that are deletes.
const DELETES: f64 = 0.15;

/// The longest TTL in milliseconds.
const MAX_TTL_MS: u64 = 3_000;

/// The revisions and values that any acceptor has accepted, chosen or not, by the index of their key.
pub(super) type AcceptedRevisions = BTreeMap<usize, BTreeSet<(u64, ValueId)>>;

/// Creates unique values, and records what clients have observed.
pub(super) struct StrongKeys {
    config: RunConfig,
    count: usize,
    /// Counts the restores of the whole cluster. Clients use new keys after each, because writes may be lost.
    restores: usize,
    /// Fraction of the puts that have a TTL.
    expiring: f64,
    padding: usize,
    last_value: u64,
    transactions: Vec<ObservedTransaction>,
    /// The TTL of each value that has one.
    ttls: BTreeMap<u64, Duration>,
    /// The revision of each value that a response has reported, by key and value.
    revisions: BTreeMap<(usize, u64), u64>,
    /// The last value that any client has seen for each key, for conditions that often hold.
    latest: BTreeMap<usize, ValueId>,
    /// The prefix of each exclusive transaction that later committed, and the times between which it held it.
    exclusive: Vec<(&'static str, Time, Time)>,
    majority_loss: Option<MajorityLoss>,
    /// The last value that a client had sent when a majority was lost.
    last_value_before_loss: u64,
    /// Empty until a layout change is forced.
    accepted_before_takeover: AcceptedRevisions,
    /// The values that have continued with the revision of another attempt.
    renumbered: BTreeSet<u64>,
    violations: Vec<Violation>,
}

impl StrongKeys {
    pub(super) fn new(config: &RunConfig, count: usize, expiring: f64, padding: usize) -> Self {
        let (transactions, ttls, revisions, latest, exclusive, violations) = Default::default();
        Self {
            config: config.clone(),
            count,
            restores: 0,
            expiring,
            padding,
            last_value: 0,
            transactions,
            ttls,
            revisions,
            latest,
            exclusive,
            majority_loss: None,
            last_value_before_loss: 0,
            accepted_before_takeover: AcceptedRevisions::new(),
            renumbered: BTreeSet::new(),
            violations,
        }
    }

    /// Returns the indices of the keys in use.
    pub(super) fn in_use(&self) -> std::ops::Range<usize> {
        self.restores * self.count..(self.restores + 1) * self.count
    }

    pub(super) fn on_cluster_restore(&mut self) {
        self.restores += 1;
    }

    pub(super) fn on_majority_lost(&mut self, loss: MajorityLoss) {
        self.majority_loss = Some(loss);
        self.last_value_before_loss = self.last_value;
    }

    pub(super) fn on_takeover(&mut self, accepted: AcceptedRevisions) {
        self.accepted_before_takeover = accepted;
    }

    /// Returns whether `value` has had two revisions, so that a condition on one of them may fail although it is current.
    pub(super) fn is_renumbered(&self, value: ValueId) -> bool {
        value.is_some_and(|value| self.renumbered.contains(&value))
    }

    pub(super) fn pick(&self, random: &mut Random) -> usize {
        self.in_use().start + random.below(self.count as u64) as usize
    }

    pub(super) fn key(&self, index: usize) -> Key {
        strong_key(&self.config, index)
    }

    /// Draws a unique value, or `None` for a delete.
    pub(super) fn new_value(&mut self, random: &mut Random) -> (ValueId, Option<NewContent>) {
        if random.chance(DELETES) {
            return (None, None);
        }
        self.last_value += 1;
        let ttl_ms = random.chance(self.expiring).then(|| random.between(1, MAX_TTL_MS));
        self.ttls.extend(ttl_ms.map(|ttl_ms| (self.last_value, Duration::from_millis(ttl_ms))));
        let value = self.bytes_of(self.last_value);
        (
            Some(self.last_value),
            Some(NewContent {
                value,
                content_type: String::new(),
                metadata: Vec::new(),
                expiry: ttl_ms.into(),
                chunks: None,
            }),
        )
    }

    pub(super) fn bytes_of(&self, value: u64) -> bytes::Bytes {
        format!("{value}{}", " ".repeat(self.padding)).into()
    }

    /// Returns the last value that was seen for a key, with its revision.
    pub(super) fn latest(&self, key: usize) -> Option<(u64, u64)> {
        let value = (*self.latest.get(&key)?)?;
        Some((value, *self.revisions.get(&(key, value))?))
    }

    /// Returns the value that has this hash of live dots, if any response has reported its revision.
    pub(super) fn with_live_hash(&self, key: usize, hash: u64) -> Option<ValueId> {
        let mut known = self.revisions.range((key, 0)..(key + 1, 0));
        let value = known.find(|(_, revision)| hash_of(**revision) == hash).map(|((_, value), _)| Some(*value));
        if hash == 0 { Some(None) } else { value }
    }

    /// Returns the value in the outcome of a read.
    pub(super) fn value_read(&mut self, key: usize, outcome: &Outcome) -> ValueId {
        let Outcome::Read(read) = outcome else { panic!("{outcome:?} is not the outcome of a read") };
        let version = read.state.versions.first();
        let value = version.map(|version| value_in(&version.content.value));
        if let Some(dot) = version.map(|version| version.dot).filter(|dot| dot.actor == Actor::STRONG) {
            self.note_revision(key, value, dot.counter);
        }
        value
    }

    /// Returns the revision in the outcome of a write of `value`.
    pub(super) fn revision_written(&mut self, key: usize, value: ValueId, outcome: &Outcome) -> u64 {
        let Outcome::Written(written) = outcome else { panic!("{outcome:?} is not the outcome of a write") };
        let revision = written.context.of(Actor::STRONG).map_or(0, |revisions| revisions.highest());
        self.note_revision(key, value, revision);
        revision
    }

    fn note_revision(&mut self, key: usize, value: ValueId, revision: u64) {
        self.latest.insert(key, value);
        let Some(id) = value else { return };
        let Some(before) = self.revisions.insert((key, id), revision).filter(|before| *before != revision) else {
            return;
        };
        // A write gets another revision when it is proposed again. The survivors may have only an earlier attempt.
        let attempts = self.accepted_before_takeover.get(&key);
        let is_attempt = |revision| attempts.is_some_and(|attempts| attempts.contains(&(revision, value)));
        if id <= self.last_value_before_loss && is_attempt(before) && is_attempt(revision) {
            self.renumbered.insert(id);
        } else {
            self.fail(format!("value {id} of key {key} has the revisions {before} and {revision}"));
        }
    }

    pub(super) fn record(&mut self, transaction: ObservedTransaction) {
        self.transactions.push(transaction);
    }

    pub(super) fn record_exclusive(&mut self, prefix: &'static str, from: Time, until: Time) {
        self.exclusive.push((prefix, from, until));
    }

    pub(super) fn fail(&mut self, detail: String) {
        self.violations.push(Violation::new(Property::Serializability, detail));
    }

    /// Checks the whole history. Values may expire up to `clock_spread` early.
    pub(super) fn check(&self, clock_spread: Duration) -> Vec<Violation> {
        let mut history = StrongHistory { transactions: self.transactions.clone(), expiring: BTreeMap::new() };
        for ObservedTransaction { start, writes, .. } in &self.transactions {
            let ttls = writes.iter().filter_map(|(_, value, _)| self.ttls.get_key_value(value.as_ref()?));
            history.expiring.extend(ttls.map(|(value, ttl)| (*value, *start + ttl.saturating_sub(clock_spread))));
        }
        let writes = self.transactions.iter().filter(|transaction| !transaction.writes.is_empty());
        let intruders = writes.filter(|write| {
            self.exclusive.iter().any(|(prefix, from, until)| {
                write.start > *from
                    && write.end.is_some_and(|end| end < *until)
                    && write.writes.iter().any(|(key, ..)| self.key(*key).as_bytes().starts_with(prefix.as_bytes()))
            })
        });
        let intruded = intruders.map(|write| {
            Violation::new(Property::Serializability, format!("{write:?} succeeded during an exclusive transaction"))
        });
        let unordered = match &self.majority_loss {
            Some(loss) => check_serializable_around(&history, loss),
            None => check_serializable(&history),
        };
        self.violations.iter().cloned().chain(intruded).chain(unordered).collect()
    }
}

/// Returns the id of a value, or `u64::MAX` if no client has written these bytes.
pub(super) fn value_in(bytes: &[u8]) -> u64 {
    String::from_utf8_lossy(bytes).trim_end().parse().unwrap_or(u64::MAX)
}

/// Returns the hash of live dots that a key has at this revision.
pub(super) fn hash_of(revision: u64) -> u64 {
    live_hash([revision_dot(revision)].into_iter())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether value 10 may have revision 4 and then `revision`, if a majority is lost after the value `last_sent`.
    fn may_change_to(revision: u64, last_sent: Option<u64>) -> bool {
        let mut keys = StrongKeys::new(&RunConfig::draw(&mut Random::from_seed(1)), 1, 0.0, 0);
        if let Some(last_sent) = last_sent {
            keys.last_value = last_sent;
            keys.on_majority_lost(MajorityLoss { at: Time(1), recoverable: BTreeMap::new() });
        }
        keys.note_revision(0, Some(10), 4);
        keys.on_takeover([(0, [(2, Some(9)), (3, Some(10)), (4, Some(10))].into())].into());
        keys.note_revision(0, Some(10), revision);
        assert_eq!(keys.is_renumbered(Some(10)), keys.violations.is_empty());
        keys.violations.is_empty()
    }

    #[test]
    fn revision_of_a_value_changes_only_to_another_attempt_after_a_majority_is_lost() {
        assert!(may_change_to(3, Some(10)));
        assert!(!may_change_to(3, None));
        assert!(!may_change_to(3, Some(9)), "the write was sent after the loss");
        assert!(!may_change_to(2, Some(10)), "another value had this revision");
        assert!(!may_change_to(5, Some(10)));
    }
}
