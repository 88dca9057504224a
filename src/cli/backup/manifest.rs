//! The first line of a cluster backup. All further lines have the format of `dunlin export`.

use crate::data::session::Session;
use anyhow::{Result, anyhow};
use dunlin_client::{Method, Request};
use dunlin_model::policy::KeyPrefix;
use dunlin_runtime::service::StoredCredentials;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::fmt;
use std::time::SystemTime;

/// The policies of a cluster at one time.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// When the policies were read, in RFC 3339 format.
    pub(super) created_at: String,
    pub(super) namespaces: Vec<Namespace>,
    pub(super) credentials: StoredCredentials,
}

/// A namespace as the API lists it. The settings are not interpreted, so a backup includes all that the cluster has.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Namespace {
    pub(super) prefix: KeyPrefix,
    #[serde(flatten)]
    pub(super) settings: Map<String, Value>,
}

/// Like [`dunlin_api::Namespaces`], with the settings that this version does not know.
#[derive(Deserialize)]
struct Namespaces {
    namespaces: Vec<Namespace>,
}

impl Namespace {
    pub(super) fn is_strong(&self) -> bool {
        self.settings.get("consistency").is_some_and(|consistency| consistency == "strong")
    }

    /// Returns false for a prefix that was only made strong, as by `dunlin dev` or an interrupted restore.
    pub(super) fn has_own_settings(&self) -> bool {
        !self.is_strong() || self.settings.len() > 1
    }

    /// Makes the namespace strong, and returns the names of the settings that this removes.
    pub(super) fn make_strong(&mut self) -> Vec<&'static str> {
        self.settings.insert("consistency".into(), "strong".into());
        let keeps_siblings = self.settings.get("blind_writes").is_some_and(|policy| policy == "sibling");
        let eventual_only =
            ["r", "w", "sloppy", "conflicts"].into_iter().chain(keeps_siblings.then_some("blind_writes"));
        eventual_only.filter(|name| self.settings.remove(*name).is_some()).collect()
    }
}

/// The number of items in a backup.
#[derive(Debug, Serialize)]
pub(super) struct Contents {
    pub(super) created_at: String,
    pub(super) keys: u64,
    namespaces: usize,
    users: usize,
    tokens: usize,
}

impl Manifest {
    /// Reads the current policies of a cluster. Requires the admin role.
    pub(super) async fn fetch(session: &Session) -> Result<Manifest> {
        Ok(Manifest {
            created_at: humantime::format_rfc3339_seconds(SystemTime::now()).to_string(),
            credentials: fetch_json(session, "/admin/credentials").await?,
            namespaces: fetch_json::<Namespaces>(session, "/admin/namespaces").await?.namespaces,
        })
    }

    /// Describes a backup with this manifest and `keys` keys.
    pub(super) fn contents(&self, keys: u64) -> Contents {
        let Manifest { created_at, namespaces, credentials: StoredCredentials { users, tokens } } = self;
        let created_at = created_at.clone();
        Contents { created_at, keys, namespaces: namespaces.len(), users: users.len(), tokens: tokens.len() }
    }
}

impl fmt::Display for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Contents { keys, namespaces, users, tokens, .. } = self;
        write!(f, "{keys} keys, {namespaces} namespaces, {users} users and {tokens} tokens")
    }
}

/// Sends `GET path` and parses the response.
pub(super) async fn fetch_json<T: DeserializeOwned>(session: &Session, path: &str) -> Result<T> {
    let response = session.fetch(Request::raw(Method::GET, path)).await.map_err(|error| anyhow!("{path}: {error}"))?;
    response
        .parse()
        .map_err(|_| anyhow!("{path}: unexpected response; check that --url points to a Dunlin node of this version"))
}
