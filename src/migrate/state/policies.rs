//! Reads the policies of any release, and adds the entries that replace former settings and markers.

use super::copies::load;
use crate::{MigrateError, Options};
use dunlin_host::data_dir::policies::{PolicyHistory, SavedPolicies};
use dunlin_host::data_dir::state_files::Contents;
use dunlin_host::data_dir::state_files::table::POLICIES;
use dunlin_model::base::{ClusterVersion, NodeId};
use dunlin_model::policy::{PeerRules, Policies, Revocation};
use dunlin_store::Disk;
use serde_json::json;

/// Up to this cluster version, a node without policies had no file. Later, a missing file is a lost one.
const LAST_WITH_OPTIONAL_FILE: ClusterVersion = ClusterVersion(2);

/// The entry that held the id of the one unfinished restore before cluster version 4.
const SHARED_RESTORE_MARKER: &str = "restore";

/// Reads the policies of a directory with the cluster version `version`.
pub(super) fn read(disk: &impl Disk, version: ClusterVersion) -> Result<Option<SavedPolicies>, MigrateError> {
    let saved = load(disk, &POLICIES, |text| SavedPolicies::from_json(text.as_str()).ok())?;
    if saved.is_none() && version <= LAST_WITH_OPTIONAL_FILE {
        return Ok(Some(SavedPolicies { policies: Policies::default(), history: PolicyHistory::NeverSynchronized }));
    }
    Ok(saved)
}

/// Revokes the banned nodes, and gives an unfinished restore a marker of its own.
pub(super) fn convert(policies: &mut Policies, me: NodeId, options: &Options) -> Result<(), MigrateError> {
    let rules = PeerRules::of(policies);
    let mut changes = Vec::from_iter(options.banned.iter().flat_map(|node| rules.revoke(*node, Revocation::Removed)));
    if let Some(id) = policies.get(SHARED_RESTORE_MARKER) {
        let marker = json!({"prefix": "", "forced": false, "token_hash": "", "creator": null});
        changes.push((format!("restore/{id}"), Some(marker.to_string())));
        changes.push((SHARED_RESTORE_MARKER.into(), None));
    }
    for (name, value) in changes {
        policies.write(options.now, me, &name, value)?;
    }
    Ok(())
}
