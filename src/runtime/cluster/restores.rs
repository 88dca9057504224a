//! The names of the policies that mark unfinished cluster restores.

use dunlin_model::policy::Policies;

/// The name of the one marker that all restores share under cluster version 3. It holds the id of a backup.
pub const RESTORE_POLICY: &str = "restore";

/// The name prefix of the markers.
const MARKER: &str = "restore/";

/// Returns the name of the policy that stores the marker of a restore.
pub fn policy_of_restore(id: &str) -> String {
    format!("{MARKER}{id}")
}

/// Returns the id and the marker of each unfinished restore.
pub fn restore_markers(policies: &Policies) -> impl Iterator<Item = (&str, &str)> {
    policies.with_prefix(MARKER).filter_map(|(name, marker)| Some((name.strip_prefix(MARKER)?, marker)))
}

pub(crate) fn restore_ids(policies: &Policies) -> Vec<String> {
    let ids = restore_markers(policies).map(|(id, _)| id);
    policies.get(RESTORE_POLICY).into_iter().chain(ids).map(str::to_owned).collect()
}
