//! The policy document: a replicated map with bounded tombstones.

use super::entry::PolicyEntry;
use super::limits::{
    AUTHENTICATION_ENTRY, KindLimit, MAX_DECODED_BYTES, MAX_DECODED_ENTRIES, MAX_DOCUMENT_BYTES, MAX_NAME_BYTES,
    MAX_TOMBSTONES, MAX_VALUE_BYTES, PolicyError, RESERVED_BYTES,
};
use super::updates::PolicyVersion;
use crate::base::{HybridTime, NodeId, WallTime};
use crate::ring::{Layout, SchemaChange};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use xxhash_rust::xxh3::Xxh3;

/// The name prefix of the entries that revoke a client certificate.
pub const REVOKED_CERTIFICATE: &str = "revoked-certificate/";

/// Entries and tombstones by name.
pub type PolicyEntries = BTreeMap<Arc<str>, PolicyEntry>;

/// Named, versioned text entries. Deserialization validates the limits.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "Unchecked")]
pub struct Policies {
    /// Tombstones up to this time have been pruned. An entry this old that is missing here has therefore been removed.
    horizon: HybridTime,
    entries: PolicyEntries,
}

#[derive(Deserialize)]
struct Unchecked {
    horizon: HybridTime,
    entries: PolicyEntries,
}

/// A change of one entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PolicyEdit {
    /// Creates the entry, or replaces its whole value.
    Set(String),
    /// Sets fields of a JSON object, and removes those that are null. Fails if the entry does not exist.
    ///
    /// It merges with concurrent updates of other fields, and a concurrent removal wins.
    Update(Map<String, Value>),
    /// Like `Update`, but creates an absent entry.
    Upsert(Map<String, Value>),
    /// Removes the entry.
    Remove,
    /// Removes an entry that has expired. Its tombstone is as old as the entry, so that many expiries do not advance the
    /// horizon past changes that have not reached every node.
    Expire,
}

impl From<Option<String>> for PolicyEdit {
    fn from(value: Option<String>) -> PolicyEdit {
        value.map_or(PolicyEdit::Remove, PolicyEdit::Set)
    }
}

impl Policies {
    /// Returns the value of an entry, or `None` if it is absent or removed.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.entries.get(name)?.value()
    }

    /// Returns the live entries as (name, value), sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.entries.iter().filter_map(|(name, entry)| Some((&**name, entry.value()?)))
    }

    /// Like [`Self::iter`], for the names that start with `prefix`.
    pub fn with_prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.range(prefix).filter_map(|(name, entry)| Some((&**name, entry.value()?)))
    }

    fn range<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a Arc<str>, &'a PolicyEntry)> {
        let from_prefix = self.entries.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from_prefix.take_while(move |(name, _)| name.starts_with(prefix))
    }

    /// Returns the time at which an entry was removed, unless its tombstone has been pruned.
    pub fn removed_at(&self, name: &str) -> Option<WallTime> {
        let tombstone = self.entries.get(name).filter(|entry| entry.value().is_none())?;
        Some(tombstone.version().time.wall())
    }

    /// Returns the time up to which tombstones have been pruned, if any were.
    pub fn horizon(&self) -> Option<WallTime> {
        (self.horizon != HybridTime::default()).then(|| self.horizon.wall())
    }

    /// Returns the version at which an entry was last created, replaced or removed.
    pub fn version(&self, name: &str) -> Option<PolicyVersion> {
        self.entries.get(name).map(PolicyEntry::version)
    }

    /// Like [`Self::version`], but includes updates of fields.
    pub fn modified(&self, name: &str) -> Option<PolicyVersion> {
        self.entries.get(name).map(PolicyEntry::modified)
    }

    /// Returns when an entry whose name starts with `prefix` was last written or removed.
    pub(super) fn last_change(&self, prefix: &str) -> WallTime {
        self.range(prefix).map(|(_, entry)| entry.modified().time.wall()).max().unwrap_or_default()
    }

    /// Returns whether nothing has ever been written.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.horizon == HybridTime::default()
    }

    /// Sets an entry, or removes it if `value` is `None`. Fails like [`Self::edited`].
    pub fn write(
        &mut self,
        now: WallTime,
        writer: NodeId,
        name: &str,
        value: Option<String>,
    ) -> Result<(), PolicyError> {
        *self = self.edited(now, writer, &[(name.to_owned(), value.into())])?;
        Ok(())
    }

    /// Returns the document after all `edits`.
    ///
    /// # Errors
    /// Fails if a name, a value, a kind of entry or the document would exceed its limit, or if an updated entry does not
    /// exist. Removals always succeed.
    pub fn edited(
        &self,
        now: WallTime,
        writer: NodeId,
        edits: &[(String, PolicyEdit)],
    ) -> Result<Policies, PolicyError> {
        let mut edited = self.clone();
        let mut version = PolicyVersion { time: self.next_time(now), writer };
        for (name, edit) in edits {
            check_name(name)?;
            let Some(entry) = edited.entry_after(name, edit, version)? else { continue };
            if let Some(value) = entry.value()
                && value.len() > MAX_VALUE_BYTES
            {
                return Err(PolicyError::Value(value.len()));
            }
            edited.entries.insert(name.as_str().into(), entry);
            version.time = successor(version.time);
        }
        edited.check_growth(self, edits)?;
        edited.prune_tombstones();
        Ok(edited)
    }

    /// Returns `None` if the edit changes nothing.
    fn entry_after(
        &self,
        name: &str,
        edit: &PolicyEdit,
        version: PolicyVersion,
    ) -> Result<Option<PolicyEntry>, PolicyError> {
        Ok(Some(match (edit, self.entries.get(name)) {
            (PolicyEdit::Set(value), _) => PolicyEntry::new(version, Some(value.clone())),
            (PolicyEdit::Update(fields), Some(entry)) if entry.value().is_some() => entry.updated(version, fields),
            (PolicyEdit::Update(_), _) => return Err(PolicyError::Removed),
            (PolicyEdit::Upsert(fields), Some(entry)) => entry.updated(version, fields),
            (PolicyEdit::Upsert(fields), None) => {
                // The entry may have had a tombstone, and a node that has missed it still has the old fields.
                let pruned = PolicyVersion { time: self.horizon, writer: NodeId(u64::MAX) };
                PolicyEntry::new(pruned, None).updated(version, fields)
            }
            (PolicyEdit::Remove, Some(_)) => PolicyEntry::new(version, None),
            // The horizon does not convey this removal, so its tombstone must last.
            (PolicyEdit::Expire, Some(_)) if name.starts_with(REVOKED_CERTIFICATE) => PolicyEntry::new(version, None),
            (PolicyEdit::Expire, Some(entry)) if entry.value().is_some() => {
                PolicyEntry::new(PolicyVersion { time: successor(entry.version().time), ..entry.version() }, None)
            }
            (PolicyEdit::Remove | PolicyEdit::Expire, _) => return Ok(None),
        }))
    }

    /// Checks the limits that apply to the entries that `edits` have added to `before` or enlarged.
    fn check_growth(&self, before: &Policies, edits: &[(String, PolicyEdit)]) -> Result<(), PolicyError> {
        let mut max_bytes = usize::MAX;
        let mut checked = Vec::new();
        for (name, _) in edits {
            let size = |policies: &Policies| live_size(policies.entries.get_key_value(name.as_str()).into_iter());
            if size(self) <= size(before) {
                continue;
            }
            max_bytes = max_bytes.min(MAX_DOCUMENT_BYTES);
            let Some(limit) = KindLimit::of(name) else { continue };
            max_bytes = MAX_DOCUMENT_BYTES - RESERVED_BYTES;
            if before.get(name).is_none() && !checked.contains(&limit) {
                self.check_kind(limit)?;
                checked.push(limit);
            }
        }
        let (_, bytes) = live_size(self.entries.iter());
        if bytes > max_bytes { Err(PolicyError::Full(max_bytes)) } else { Ok(()) }
    }

    fn check_kind(&self, limit: KindLimit) -> Result<(), PolicyError> {
        let prefix = format!("{}/", limit.kind);
        let (count, bytes) = live_size(self.range(&prefix).filter(|(name, _)| &***name != AUTHENTICATION_ENTRY));
        if count > limit.entries {
            return Err(PolicyError::TooMany(limit));
        }
        if bytes > limit.bytes { Err(PolicyError::TooLarge(limit)) } else { Ok(()) }
    }

    /// Returns a time later than all known versions, even if the wall clock is behind.
    fn next_time(&self, now: WallTime) -> HybridTime {
        let latest = self.entries.values().map(|entry| entry.modified().time).max().unwrap_or_default();
        HybridTime::from_wall(now).max(successor(latest.max(self.horizon)))
    }

    /// Merges another document, including the removals implied by its horizon.
    pub fn merge(&mut self, other: &Policies) {
        self.entries.retain(|name, entry| !other.may_have_removed(name, entry) || other.entries.contains_key(name));
        self.insert_all(&other.changes_since(self));
        self.horizon = self.horizon.max(other.horizon);
        self.prune_tombstones();
    }

    /// Merges individual entries. Unlike [`Self::merge`], this infers nothing from missing ones.
    pub fn merge_entries(&mut self, delta: &PolicyEntries) {
        self.insert_all(delta);
        self.prune_tombstones();
    }

    /// Returns the entries and tombstones with these names.
    pub fn select(&self, names: &[String]) -> PolicyEntries {
        let found = names.iter().filter_map(|name| self.entries.get_key_value(name.as_str()));
        found.map(|(name, entry)| (Arc::clone(name), entry.clone())).collect()
    }

    /// Returns whether the document has all changes in `delta`, or changes that supersede them.
    pub fn contains(&self, delta: &PolicyEntries) -> bool {
        delta.iter().all(|(name, entry)| match self.entries.get(name) {
            Some(own) => own == entry || own.merged(entry) == *own,
            None => self.may_have_removed(name, entry),
        })
    }

    /// Returns whether the absence of another document's entry from this one counts as its removal.
    fn may_have_removed(&self, name: &str, entry: &PolicyEntry) -> bool {
        // A revocation is removed only after its certificate has expired, so its return is harmless, unlike its loss.
        entry.version().time <= self.horizon && !name.starts_with(REVOKED_CERTIFICATE)
    }

    fn insert_all(&mut self, entries: &PolicyEntries) {
        for (name, entry) in entries {
            if let Some(own) = self.entries.get_mut(name) {
                *own = own.merged(entry);
            } else if !self.may_have_removed(name, entry) {
                self.entries.insert(Arc::clone(name), entry.clone());
            }
        }
    }

    /// Returns the entries and tombstones that are new or changed compared with `before`.
    pub fn changes_since(&self, before: &Policies) -> PolicyEntries {
        let changes = self.differences(before).into_iter();
        changes.filter_map(|(name, entry)| Some((Arc::clone(name), entry?.clone()))).collect()
    }

    /// Returns the names under which `before` differs, each with the entry of this document if it has one.
    pub fn differences<'a>(&'a self, before: &'a Policies) -> Vec<(&'a Arc<str>, Option<&'a PolicyEntry>)> {
        let mut differences = Vec::new();
        let mut earlier = before.entries.iter().peekable();
        for (name, entry) in &self.entries {
            let mut is_unchanged = false;
            while let Some(&(old_name, old_entry)) = earlier.peek() {
                match old_name.cmp(name) {
                    Ordering::Less => differences.push((old_name, None)),
                    Ordering::Equal => is_unchanged = old_entry == entry,
                    Ordering::Greater => break,
                }
                earlier.next();
            }
            if !is_unchanged {
                differences.push((name, Some(entry)));
            }
        }
        differences.extend(earlier.map(|(name, _)| (name, None)));
        differences
    }

    fn prune_tombstones(&mut self) {
        let tombstones = self.entries.values().filter(|entry| entry.value().is_none());
        let mut times: Vec<HybridTime> = tombstones.map(|entry| entry.version().time).collect();
        if times.len() > MAX_TOMBSTONES {
            let (_, newest_pruned, _) = times.select_nth_unstable_by(MAX_TOMBSTONES, |one, other| other.cmp(one));
            self.horizon = self.horizon.max(*newest_pruned);
        }
        if times.iter().any(|time| *time <= self.horizon) {
            self.entries.retain(|_, entry| entry.value().is_some() || entry.version().time > self.horizon);
        }
    }

    /// Returns a hash of the horizon, names and versions, which identifies the document.
    pub fn hash(&self) -> u64 {
        let mut hasher = Xxh3::new();
        hasher.update(&self.horizon.0.to_le_bytes());
        for (name, entry) in &self.entries {
            hasher.update(&(name.len() as u64).to_le_bytes());
            hasher.update(name.as_bytes());
            for version in entry.versions() {
                hasher.update(&version.time.0.to_le_bytes());
                hasher.update(&version.writer.0.to_le_bytes());
            }
        }
        hasher.digest()
    }
}

/// Returns the policy entries that take effect with `layout`, as part of a change of a schema.
pub fn entries_of_layout(layout: &Layout) -> PolicyEntries {
    // Text that no node can parse must not block the layout change.
    SchemaChange::applied_policies(layout).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

fn successor(time: HybridTime) -> HybridTime {
    HybridTime(time.0.saturating_add(1))
}

/// Returns the number of live entries, and their size in bytes.
fn live_size<'a>(entries: impl Iterator<Item = (&'a Arc<str>, &'a PolicyEntry)>) -> (usize, usize) {
    let mut count = 0;
    let mut bytes = 0;
    for (name, entry) in entries {
        if entry.value().is_some() {
            count += 1;
            bytes += name.len() + entry.bytes();
        }
    }
    (count, bytes)
}

fn check_name(name: &str) -> Result<(), PolicyError> {
    if (1..=MAX_NAME_BYTES).contains(&name.len()) { Ok(()) } else { Err(PolicyError::Name(name.len())) }
}

impl TryFrom<Unchecked> for Policies {
    type Error = PolicyError;
    fn try_from(read: Unchecked) -> Result<Self, PolicyError> {
        let Unchecked { horizon, entries } = read;
        // Concurrent updates can take a value beyond `MAX_VALUE_BYTES`, so only the total size is checked.
        entries.keys().try_for_each(|name| check_name(name))?;
        let (_, bytes) = live_size(entries.iter());
        if entries.len() > MAX_DECODED_ENTRIES || bytes > MAX_DECODED_BYTES {
            return Err(PolicyError::Full(MAX_DECODED_BYTES));
        }
        Ok(Policies { horizon, entries })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Random;
    use serde_json::json;

    fn edit(policies: &Policies, now: u64, writer: u64, name: &str, edit: PolicyEdit) -> Policies {
        policies.edited(WallTime(now), NodeId(writer), &[(name.into(), edit)]).unwrap()
    }

    fn edit_tokens(policies: &Policies, now: u64, count: usize, edit: &PolicyEdit) -> Policies {
        let edits = Vec::from_iter((0..count).map(|number| (format!("token/{number}"), edit.clone())));
        policies.edited(WallTime(now), NodeId(1), &edits).unwrap()
    }

    fn upsert(fields: Value) -> PolicyEdit {
        PolicyEdit::Upsert(serde_json::from_value(fields).unwrap())
    }

    fn put(policies: &mut Policies, now: u64, writer: u64, name: &str, value: Option<&str>) {
        policies.write(WallTime(now), NodeId(writer), name, value.map(str::to_owned)).unwrap();
    }

    fn merged(a: &Policies, b: &Policies) -> Policies {
        let mut merged = a.clone();
        merged.merge(b);
        merged
    }

    #[test]
    fn later_write_wins_despite_clock_skew() {
        let mut here = Policies::default();
        put(&mut here, 1_000, 1, "user/a", Some("1"));
        let mut there = here.clone();
        // The second writer has a slow clock but has seen the first write.
        put(&mut there, 5, 2, "user/a", Some("2"));
        assert_eq!(merged(&here, &there).get("user/a"), Some("2"));
        assert_eq!(merged(&there, &here), merged(&here, &there));
    }

    #[test]
    fn removed_entry_is_not_restored_by_merge() {
        let mut here = Policies::default();
        put(&mut here, 1, 1, "token/a", Some("x"));
        let old = here.clone();
        put(&mut here, 2, 1, "token/a", None);
        assert_eq!((here.get("token/a"), here.iter().count()), (None, 0));
        assert_eq!(merged(&old, &here), here);
        assert_eq!(merged(&here, &old), here);
    }

    #[test]
    #[ignore = "slow tier"]
    fn removal_survives_pruning_of_its_tombstone() {
        let mut here = Policies::default();
        put(&mut here, 1, 1, "token/first", Some("x"));
        put(&mut here, 1, 1, "user/kept", Some("x"));
        let old = here.clone();
        put(&mut here, 2, 1, "token/first", None);
        here = edit_tokens(&here, 3, MAX_TOMBSTONES, &PolicyEdit::Set("x".into()));
        here = edit_tokens(&here, 3, MAX_TOMBSTONES, &PolicyEdit::Remove);
        assert_eq!(here.version("token/first"), None, "the tombstone must be pruned");
        assert_eq!(here.entries.len(), MAX_TOMBSTONES + 1);
        assert_eq!(merged(&old, &here), here);
        assert_eq!(merged(&here, &old), here);
        assert_eq!(here.get("user/kept"), Some("x"), "a live entry older than the horizon must be kept");
        let stale = edit(&old, 9_000, 2, "token/first", upsert(json!({"old": 1})));
        assert_eq!(merged(&stale, &here), here);
        let recreated = edit(&here, 8_000, 1, "token/first", upsert(json!({"new": 1})));
        assert_eq!(merged(&stale, &recreated), recreated);
    }

    #[test]
    fn mass_expiry_keeps_the_changes_of_a_partitioned_node() {
        let old = edit_tokens(&Policies::default(), 1, MAX_TOMBSTONES + 9, &PolicyEdit::Set("x".into()));
        let partitioned = edit(&old, 8_000, 2, "user/a", upsert(json!({})));
        let swept = edit_tokens(&old, 9_000, MAX_TOMBSTONES + 9, &PolicyEdit::Expire);
        assert_eq!(Vec::from_iter(merged(&partitioned, &swept).iter()), [("user/a", "{}")]);
    }

    #[test]
    fn revocation_on_a_partitioned_node_survives_the_horizon() {
        let partitioned = edit(&Policies::default(), 1, 2, "revoked-certificate/a", PolicyEdit::Set("x".into()));
        let others = edit_tokens(&Policies::default(), 2, MAX_TOMBSTONES + 1, &PolicyEdit::Set("x".into()));
        let others = edit_tokens(&others, 3, MAX_TOMBSTONES + 1, &PolicyEdit::Expire);
        for both in [merged(&partitioned, &others), merged(&others, &partitioned)] {
            assert_eq!(both.get("revoked-certificate/a"), Some("x"));
        }
    }

    #[test]
    fn concurrent_updates_merge_per_field() {
        let whole = edit(&Policies::default(), 1, 1, "n", PolicyEdit::Set(r#"{"a":0,"c":0}"#.into()));
        let removed = edit(&whole, 2, 1, "n", PolicyEdit::Remove);
        for start in [Policies::default(), whole, removed] {
            let here = edit(&start, 3, 1, "n", upsert(json!({"a": 1, "c": null, "d": 1})));
            let there = edit(&start, 4, 2, "n", upsert(json!({"b": 2, "d": 2})));
            let both = merged(&here, &there);
            assert_eq!(both.get("n"), Some(r#"{"a":1,"b":2,"d":2}"#));
            assert_eq!(both.entries["n"].updates_of("d"), ["1", "2"]);
            let resolved = edit(&both, 0, 3, "n", upsert(json!({"d": 3})));
            assert_eq!(merged(&there, &resolved).entries["n"].updates_of("d"), ["3"]);
        }
    }

    #[test]
    fn later_update_does_not_undo_a_removal() {
        for creation in [PolicyEdit::Set(r#"{"a":0}"#.into()), upsert(json!({"a": 0}))] {
            let start = edit(&Policies::default(), 1, 1, "n", creation);
            let removed = edit(&start, 2, 1, "n", PolicyEdit::Remove);
            let updated = edit(&start, 9, 2, "n", upsert(json!({"b": 1})));
            assert_eq!(merged(&updated, &removed).get("n"), None);
            let recreated = edit(&removed, 3, 1, "n", upsert(json!({"c": 2})));
            assert_eq!(merged(&updated, &recreated).get("n"), Some(r#"{"c":2}"#));
            let update = [("n".into(), PolicyEdit::Update(Map::new()))];
            assert_eq!(removed.edited(WallTime(3), NodeId(1), &update), Err(PolicyError::Removed));
        }
    }

    #[test]
    fn merge_is_commutative_associative_and_idempotent() {
        for seed in 0..200 {
            let mut random = Random::from_seed(seed);
            let mut nodes = vec![Policies::default(); 4];
            for now in 0..60 {
                let (node, name) = (random.below(4) as usize, format!("n{}", random.below(5)));
                let change = match random.below(5) {
                    0 => PolicyEdit::Remove,
                    1 => PolicyEdit::Set(json!({"0": now}).to_string()),
                    _ => upsert(json!({random.below(3).to_string(): now})),
                };
                nodes[node] = edit(&nodes[node], random.below(50), node as u64, &name, change);
                let (from, to) = (random.below(4) as usize, random.below(4) as usize);
                let before = nodes[to].clone();
                let from = nodes[from].clone();
                nodes[to].merge(&from);
                assert_eq!(merged(&from, &before), nodes[to], "seed {seed}");
                assert_eq!(merged(&nodes[to], &from), nodes[to], "seed {seed}");
                assert_eq!(before == nodes[to], before.hash() == nodes[to].hash(), "seed {seed}");
            }
            let all = nodes.iter().fold(Policies::default(), |all, node| merged(&all, node));
            let back = nodes.iter().rev().fold(Policies::default(), |all, node| merged(&all, node));
            assert_eq!((&all, all.hash()), (&back, back.hash()), "seed {seed}");
            assert_eq!(rmp_serde::from_slice::<Policies>(&rmp_serde::to_vec(&all).unwrap()).unwrap(), all);
        }
    }

    #[test]
    fn delta_brings_a_copy_up_to_date() {
        let mut here = Policies::default();
        put(&mut here, 1, 1, "user/a", Some("1"));
        put(&mut here, 1, 1, "user/b", Some("1"));
        let mut there = here.clone();
        let before = here.clone();
        put(&mut here, 2, 1, "user/b", None);
        let delta = here.changes_since(&before);
        assert_eq!(Vec::from_iter(delta.keys().map(|name| &**name)), ["user/b"]);
        there.merge_entries(&delta);
        assert_eq!(there, here);
    }

    #[test]
    fn limits_are_enforced_at_their_exact_values() {
        let mut policies = Policies::default();
        let mut write =
            |name: &str, bytes: usize| policies.write(WallTime(1), NodeId(1), name, Some("x".repeat(bytes)));
        assert_eq!(write(&"n".repeat(MAX_NAME_BYTES), 1), Ok(()));
        assert_eq!(write(&"n".repeat(MAX_NAME_BYTES + 1), 1), Err(PolicyError::Name(MAX_NAME_BYTES + 1)));
        assert_eq!(write("", 1), Err(PolicyError::Name(0)));
        assert_eq!(write("a", MAX_VALUE_BYTES), Ok(()));
        assert_eq!(write("a", MAX_VALUE_BYTES + 1), Err(PolicyError::Value(MAX_VALUE_BYTES + 1)));
    }

    #[test]
    fn limit_on_tokens_refuses_only_new_tokens() {
        let limit = KindLimit::of("token/a").unwrap();
        let full = edit_tokens(&Policies::default(), 1, limit.entries, &PolicyEdit::Set("x".into()));
        let write = |policies: &Policies, name: &str| {
            policies.edited(WallTime(2), NodeId(1), &[(name.into(), PolicyEdit::Set("longer".into()))])
        };
        assert_eq!(write(&full, "token/new").err(), Some(PolicyError::TooMany(limit)));
        for name in ["token/0", "user/a", "namespace/a", "ticket/a", "revoked/a", AUTHENTICATION_ENTRY] {
            assert_eq!(write(&full, name).err(), None, "{name}");
        }
        assert_eq!(write(&edit(&full, 2, 1, "token/0", PolicyEdit::Remove), "token/new").err(), None);
    }

    #[test]
    fn total_size_is_limited_and_leaves_room_for_revocations() {
        let add = |policies: &Policies, kind: &str, count: usize| {
            let edit = |number| (format!("{kind}/{number}"), PolicyEdit::Set("x".repeat(MAX_VALUE_BYTES)));
            policies.edited(WallTime(1), NodeId(1), &Vec::from_iter((0..count).map(edit)))
        };
        assert!(matches!(add(&Policies::default(), "token", 768).err(), Some(PolicyError::TooLarge(_))));
        let tokens = add(&Policies::default(), "token", 760).unwrap();
        let full = add(&tokens, "node", 900).unwrap();
        assert_eq!(add(&full, "user", 4).err(), Some(PolicyError::Full(13 << 20)));
        assert_eq!(add(&full, "revoked", 128).err(), None);
        assert_eq!(add(&full, "revoked", 132).err(), Some(PolicyError::Full(14 << 20)));
    }

    #[test]
    fn oversized_document_fails_to_decode() {
        let entry = PolicyEntry::new(PolicyVersion { time: HybridTime(1), writer: NodeId(1) }, Some(String::new()));
        let document = |entries: usize| (0u64, (0..entries).map(|n| (n.to_string(), entry.clone())).collect());
        let read = |document: (u64, BTreeMap<String, PolicyEntry>)| {
            rmp_serde::from_slice::<Policies>(&rmp_serde::to_vec(&document).unwrap())
        };
        assert!(read(document(MAX_DECODED_ENTRIES)).is_ok());
        assert!(read(document(MAX_DECODED_ENTRIES + 1)).is_err());
    }

    #[test]
    fn debug_output_omits_values() {
        let mut policies = Policies::default();
        put(&mut policies, 1, 1, "user/a", Some("hash of a password"));
        assert!(!format!("{policies:?}").contains("password"));
    }
}
