//! The markers of unfinished cluster restores.
//!
//! Each marker is also an admin token. A restore can therefore install the access rules of the backup before its keys
//! without losing access, and quotas can tell its writes from all others.

use super::credential::Credential;
use super::rules::{policy_of_token, policy_of_user};
use dunlin_api::{RestoreMarker, UnfinishedRestore};
use dunlin_model::base::{Grantee, KeyPrefix};
use dunlin_model::policy::Policies;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The name of the one marker that all restores share under cluster version 3. It holds the id of a backup.
pub(crate) const RESTORE_POLICY: &str = "restore";

/// The name prefix of the markers.
const MARKER: &str = "restore/";

/// The id of a restore's token is this prefix followed by the id of the restore.
pub(super) const RESTORE_TOKEN: &str = "restore-";

/// The value of a marker.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StoredMarker {
    prefix: KeyPrefix,
    forced: bool,
    token_hash: String,
    /// The policy of the user or token that has started the restore. Its removal revokes the restore's token.
    creator: Option<String>,
}

/// The restores that are running or were interrupted.
#[derive(Debug, Default)]
pub struct Restores {
    markers: BTreeMap<String, StoredMarker>,
    shared: Option<String>,
}

impl Restores {
    pub(crate) fn of(policies: &Policies) -> Restores {
        let mut markers = BTreeMap::new();
        for (name, text) in policies.with_prefix(MARKER) {
            if let Some(id) = name.strip_prefix(MARKER)
                && let Ok(mut marker) = serde_json::from_str::<StoredMarker>(text)
            {
                if marker.creator.as_ref().is_some_and(|creator| policies.get(creator).is_none()) {
                    marker.token_hash.clear();
                }
                markers.insert(id.to_owned(), marker);
            }
        }
        Restores { markers, shared: policies.get(RESTORE_POLICY).map(str::to_owned) }
    }

    /// Returns the value to store for a request of `caller`. A restore that continues with its own token keeps its creator.
    pub(crate) fn new_marker(&self, request: RestoreMarker, caller: &Credential) -> StoredMarker {
        let creator = match caller.grantee() {
            Some(Grantee::User(name)) => Some(policy_of_user(&name)),
            Some(Grantee::Token(id)) => match self.marker_of_token(&id) {
                Some(marker) => marker.creator.clone(),
                None => Some(policy_of_token(&id)),
            },
            Some(Grantee::Anonymous | Grantee::NodeAdmin) | None => None,
        };
        StoredMarker { prefix: request.prefix, forced: request.forced, token_hash: request.token_hash, creator }
    }

    /// Describes all restores. One with the shared marker comes first, and may write any key.
    pub fn list(&self) -> Vec<UnfinishedRestore> {
        let mut all = Vec::new();
        if let Some(id) = &self.shared {
            all.push(UnfinishedRestore { id: id.clone(), prefix: KeyPrefix::default(), forced: false });
        }
        for (id, marker) in &self.markers {
            all.push(UnfinishedRestore { id: id.clone(), prefix: marker.prefix.clone(), forced: marker.forced });
        }
        all
    }

    pub(crate) fn ids(&self) -> Vec<String> {
        self.shared.iter().chain(self.markers.keys()).cloned().collect()
    }

    /// Returns the id in the shared marker. That restore has no token.
    pub(crate) fn shared(&self) -> Option<&str> {
        self.shared.as_deref()
    }

    /// Returns whether `credential` is the token of one of these restores.
    pub(crate) fn has_token(&self, credential: &Credential) -> bool {
        matches!(credential, Credential::Token(id) if self.token_hash(id).is_some())
    }

    pub(super) fn token_hash(&self, token_id: &str) -> Option<blake3::Hash> {
        blake3::Hash::from_hex(&self.marker_of_token(token_id)?.token_hash).ok()
    }

    fn marker_of_token(&self, token_id: &str) -> Option<&StoredMarker> {
        self.markers.get(token_id.strip_prefix(RESTORE_TOKEN)?)
    }
}

/// Returns the name of the policy that stores the marker of a restore.
pub(crate) fn policy_of_restore(id: &str) -> String {
    format!("{MARKER}{id}")
}
