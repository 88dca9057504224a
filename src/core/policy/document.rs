//! The document as a whole.

use super::entry::{MAX_NAME_BYTES, MAX_VALUE_BYTES, PolicyEntry, PolicyVersion};
use crate::base::{HybridTime, NodeId, WallTime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::Xxh3;

/// Most entries that say something: every node holds them all, and sends them all to a node that differs.
pub const MAX_ENTRIES: usize = 4096;

/// Most bytes of names and values together, for the same reason.
pub const MAX_DOCUMENT_BYTES: usize = 1 << 20;

/// Marks of removed entries that are kept. Before the oldest is forgotten, its time becomes the horizon.
pub const MAX_TOMBSTONES: usize = 4096;

/// The two sides of a partition may each fill their document. What is beyond so many of them no honest peer sends.
const MAX_MERGED_DOCUMENTS: usize = 4;

/// Entries by name, each with its version. Decoding validates.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "Unchecked")]
pub struct Policies {
    /// Everything written up to then is in the document, or was removed: who holds an entry as old that is not here
    /// has missed its removal.
    horizon: HybridTime,
    entries: BTreeMap<String, PolicyEntry>,
}

#[derive(Deserialize)]
struct Unchecked {
    horizon: HybridTime,
    entries: BTreeMap<String, PolicyEntry>,
}

/// Why an entry is not written, or a document not taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    /// The name is empty or longer than [`MAX_NAME_BYTES`].
    #[error("the name has {0} bytes; 1 to {MAX_NAME_BYTES} are allowed")]
    Name(usize),
    /// Longer than [`MAX_VALUE_BYTES`].
    #[error("the entry has {0} bytes; {MAX_VALUE_BYTES} are allowed")]
    Value(usize),
    /// [`MAX_ENTRIES`] or [`MAX_DOCUMENT_BYTES`] is reached.
    #[error(
        "the cluster's policies are full: {MAX_ENTRIES} entries of together {MAX_DOCUMENT_BYTES} bytes are allowed; \
         remove some first"
    )]
    Full,
}

impl Policies {
    /// What is under this name; none if nothing is, or no longer.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.entries.get(name)?.value.as_deref()
    }

    /// The entries that say something, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.entries.iter().filter_map(|(name, entry)| Some((name.as_str(), entry.value.as_deref()?)))
    }

    /// The version of an entry, also of a removed one.
    pub fn version(&self, name: &str) -> Option<PolicyVersion> {
        self.entries.get(name).map(|entry| entry.version)
    }

    /// Has nobody ever written anything?
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.horizon == HybridTime::default()
    }

    /// Puts a value under a name, or removes what is there. Removing is always possible.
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

    /// Later than everything known here, whatever the clock shows.
    fn next_time(&self, now: WallTime) -> HybridTime {
        let latest = self.entries.values().map(|entry| entry.version.time).max().unwrap_or_default().max(self.horizon);
        HybridTime::from_wall(now).max(HybridTime(latest.0.saturating_add(1)))
    }

    /// Takes what another document has, and drops what it has seen removed.
    pub fn merge(&mut self, other: &Policies) {
        let horizon = self.horizon;
        self.entries.retain(|name, entry| entry.version.time > other.horizon || other.entries.contains_key(name));
        for (name, entry) in &other.entries {
            match self.entries.get_mut(name) {
                // Equal versions are equal entries; if a mad peer sees to it that they are not, all take the same.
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

    /// Takes single entries. What is not among them may be anything.
    pub fn merge_entries(&mut self, news: &BTreeMap<String, PolicyEntry>) {
        self.merge(&Policies { horizon: HybridTime::default(), entries: news.clone() });
    }

    /// The entries that `before` has not, or in other versions.
    pub fn changes_since(&self, before: &Policies) -> BTreeMap<String, PolicyEntry> {
        let news = self.entries.iter().filter(|(name, entry)| before.entries.get(*name) != Some(*entry));
        news.map(|(name, entry)| (name.clone(), entry.clone())).collect()
    }

    fn prune_tombstones(&mut self) {
        let horizon = self.horizon;
        let is_mark = |entry: &PolicyEntry| entry.value.is_none();
        self.entries.retain(|_, entry| !is_mark(entry) || entry.version.time > horizon);
        let mut marks: Vec<HybridTime> =
            self.entries.values().filter(|entry| is_mark(entry)).map(|entry| entry.version.time).collect();
        let Some(surplus) = marks.len().checked_sub(MAX_TOMBSTONES).filter(|surplus| *surplus > 0) else { return };
        marks.sort_unstable();
        self.horizon = marks.get(surplus - 1).copied().unwrap_or(horizon);
        self.prune_tombstones();
    }

    /// Of names and versions: equal hashes, equal documents.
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

    fn wrote(policies: &mut Policies, now: u64, writer: u64, name: &str, value: Option<&str>) {
        policies.write(WallTime(now), NodeId(writer), name, value.map(str::to_owned)).unwrap();
    }

    fn merged(a: &Policies, b: &Policies) -> Policies {
        let mut merged = a.clone();
        merged.merge(b);
        merged
    }

    #[test]
    fn the_later_version_wins_whatever_the_clocks_show() {
        let mut here = Policies::default();
        wrote(&mut here, 1_000, 1, "user/a", Some("1"));
        let mut there = here.clone();
        // This one's clock is slow, and it has seen the other's entry.
        wrote(&mut there, 5, 2, "user/a", Some("2"));
        assert_eq!(merged(&here, &there).get("user/a"), Some("2"));
        assert_eq!(merged(&there, &here), merged(&here, &there));
    }

    #[test]
    fn what_was_removed_does_not_come_back() {
        let mut here = Policies::default();
        wrote(&mut here, 1, 1, "token/a", Some("x"));
        let old = here.clone();
        wrote(&mut here, 2, 1, "token/a", None);
        assert_eq!((here.get("token/a"), here.iter().count()), (None, 0));
        assert_eq!(merged(&old, &here), here);
        assert_eq!(merged(&here, &old), here);
    }

    #[test]
    fn a_removal_counts_also_when_its_mark_is_forgotten() {
        let mut here = Policies::default();
        wrote(&mut here, 1, 1, "token/first", Some("x"));
        wrote(&mut here, 1, 1, "user/kept", Some("x"));
        let old = here.clone();
        wrote(&mut here, 2, 1, "token/first", None);
        for number in 0..MAX_TOMBSTONES {
            let name = format!("token/{number}");
            wrote(&mut here, 3, 1, &name, Some("x"));
            wrote(&mut here, 3, 1, &name, None);
        }
        assert_eq!(here.version("token/first"), None, "its mark is forgotten");
        assert_eq!(here.entries.len(), MAX_TOMBSTONES + 1);
        assert_eq!(merged(&old, &here), here);
        assert_eq!(merged(&here, &old), here);
        assert_eq!(here.get("user/kept"), Some("x"), "old as it is");
    }

    /// Any order, any number of times: all come to the same.
    #[test]
    fn documents_converge() {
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
    fn news_bring_others_up_to_date() {
        let mut here = Policies::default();
        wrote(&mut here, 1, 1, "user/a", Some("1"));
        wrote(&mut here, 1, 1, "user/b", Some("1"));
        let mut there = here.clone();
        let before = here.clone();
        wrote(&mut here, 2, 1, "user/b", None);
        let news = here.changes_since(&before);
        assert_eq!(news.keys().collect::<Vec<_>>(), ["user/b"]);
        there.merge_entries(&news);
        assert_eq!(there, here);
    }

    #[test]
    fn limits_hold_at_their_very_value() {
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
        assert_eq!(write("a", 1), Ok(()), "a known name needs no room");
        assert_eq!(policies.write(WallTime(1), NodeId(1), "a", None), Ok(()));
        assert_eq!(policies.write(WallTime(1), NodeId(1), "one more", Some("x".into())), Ok(()));
    }

    #[test]
    fn bytes_are_limited_together() {
        let mut policies = Policies::default();
        let name = |number: usize| format!("{number:08}");
        let most = MAX_DOCUMENT_BYTES / (MAX_VALUE_BYTES + 8);
        for number in 0..=most {
            let written = policies.write(WallTime(1), NodeId(1), &name(number), Some("x".repeat(MAX_VALUE_BYTES)));
            assert_eq!(written.is_ok(), number < most, "{number}");
        }
    }

    #[test]
    fn more_than_any_honest_peer_has_is_refused() {
        let entry = PolicyEntry {
            version: PolicyVersion { time: HybridTime(1), writer: NodeId(1) },
            value: Some(String::new()),
        };
        let document = |entries: usize| (0u64, (0..entries).map(|n| (n.to_string(), entry.clone())).collect());
        let read = |document: (u64, BTreeMap<String, PolicyEntry>)| {
            rmp_serde::from_slice::<Policies>(&rmp_serde::to_vec(&document).unwrap())
        };
        let most = MAX_MERGED_DOCUMENTS * (MAX_ENTRIES + MAX_TOMBSTONES);
        assert!(read(document(most)).is_ok());
        assert!(read(document(most + 1)).is_err());
    }

    #[test]
    fn no_value_is_shown_by_debug() {
        let mut policies = Policies::default();
        wrote(&mut policies, 1, 1, "user/a", Some("hash of a password"));
        assert!(!format!("{policies:?}").contains("password"));
    }
}
