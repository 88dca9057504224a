//! The first line of a cluster backup. All further lines have the format of `dunlin export`.

use crate::data::namespaces::{Namespace, NamespaceList};
use crate::data::session::Session;
use anyhow::{Result, anyhow, ensure};
use dunlin_client::{Method, Request};
use dunlin_model::policy::{self, KeyPrefix, Quorum};
use dunlin_model::ring::PartitionRule;
use dunlin_service::auth::StoredCredentials;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::SystemTime;
use std::{fmt, io};

const FIRST_VERSION_WITH_INHERITANCE: u32 = 4;

/// The policies of a cluster at one time.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// When the policies were read, in RFC 3339 format.
    pub(crate) created_at: String,
    /// Absent in a backup from before release 0.2.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cluster_id: Option<String>,
    pub(crate) namespaces: Vec<Namespace>,
    /// Whether a namespace inherits the settings that it omits. False in a backup from before cluster version 4, and in any
    /// that the command of release 0.2.0 has written.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) inheritance: bool,
    pub(crate) credentials: StoredCredentials,
    /// The prefix of all keys, unless the backup is of the whole cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) prefix: Option<KeyPrefix>,
}

/// The number of items in a backup.
#[derive(Debug, Serialize)]
pub(crate) struct Contents {
    pub(crate) created_at: String,
    pub(crate) cluster_id: Option<String>,
    pub(crate) keys: u64,
    namespaces: usize,
    users: usize,
    tokens: usize,
}

impl Manifest {
    /// Reads the current policies of a cluster. Requires the admin role.
    pub(crate) async fn fetch(session: &Session) -> Result<Manifest> {
        Manifest::fetch_with(session, fetch_json(session, "/admin/credentials").await?).await
    }

    /// Like [`Self::fetch`], with known credentials.
    pub(crate) async fn fetch_with(session: &Session, credentials: StoredCredentials) -> Result<Manifest> {
        let created_at = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        let NamespaceList { namespaces, inheritance } = fetch_json(session, "/admin/namespaces").await?;
        Ok(Manifest {
            created_at,
            credentials,
            namespaces,
            inheritance,
            prefix: None,
            cluster_id: session.client().cluster_id().map(|id| id.to_string()),
        })
    }

    /// Keeps the meaning of the namespaces of a backup without inheritance, by overriding what they would now inherit.
    ///
    /// Fails if that changes a namespace, and neither the backup nor `cluster_version` shows that it is right.
    pub(crate) fn convert_namespaces(&mut self, cluster_version: Option<u32>) -> Result<()> {
        // Earlier versions had no inheritance to override.
        let overrides_ttl = |namespace: &Namespace| namespace.settings.get("ttl_ms").is_some_and(|ttl| ttl == "none");
        if self.inheritance
            || cluster_version.is_some_and(|version| version >= FIRST_VERSION_WITH_INHERITANCE)
            || self.namespaces.iter().any(overrides_ttl)
        {
            return Ok(());
        }
        let mut parsed = Vec::new();
        for Namespace { prefix, settings } in &self.namespaces {
            parsed.push((prefix.clone(), serde_json::from_value(settings.clone().into())?));
        }
        let all = policy::Namespaces::new(parsed);
        // A backup does not record the default quorums of the nodes.
        let majority = Some(Quorum::Majority);
        let defaults =
            policy::Namespace { r: majority, w: majority, sloppy: Some(false), ..policy::Namespace::defaults() };
        for namespace in &mut self.namespaces {
            let mut added = all.overrides(&namespace.prefix, &defaults);
            if namespace.is_strong() {
                added = added.for_strong_keys();
            } else if namespace.is_counter() {
                added = added.for_counters();
            }
            let added = added.fields();
            ensure!(
                added.is_empty() || cluster_version.is_some(),
                "the backup does not record whether namespace {:?} inherits {:?}; pass --cluster-version 4 if release 0.3.0 \
                 had created the cluster or run `dunlin cluster upgrade` by {}, or else --cluster-version 3",
                namespace.prefix,
                Vec::from_iter(added.keys()),
                self.created_at
            );
            namespace.settings.extend(added);
        }
        Ok(())
    }

    /// With a `prefix`, removes the credentials and the namespaces that apply to none of its keys. Fails if the backup is
    /// of an unrelated prefix.
    pub(crate) fn limit_to(&mut self, prefix: Option<&OsStr>) -> io::Result<()> {
        let Some(prefix) = prefix else { return Ok(()) };
        let Some(prefix) = intersection(self.key_prefix(), prefix.as_bytes()).map(KeyPrefix::new) else {
            let own = self.key_prefix().escape_ascii();
            return Err(io::Error::other(format!("the backup has only the keys with the prefix \"{own}\"")));
        };
        self.namespaces.retain(|namespace| intersection(namespace.prefix.as_bytes(), prefix.as_bytes()).is_some());
        self.credentials = StoredCredentials::default();
        self.prefix = Some(prefix);
        Ok(())
    }

    /// Returns the prefix of all keys, which may be empty.
    pub(crate) fn key_prefix(&self) -> &[u8] {
        self.prefix.as_ref().map_or(&[], KeyPrefix::as_bytes)
    }

    /// Returns disjoint prefixes that match exactly the strong keys of the backup.
    pub(crate) fn strong_prefixes(&self) -> Vec<&[u8]> {
        let strong = self.namespaces.iter().filter(|namespace| namespace.is_strong());
        let mut prefixes =
            Vec::from_iter(strong.filter_map(|one| intersection(one.prefix.as_bytes(), self.key_prefix())));
        prefixes.sort_unstable();
        prefixes.dedup_by(|inner, outer| inner.starts_with(outer));
        prefixes
    }

    /// Returns the settings of the keys with `prefix` that can change only while there are none.
    pub(crate) fn schema_of(&self, prefix: &KeyPrefix) -> (bool, bool, Option<PartitionRule>) {
        let outer = || self.namespaces.iter().filter(|namespace| namespace.contains(prefix.as_bytes()));
        (
            outer().any(Namespace::is_strong),
            outer().any(Namespace::is_counter),
            outer().find_map(Namespace::partition_rule),
        )
    }

    /// Describes a backup with this manifest and `keys` keys.
    pub(crate) fn contents(&self, keys: u64) -> Contents {
        let Manifest { created_at, namespaces, credentials: StoredCredentials { users, tokens, .. }, .. } = self;
        let created_at = created_at.clone();
        Contents {
            created_at,
            cluster_id: self.cluster_id.clone(),
            keys,
            namespaces: namespaces.len(),
            users: users.len(),
            tokens: tokens.len(),
        }
    }
}

impl fmt::Display for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Contents { keys, namespaces, users, tokens, .. } = self;
        write!(f, "{keys} keys, {namespaces} namespaces, {users} users and {tokens} tokens")
    }
}

/// Returns the prefix of the keys that have both prefixes, if such keys can exist.
fn intersection<'a>(one: &'a [u8], other: &'a [u8]) -> Option<&'a [u8]> {
    if one.starts_with(other) { Some(one) } else { other.starts_with(one).then_some(other) }
}

/// Sends `GET path` and parses the response.
pub(crate) async fn fetch_json<T: DeserializeOwned>(session: &Session, path: &str) -> Result<T> {
    let response = session.fetch(Request::raw(Method::GET, path)).await.map_err(|error| anyhow!("{path}: {error}"))?;
    response
        .parse()
        .map_err(|_| anyhow!("{path}: unexpected response; check that --url points to a Dunlin node of this version"))
}

/// Sends a request with a JSON body, and fails unless the status is 2xx.
pub(crate) async fn send_json(session: &Session, method: Method, path: &str, body: &impl Serialize) -> Result<()> {
    let response = session.fetch(Request::raw(method, path).json(body)).await;
    response.map(drop).map_err(|error| anyhow!("{path}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn strong_prefixes_are_disjoint_and_within_the_prefix() {
        let namespaces = ["t/", "s/a/", "s/"].map(|prefix| json!({"prefix": prefix, "consistency": "strong"}));
        let manifest = json!({"created_at": "", "namespaces": namespaces, "credentials": StoredCredentials::default()});
        let mut manifest: Manifest = serde_json::from_value(manifest).unwrap();
        assert_eq!(manifest.strong_prefixes(), [b"s/", b"t/"]);
        manifest.limit_to(Some("s/b".as_ref())).unwrap();
        manifest.limit_to(Some("s".as_ref())).unwrap();
        assert_eq!(manifest.strong_prefixes(), [b"s/b"]);
        assert!(manifest.limit_to(Some("t/".as_ref())).is_err());
    }

    #[test]
    fn namespaces_keep_their_ttl_whether_or_not_the_backup_has_inheritance() {
        let manifest = |inheritance: bool| -> Manifest {
            let namespaces = json!([{"prefix": "s/", "ttl_ms": 5}, {"prefix": "s/a/"}]);
            let credentials = StoredCredentials::default();
            let fields = json!({"created_at": "", "namespaces": namespaces, "credentials": credentials, "inheritance": inheritance});
            serde_json::from_value(fields).unwrap()
        };
        for (inheritance, version, expected) in [
            (false, Some(3), json!("none")),
            (false, Some(4), json!(null)),
            (true, None, json!(null)),
            (true, Some(3), json!(null)),
        ] {
            let mut backup = manifest(inheritance);
            backup.convert_namespaces(version).unwrap();
            assert_eq!(json!(backup.namespaces)[1]["ttl_ms"], expected);
        }
    }

    #[test]
    fn cluster_version_is_needed_only_if_the_backup_leaves_inheritance_open() {
        let outer = json!({"prefix": "s/", "ttl_ms": 5});
        for (others, is_needed) in [
            (json!([{"prefix": "s/a/"}]), true),
            (json!([{"prefix": "s/a/", "ttl_ms": 7}, {"prefix": "t/"}]), false),
            (json!([{"prefix": "s/a/"}, {"prefix": "s/b/", "ttl_ms": "none"}]), false),
        ] {
            let namespaces = [std::slice::from_ref(&outer), others.as_array().unwrap()].concat();
            let fields =
                json!({"created_at": "", "namespaces": namespaces, "credentials": StoredCredentials::default()});
            let mut backup: Manifest = serde_json::from_value(fields).unwrap();
            let error = backup.convert_namespaces(None).err();
            assert_eq!(error.is_some_and(|error| error.to_string().contains("--cluster-version")), is_needed);
            assert_eq!(json!(backup.namespaces), json!(namespaces));
        }
    }
}
