//! The markers of unfinished cluster restores.
//!
//! A marker reserves its prefix: other clients and other restores cannot use those keys. It is also an admin token, which
//! tells the requests of the restore from all others, and lets it continue after it has installed the backup's users.
//!
//! A restore that ends leaves a record of its prefix, which outdates the idempotency records of those keys.

use super::caller::{AccessDenied, Caller, Privilege};
use super::credential::Credential;
use dunlin_api::{RestoreMarker, Timestamp, UnfinishedRestore};
use dunlin_model::base::{Grantee, Key, KeyPrefix};
use dunlin_model::policy::{Policies, PolicyEdit, PolicyVersion};
use dunlin_runtime::cluster::restores::{policy_of_restore, restore_markers};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The id of a restore's token is this prefix followed by the id of the restore.
pub(super) const RESTORE_TOKEN: &str = "restore-";

/// The name prefix of the policies that record ended restores. Each has a key prefix as its value.
const RESTORED: &str = "restored/";

/// Maximum number of those records. Removing the oldest refuses the repeats that are under way for its keys.
const MAX_RESTORED_PREFIXES: usize = 32;

/// The value of a marker.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct StoredMarker {
    prefix: KeyPrefix,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    started_at: Option<Timestamp>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restore_point: Option<Timestamp>,
    forced: bool,
    token_hash: String,
    /// The credential that has started the restore, unless the restore itself ends it. The restore's token is valid
    /// only while that credential is an admin's.
    creator: Option<String>,
}

/// An unfinished restore that excludes a new one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "a restore of the prefix {prefix:?}{} is unfinished. If it has stopped, repeat it, or first run \
     `dunlin restore --abandon {id}`",
    restore_point.map(|time| format!(" with --at {time}")).unwrap_or_default()
)]
pub struct OtherRestore {
    id: String,
    prefix: KeyPrefix,
    restore_point: Option<Timestamp>,
}

impl OtherRestore {
    pub(crate) fn id(&self) -> &str {
        &self.id
    }
}

/// The restores that are running or were interrupted.
#[derive(Debug, Default)]
pub struct Restores {
    markers: BTreeMap<String, StoredMarker>,
    /// The prefixes of ended restores, newest first.
    restored: Vec<(PolicyVersion, KeyPrefix)>,
}

fn policy_of_restored(prefix: &KeyPrefix) -> String {
    format!("{RESTORED}{}", blake3::hash(prefix.as_bytes()))
}

impl Restores {
    pub(crate) fn of(policies: &Policies) -> Restores {
        let mut markers = BTreeMap::new();
        for (id, text) in restore_markers(policies) {
            if let Ok(marker) = serde_json::from_str::<StoredMarker>(text) {
                markers.insert(id.to_owned(), marker);
            }
        }
        let mut restored: Vec<(PolicyVersion, KeyPrefix)> = Vec::new();
        for (name, text) in policies.with_prefix(RESTORED) {
            restored.extend(policies.version(name).zip(serde_json::from_str::<KeyPrefix>(text).ok()));
        }
        restored.sort_by_key(|(version, _)| Reverse(*version));
        Restores { markers, restored }
    }

    /// Returns the edits that remove the marker of the restore `id`, and record its prefix.
    pub(crate) fn ending(&self, id: &str) -> Vec<(String, PolicyEdit)> {
        let mut edits = vec![(policy_of_restore(id), PolicyEdit::Remove)];
        if let Some(StoredMarker { prefix, .. }) = self.markers.get(id) {
            let oldest = self.restored.iter().filter(|(_, other)| other != prefix).skip(MAX_RESTORED_PREFIXES - 1);
            edits.extend(oldest.map(|(_, other)| (policy_of_restored(other), PolicyEdit::Remove)));
            let value = serde_json::Value::from(prefix.to_string());
            edits.push((policy_of_restored(prefix), PolicyEdit::Set(value.to_string())));
        }
        edits
    }

    /// Returns the version of the last ended restore that included any of `keys`.
    pub(crate) fn last_of(&self, keys: &[&Key]) -> Option<PolicyVersion> {
        let includes_any = |prefix: &KeyPrefix| keys.iter().any(|key| key.as_bytes().starts_with(prefix.as_bytes()));
        self.restored.iter().find(|(_, prefix)| includes_any(prefix)).map(|(version, _)| *version)
    }

    /// Returns the value to store for a request of `caller`. A restore that continues with its own token keeps its creator.
    pub(crate) fn new_marker(&self, request: RestoreMarker, caller: &Credential) -> StoredMarker {
        let creator = match self.marker_of(caller) {
            Some((_, marker)) => marker.creator.clone(),
            None if *caller == Credential::Anonymous => None,
            None => Some(caller.to_string()),
        };
        StoredMarker {
            prefix: request.prefix,
            started_at: request.started_at,
            restore_point: request.restore_point,
            forced: request.forced,
            token_hash: request.token_hash,
            creator,
        }
    }

    /// Fails if another restore writes keys of the restore `id`. An earlier attempt with the same restore point does not count.
    pub(crate) fn check_no_other(&self, id: &str, own: &StoredMarker) -> Result<(), OtherRestore> {
        for (other_id, StoredMarker { prefix, restore_point, .. }) in &self.markers {
            let conflicts = if other_id == id {
                *restore_point != own.restore_point || *prefix != own.prefix
            } else {
                prefix.overlaps(&own.prefix)
            };
            if conflicts {
                return Err(OtherRestore {
                    id: other_id.clone(),
                    prefix: prefix.clone(),
                    restore_point: *restore_point,
                });
            }
        }
        Ok(())
    }

    /// Returns whether no restore is unfinished.
    pub(crate) fn is_empty(&self) -> bool {
        self.markers.is_empty()
    }

    /// Fails if a restore other than `caller` has reserved `key`.
    pub(crate) fn check_key(&self, caller: &Caller, key: &[u8]) -> Result<(), AccessDenied> {
        self.check(caller, |reserved| key.starts_with(reserved))
    }

    /// Fails if a restore other than `caller` has reserved any key with `prefix`.
    pub(crate) fn check_prefix(&self, caller: &Caller, prefix: &[u8]) -> Result<(), AccessDenied> {
        self.check(caller, |reserved| prefix.starts_with(reserved) || reserved.starts_with(prefix))
    }

    fn check(&self, caller: &Caller, is_affected: impl Fn(&[u8]) -> bool) -> Result<(), AccessDenied> {
        for (id, marker) in self.markers.iter().filter(|(_, marker)| is_affected(marker.prefix.as_bytes())) {
            let is_own = self.marker_of(caller.credential()).is_some_and(|(own, _)| own == id);
            if !is_own && !caller.has_privilege(Privilege::ReadRestores) {
                return Err(AccessDenied::Restoring(marker.prefix.clone()));
            }
        }
        Ok(())
    }

    /// Returns the credential on which the restore token `credential` depends.
    pub(super) fn creator_of(&self, credential: &Credential) -> Option<Credential> {
        self.marker_of(credential)?.1.creator.as_deref().map(Credential::from_recorded)
    }

    /// If `caller` is a restore that `user` has started, returns its policy name and a marker without that dependency.
    pub(crate) fn without_creator(&self, caller: &Credential, user: &str) -> Option<(String, StoredMarker)> {
        let (id, marker) = self.marker_of(caller)?;
        let is_creator = self.creator_of(caller)?.grantee() == Some(Grantee::User(user.into()));
        is_creator.then(|| (policy_of_restore(id), StoredMarker { creator: None, ..marker.clone() }))
    }

    /// Describes all restores.
    pub fn list(&self) -> Vec<UnfinishedRestore> {
        let mut all = Vec::new();
        for (id, marker) in &self.markers {
            all.push(UnfinishedRestore {
                id: id.clone(),
                prefix: marker.prefix.clone(),
                started_at: marker.started_at,
                restore_point: marker.restore_point,
                forced: marker.forced,
            });
        }
        all
    }

    /// Returns whether `credential` is the token of one of these restores.
    pub fn has_token(&self, credential: &Credential) -> bool {
        self.marker_of(credential).is_some()
    }

    /// Returns whether `caller` writes data that a cluster has held before. That can be more than a quota, and must still
    /// be restored completely.
    pub(crate) fn is_restoring(&self, caller: &Caller) -> bool {
        caller.has_privilege(Privilege::Restore) || self.has_token(caller.credential())
    }

    pub(super) fn token_hash(&self, credential: &Credential) -> Option<blake3::Hash> {
        blake3::Hash::from_hex(&self.marker_of(credential)?.1.token_hash).ok()
    }

    fn marker_of(&self, credential: &Credential) -> Option<(&String, &StoredMarker)> {
        let Credential::Token(id) = credential else { return None };
        self.markers.get_key_value(id.strip_prefix(RESTORE_TOKEN)?)
    }
}
