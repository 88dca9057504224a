//! Checks users, tokens and certificates, and turns them into entries of the policy document.

use super::error::AccessError;
use crate::auth::{
    AccessRules, Certificate, StoredCredentials, policies_of_certificate, policy_of_removed_user, policy_of_token,
    policy_of_user,
};
use dunlin_api::Grant;
use dunlin_model::base::WallTime;
use dunlin_model::policy::PolicyEdit;
use serde::Serialize;
use serde_json::{Map, json};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum length of a user name in bytes.
const MAX_USER_NAME_BYTES: usize = 128;

/// Maximum number of grants per user or token. Every request scans them.
const MAX_GRANTS: usize = 64;

/// Maximum number of removed users that are recorded, so that a new user of that name rejects their certificates.
pub(super) const MAX_REMOVED_USERS: usize = 4096;

pub(super) type Edits = Vec<(String, PolicyEdit)>;

/// Returns the edits that add `credentials` to the rules `before`. Without `now`, no token counts as expired.
pub(super) fn import_edits(
    before: &AccessRules,
    credentials: StoredCredentials,
    now: Option<WallTime>,
) -> Result<Edits, AccessError> {
    let mut after = AccessRules::default();
    after.users.clone_from(&before.users);
    after.tokens.clone_from(&before.tokens);
    let mut edits = removal_edits(before, &credentials.removed_users)?;
    for (name, user) in &before.users {
        // This user has the name of one that the other cluster has removed.
        if let Some(removed_at) = credentials.removed_users.get(name).filter(|at| Some(**at) > user.certificates_from) {
            let fields = Map::from_iter([("certificates_from".into(), json!(removed_at))]);
            edits.push((policy_of_user(name), PolicyEdit::Update(fields)));
        }
    }
    for (name, mut user) in credentials.users {
        check_user_name(&name)?;
        if !before.users.contains_key(&name) && before.user_removed_at(&name).is_some() {
            continue;
        }
        // The certificates of a user that was removed after the backup stay invalid.
        let current = before.users.get(&name).and_then(|current| current.certificates_from);
        user.certificates_from = user.certificates_from.max(current).max(before.user_removed_at(&name));
        // Concurrent changes can leave a user without grants.
        if !user.grants.is_empty() {
            check_grant_list(&user.grants)?;
        }
        edits.push((policy_of_user(&name), PolicyEdit::Set(to_text(&user)?)));
        after.users.insert(name, user);
    }
    for (id, token) in credentials.tokens {
        check_grant_list(&token.grants)?;
        let has_expired = token.expires_at.zip(now).is_some_and(|(at, now)| at <= now);
        if !has_expired && !before.has_revoked_token(&id) {
            edits.push((policy_of_token(&id), PolicyEdit::Set(to_text(&token)?)));
            after.tokens.insert(id.into(), Arc::new(token));
        }
    }
    if (after.users != before.users || after.tokens != before.tokens) && !after.has_other_admin("") {
        return Err(AccessError::Invalid("the cluster would have no admin; create an admin user first".into()));
    }
    for (id, certificate) in &credentials.certificates {
        edits.extend(certificate_entries(id, certificate)?);
    }
    Ok(edits)
}

/// Returns the edits that add the `imported` removals of users to the recorded ones, and keep only the latest.
fn removal_edits(before: &AccessRules, imported: &BTreeMap<String, WallTime>) -> Result<Edits, AccessError> {
    let recorded = BTreeMap::from_iter(before.removed_users());
    let mut merged = recorded.clone();
    for (name, at) in imported {
        check_user_name(name)?;
        let latest = merged.entry(name.clone()).or_insert(*at);
        *latest = (*latest).max(*at);
    }
    let mut merged = Vec::from_iter(merged);
    merged.sort_by_key(|(_, at)| Reverse(*at));
    let mut edits = Edits::new();
    for (position, (name, at)) in merged.into_iter().enumerate() {
        if position >= MAX_REMOVED_USERS {
            edits.push((policy_of_removed_user(&name), PolicyEdit::Expire));
        } else if recorded.get(&name) != Some(&at) {
            edits.push((policy_of_removed_user(&name), PolicyEdit::Set(at.0.to_string())));
        }
    }
    Ok(edits)
}

pub(super) fn to_text(value: &impl Serialize) -> Result<String, AccessError> {
    serde_json::to_string(value).map_err(|error| AccessError::Invalid(error.to_string()))
}

/// Returns the policy changes that store `certificate`.
pub(super) fn certificate_entries(fingerprint: &str, certificate: &Certificate) -> Result<Edits, AccessError> {
    check_user_name(&certificate.user)?;
    let hash = blake3::Hash::from_hex(fingerprint)
        .map_err(|_| AccessError::Invalid("a fingerprint must be 64 hexadecimal digits".into()))?;
    let [recorded, revoked] = policies_of_certificate(&hash.to_hex());
    let store = PolicyEdit::Set(to_text(certificate)?);
    Ok(if certificate.revoked {
        vec![(recorded, PolicyEdit::Remove), (revoked, store)]
    } else {
        vec![(recorded, store)]
    })
}

pub(super) fn check_grant_list(grants: &[Grant]) -> Result<(), AccessError> {
    if !(1..=MAX_GRANTS).contains(&grants.len()) {
        let given = grants.len();
        return Err(AccessError::Invalid(format!(
            "between 1 and {MAX_GRANTS} grants are required, but {given} were given"
        )));
    }
    if !grants.iter().all(Grant::is_valid) {
        return Err(AccessError::Invalid(
            "the admin role applies to the whole cluster and cannot have a prefix".into(),
        ));
    }
    Ok(())
}

pub(super) fn check_user_name(name: &str) -> Result<(), AccessError> {
    let printable = !name.contains(|c: char| c == ':' || c.is_control());
    if (1..=MAX_USER_NAME_BYTES).contains(&name.len()) && printable {
        return Ok(());
    }
    let allowed =
        format!("a user name must be 1 to {MAX_USER_NAME_BYTES} bytes long, without colons or control characters");
    Err(AccessError::Invalid(allowed))
}
