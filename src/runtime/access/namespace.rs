//! What holds for the keys with one prefix.

use crate::replication::{Options, Quorum, Sloppiness};
use crate::store::Compression;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A namespace. What is not set is as it is for keys without any.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Namespace {
    /// What becomes of versions written apart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conflicts: Option<Conflicts>,
    /// What becomes of writes that do not say what they have seen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blind_writes: Option<BlindWrites>,
    /// Time to live of what is written without one, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// Replicas a read waits for.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "quorum")]
    pub r: Option<Quorum>,
    /// Durable copies a write waits for.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "quorum")]
    pub w: Option<Quorum>,
    /// May other nodes stand in for replicas that cannot be reached?
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sloppy: Option<bool>,
    /// How records are stored that are written from now on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compression: Option<Compression>,
}

/// What becomes of versions that were written apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Conflicts {
    /// All are kept, and shown, until a writer has seen them.
    #[default]
    Siblings,
    /// The newest by hybrid clock is shown, the others are lost.
    Newest,
}

/// What becomes of a write without a context or condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BlindWrites {
    /// It supersedes what its coordinator sees.
    #[default]
    Overwrite,
    /// It supersedes nothing.
    Sibling,
    /// It is refused.
    Reject,
}

impl Namespace {
    /// Every member, as it is written.
    pub const FIELDS: [&str; 7] = ["conflicts", "blind_writes", "ttl_ms", "r", "w", "sloppy", "compression"];

    /// What a request gets that does not say otherwise.
    pub fn options(&self, defaults: Options) -> Options {
        let sloppiness = self.sloppy.map(|sloppy| if sloppy { Sloppiness::Sloppy } else { Sloppiness::Strict });
        Options {
            r: self.r.unwrap_or(defaults.r),
            w: self.w.unwrap_or(defaults.w),
            sloppiness: sloppiness.unwrap_or(defaults.sloppiness),
            ..defaults
        }
    }
}

/// Quorums as a request writes them.
mod quorum {
    use super::{Deserialize, Deserializer, Quorum, Serializer};

    pub(super) fn serialize<S: Serializer>(quorum: &Option<Quorum>, serializer: S) -> Result<S::Ok, S::Error> {
        match quorum {
            None => serializer.serialize_none(),
            Some(Quorum::Majority) => serializer.serialize_str("quorum"),
            Some(Quorum::All) => serializer.serialize_str("all"),
            Some(Quorum::Count(count)) => serializer.serialize_str(&count.to_string()),
        }
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Quorum>, D::Error> {
        let Some(text) = Option::<String>::deserialize(deserializer)? else { return Ok(None) };
        let quorum = match text.as_str() {
            "one" => Some(Quorum::Count(1)),
            "quorum" => Some(Quorum::Majority),
            "all" => Some(Quorum::All),
            count => count.parse().ok().filter(|count| *count > 0).map(Quorum::Count),
        };
        let allowed = "a quorum is \"one\", \"quorum\", \"all\" or a number in quotes";
        quorum.map(Some).ok_or_else(|| serde::de::Error::custom(allowed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn a_namespace_is_written_as_requests_are() {
        let text = r#"{"conflicts":"newest","blind_writes":"reject","ttl_ms":5,"r":"1","w":"quorum","sloppy":false,"compression":"zstd"}"#;
        let namespace: Namespace = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&namespace).unwrap(), text);
        let members: serde_json::Value = serde_json::from_str(text).unwrap();
        let members: BTreeSet<&str> = members.as_object().unwrap().keys().map(String::as_str).collect();
        assert_eq!(members, BTreeSet::from(Namespace::FIELDS));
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
    fn what_is_not_set_is_the_nodes() {
        let defaults = Options::default();
        assert_eq!(Namespace::default().options(defaults), defaults);
        let strict = Namespace { w: Some(Quorum::All), sloppy: Some(false), ..Namespace::default() };
        let expected = Options { w: Quorum::All, sloppiness: Sloppiness::Strict, ..defaults };
        assert_eq!(strict.options(defaults), expected);
    }
}
