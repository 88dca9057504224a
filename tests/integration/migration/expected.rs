//! The file `expected.json`: what the binary that wrote a cluster has answered.

use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;

#[derive(Deserialize)]
pub(super) struct Expected {
    /// Absent in the formats that are older than cluster versions.
    pub(super) cluster_version: Option<u8>,
    pub(super) nodes: Vec<RecordedNode>,
    pub(super) tokens: Tokens,
    pub(super) users: Value,
    pub(super) listed_tokens: Value,
    pub(super) namespaces: Value,
    pub(super) probes: Vec<Probe>,
    pub(super) keys: Vec<Answer>,
    /// Absent before release 0.4.0.
    pub(super) history: Option<History>,
}

/// The changes under `logged/`, ordered by key and then by commit.
#[derive(Deserialize)]
pub(super) struct History {
    pub(super) changes: Value,
    pub(super) cursor: String,
    pub(super) changes_after_cursor: Value,
}

#[derive(Deserialize)]
pub(super) struct RecordedNode {
    pub(super) name: String,
    /// The option that locates the node, and its path in the archive.
    pub(super) options: (String, String),
}

#[derive(Deserialize)]
pub(super) struct Tokens {
    pub(super) admin: String,
    /// May only read the keys under `plain/`.
    pub(super) reader: String,
    pub(super) revoked: String,
}

/// The outcome of a plain write of a new key under a prefix.
#[derive(Deserialize)]
pub(super) struct Probe {
    pub(super) prefix: String,
    pub(super) status: u16,
    pub(super) expires: bool,
}

/// The answers about one key.
#[derive(Deserialize)]
pub(super) struct Answer {
    /// Percent-encoded.
    pub(super) key: String,
    /// The status of a plain GET.
    pub(super) status: u16,
    pub(super) headers: BTreeMap<String, String>,
    /// As in `application/vnd.dunlin.siblings+json`. A large value also has `runs`: pairs of a byte and its count.
    pub(super) siblings: Vec<Value>,
    pub(super) context: String,
}

impl Answer {
    pub(super) fn path(&self) -> String {
        format!("/kv/{}", self.key)
    }

    /// Returns the revision of a strong key that has a value.
    pub(super) fn revision(&self) -> Option<u64> {
        self.headers.get("dunlin-revision").map(|revision| revision.parse().unwrap())
    }

    pub(super) fn large_value(&self) -> Option<Vec<u8>> {
        let runs = Vec::<(u8, usize)>::deserialize(self.siblings.first()?.get("runs")?).unwrap();
        Some(runs.into_iter().flat_map(|(byte, count)| vec![byte; count]).collect())
    }
}
