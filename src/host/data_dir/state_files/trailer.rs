//! The encoding of one copy: the members of the value's JSON object, followed by `format`, `state_file` and `checksum`.

use super::damage::Defect;
use dunlin_model::base::{ClusterId, ClusterVersion, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

/// The format version of all state files.
pub(super) const FORMAT: u32 = 1;

/// The cluster version that last changed the formats of the values.
pub(super) const WRITTEN_UNDER: ClusterVersion = ClusterVersion(4);

const FORMAT_MEMBER: &str = r#","format":"#;
const TRAILER_MEMBER: &str = r#","state_file":"#;
const CHECKSUM_MEMBER: &str = r#","checksum":"#;

/// The names of the files that must exist, each with the lowest generation that is not outdated.
pub(super) type Catalog = BTreeMap<String, u64>;

/// The node that a data directory belongs to. Serialized as both ids in hexadecimal, separated by a space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Owner {
    /// The node's id.
    pub node: NodeId,
    /// The id of the node's cluster.
    pub cluster: ClusterId,
}

/// The metadata in each copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Trailer {
    pub(super) name: String,
    pub(super) owner: Owner,
    pub(super) written_under: ClusterVersion,
    /// Counts the writes of all state files in the directory.
    pub(super) generation: u64,
    /// The files that were durable before this write.
    pub(super) catalog: Catalog,
}

impl Trailer {
    /// Appends the trailer to `value`. Fails unless that is a JSON object with at least one member.
    pub(super) fn encode(&self, value: &str) -> serde_json::Result<String> {
        let Some(members) = value.strip_suffix('}').filter(|members| *members != "{") else {
            return Err(serde::ser::Error::custom("expected an object with at least one member"));
        };
        let covered = format!("{members}{FORMAT_MEMBER}{FORMAT}{TRAILER_MEMBER}{}", serde_json::to_string(self)?);
        Ok(format!("{covered}{CHECKSUM_MEMBER}{}", ending(&covered)))
    }

    /// Verifies a copy, and returns its trailer and its value.
    pub(super) fn decode(bytes: &[u8]) -> Result<(Trailer, String), Defect> {
        let covered = str::from_utf8(bytes).ok().and_then(without_checksum).ok_or(Defect::Corrupt)?;
        let (rest, trailer) = covered.rsplit_once(TRAILER_MEMBER).ok_or(Defect::Corrupt)?;
        let (members, format) = rest.rsplit_once(FORMAT_MEMBER).ok_or(Defect::Corrupt)?;
        match format.parse().map_err(|_| Defect::Corrupt)? {
            FORMAT => Ok((serde_json::from_str(trailer).map_err(|_| Defect::Corrupt)?, format!("{members}}}"))),
            format => Err(Defect::UnknownFormat(format)),
        }
    }
}

/// Returns the text that the checksum covers, or `None` if the checksum is missing or wrong.
pub fn without_checksum(text: &str) -> Option<&str> {
    let (covered, rest) = text.rsplit_once(CHECKSUM_MEMBER)?;
    (rest.trim_end() == ending(covered)).then_some(covered)
}

/// Returns the checksum as a JSON string, and the closing brace.
pub(super) fn ending(covered: &str) -> String {
    format!("\"{:016x}\"}}", xxh3_64(covered.as_bytes()))
}

impl From<Owner> for String {
    fn from(owner: Owner) -> String {
        format!("{} {}", owner.node, owner.cluster)
    }
}

impl TryFrom<String> for Owner {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Owner, Self::Error> {
        let parse =
            |(node, cluster): (&str, &str)| Some(Owner { node: node.parse().ok()?, cluster: cluster.parse().ok()? });
        text.split_once(' ').and_then(parse).ok_or("expected a node id and a cluster id")
    }
}
