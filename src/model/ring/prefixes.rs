//! The schemas of key prefixes: strong consistency, counters and partition keys. See docs/internals/namespaces.md.

use super::{Layout, LayoutError, PartitionId, Partitioning};
use crate::base::limits::{MAX_COUNTER_PREFIXES, MAX_PARTITION_RULES, MAX_PARTITION_SEGMENTS};
use crate::base::{Key, KeyPrefix, PartitionKey};
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;
use xxhash_rust::xxh3::Xxh3;

/// Ends a segment of a key.
const SEPARATOR: u8 = b'/';

/// The distance between two revision floors if the cluster time has moved back. One partition needs days to use it up.
const FLOOR_MARGIN: u64 = 1 << 32;

/// The settings that determine how keys are stored. They can change only while their prefix has no keys, except in a
/// [conversion](SchemaChange::is_conversion).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct KeySchema {
    /// Whether the keys are strong.
    pub is_strong: bool,
    /// Whether the keys are convergent counters.
    pub is_counter: bool,
    /// The number of segments after the prefix that belong to the partition key.
    pub partition_segments: Option<u8>,
}

/// A change of the schemas of some prefixes. They accept no writes until a later layout applies or cancels the change
/// (freeze rule).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaChange {
    /// The prefix of the namespace.
    prefix: KeyPrefix,
    /// The new schema, without the settings of shorter prefixes.
    schema: KeySchema,
    /// The policy entries with the other settings of the same request, in JSON.
    policies: String,
    /// False while the change is pending.
    is_applied: bool,
    /// Whether a pending conversion still allows writes, while the replicas catch up with each other. Omitted if false,
    /// unless `further` follows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    is_catching_up: Option<bool>,
    /// Other prefixes with their new schemas, which are set in this order. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    further: Vec<PrefixSchema>,
}

/// The new schema of one prefix, without the settings of shorter prefixes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct PrefixSchema {
    prefix: KeyPrefix,
    schema: KeySchema,
}

/// The strong keys of a cluster. They are part of the layout, so that all nodes switch a prefix at the same version.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StrongKeys {
    /// Every key that starts with one of these prefixes is strong.
    pub prefixes: Vec<KeyPrefix>,
    /// All new revisions are above this one. A forced recovery raises it, which starts a new *generation* of registers.
    pub base_revision: u64,
}

/// The prefixes whose keys are convergent counters. They are part of the layout, so that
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
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PartitionKeys {
    /// The rules in effect. Their prefixes do not overlap.
    rules: Vec<PartitionRule>,
    /// Keeps the position of the next field. Layouts of cluster version 3 may have a value here, which is ignored.
    #[serde(deserialize_with = "ignore")]
    pending: (),
    /// New revisions are above this one (revision-floor rule). It is 0 until strong keys have moved or become eventual.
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

fn ignore<'de, D: Deserializer<'de>>(deserializer: D) -> Result<(), D::Error> {
    IgnoredAny::deserialize(deserializer).map(drop)
}

/// Why a namespace cannot have partition keys.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PartitionRuleError {
    /// The number of segments is out of range.
    #[error("partition_segments must be 1 to {MAX_PARTITION_SEGMENTS}")]
    Segments,
    /// The prefix already has this rule.
    #[error(
        "the namespace {:?} has partition_segments = {}; delete its keys and remove the namespace first",
        .0.prefix, .0.segments
    )]
    Exists(PartitionRule),
    /// The prefix contains this one, or is inside it.
    #[error("namespaces with partition keys cannot be nested, and {0:?} has partition keys; choose another prefix")]
    Nested(KeyPrefix),
    /// There are more than [`MAX_PARTITION_RULES`] rules.
    #[error("a cluster can have at most {MAX_PARTITION_RULES} namespaces with partition keys")]
    TooMany,
}

impl KeySchema {
    /// Returns the schema that `layout` sets for exactly this prefix.
    pub fn own(layout: &Layout, prefix: &KeyPrefix) -> KeySchema {
        let rule = layout.partition_keys.rules.iter().find(|rule| rule.prefix == *prefix);
        KeySchema {
            is_strong: layout.strong.prefixes.contains(prefix),
            is_counter: layout.counters.0.contains(prefix),
            partition_segments: rule.map(|rule| rule.segments),
        }
    }

    /// Returns the schema of the key or prefix `bytes`, including the settings of shorter prefixes.
    pub fn effective(layout: &Layout, bytes: &[u8]) -> KeySchema {
        KeySchema {
            is_strong: layout.is_strong(bytes),
            is_counter: layout.counters.covers(bytes),
            partition_segments: layout.partition_keys.rule_of(bytes).map(|rule| rule.segments),
        }
    }

    /// Returns whether this schema only makes the eventual keys of `prefix` strong. The prefix may then have keys.
    pub fn converts(self, layout: &Layout, prefix: &KeyPrefix) -> bool {
        let before = KeySchema::own(layout, prefix);
        !before.is_strong && self == KeySchema { is_strong: true, ..before }
    }

    /// Returns the successor of `layout` in which `prefix` has this schema. Only [`SchemaChange`] makes that safe beside
    /// writes. Fails if the schema conflicts with another prefix or exceeds a limit.
    pub fn set_in(self, layout: &Layout, prefix: &KeyPrefix) -> Result<Layout, LayoutError> {
        let mut next = layout.returning_to(layout)?;
        for (prefixes, is_set) in [(&mut next.strong.prefixes, self.is_strong), (&mut next.counters.0, self.is_counter)]
        {
            prefixes.retain(|other| other != prefix);
            if is_set {
                prefixes.push(prefix.clone());
            }
        }
        next.partition_keys.rules.retain(|rule| rule.prefix != *prefix);
        if let Some(segments) = self.partition_segments {
            next.partition_keys.rules.push(PartitionRule { prefix: prefix.clone(), segments });
        }
        next.validate()?;
        Ok(next)
    }
}

impl SchemaChange {
    /// Returns the successor of `layout` that freezes `prefix`. Fails if the prefix could not get `schema`.
    pub fn begin(
        layout: &Layout,
        prefix: KeyPrefix,
        schema: KeySchema,
        policies: String,
    ) -> Result<Layout, LayoutError> {
        Self::begin_several(layout, (prefix, schema), Vec::new(), policies)
    }

    /// Like [`Self::begin`], for different prefixes that change together.
    pub fn begin_several(
        layout: &Layout,
        (prefix, schema): (KeyPrefix, KeySchema),
        further: Vec<(KeyPrefix, KeySchema)>,
        policies: String,
    ) -> Result<Layout, LayoutError> {
        let is_catching_up = if further.is_empty() { None } else { Some(false) };
        let further = further.into_iter().map(|(prefix, schema)| PrefixSchema { prefix, schema }).collect();
        let change = SchemaChange { prefix, schema, policies, is_applied: false, is_catching_up, further };
        let mut next = Self::cancel(layout)?;
        change.set_in(&next)?;
        next.schema_change = Some(change);
        next.validate()?;
        Ok(next)
    }

    /// Returns whether the pending change of `layout` only [converts](KeySchema::converts) prefixes.
    pub fn is_conversion(layout: &Layout) -> bool {
        Self::pending(layout).is_some_and(|change| change.schemas().all(|(prefix, new)| new.converts(layout, prefix)))
    }

    /// Returns `layout` with a pending conversion that does not freeze its prefixes yet.
    pub fn catching_up(mut layout: Layout) -> Layout {
        if let Some(change) = &mut layout.schema_change {
            change.is_catching_up = Some(true);
        }
        layout
    }

    /// Returns the successor of `layout` that freezes the prefixes of its pending change.
    pub fn freeze(layout: &Layout) -> Result<Layout, LayoutError> {
        let Some(change) = Self::pending(layout).cloned() else { return Self::cancel(layout) };
        let further = change.further.into_iter().map(|next| (next.prefix, next.schema)).collect();
        Self::begin_several(layout, (change.prefix, change.schema), further, change.policies)
    }

    /// Returns the successor of `layout` that ends its freeze without any change.
    pub fn cancel(layout: &Layout) -> Result<Layout, LayoutError> {
        let mut next = layout.returning_to(layout)?;
        next.schema_change = None;
        Ok(next)
    }

    /// Returns the successor of `layout` in which its pending change is in effect. The frozen prefixes must be empty,
    /// unless the change is a conversion.
    /// `revision_floor` should exceed all revisions so far.
    pub fn apply(layout: &Layout, revision_floor: u64) -> Result<Layout, LayoutError> {
        let Some(change) = Self::pending(layout) else { return Self::cancel(layout) };
        let mut next = change.set_in(layout)?;
        next.schema_change = Some(SchemaChange { is_applied: true, ..change.clone() });
        let may_move_strong_keys = |(prefix, schema): (&KeyPrefix, KeySchema)| {
            // A key that stops being strong can move to another partition before it becomes strong again.
            let may_move = KeySchema::own(layout, prefix).partition_segments != schema.partition_segments
                || !next.is_strong(prefix.as_bytes());
            may_move && layout.strong.prefixes.iter().any(|strong| strong.overlaps(prefix))
        };
        if change.schemas().any(may_move_strong_keys) {
            let last = layout.partition_keys.revision_floor.max(layout.strong.base_revision);
            next.partition_keys.revision_floor =
                if revision_floor > last { revision_floor } else { last.saturating_add(FLOOR_MARGIN) };
        }
        Ok(next)
    }

    /// Returns whether `layout` has a change that is neither applied nor cancelled.
    pub fn is_pending(layout: &Layout) -> bool {
        Self::pending(layout).is_some()
    }

    /// Returns whether the [pending prefixes](Self::pending_prefixes) accept no writes under `layout`.
    pub fn is_freezing(layout: &Layout) -> bool {
        Self::pending(layout).is_some_and(|change| change.is_catching_up != Some(true))
    }

    /// Returns the prefixes of the pending change of `layout`.
    pub fn pending_prefixes(layout: &Layout) -> impl Iterator<Item = &KeyPrefix> {
        Self::pending(layout).into_iter().flat_map(Self::schemas).map(|(prefix, _)| prefix)
    }

    /// Returns whether `key` is a client's key with one of the [pending prefixes](Self::pending_prefixes).
    pub fn affects(layout: &Layout, key: &Key) -> bool {
        !key.is_internal() && Self::pending_prefixes(layout).any(|prefix| key.as_bytes().starts_with(prefix.as_bytes()))
    }

    /// Returns the policy entries that every node must merge before it acknowledges `layout`, in JSON.
    pub fn applied_policies(layout: &Layout) -> Option<&str> {
        layout.schema_change.as_ref().filter(|change| change.is_applied).map(|change| change.policies.as_str())
    }

    fn pending(layout: &Layout) -> Option<&SchemaChange> {
        layout.schema_change.as_ref().filter(|change| !change.is_applied)
    }

    fn schemas(&self) -> impl Iterator<Item = (&KeyPrefix, KeySchema)> {
        std::iter::once((&self.prefix, self.schema)).chain(self.further.iter().map(|next| (&next.prefix, next.schema)))
    }

    /// Returns the successor of `layout` with all new schemas.
    fn set_in(&self, layout: &Layout) -> Result<Layout, LayoutError> {
        let mut next = self.schema.set_in(layout, &self.prefix)?;
        for PrefixSchema { prefix, schema } in &self.further {
            next = Layout { version: next.version, ..schema.set_in(&next, prefix)? };
        }
        Ok(next)
    }

    pub(super) fn hash(&self, hash: &mut Xxh3) {
        for (prefix, KeySchema { is_strong, is_counter, partition_segments }) in self.schemas() {
            hash.update(&[
                self.is_applied.into(),
                is_strong.into(),
                is_counter.into(),
                partition_segments.unwrap_or(0),
            ]);
            hash.update(&(prefix.as_bytes().len() as u64).to_le_bytes());
            hash.update(prefix.as_bytes());
        }
        hash.update(self.policies.as_bytes());
        if self.is_catching_up == Some(true) {
            hash.update(&[1]);
        }
    }
}

impl CounterKeys {
    /// Makes the keys with these prefixes counters. A layout validates them.
    pub fn new(prefixes: Vec<KeyPrefix>) -> Self {
        Self(prefixes)
    }

    /// Returns the prefixes in the order in which they were added.
    pub fn prefixes(&self) -> &[KeyPrefix] {
        &self.0
    }

    /// Returns whether all keys that start with `bytes` are counters.
    pub fn covers(&self, bytes: &[u8]) -> bool {
        self.0.iter().any(|prefix| bytes.starts_with(prefix.as_bytes()))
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
                return Err(PartitionRuleError::Exists(other.clone()));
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

    /// Returns the revision that all new revisions exceed.
    pub fn revision_floor(&self) -> u64 {
        self.revision_floor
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

    pub(super) fn validate(&self) -> Result<(), PartitionRuleError> {
        let mut checked = Vec::new();
        for rule in &self.rules {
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

    fn rule(prefix: &str, segments: u8) -> PartitionRule {
        PartitionRule { prefix: KeyPrefix::new(prefix), segments }
    }

    const STRONG: KeySchema = KeySchema { is_strong: true, is_counter: false, partition_segments: None };

    fn frozen(layout: &Layout, prefix: &str, schema: KeySchema) -> Layout {
        SchemaChange::begin(layout, KeyPrefix::new(prefix), schema, "{}".into()).unwrap()
    }

    fn with_rule(layout: &Layout, rule: PartitionRule) -> Result<Layout, LayoutError> {
        let schema = KeySchema { partition_segments: Some(rule.segments), ..KeySchema::default() };
        SchemaChange::apply(&SchemaChange::begin(layout, rule.prefix, schema, "{}".into())?, 0)
    }

    #[test]
    fn registers_outlive_the_last_strong_prefix_and_their_floor_never_falls() {
        let change =
            |layout: &Layout, schema, floor| SchemaChange::apply(&frozen(layout, "s/", schema), floor).unwrap();
        let strong = change(&layout(4, 1, nodes(1)), STRONG, 100);
        assert_eq!(strong.partition_keys.revision_floor(), 0);
        let eventual = change(&strong, KeySchema::default(), 200);
        assert!(!eventual.is_strong(b"s/"));
        assert_eq!((eventual.strong_generation(), eventual.partition_keys.revision_floor()), (0, 200));
        let moved = change(&change(&eventual, STRONG, 300), KeySchema { partition_segments: Some(1), ..STRONG }, 50);
        assert_eq!(moved.partition_keys.revision_floor(), 200 + FLOOR_MARGIN);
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
        let frozen = frozen(&first, "chat/", KeySchema { partition_segments: Some(1), ..STRONG });
        let active = SchemaChange::apply(&frozen, 0).unwrap();
        assert_ne!(active.hash(), Layout { partition_keys: PartitionKeys::default(), ..active.clone() }.hash());
        assert!(active.is_strong(b"chat/") && !frozen.is_strong(b"chat/"));
        for layout in [frozen, active] {
            assert_eq!(rmp_serde::from_slice::<Layout>(&rmp_serde::to_vec(&layout).unwrap()).unwrap(), layout);
            assert_ne!(layout.hash(), Layout { schema_change: None, ..layout.clone() }.hash());
            for next in [layout.change(nodes(2), 1), layout.returning_to(&first), layout.next_for_actor_gc(vec![1])] {
                let next = next.unwrap();
                assert_eq!(
                    (&next.partition_keys, &next.schema_change),
                    (&layout.partition_keys, &layout.schema_change)
                );
            }
        }
    }

    #[test]
    fn several_prefixes_are_frozen_and_changed_by_one_layout_each() {
        let first = layout(4, 1, nodes(1));
        let begin = |schema| {
            let further = vec![(KeyPrefix::new("b/"), schema)];
            SchemaChange::begin_several(&first, (KeyPrefix::new("a/"), STRONG), further, "{}".into()).unwrap()
        };
        let counter = KeySchema { is_counter: true, ..KeySchema::default() };
        let frozen = begin(counter);
        assert_eq!(["a/1", "b/1", "c/1"].map(|key| frozen.is_frozen(&Key::new(key).unwrap())), [true, true, false]);
        assert!(SchemaChange::is_conversion(&begin(STRONG)) && !SchemaChange::is_conversion(&frozen));
        assert_ne!(frozen.hash(), begin(STRONG).hash());
        assert_eq!(rmp_serde::from_slice::<Layout>(&rmp_serde::to_vec(&frozen).unwrap()).unwrap(), frozen);
        let active = SchemaChange::apply(&frozen, 0).unwrap();
        assert_eq!(active.version, first.version + 2);
        assert!(active.is_strong(b"a/") && active.counters.covers(b"b/"));
    }

    #[test]
    fn counter_prefixes_are_encoded_hashed_and_inherited() {
        let first = layout(4, 1, nodes(1));
        let layout =
            KeySchema { is_counter: true, ..KeySchema::default() }.set_in(&first, &KeyPrefix::new("c/")).unwrap();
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
            (rule("chat/a/", 1), nested.clone()),
            (rule("", 1), nested),
            (rule("a/", 0), PartitionRuleError::Segments),
            (rule("a/", MAX_PARTITION_SEGMENTS + 1), PartitionRuleError::Segments),
        ] {
            assert_eq!(with_rule(&chat, refused), Err(error.into()));
        }
    }
}
