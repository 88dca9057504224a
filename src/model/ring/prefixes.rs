//! The permanent settings of key prefixes: strong consistency, counters and partition keys.

use super::{PartitionId, Partitioning};
use crate::base::limits::{MAX_COUNTER_PREFIXES, MAX_PARTITION_RULES, MAX_PARTITION_SEGMENTS};
use crate::base::{Key, KeyPrefix, PartitionKey};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use xxhash_rust::xxh3::Xxh3;

/// Ends a segment of a key.
const SEPARATOR: u8 = b'/';

/// The strong keys of a cluster. They are part of the layout, so that all nodes switch a prefix at the same version.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct StrongKeys {
    /// Every key that starts with one of these prefixes is strong. A prefix is never removed.
    #[schema(value_type = Vec<String>)]
    pub prefixes: Vec<KeyPrefix>,
    /// All new revisions are above this one. A forced recovery raises it, which starts a new *generation* of registers.
    pub base_revision: u64,
}

/// The prefixes whose keys are convergent counters. A prefix is never removed. They are part of the layout, so that
/// concurrent requests cannot make a key both strong and a counter.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct CounterKeys(Vec<KeyPrefix>);

/// Why a namespace cannot have counters.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CounterKeysError {
    /// Some keys would be both counters and strong.
    #[error(
        "the counter namespace {counter:?} and the strong namespace {strong:?} cannot overlap; choose another prefix. Strong keys support increment without a type"
    )]
    Strong {
        /// The prefix of the counters.
        counter: KeyPrefix,
        /// The prefix of the strong keys.
        strong: KeyPrefix,
    },
    /// There are more than [`MAX_COUNTER_PREFIXES`] prefixes.
    #[error("a cluster can have at most {MAX_COUNTER_PREFIXES} counter namespaces")]
    TooMany,
}

/// The partition keys of a cluster. They are part of the layout, so that all nodes switch a prefix at the same version.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct PartitionKeys {
    /// The rules in effect. Their prefixes do not overlap, and a rule is never removed.
    rules: Vec<PartitionRule>,
    /// The rule that takes effect if its prefix proves to be empty.
    #[schema(required)]
    pending: Option<PendingRule>,
    /// New revisions of keys with a partition key are above this one (revision-floor rule).
    #[serde(default)]
    revision_floor: u64,
}

/// The setting `partition_segments` of one namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PartitionRule {
    /// The prefix of the namespace.
    #[schema(value_type = String)]
    pub prefix: KeyPrefix,
    /// The number of segments after the prefix that belong to the partition key.
    pub segments: u8,
}

/// A rule whose prefix accepts no writes until a later layout activates or cancels it (freeze rule).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PendingRule {
    /// The rule.
    pub rule: PartitionRule,
    /// Whether the layout that activates the rule also makes its prefix strong.
    pub becomes_strong: bool,
}

/// Why a namespace cannot have partition keys.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PartitionRuleError {
    /// The number of segments is out of range.
    #[error("partition_segments must be 1 to {MAX_PARTITION_SEGMENTS}")]
    Segments,
    /// The prefix already has this rule.
    #[error(
        "the namespace {:?} has partition_segments = {}, which is permanent; to place its keys differently, copy them to another prefix",
        .0.prefix, .0.segments
    )]
    Permanent(PartitionRule),
    /// The prefix contains this one, or is inside it.
    #[error("namespaces with partition keys cannot be nested, and {0:?} has partition keys; choose another prefix")]
    Nested(KeyPrefix),
    /// There are more than [`MAX_PARTITION_RULES`] rules.
    #[error("a cluster can have at most {MAX_PARTITION_RULES} namespaces with partition keys")]
    TooMany,
}

impl CounterKeys {
    /// Returns the prefixes in the order in which they were added.
    pub fn prefixes(&self) -> &[KeyPrefix] {
        &self.0
    }

    /// Returns whether all keys that start with `bytes` are counters.
    pub fn covers(&self, bytes: &[u8]) -> bool {
        self.0.iter().any(|prefix| bytes.starts_with(prefix.as_bytes()))
    }

    pub(super) fn with(&self, prefix: KeyPrefix) -> Self {
        let mut next = self.clone();
        next.0.push(prefix);
        next
    }

    pub(super) fn validate(&self, strong: &StrongKeys) -> Result<(), CounterKeysError> {
        if self.0.len() > MAX_COUNTER_PREFIXES {
            return Err(CounterKeysError::TooMany);
        }
        for counter in &self.0 {
            if let Some(strong) = strong.prefixes.iter().find(|strong| strong.overlaps(counter)) {
                return Err(CounterKeysError::Strong { counter: counter.clone(), strong: strong.clone() });
            }
        }
        Ok(())
    }

    pub(super) fn hash(&self, hash: &mut Xxh3) {
        for prefix in &self.0 {
            hash.update(&(prefix.as_bytes().len() as u64).to_le_bytes());
            hash.update(prefix.as_bytes());
        }
    }
}

impl PartitionRule {
    /// Returns whether the rule applies to all keys that start with `bytes`.
    pub fn covers(&self, bytes: &[u8]) -> bool {
        bytes.starts_with(self.prefix.as_bytes())
    }

    /// Returns whether the rule applies to any key with `prefix`.
    pub fn overlaps(&self, prefix: &KeyPrefix) -> bool {
        self.prefix.overlaps(prefix)
    }

    /// Returns the length of the partition key of all keys that start with `bytes`, if `bytes` determines it.
    fn length_in(&self, bytes: &[u8]) -> Option<usize> {
        let prefix = self.prefix.as_bytes();
        let mut start = prefix.len();
        // Otherwise the prefix `chat` would give all keys under `chat/` the same, empty first segment.
        if prefix.last() != Some(&SEPARATOR) {
            start += 1;
        }
        let mut separators = bytes.iter().enumerate().skip(start).filter(|(_, byte)| **byte == SEPARATOR);
        separators.nth(usize::from(self.segments).checked_sub(1)?).map(|(position, _)| position)
    }

    /// Checks that the rule can be added to `others`.
    pub fn check(&self, others: &[PartitionRule]) -> Result<(), PartitionRuleError> {
        if !(1..=MAX_PARTITION_SEGMENTS).contains(&self.segments) {
            return Err(PartitionRuleError::Segments);
        }
        for other in others {
            if other.prefix == self.prefix {
                return Err(PartitionRuleError::Permanent(other.clone()));
            }
            if self.overlaps(&other.prefix) {
                return Err(PartitionRuleError::Nested(other.prefix.clone()));
            }
        }
        if others.len() < MAX_PARTITION_RULES { Ok(()) } else { Err(PartitionRuleError::TooMany) }
    }

    fn hash(&self, hash: &mut Xxh3) {
        hash.update(&(self.prefix.as_bytes().len() as u64).to_le_bytes());
        hash.update(self.prefix.as_bytes());
        hash.update(&[self.segments]);
    }
}

impl PartitionKeys {
    /// Puts `rules` into effect. A layout validates them.
    pub fn new(rules: Vec<PartitionRule>) -> Self {
        Self { rules, ..Self::default() }
    }

    /// Returns the rules in effect.
    pub fn rules(&self) -> &[PartitionRule] {
        &self.rules
    }

    /// Returns the rule that awaits its activation.
    pub fn pending(&self) -> Option<&PendingRule> {
        self.pending.as_ref()
    }

    /// Returns the revision that all new revisions of keys with a partition key exceed.
    pub fn revision_floor(&self) -> u64 {
        self.revision_floor
    }

    /// Returns whether `key` is a client's key with the prefix of the pending rule.
    pub fn is_frozen(&self, key: &Key) -> bool {
        self.pending.as_ref().is_some_and(|pending| !key.is_internal() && pending.rule.covers(key.as_bytes()))
    }

    /// Returns the rule in effect for all keys that start with `bytes`.
    pub fn rule_of(&self, bytes: &[u8]) -> Option<&PartitionRule> {
        self.rules.iter().find(|rule| rule.covers(bytes))
    }

    /// Returns the partition key that all keys which start with `bytes` share, if there is one. An internal key has
    /// none, because its first 1024 bytes contain no separator.
    pub fn of(&self, bytes: &[u8], partitioning: Partitioning) -> Option<PartitionKey> {
        PartitionKey::new(self.rule_of(bytes)?.length_in(bytes)?, partitioning.count().ilog2())
    }

    /// Returns the partition of all keys that start with `bytes`, if they share a partition key.
    pub fn partition_of(&self, bytes: &[u8], partitioning: Partitioning) -> Option<PartitionId> {
        Some(partitioning.partition_of_hash(self.of(bytes, partitioning)?.hash64(bytes)))
    }

    /// Returns the key with the partition key that the rules give it, if any.
    pub fn place(&self, key: Key, partitioning: Partitioning) -> Key {
        match self.of(key.as_bytes(), partitioning) {
            Some(partition_key) => key.with_partition_key(partition_key),
            None => key.without_partition_key(),
        }
    }

    pub(super) fn with_pending(&self, pending: Option<PendingRule>) -> Self {
        Self { pending, ..self.clone() }
    }

    /// Returns the rules with the pending one in effect. Raises the revision floor if that moves `strong` keys.
    pub(super) fn activated(&self, strong: &StrongKeys, revision_floor: u64) -> Self {
        let mut next = self.with_pending(None);
        if let Some(PendingRule { rule, .. }) = &self.pending {
            next.rules.push(rule.clone());
            if strong.prefixes.iter().any(|prefix| rule.overlaps(prefix)) {
                next.revision_floor = next.revision_floor.max(revision_floor);
            }
        }
        next
    }

    pub(super) fn validate(&self) -> Result<(), PartitionRuleError> {
        let mut checked = Vec::new();
        for rule in self.rules.iter().chain(self.pending.iter().map(|pending| &pending.rule)) {
            rule.check(&checked)?;
            checked.push(rule.clone());
        }
        Ok(())
    }

    /// Adds nothing to `hash` if there are no rules.
    pub(super) fn hash(&self, hash: &mut Xxh3) {
        for rule in &self.rules {
            rule.hash(hash);
        }
        if let Some(pending) = &self.pending {
            pending.rule.hash(hash);
            hash.update(&[u8::from(pending.becomes_strong)]);
        }
        if self.revision_floor > 0 {
            hash.update(&self.revision_floor.to_le_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Keyspace;
    use crate::ring::layout::testing::{layout, nodes};
    use crate::ring::{Layout, LayoutError};

    fn rule(prefix: &str, segments: u8) -> PartitionRule {
        PartitionRule { prefix: KeyPrefix::new(prefix), segments }
    }

    fn with_rule(layout: &Layout, rule: PartitionRule) -> Result<Layout, LayoutError> {
        layout.with_pending_rule(Some(PendingRule { rule, becomes_strong: false }))?.with_activated_rule(0)
    }

    #[test]
    fn key_is_in_the_partition_of_its_first_segments() {
        for (prefix, segments, key, expected) in [
            ("chat/", 1, "chat/r1/a/b", "chat/r1"),
            ("chat/", 1, "chat/r1/", "chat/r1"),
            ("chat/", 1, "chat/r1", "chat/r1"),
            ("chat/", 1, "chat//a", "chat/"),
            ("chat/", 1, "other/r1/a", "other/r1/a"),
            ("chat/", 2, "chat/r1/a/b", "chat/r1/a"),
            ("chat/", 2, "chat/r1/a", "chat/r1/a"),
            ("chat", 1, "chat/r1/a", "chat/r1"),
            ("user:", 1, "user:7/a", "user:7"),
            ("", 1, "/a/b", "/a"),
        ] {
            for count in [1, 1024, Partitioning::MAX_COUNT] {
                let partitioning = Partitioning::new(count).unwrap();
                let rules = PartitionKeys::new(vec![rule(prefix, segments)]);
                let placed = rules.place(Key::new(key).unwrap(), partitioning);
                assert_eq!(partitioning.of(&placed), partitioning.of(&Key::new(expected).unwrap()), "{key}");
                assert_eq!(placed.partition_key().is_some(), key != expected, "{key}");
            }
        }
    }

    #[test]
    fn internal_key_has_no_partition_key() {
        let everything = with_rule(&layout(4, 1, nodes(1)), rule("", 1)).unwrap();
        let key = Keyspace::Uploads.key(b"ab/cd");
        assert_eq!(everything.place(key.clone()), key);
        assert!(!everything.is_misplaced(&key));
    }

    #[test]
    fn rules_are_encoded_hashed_and_inherited() {
        let first = layout(4, 1, nodes(1));
        let pending = PendingRule { rule: rule("chat/", 1), becomes_strong: true };
        let frozen = first.with_pending_rule(Some(pending)).unwrap();
        let active = frozen.with_activated_rule(0).unwrap();
        assert!(active.is_strong(b"chat/") && !frozen.is_strong(b"chat/"));
        for layout in [frozen, active] {
            assert_eq!(rmp_serde::from_slice::<Layout>(&rmp_serde::to_vec(&layout).unwrap()).unwrap(), layout);
            assert_ne!(layout.hash(), Layout { partition_keys: PartitionKeys::default(), ..layout.clone() }.hash());
            for next in [layout.change(nodes(2), 1), layout.returning_to(&first), layout.next_for_actor_gc(vec![1])] {
                assert_eq!(next.unwrap().partition_keys, layout.partition_keys);
            }
        }
    }

    #[test]
    fn counter_prefixes_are_encoded_hashed_and_inherited() {
        let first = layout(4, 1, nodes(1));
        let layout = first.with_counter_prefix(KeyPrefix::new("c/")).unwrap();
        assert_eq!(rmp_serde::from_slice::<Layout>(&rmp_serde::to_vec(&layout).unwrap()).unwrap(), layout);
        assert_ne!(layout.hash(), Layout { counters: CounterKeys::default(), ..layout.clone() }.hash());
        for next in [layout.change(nodes(2), 1), layout.returning_to(&first), layout.next_for_actor_gc(vec![1])] {
            assert!(next.unwrap().counters.covers(b"c/a"));
        }
    }

    #[test]
    fn invalid_rules_are_refused() {
        let first = layout(4, 1, nodes(1));
        let chat = with_rule(&first, rule("chat/", 1)).unwrap();
        let nested = PartitionRuleError::Nested(KeyPrefix::new("chat/"));
        for (refused, error) in [
            (rule("chat/", 2), PartitionRuleError::Permanent(rule("chat/", 1))),
            (rule("chat/a/", 1), nested.clone()),
            (rule("", 1), nested),
            (rule("a/", 0), PartitionRuleError::Segments),
            (rule("a/", MAX_PARTITION_SEGMENTS + 1), PartitionRuleError::Segments),
        ] {
            assert_eq!(with_rule(&chat, refused), Err(error.into()));
        }
    }
}
