//! The names of the policies that mark unfinished cluster restores.

use dunlin_model::policy::Policies;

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
    restore_markers(policies).map(|(id, _)| id.to_owned()).collect()
}
