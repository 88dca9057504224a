//! Quorum sizes for reads and writes.

use serde::{Deserialize, Serialize};

/// The number of replicas that a request waits for, out of N.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Quorum {
    /// More than half of N.
    Majority,
    /// All N replicas.
    All,
    /// A fixed number in `1..=N`.
    Count(u8),
}

impl Quorum {
    /// Returns the quorum size for N = `replicas`, or `None` if a fixed number is out of range.
    pub fn of(self, replicas: usize) -> Option<usize> {
        match self {
            Quorum::Majority => Some(replicas / 2 + 1),
            Quorum::All => Some(replicas),
            Quorum::Count(count) => Some(usize::from(count)).filter(|count| (1..=replicas).contains(count)),
        }
    }
}

/// Serializes an optional quorum in the syntax of the HTTP API: `"one"`, `"quorum"`, `"all"` or `"2"`.
pub(super) mod as_text {
    use super::Quorum;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(quorum: &Option<Quorum>, serializer: S) -> Result<S::Ok, S::Error> {
        match quorum {
            None => serializer.serialize_none(),
            Some(Quorum::Majority) => serializer.serialize_str("quorum"),
            Some(Quorum::All) => serializer.serialize_str("all"),
            Some(Quorum::Count(count)) => serializer.serialize_str(&count.to_string()),
        }
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Quorum>, D::Error> {
        let Some(text) = Option::<String>::deserialize(deserializer)? else { return Ok(None) };
        let quorum = match text.as_str() {
            "one" => Some(Quorum::Count(1)),
            "quorum" => Some(Quorum::Majority),
            "all" => Some(Quorum::All),
            count => count.parse().ok().filter(|count| *count > 0).map(Quorum::Count),
        };
        let expected = "a quorum must be \"one\", \"quorum\", \"all\" or a quoted number";
        quorum.map(Some).ok_or_else(|| serde::de::Error::custom(expected))
    }
}
