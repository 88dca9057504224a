//! Restores the users and tokens.

use crate::backup::manifest::{Manifest, fetch_json, send_json};
use crate::data::session::Session;
use anyhow::Result;
use dunlin_api::Authentication;
use dunlin_client::Method;
use dunlin_model::base::WallTime;
use dunlin_runtime::maintenance::restore::Existing;
use dunlin_service::auth::StoredCredentials;
use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

/// The time of a backup is from the clock of its machine, which may be this far ahead of the cluster time.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(24 * 3600);

/// Adds the credentials of `backup` to the `target` cluster. The nodes leave out those that they have removed.
pub(super) async fn restore(session: &Session, backup: &Manifest, target: &Manifest, existing: Existing) -> Result<()> {
    let present = &target.credentials;
    let mut restored = backup.credentials.clone();
    // In the backup's own cluster, a difference is a later decision, such as the change of a leaked password.
    let is_own = backup.cluster_id == target.cluster_id;
    if is_own || existing == Existing::Refuse {
        let remark = if is_own { "" } else { ", and --force would replace it" };
        keep_existing("user", &mut restored.users, &present.users, remark);
        keep_existing("token", &mut restored.tokens, &present.tokens, remark);
    }
    // A cluster that has lost all its data has forgotten no removal, and needs all credentials.
    if is_own && present.forgotten_through.is_some_and(|time| may_precede(backup, time)) {
        leave_out("user", &mut restored.users);
        leave_out("token", &mut restored.tokens);
    }
    let was_open = !fetch_json::<Authentication>(session, "/admin/auth").await?.enabled;
    send_json(session, Method::POST, "/admin/credentials", &restored).await?;
    let now: StoredCredentials = fetch_json(session, "/admin/credentials").await?;
    for (name, user) in &restored.users {
        if !now.users.contains_key(name) {
            eprintln!(
                "user {name:?} was left out, because this cluster has removed it; `dunlin user add` creates it again"
            );
        } else if present.enables_authentication() && present.users.get(name) != Some(user) {
            let roles = Vec::from_iter(user.grants.iter().map(ToString::to_string)).join(" ");
            eprintln!("user {name:?} now has the password and roles from the backup: {roles}");
        }
    }
    if was_open && restored.enables_authentication() {
        let remedy = if present.enables_authentication() {
            "to turn it off again, run `dunlin auth disable`"
        } else if now.requires_authentication {
            "use the admin-token file in a node's data directory"
        } else {
            "use a user or token from the backup"
        };
        eprintln!("the cluster now requires authentication; {remedy}");
    }
    Ok(())
}

/// Returns whether the policies of `backup` may be from before the cluster time `time`.
fn may_precede(backup: &Manifest, time: WallTime) -> bool {
    let latest = UNIX_EPOCH + Duration::from_millis(time.0) + MAX_CLOCK_SKEW;
    !humantime::parse_rfc3339(&backup.created_at).is_ok_and(|created_at| created_at > latest)
}

/// Removes all entries from `restored`. The cluster that once had them lacks them, so it has removed them.
fn leave_out<T>(kind: &str, restored: &mut BTreeMap<String, T>) {
    for name in std::mem::take(restored).into_keys() {
        eprintln!("{kind} {name:?} was left out, because this cluster has removed it");
    }
}

/// Removes the entries from `restored` that the cluster already has.
fn keep_existing<T: PartialEq>(
    kind: &str,
    restored: &mut BTreeMap<String, T>,
    present: &BTreeMap<String, T>,
    remark: &str,
) {
    for (name, entry) in present {
        if restored.remove(name).is_some_and(|restored| restored != *entry) {
            eprintln!("{kind} {name:?} exists and differs from the backup; it was kept{remark}");
        }
    }
}
