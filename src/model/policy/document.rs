//! The policy document: a last-writer-wins map with bounded tombstones.

use super::entry::{MAX_NAME_BYTES, MAX_VALUE_BYTES, PolicyEntry, PolicyVersion};
use crate::base::{HybridTime, NodeId, WallTime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::Xxh3;

/// Maximum number of live entries. Every node stores all of them and sends them to any peer whose hash differs.
pub const MAX_ENTRIES: usize = 4096;

/// Maximum total size of the names and values of live entries, in bytes.
pub const MAX_DOCUMENT_BYTES: usize = 1 << 20;

/// Maximum number of tombstones. When the oldest is pruned, the horizon advances to its time.
pub const MAX_TOMBSTONES: usize = 4096;

/// Each side of a network partition can fill its own document, so a merged one may exceed the limits. Decoding allows
/// this multiple of them.
const MAX_MERGED_DOCUMENTS: usize = 4;

/// Named, versioned text entries. Deserialization validates the limits.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "Unchecked")]
pub struct Policies {
    /// Tombstones up to this time have been pruned. An entry this old that is missing here has therefore been removed.
    horizon: HybridTime,
    entries: BTreeMap<String, PolicyEntry>,
}

#[derive(Deserialize)]
struct Unchecked {
    horizon: HybridTime,
    entries: BTreeMap<String, PolicyEntry>,
}

/// Why a write or a received document was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    /// The name is empty or longer than [`MAX_NAME_BYTES`].
    #[error("the name is {0} bytes long; it must be 1 to {MAX_NAME_BYTES} bytes")]
    Name(usize),
    /// The value is longer than [`MAX_VALUE_BYTES`].
    #[error("the entry is {0} bytes long; the limit is {MAX_VALUE_BYTES} bytes")]
    Value(usize),
    /// The document would exceed [`MAX_ENTRIES`] or [`MAX_DOCUMENT_BYTES`].
    #[error(
        "the cluster's policies are full (limit: {MAX_ENTRIES} entries, {MAX_DOCUMENT_BYTES} bytes in total); \
         remove some namespaces, users or tokens first"
    )]
    Full,
    /// The node cannot save the change.
    #[error("the disk of this node is full, so the change was not made; free some space or use another node")]
    DiskFull,
}

impl Policies {
    /// Returns the value of an entry, or `None` if it is absent or removed.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.entries.get(name)?.value.as_deref()
    }

    /// Returns the live entries as (name, value), sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.entries.iter().filter_map(|(name, entry)| Some((name.as_str(), entry.value.as_deref()?)))
    }

    /// Returns the names and times of the tombstones.
    pub fn removals(&self) -> impl Iterator<Item = (&str, WallTime)> {
        let tombstones = self.entries.iter().filter(|(_, entry)| entry.value.is_none());
        tombstones.map(|(name, entry)| (name.as_str(), entry.version.time.wall()))
    }

    /// Returns the version of an entry or of its tombstone.
    pub fn version(&self, name: &str) -> Option<PolicyVersion> {
        self.entries.get(name).map(|entry| entry.version)
    }

    /// Returns whether nothing has ever been written.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.horizon == HybridTime::default()
    }

    /// Sets an entry, or removes it if `value` is `None`.
    ///
    /// # Errors
    /// Fails if the name, the value or the document would exceed its limit. Removal succeeds even if the document is
    /// full.
    pub fn write(
        &mut self,
        now: WallTime,
        writer: NodeId,
        name: &str,
        value: Option<String>,
    ) -> Result<(), PolicyError> {
        check(name, value.as_deref())?;
        if value.is_none() && !self.entries.contains_key(name) {
            return Ok(());
        }
        if let Some(value) = &value {
            let others = self.iter().filter(|(other, _)| *other != name);
            let (count, bytes) = others.fold((1, name.len() + value.len()), |(count, bytes), (name, value)| {
                (count + 1, bytes + name.len() + value.len())
            });
            if count > MAX_ENTRIES || bytes > MAX_DOCUMENT_BYTES {
                return Err(PolicyError::Full);
            }
        }
        let version = PolicyVersion { time: self.next_time(now), writer };
        self.entries.insert(name.to_owned(), PolicyEntry { version, value });
        self.prune_tombstones();
        Ok(())
    }

    /// Returns a time later than all known versions, even if the wall clock is behind.
    fn next_time(&self, now: WallTime) -> HybridTime {
        let latest = self.entries.values().map(|entry| entry.version.time).max().unwrap_or_default().max(self.horizon);
        HybridTime::from_wall(now).max(HybridTime(latest.0.saturating_add(1)))
    }

    /// Merges another document, including the removals implied by its horizon.
    pub fn merge(&mut self, other: &Policies) {
        let horizon = self.horizon;
        self.entries.retain(|name, entry| entry.version.time > other.horizon || other.entries.contains_key(name));
        for (name, entry) in &other.entries {
            match self.entries.get_mut(name) {
                // Values are compared too, so that nodes converge even if a faulty peer reuses a version.
                Some(own) if *own < *entry => *own = entry.clone(),
                Some(_) => {}
                None if entry.version.time > horizon => {
                    self.entries.insert(name.clone(), entry.clone());
                }
                None => {}
            }
        }
        self.horizon = horizon.max(other.horizon);
        self.prune_tombstones();
    }

    /// Merges individual entries. Unlike [`Self::merge`], this infers nothing from missing ones.
    pub fn merge_entries(&mut self, delta: &BTreeMap<String, PolicyEntry>) {
        self.merge(&Policies { horizon: HybridTime::default(), entries: delta.clone() });
    }

    /// Returns the entries and tombstones that are new or changed compared with `before`.
    pub fn changes_since(&self, before: &Policies) -> BTreeMap<String, PolicyEntry> {
        let delta = self.entries.iter().filter(|(name, entry)| before.entries.get(*name) != Some(*entry));
        delta.map(|(name, entry)| (name.clone(), entry.clone())).collect()
    }

    fn prune_tombstones(&mut self) {
        let horizon = self.horizon;
        let is_tombstone = |entry: &PolicyEntry| entry.value.is_none();
        self.entries.retain(|_, entry| !is_tombstone(entry) || entry.version.time > horizon);
        let mut tombstones: Vec<HybridTime> =
            self.entries.values().filter(|entry| is_tombstone(entry)).map(|entry| entry.version.time).collect();
        let Some(surplus) = tombstones.len().checked_sub(MAX_TOMBSTONES).filter(|surplus| *surplus > 0) else { return };
        tombstones.sort_unstable();
        self.horizon = tombstones.get(surplus - 1).copied().unwrap_or(horizon);
        self.prune_tombstones();
    }

    /// Returns a hash of the horizon, names and versions, which identifies the document.
    pub fn hash(&self) -> u64 {
        let mut hasher = Xxh3::new();
        hasher.update(&self.horizon.0.to_le_bytes());
        for (name, entry) in &self.entries {
            hasher.update(&(name.len() as u64).to_le_bytes());
            hasher.update(name.as_bytes());
            hasher.update(&entry.version.time.0.to_le_bytes());
            hasher.update(&entry.version.writer.0.to_le_bytes());
        }
        hasher.digest()
    }
}

fn check(name: &str, value: Option<&str>) -> Result<(), PolicyError> {
    if !(1..=MAX_NAME_BYTES).contains(&name.len()) {
        return Err(PolicyError::Name(name.len()));
    }
    match value {
        Some(value) if value.len() > MAX_VALUE_BYTES => Err(PolicyError::Value(value.len())),
        _ => Ok(()),
    }
}

impl TryFrom<Unchecked> for Policies {
    type Error = PolicyError;
    fn try_from(read: Unchecked) -> Result<Self, PolicyError> {
        let Unchecked { horizon, entries } = read;
        let mut bytes = 0;
        for (name, entry) in &entries {
            check(name, entry.value.as_deref())?;
            bytes += entry.value.as_ref().map_or(0, |value| name.len() + value.len());
        }
        if entries.len() > MAX_MERGED_DOCUMENTS * (MAX_ENTRIES + MAX_TOMBSTONES)
            || bytes > MAX_MERGED_DOCUMENTS * MAX_DOCUMENT_BYTES
        {
            return Err(PolicyError::Full);
        }
        Ok(Policies { horizon, entries })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Random;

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
    fn removal_survives_pruning_of_its_tombstone() {
        let mut here = Policies::default();
        put(&mut here, 1, 1, "token/first", Some("x"));
        put(&mut here, 1, 1, "user/kept", Some("x"));
        let old = here.clone();
        put(&mut here, 2, 1, "token/first", None);
        for number in 0..MAX_TOMBSTONES {
            let name = format!("token/{number}");
            put(&mut here, 3, 1, &name, Some("x"));
            put(&mut here, 3, 1, &name, None);
        }
        assert_eq!(here.version("token/first"), None, "the tombstone must be pruned");
        assert_eq!(here.entries.len(), MAX_TOMBSTONES + 1);
        assert_eq!(merged(&old, &here), here);
        assert_eq!(merged(&here, &old), here);
        assert_eq!(here.get("user/kept"), Some("x"), "a live entry older than the horizon must be kept");
    }

    #[test]
    fn merge_is_commutative_associative_and_idempotent() {
        for seed in 0..200 {
            let mut random = Random::from_seed(seed);
            let mut nodes = vec![Policies::default(); 4];
            for now in 0..60 {
                let (node, name) = (random.below(4) as usize, format!("n{}", random.below(5)));
                let value = random.chance(0.6).then(|| now.to_string());
                nodes[node].write(WallTime(random.below(50)), NodeId(node as u64), &name, value).unwrap();
                let (from, to) = (random.below(4) as usize, random.below(4) as usize);
                let before = nodes[to].clone();
                let from = nodes[from].clone();
                nodes[to].merge(&from);
                assert_eq!(merged(&from, &before), nodes[to], "seed {seed}");
                assert_eq!(merged(&nodes[to], &from), nodes[to], "seed {seed}");
            }
            let all = nodes.iter().fold(Policies::default(), |all, node| merged(&all, node));
            let back = nodes.iter().rev().fold(Policies::default(), |all, node| merged(&all, node));
            assert_eq!((&all, all.hash()), (&back, back.hash()), "seed {seed}");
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
        assert_eq!(delta.keys().collect::<Vec<_>>(), ["user/b"]);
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
        for number in 2..MAX_ENTRIES {
            assert_eq!(write(&number.to_string(), 1), Ok(()));
        }
        assert_eq!(write("one more", 1), Err(PolicyError::Full));
        assert_eq!(write("a", 1), Ok(()), "overwriting an entry must succeed in a full document");
        assert_eq!(policies.write(WallTime(1), NodeId(1), "a", None), Ok(()));
        assert_eq!(policies.write(WallTime(1), NodeId(1), "one more", Some("x".into())), Ok(()));
    }

    #[test]
    fn total_size_is_limited() {
        let mut policies = Policies::default();
        let name = |number: usize| format!("{number:08}");
        let max_entries = MAX_DOCUMENT_BYTES / (MAX_VALUE_BYTES + 8);
        for number in 0..=max_entries {
            let written = policies.write(WallTime(1), NodeId(1), &name(number), Some("x".repeat(MAX_VALUE_BYTES)));
            assert_eq!(written.is_ok(), number < max_entries, "{number}");
        }
    }

    #[test]
    fn oversized_document_fails_to_decode() {
        let entry = PolicyEntry {
            version: PolicyVersion { time: HybridTime(1), writer: NodeId(1) },
            value: Some(String::new()),
        };
        let document = |entries: usize| (0u64, (0..entries).map(|n| (n.to_string(), entry.clone())).collect());
        let read = |document: (u64, BTreeMap<String, PolicyEntry>)| {
            rmp_serde::from_slice::<Policies>(&rmp_serde::to_vec(&document).unwrap())
        };
        let max_entries = MAX_MERGED_DOCUMENTS * (MAX_ENTRIES + MAX_TOMBSTONES);
        assert!(read(document(max_entries)).is_ok());
        assert!(read(document(max_entries + 1)).is_err());
    }

    #[test]
    fn debug_output_omits_values() {
        let mut policies = Policies::default();
        put(&mut policies, 1, 1, "user/a", Some("hash of a password"));
        assert!(!format!("{policies:?}").contains("password"));
    }
}
