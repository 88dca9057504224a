//! Keeps the staged layout changes of a node across restarts.

use arc_swap::ArcSwapOption;
use dunlin_host::data_dir::DataDir;
use dunlin_host::data_dir::state_files::{StateFile, table};
use dunlin_host::process::error::ServeError;
use dunlin_model::base::NodeId;
use dunlin_model::ring::{Change, Departure, Layout, StagedChanges};
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Mutex, PoisonError};

const FILE: StateFile<Saved> = StateFile::new(&table::STAGED_CHANGES);

/// The staged changes and the file that stores them. Reading them never waits for the disk.
#[derive(Debug)]
pub(super) struct StagedFile {
    directory: DataDir,
    saved: ArcSwapOption<Saved>,
    /// Serializes updates.
    updating: Mutex<()>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Saved {
    /// The id, zone and capacity of each node in the layout that the changes were staged on.
    nodes: Vec<(NodeId, String, u32)>,
    /// The replication factor of that layout.
    replicas: usize,
    staged: StagedChanges,
    /// The nodes that the changes declare dead, and that were down during staging.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    down: Vec<NodeId>,
}

impl StagedFile {
    /// Loads the file. An unreadable file is logged and ignored, because the changes can be staged again.
    pub(super) fn load(directory: &DataDir) -> StagedFile {
        let saved = directory.load(&FILE).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot load the staged layout changes; stage them again");
            None
        });
        StagedFile { directory: directory.clone(), saved: ArcSwapOption::from_pointee(saved), updating: Mutex::new(()) }
    }

    /// Returns the staged changes. They are rebased on `layout` if it has the nodes and replication factor that they were
    /// staged on, because actor GC and strong namespaces create layout versions that move no data.
    pub(super) fn get(&self, layout: &Layout) -> Option<StagedChanges> {
        let saved = self.saved.load_full()?;
        let is_equivalent = saved.nodes == nodes_of(layout) && saved.replicas == layout.replicas;
        let base = if is_equivalent { layout.version } else { saved.staged.base };
        Some(StagedChanges { base, ..saved.staged.clone() })
    }

    /// Returns the nodes that the changes declare dead, and that were down during staging.
    pub(super) fn down_nodes(&self) -> Vec<NodeId> {
        self.saved.load_full().map(|saved| saved.down.clone()).unwrap_or_default()
    }

    /// Durably replaces the staged changes with the result of `change`, which must be based on `layout`. Blocks. After an
    /// error the previous changes remain.
    pub(super) fn update<E: From<ServeError>>(
        &self,
        layout: &Layout,
        is_up: impl Fn(NodeId) -> bool,
        change: impl FnOnce(Option<StagedChanges>) -> Result<Option<StagedChanges>, E>,
    ) -> Result<(), E> {
        let _updating = self.updating.lock().unwrap_or_else(PoisonError::into_inner);
        let down_before = self.down_nodes();
        let was_down = |node: &NodeId| down_before.contains(node) || !is_up(*node);
        let saved = change(self.get(layout))?.map(|staged| Saved {
            nodes: nodes_of(layout),
            replicas: layout.replicas,
            down: staged.changes.iter().filter_map(dead_node).filter(was_down).collect(),
            staged,
        });
        match &saved {
            Some(saved) => self.directory.save(&FILE, saved)?,
            None => self.directory.remove(&FILE)?,
        }
        self.saved.store(saved.map(Arc::new));
        Ok(())
    }
}

/// Returns the node that `change` declares dead.
pub(super) fn dead_node(change: &Change) -> Option<NodeId> {
    match change {
        Change::Leave { node, declared: Departure::Dead }
        | Change::Replace { old: node, declared: Departure::Dead, .. } => Some(*node),
        _ => None,
    }
}

/// Leaves out the addresses, which change without an operator.
fn nodes_of(layout: &Layout) -> Vec<(NodeId, String, u32)> {
    layout.nodes.iter().map(|node| (node.id, node.zone.clone(), node.capacity)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_core::control::LayoutState;
    use dunlin_host::data_dir::identity::save_identity;
    use dunlin_model::ring::ChangeError;

    #[test]
    fn staged_changes_outlast_actor_gc_but_not_another_change() {
        let state: LayoutState = serde_json::from_str(include_str!("../../../tests/golden/layouts-1.json")).unwrap();
        let (layout, directory) = (state.newest(), tempfile::tempdir().unwrap());
        save_identity(directory.path(), NodeId(1), layout).unwrap();
        let files = DataDir::open(directory.path()).unwrap();
        let weight = Change::Weight { node: layout.nodes[0].id, capacity: 77 };
        let staged = StagedChanges { base: layout.version, changes: vec![weight] };
        StagedFile::load(&files).update(layout, |_| true, |_| Ok::<_, ServeError>(Some(staged))).unwrap();
        let file = StagedFile::load(&files);
        let collected = layout.next_for_actor_gc(layout.nodes.iter().map(|node| node.id.0).collect()).unwrap();
        let changed = file.get(&collected).unwrap().plan(&collected).unwrap();
        assert!(matches!(file.get(&changed).unwrap().plan(&changed), Err(ChangeError::Outdated { .. })));
        file.update(layout, |_| true, |_| Ok::<_, ServeError>(None)).unwrap();
        assert_eq!(StagedFile::load(&files).get(layout), None);
    }

    #[test]
    fn node_that_was_down_is_remembered_until_the_changes_are_discarded() {
        let state: LayoutState = serde_json::from_str(include_str!("../../../tests/golden/layouts-1.json")).unwrap();
        let (layout, directory) = (state.newest(), tempfile::tempdir().unwrap());
        save_identity(directory.path(), NodeId(1), layout).unwrap();
        let files = DataDir::open(directory.path()).unwrap();
        let node = layout.nodes[0].id;
        let staged =
            StagedChanges { base: layout.version, changes: vec![Change::Leave { node, declared: Departure::Dead }] };
        let save = |is_up: bool, next: Option<StagedChanges>| {
            let file = StagedFile::load(&files);
            file.update(layout, |_| is_up, |_| Ok::<_, ServeError>(next)).unwrap();
            file.down_nodes()
        };
        assert_eq!(save(false, Some(staged.clone())), [node]);
        assert_eq!(save(true, Some(staged.clone())), [node]);
        assert!(save(true, None).is_empty());
        assert!(save(true, Some(staged)).is_empty());
    }
}
