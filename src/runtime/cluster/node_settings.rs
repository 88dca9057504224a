//! The settings that a node publishes, so that all nodes can compare them. See docs/reference/administration.md.

use crate::storage::encryption::key_variable;
use dunlin_core::replication::{Quorum, Sloppiness};
use dunlin_host::process::error::ServeError;
use dunlin_host::settings::{AllowedOrigin, Durability, Settings, duration_text};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const ENCRYPTION: &str = "storage.encryption_key_file";
const ALLOW_UNENCRYPTED: &str = "storage.allow_unencrypted";
const DURABILITY: &str = "storage.durability";
const READ_QUORUM: &str = "defaults.r";
const WRITE_QUORUM: &str = "defaults.w";
pub(super) const MEMORY_LIMIT: &str = "storage.max_memory_bytes";

const SET: &str = "set";
const NOT_SET: &str = "not set";

/// A longer list of origins is published as a hash, because the policies have a size limit.
const MAX_ORIGINS_BYTES: usize = 200;

/// The published settings of one node. They contain no key and no secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeSettings {
    /// The settings that should be equal on all nodes, by name. A setting without an effect on this node is absent.
    values: BTreeMap<String, String>,
    /// A hash of each secret in `cluster.secret_file`. Only peers see the hashes.
    secrets: Vec<String>,
    /// The incarnation since which each entry of the node has kept a secret of the previous one. It is set
    /// only in published settings, and is 0 if release 0.2.0 has published the secret.
    secret_since: u64,
    /// Whether `tls.authority_key` is set.
    is_issuer: bool,
}

impl NodeSettings {
    /// Describes `settings` without the secrets, which a node does not have before it has joined.
    pub fn without_secrets(settings: &Settings) -> Self {
        let Settings { node, defaults, storage, membership, limits, tls, .. } = settings;
        let presence = |is_set| String::from(if is_set { SET } else { NOT_SET });
        let durability = match storage.durability {
            Durability::Fsync => "fsync",
            Durability::Os => "os",
            Durability::Memory => "memory",
        };
        let mut values = vec![
            ("node.allowed_origins", origins_text(&node.allowed_origins)),
            (READ_QUORUM, defaults.r.to_string()),
            (WRITE_QUORUM, defaults.w.to_string()),
            ("defaults.sloppy", (defaults.sloppy == Sloppiness::Sloppy).to_string()),
            ("defaults.timeout", duration_text(defaults.timeout)),
            (DURABILITY, durability.into()),
            ("storage.chunk_grace", duration_text(storage.chunk_grace)),
            ("membership.probe_interval", duration_text(membership.probe_interval)),
            ("limits.max_value_bytes", limits.max_value_bytes.0.to_string()),
            ("tls.http_certificate", presence(tls.http_certificate.is_some())),
            ("tls.http_client_ca", presence(tls.http_client_ca.is_some())),
            ("tls.allow_insecure_http", tls.allow_insecure_http.to_string()),
        ];
        if storage.durability == Durability::Memory {
            values.push((MEMORY_LIMIT, storage.max_memory_bytes.0.to_string()));
        } else {
            values.push((ENCRYPTION, presence(!storage.encryption_key_file.is_empty() || key_variable().is_some())));
            values.push((ALLOW_UNENCRYPTED, storage.allow_unencrypted.to_string()));
        }
        let values = values.into_iter().map(|(name, value)| (name.into(), value)).collect();
        Self { values, secrets: Vec::new(), secret_since: 0, is_issuer: tls.authority_key.is_some() }
    }

    /// Describes `settings`. Fails if a file in `cluster.secret_file` is unusable.
    pub fn load(settings: &Settings) -> Result<Self, ServeError> {
        let mut loaded = Self::without_secrets(settings);
        for path in &settings.cluster.secret_file {
            let material = [&read_secret(path)?[..], settings.cluster.id.to_string().as_bytes()].concat();
            let hash = blake3::derive_key("dunlin 1 comparison of context token secrets", &material);
            loaded.secrets.push(blake3::Hash::from(hash).to_string());
        }
        Ok(loaded)
    }

    /// Returns whether the node encrypts its data at rest.
    pub fn is_encrypted(&self) -> bool {
        self.get(ENCRYPTION) == Some(SET)
    }

    /// Returns whether the node stores data on disk without a key and without `storage.allow_unencrypted`.
    pub fn lacks_key(&self) -> bool {
        self.get(ENCRYPTION) == Some(NOT_SET) && self.get(ALLOW_UNENCRYPTED) != Some("true")
    }

    /// Returns whether the node's `storage.durability` lets it vote on strong keys.
    pub fn can_vote(&self) -> bool {
        self.get(DURABILITY) != Some("os")
    }

    /// Returns whether `tls.authority_key` is set.
    pub fn is_issuer(&self) -> bool {
        self.is_issuer
    }

    /// Returns the name and value of the default read and write quorums.
    pub fn quorums(&self) -> impl Iterator<Item = (&'static str, Quorum)> {
        [READ_QUORUM, WRITE_QUORUM].into_iter().filter_map(|name| Some((name, Quorum::parse(self.get(name)?)?)))
    }

    pub(super) fn values(&self) -> &BTreeMap<String, String> {
        &self.values
    }

    pub(super) fn secrets(&self) -> &[String] {
        &self.secrets
    }

    pub(super) fn shares_secret_with(&self, other: &NodeSettings) -> bool {
        self.secrets.iter().any(|secret| other.secrets.contains(secret))
    }

    pub(super) fn secret_since(&self) -> u64 {
        self.secret_since
    }

    pub(super) fn with_secret_since(&self, secret_since: u64) -> NodeSettings {
        NodeSettings { secret_since, ..self.clone() }
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }
}

/// Reads a file of `cluster.secret_file`. Fails unless it has exactly 32 bytes.
pub fn read_secret(path: &Path) -> Result<[u8; 32], ServeError> {
    let bytes = dunlin_host::text::read_binary(path).map_err(|error| ServeError::from_io(path, &error))?;
    <[u8; 32]>::try_from(bytes.as_slice()).map_err(|_| {
        let found = bytes.len();
        ServeError::Refused(format!(
            "{}: the secret must be exactly 32 bytes, but the file has {found}",
            path.display()
        ))
    })
}

fn origins_text(origins: &[AllowedOrigin]) -> String {
    let names = origins.iter().map(|origin| match origin {
        AllowedOrigin::Any => "*",
        AllowedOrigin::Exact(name) => name,
    });
    let text = format!("{:?}", Vec::from_iter(names.collect::<BTreeSet<&str>>()));
    if text.len() <= MAX_ORIGINS_BYTES {
        return text;
    }
    format!("a list with the hash {:.16}", blake3::hash(text.as_bytes()).to_string())
}
