//! Namespaces: settings that apply to all keys with a given prefix.

use super::{Compression, KeyPrefix, Policies, PrefixMap, Quorum, quorum};
use crate::base::WallTime;
use crate::causal::{Content, Version, WriteMode};
use crate::ring::History;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeSet;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Prefix of the names of namespace entries in [`Policies`].
const ENTRY_PREFIX: &str = "namespace/";

/// The field that is true in each entry that was written under cluster version 4 or later.
pub const INHERITS_FIELD: &str = "inherits";

/// The field with a random number that an entry gets whenever its history is turned on.
pub const HISTORY_SEED_FIELD: &str = "history_seed";

/// The field with [`History::complete_from`].
pub const HISTORY_FROM_FIELD: &str = "history_from";

/// All namespaces. A key gets each setting from the longest prefix that has it, and the indexes and quotas of all prefixes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Namespaces {
    own: PrefixMap<Namespace>,
    effective: PrefixMap<Namespace>,
    /// The namespaces from before cluster version 4. They inherit nothing until they are converted, so that an upgrade
    /// changes the settings of no key.
    unconverted: BTreeSet<KeyPrefix>,
    histories: PrefixMap<History>,
    last_change: WallTime,
}

/// The settings of one namespace. A field that is `None` is inherited, or else uses the node's default.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Namespace {
    /// How concurrent versions are resolved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conflicts: Option<Conflicts>,
    /// How writes without a context or condition are handled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blind_writes: Option<BlindWrites>,
    /// Default time to live, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<DefaultTtl>,
    /// Default read quorum.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "quorum::as_text")]
    pub r: Option<Quorum>,
    /// Default write quorum.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "quorum::as_text")]
    pub w: Option<Quorum>,
    /// Whether fallbacks may count toward a quorum in place of unreachable replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sloppy: Option<bool>,
    /// Compression of newly written records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compression: Option<Compression>,
    /// JSON Pointers of the fields to index, or `""` for the whole value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub indexes: Option<Arc<[String]>>,
    /// The quota in bytes for one uncompressed copy of the data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<u64>,
    /// How long the changes of the keys are kept, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history_ms: Option<u64>,
}

/// The time to live of the values that are written without one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(expecting = "ttl_ms must be a number of milliseconds or \"none\"")]
pub enum DefaultTtl {
    /// The values do not expire, even if a shorter prefix has a TTL.
    #[serde(rename = "none")]
    Unlimited,
    /// A number of milliseconds.
    #[serde(untagged)]
    Millis(u64),
}

/// The value of an entry in [`Policies`].
#[derive(Deserialize)]
struct Stored {
    #[serde(default)]
    inherits: bool,
    #[serde(default)]
    history_seed: u64,
    #[serde(default)]
    history_from: u64,
    #[serde(flatten)]
    settings: Namespace,
}

/// How concurrent versions of a key are resolved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Conflicts {
    /// Like `Newest` while all versions come from plain writes, and otherwise like `Siblings`.
    #[default]
    Auto,
    /// All versions are kept and returned until a write supersedes them.
    Siblings,
    /// Only the newest version by hybrid logical time is returned. The others are lost.
    Newest,
}

/// How a write without a context or condition is handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BlindWrites {
    /// The write supersedes the versions that its coordinator reads.
    #[default]
    Overwrite,
    /// The write supersedes nothing and becomes a sibling.
    Sibling,
    /// The write is rejected.
    Reject,
}

impl Conflicts {
    /// Returns the position of the only value that a read returns, or `None` if the read reports a conflict. `values` are
    /// the unexpired siblings, newest first.
    pub fn winner<'a>(self, mut values: impl Iterator<Item = &'a Content> + Clone) -> Option<usize> {
        let all = values.clone();
        let is_overwritten = |value: &Content| all.clone().any(|other| other.wins_race_with(value));
        let is_resolved = match self {
            Conflicts::Auto => values.clone().all(|value| value.mode == WriteMode::Plain || is_overwritten(value)),
            Conflicts::Siblings => false,
            Conflicts::Newest => true,
        };
        if is_resolved { values.position(|value| !is_overwritten(value)) } else { None }
    }

    /// Returns whether `winner` has overwritten the concurrent version `loser`, which must then not outlive it (race rule).
    pub fn overwrites(self, winner: &Version, loser: &Version) -> bool {
        let is_newer = (winner.content.written_at, winner.dot) > (loser.content.written_at, loser.dot);
        match self {
            Conflicts::Siblings => false,
            _ if winner.content.wins_race_with(&loser.content) => true,
            Conflicts::Auto => is_newer && [winner.content.mode, loser.content.mode] == [WriteMode::Plain; 2],
            Conflicts::Newest => is_newer && !loser.content.wins_race_with(&winner.content),
        }
    }
}

impl Namespace {
    /// The JSON names of all fields.
    pub const FIELDS: [&str; 10] = [
        "conflicts",
        "blind_writes",
        "ttl_ms",
        "r",
        "w",
        "sloppy",
        "compression",
        "indexes",
        "max_bytes",
        "history_ms",
    ];

    /// Returns the defaults that do not depend on a node's settings.
    pub fn defaults() -> Namespace {
        Namespace {
            conflicts: Some(Conflicts::default()),
            blind_writes: Some(BlindWrites::default()),
            ttl_ms: Some(DefaultTtl::Unlimited),
            ..Namespace::default()
        }
    }

    /// Returns the default time to live in milliseconds, or `None` if it is unlimited.
    pub fn default_ttl_ms(&self) -> Option<u64> {
        match self.ttl_ms? {
            DefaultTtl::Millis(ttl_ms) => Some(ttl_ms),
            DefaultTtl::Unlimited => None,
        }
    }

    /// Returns the settings that are not `None`, by JSON name.
    pub fn fields(&self) -> Map<String, Value> {
        match serde_json::to_value(self) {
            Ok(Value::Object(fields)) => fields,
            _ => Map::new(),
        }
    }

    /// Returns these settings without those that have no effect on strong keys.
    #[must_use]
    pub fn for_strong_keys(self) -> Namespace {
        let blind_writes = self.blind_writes.filter(|policy| *policy != BlindWrites::Sibling);
        Namespace { r: None, w: None, sloppy: None, conflicts: None, blind_writes, ..self }
    }

    /// Returns these settings without those that have no effect on counters.
    #[must_use]
    pub fn for_counters(self) -> Namespace {
        Namespace { conflicts: None, blind_writes: None, ..self }
    }

    /// Takes each setting that is `None` from `outer`, except the indexes and the quota.
    #[must_use]
    pub fn or(self, outer: &Namespace) -> Namespace {
        Namespace {
            conflicts: self.conflicts.or(outer.conflicts),
            blind_writes: self.blind_writes.or(outer.blind_writes),
            ttl_ms: self.ttl_ms.or(outer.ttl_ms),
            r: self.r.or(outer.r),
            w: self.w.or(outer.w),
            sloppy: self.sloppy.or(outer.sloppy),
            compression: self.compression.or(outer.compression),
            indexes: self.indexes,
            max_bytes: self.max_bytes,
            history_ms: self.history_ms.or(outer.history_ms),
        }
    }
}

impl Namespaces {
    /// Resolves the settings of `namespaces`.
    pub fn new(namespaces: impl IntoIterator<Item = (KeyPrefix, Namespace)>) -> Namespaces {
        Self::resolve(PrefixMap::new(namespaces), BTreeSet::new())
    }

    fn resolve(own: PrefixMap<Namespace>, unconverted: BTreeSet<KeyPrefix>) -> Namespaces {
        let mut all = Namespaces { own, unconverted, ..Namespaces::default() };
        let mut effective = Vec::new();
        for (prefix, _) in all.iter() {
            let mut settings = Namespace::default();
            for (_, source) in all.sources(prefix.as_bytes()) {
                settings = settings.or(source);
            }
            effective.push((prefix.clone(), settings));
        }
        all.effective = PrefixMap::new(effective);
        all
    }

    /// Returns the own and inherited settings of `key`, without indexes and quota, or `None` if it is in no namespace.
    pub fn effective(&self, key: &[u8]) -> Option<&Namespace> {
        self.effective.longest_match(key)
    }

    /// Returns the history that records the changes of all keys with `prefix`. Concurrent requests can nest two, and the
    /// outer one then applies.
    pub fn history_of(&self, prefix: &[u8]) -> Option<History> {
        self.histories.matches(prefix).last().map(|(_, history)| *history)
    }

    /// Returns the namespaces that have a history, sorted by prefix.
    pub fn histories(&self) -> impl Iterator<Item = (&KeyPrefix, &History)> {
        self.histories.iter()
    }

    /// Returns when a namespace was last created, changed or removed.
    pub fn last_change(&self) -> WallTime {
        self.last_change
    }

    /// Returns the namespaces whose prefixes start with `prefix`.
    pub fn within<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = &'a KeyPrefix> {
        self.effective.within(prefix).map(|(prefix, _)| prefix)
    }

    /// Returns the namespaces that [`Self::effective`] combines, longest prefix first.
    pub fn sources(&self, key: &[u8]) -> Vec<(&KeyPrefix, &Namespace)> {
        let mut sources = Vec::new();
        for (prefix, settings) in self.matches(key) {
            sources.push((prefix, settings));
            if self.unconverted.contains(prefix) {
                break;
            }
        }
        sources
    }

    /// Returns the own settings of each prefix of `key`, longest first.
    pub fn matches(&self, key: &[u8]) -> impl Iterator<Item = (&KeyPrefix, &Namespace)> {
        self.own.matches(key)
    }

    /// Returns the own settings of the namespace with exactly this prefix.
    pub fn get(&self, prefix: &KeyPrefix) -> Option<&Namespace> {
        let (longest, settings) = self.matches(prefix.as_bytes()).next()?;
        (longest == prefix).then_some(settings)
    }

    /// Returns the own settings of all namespaces, sorted by prefix.
    pub fn iter(&self) -> impl Iterator<Item = (&KeyPrefix, &Namespace)> {
        self.own.iter()
    }

    /// Returns the namespaces from before cluster version 4 that still inherit nothing.
    pub fn unconverted(&self) -> &BTreeSet<KeyPrefix> {
        &self.unconverted
    }

    /// Returns the `defaults` that the namespace `prefix` must set explicitly in order to inherit nothing.
    pub fn overrides(&self, prefix: &KeyPrefix, defaults: &Namespace) -> Namespace {
        fn needed<T>(own: Option<T>, inherited: Option<T>, default: Option<T>) -> Option<T> {
            // `inherited` includes `own`.
            own.xor(inherited).and(default)
        }
        let own = self.get(prefix).cloned().unwrap_or_default();
        let all = self.matches(prefix.as_bytes()).fold(own.clone(), |settings, (_, outer)| settings.or(outer));
        Namespace {
            conflicts: needed(own.conflicts, all.conflicts, defaults.conflicts),
            blind_writes: needed(own.blind_writes, all.blind_writes, defaults.blind_writes),
            ttl_ms: needed(own.ttl_ms, all.ttl_ms, defaults.ttl_ms),
            r: needed(own.r, all.r, defaults.r),
            w: needed(own.w, all.w, defaults.w),
            sloppy: needed(own.sloppy, all.sloppy, defaults.sloppy),
            ..Namespace::default()
        }
    }
}

/// Returns the name of the [`Policies`] entry that stores the namespace for `prefix`.
pub fn namespace_entry_name(prefix: &KeyPrefix) -> String {
    format!("{ENTRY_PREFIX}{prefix}")
}

/// Parses all namespaces in `policies`. An entry whose value cannot be parsed is skipped, and its name and error are
/// passed to `on_invalid`. Unknown JSON fields are ignored.
pub fn parse_namespaces(policies: &Policies, mut on_invalid: impl FnMut(&str, &serde_json::Error)) -> Namespaces {
    let mut own = Vec::new();
    let mut unconverted = BTreeSet::new();
    let mut histories = Vec::new();
    for (name, text) in policies.with_prefix(ENTRY_PREFIX) {
        let Some(Ok(prefix)) = name.strip_prefix(ENTRY_PREFIX).map(str::parse::<KeyPrefix>) else { continue };
        match serde_json::from_str(text) {
            Ok(Stored { inherits, history_seed, history_from, settings }) => {
                if let Some(retention_ms) = settings.history_ms {
                    let id = xxh3_64_with_seed(prefix.as_bytes(), history_seed);
                    histories
                        .push((prefix.clone(), History { id, retention_ms, complete_from: WallTime(history_from) }));
                }
                if !inherits {
                    unconverted.insert(prefix.clone());
                }
                own.push((prefix, settings));
            }
            Err(error) => on_invalid(name, &error),
        }
    }
    let last_change = policies.last_change(ENTRY_PREFIX);
    Namespaces {
        histories: PrefixMap::new(histories),
        last_change,
        ..Namespaces::resolve(PrefixMap::new(own), unconverted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::NodeId;
    use serde_json::json;

    #[test]
    fn namespace_json_uses_the_request_syntax() {
        let text = r#"{"conflicts":"newest","blind_writes":"reject","ttl_ms":5,"r":"1","w":"quorum","sloppy":false,"compression":"zstd","indexes":["/a"],"max_bytes":9,"history_ms":7}"#;
        let namespace: Namespace = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&namespace).unwrap(), text);
        let fields: Value = serde_json::from_str(text).unwrap();
        let fields: BTreeSet<&str> = fields.as_object().unwrap().keys().map(String::as_str).collect();
        assert_eq!(fields, BTreeSet::from(Namespace::FIELDS));
        assert_eq!(serde_json::from_str::<Namespace>("{}").unwrap(), Namespace::default());
        for wrong in [
            r#"{"r":"0"}"#,
            r#"{"r":"most"}"#,
            r#"{"conflicts":"oldest"}"#,
            r#"{"ttl_ms":-1}"#,
            r#"{"compression":"gzip"}"#,
        ] {
            assert!(serde_json::from_str::<Namespace>(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn invalid_entries_are_reported_and_skipped() {
        let mut policies = Policies::default();
        for (name, value) in [("namespace/a", r#"{"ttl_ms":5}"#), ("namespace/ab", "?"), ("user/a", "?")] {
            policies.write(WallTime(1), NodeId(1), name, Some(value.into())).unwrap();
        }
        let mut invalid = Vec::new();
        let namespaces = parse_namespaces(&policies, |name, _| invalid.push(name.to_owned()));
        assert_eq!(invalid, ["namespace/ab"]);
        assert_eq!(namespaces.effective(b"abc").unwrap().default_ttl_ms(), Some(5));
    }

    fn parsed(entries: &Value) -> Namespaces {
        let mut policies = Policies::default();
        for (prefix, value) in entries.as_object().unwrap() {
            policies.write(WallTime(1), NodeId(1), &format!("namespace/{prefix}"), Some(value.to_string())).unwrap();
        }
        parse_namespaces(&policies, |name, error| panic!("{name}: {error}"))
    }

    #[test]
    fn each_setting_comes_from_the_longest_prefix_that_has_it() {
        let all = json!({"conflicts": "newest", "blind_writes": "reject", "ttl_ms": 5, "r": "1", "w": "all", "sloppy": false, "compression": "lz4"});
        let namespaces = parsed(&json!({
            "s/": all,
            "s/ann/": {"inherits": true, "max_bytes": 9},
            "s/ann/kept/": {"inherits": true, "ttl_ms": "none", "r": "2"},
        }));
        assert_eq!(json!(namespaces.effective(b"s/ann/key")), all);
        let kept = namespaces.effective(b"s/ann/kept/key").unwrap();
        assert_eq!((kept.default_ttl_ms(), kept.r, kept.w), (None, Some(Quorum::Count(2)), Some(Quorum::All)));
    }

    #[test]
    fn namespace_from_before_version_4_inherits_nothing() {
        let namespaces = parsed(&json!({
            "s/": {"ttl_ms": 5, "conflicts": "newest"},
            "s/ann/": {"conflicts": "siblings"},
            "s/ann/new/": {"inherits": true},
        }));
        assert_eq!(json!(namespaces.effective(b"s/ann/new/key")), json!({"conflicts": "siblings"}));
        let overrides = namespaces.overrides(&KeyPrefix::new("s/ann/"), &Namespace::defaults());
        assert_eq!(json!(overrides), json!({"ttl_ms": "none"}));
    }
}
