//! Converts the state files.

mod copies;
mod layouts;
mod policies;
mod small_files;

use crate::context::{MigrateError, Options, TARGET_VERSION, files};
use crate::store::Rewritten;
use dunlin_core::control::{LayoutState, RunHistory};
use dunlin_host::data_dir::policies::SavedPolicies;
use dunlin_host::data_dir::state_files::table::{self, FileSpec};
use dunlin_host::data_dir::state_files::{Owner, StateDirectory, StateError, StateFile};
use dunlin_model::base::{ClusterVersion, NodeId};
use dunlin_model::policy::PeerRules;
use dunlin_model::ring::Layout;
use dunlin_store::{Disk, FileName};
use serde_json::{Map, Value, json};
use std::sync::Arc;

/// The contents of the state files.
pub(crate) struct OldState {
    owner: Owner,
    initial_layout: Layout,
    layouts: LayoutState,
    policies: Option<SavedPolicies>,
    runs: Option<Map<String, Value>>,
    staged_changes: Option<Map<String, Value>>,
    others: Vec<(&'static FileSpec, Value)>,
}

/// Returns whether the state files or their layouts are from before [`TARGET_VERSION`].
pub(crate) fn is_old(disk: &impl Disk) -> bool {
    let node = files::read(disk, table::NODE.name).ok().flatten().and_then(|bytes| String::from_utf8(bytes).ok());
    if node.is_some_and(|text| Owner::try_from(text.trim().to_owned()).is_ok()) {
        return true;
    }
    // A node that has lost its disk starts from the cluster's first layout, and gets the current ones from its peers.
    let is_outdated = |state: &LayoutState| state.newest().cluster_version < TARGET_VERSION && !state.is_recovering();
    layouts::read(disk).is_ok_and(|(_, state)| is_outdated(&state))
}

/// Returns whether the policies of a migrated directory do not revoke all `banned` nodes.
pub(crate) fn lacks_revocations(disk: &impl Disk, banned: &[NodeId]) -> bool {
    let Ok(Some(saved)) = policies::read(disk, TARGET_VERSION) else { return false };
    banned.iter().any(|node| saved.policies.get(&PeerRules::revocation_name(*node)).is_none())
}

/// Returns whether `name` is a copy of a state file, or a temporary one.
pub(crate) fn is_state_file(name: &FileName) -> bool {
    table::find(&name.0).is_some_and(FileSpec::is_state_file)
}

impl OldState {
    pub(crate) fn read(disk: &impl Disk) -> Result<OldState, MigrateError> {
        let (initial_layout, layouts) = layouts::read(disk)?;
        Ok(OldState {
            owner: small_files::owner(disk)?,
            policies: policies::read(disk, layouts.newest().cluster_version)?,
            initial_layout,
            layouts,
            runs: small_files::runs(disk)?,
            staged_changes: small_files::staged_changes(disk)?,
            others: small_files::others(disk)?,
        })
    }

    pub(crate) fn cluster_version(&self) -> ClusterVersion {
        self.layouts.newest().cluster_version
    }

    /// Adapts the history of runs to a store with new sequence numbers. The positions that peers have recorded refer to the
    /// old ones, and would look like a rollback.
    pub(crate) fn adapt_to(&mut self, store: &Rewritten) {
        // A node without the file takes itself for restored, but releases before cluster version 1 had none.
        if store.is_pre_release && !store.is_backup {
            self.runs = serde_json::from_value(json!(RunHistory::default())).ok();
        }
        let Some(runs) = &mut self.runs else { return };
        let last_run = runs.get("current").and_then(|run| run.get("number")?.as_u64()).unwrap_or_default();
        runs.insert("checked_from".into(), last_run.saturating_add(1).into());
        runs.insert("ended".into(), json!([]));
        if store.may_have_lost_unsynced_records {
            runs.insert("suspect".into(), true.into());
        }
    }

    /// Writes the files in the formats of [`TARGET_VERSION`] to the directory `target`, which has none yet.
    pub(crate) fn write<D: Disk>(mut self, target: &Arc<D>, options: &Options) -> Result<(), MigrateError> {
        if self.cluster_version() < TARGET_VERSION {
            self.raise_layouts()?;
        }
        let directory = StateDirectory::open(Arc::clone(target))?;
        directory.initialize(self.owner)?;
        StateFile::new(&table::LAYOUT).save(&directory, &self.initial_layout)?;
        StateFile::new(&table::LAYOUTS).save(&directory, &self.layouts)?;
        if let Some(mut saved) = self.policies {
            policies::convert(&mut saved.policies, self.owner.node, options)?;
            StateFile::new(&table::POLICIES).save(&directory, &saved)?;
        }
        let runs = self.runs.map(|history| (&table::RUNS, json!({ "history": history })));
        let staged = self.staged_changes.map(|members| (&table::STAGED_CHANGES, members.into()));
        for (spec, value) in self.others.into_iter().chain(runs).chain(staged) {
            StateFile::new(spec).save(&directory, &value)?;
        }
        Ok(())
    }

    fn raise_layouts(&mut self) -> Result<(), StateError> {
        self.layouts =
            layouts::raise(&self.layouts).map_err(|error| StateError::Invalid(table::LAYOUTS.name, error))?;
        if let Some(base) = self.staged_changes.as_mut().and_then(|members| members.get_mut("staged")?.get_mut("base"))
        {
            *base = base.as_u64().map(|version| version.saturating_add(1)).into();
        }
        Ok(())
    }
}
