//! Quorum sizes for reads and writes.

use crate::base::majority;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The number of replicas that a request waits for, out of N.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Quorum {
    /// More than half of N.
    Majority,
    /// All N replicas.
    All,
    /// A fixed number in `1..=N`.
    Count(u8),
    /// More than half of the replicas in the zone of the node that received the request, like Cassandra's
    /// `LOCAL_QUORUM`. If that zone has no replica of the key, more than half of N. Fallbacks never count.
    LocalMajority,
}

impl Quorum {
    /// Parses `one`, `quorum`, `local_quorum`, `all` or a decimal number from 1 to 255.
    pub fn parse(text: &str) -> Option<Quorum> {
        match text {
            "one" => Some(Quorum::Count(1)),
            "quorum" => Some(Quorum::Majority),
            "local_quorum" => Some(Quorum::LocalMajority),
            "all" => Some(Quorum::All),
            count => count.parse().ok().filter(|count| *count > 0 && !text.starts_with('+')).map(Quorum::Count),
        }
    }

    /// Returns this quorum, or a majority of all `replicas` if this one may be smaller.
    #[must_use]
    pub fn at_least_majority(self, replicas: usize) -> Quorum {
        let is_smaller =
            self == Quorum::LocalMajority || self.of(replicas).is_some_and(|size| size < majority(replicas));
        if is_smaller { Quorum::Majority } else { self }
    }

    /// Returns this quorum, or all replicas if it is a number above `replicas`.
    #[must_use]
    pub fn limited_to(self, replicas: usize) -> Quorum {
        if self.of(replicas).is_some() { self } else { Quorum::All }
    }

    /// Returns the quorum size among the `replicas` that count toward it, or `None` if a fixed number is out of range.
    pub fn of(self, replicas: usize) -> Option<usize> {
        match self {
            Quorum::Majority | Quorum::LocalMajority => Some(majority(replicas)),
            Quorum::All => Some(replicas),
            Quorum::Count(count) => Some(usize::from(count)).filter(|count| (1..=replicas).contains(count)),
        }
    }
}

impl fmt::Display for Quorum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Quorum::Majority => f.write_str("quorum"),
            Quorum::LocalMajority => f.write_str("local_quorum"),
            Quorum::All => f.write_str("all"),
            Quorum::Count(count) => count.fmt(f),
        }
    }
}

/// Serializes an optional quorum in the syntax of the HTTP API. See [`Quorum::parse`].
pub(super) mod as_text {
    use super::Quorum;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(quorum: &Option<Quorum>, serializer: S) -> Result<S::Ok, S::Error> {
        match quorum {
            None => serializer.serialize_none(),
            Some(quorum) => serializer.collect_str(quorum),
        }
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Quorum>, D::Error> {
        let Some(text) = Option::<String>::deserialize(deserializer)? else { return Ok(None) };
        let expected = "a quorum must be \"one\", \"quorum\", \"local_quorum\", \"all\" or a quoted number";
        Quorum::parse(&text).map(Some).ok_or_else(|| serde::de::Error::custom(expected))
    }
}
