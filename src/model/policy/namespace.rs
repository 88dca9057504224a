//! Namespaces: settings that apply to all keys with a given prefix.

use super::{Compression, KeyPrefix, Policies, PrefixMap, Quorum, quorum};
use crate::causal::WriteMode;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Prefix of the names of namespace entries in [`Policies`].
const ENTRY_PREFIX: &str = "namespace/";

/// All namespaces. Only the longest matching prefix applies to a key; settings are not inherited.
pub type Namespaces = PrefixMap<Namespace>;

/// The settings of one namespace. A field that is `None` uses the node's default.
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
    pub ttl_ms: Option<u64>,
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
    /// JSON Pointers of the fields to index, or `""` for the whole value. Unlike most settings, an index also covers
    /// namespaces with longer prefixes, so that it can answer a query for this prefix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub indexes: Option<Arc<[String]>>,
    /// The quota in bytes for one uncompressed copy of the data. It also covers namespaces with longer prefixes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<u64>,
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
    /// Returns whether a read returns only the newest of the unexpired values that were written in these `modes`.
    pub fn newest_wins(self, mut modes: impl Iterator<Item = WriteMode>) -> bool {
        match self {
            Conflicts::Auto => modes.all(|mode| mode == WriteMode::Plain),
            Conflicts::Siblings => false,
            Conflicts::Newest => true,
        }
    }
}

impl Namespace {
    /// The JSON names of all fields.
    pub const FIELDS: [&str; 9] =
        ["conflicts", "blind_writes", "ttl_ms", "r", "w", "sloppy", "compression", "indexes", "max_bytes"];
}

/// Returns the name of the [`Policies`] entry that stores the namespace for `prefix`.
pub fn namespace_entry_name(prefix: &KeyPrefix) -> String {
    format!("{ENTRY_PREFIX}{prefix}")
}

/// Parses all namespaces in `policies`. An entry whose value cannot be parsed is skipped, and its name and error are
/// passed to `on_invalid`. Unknown JSON fields are ignored.
pub fn parse_namespaces(policies: &Policies, mut on_invalid: impl FnMut(&str, &serde_json::Error)) -> Namespaces {
    PrefixMap::new(policies.with_prefix(ENTRY_PREFIX).filter_map(|(name, text)| {
        let prefix = name.strip_prefix(ENTRY_PREFIX)?.parse().ok()?;
        let namespace = serde_json::from_str(text).inspect_err(|error| on_invalid(name, error)).ok()?;
        Some((prefix, namespace))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{NodeId, WallTime};
    use std::collections::BTreeSet;

    #[test]
    fn namespace_json_uses_the_request_syntax() {
        let text = r#"{"conflicts":"newest","blind_writes":"reject","ttl_ms":5,"r":"1","w":"quorum","sloppy":false,"compression":"zstd","indexes":["/a"],"max_bytes":9}"#;
        let namespace: Namespace = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&namespace).unwrap(), text);
        let fields: serde_json::Value = serde_json::from_str(text).unwrap();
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
        assert_eq!(namespaces.longest_match(b"abc").unwrap().ttl_ms, Some(5));
    }
}
