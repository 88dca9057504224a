//! Reads the layouts of any release, and gives them the new cluster version.

use super::copies::{Text, load};
use crate::{MigrateError, TARGET_VERSION};
use dunlin_core::control::{LayoutProgress, LayoutState};
use dunlin_core::replication::LayoutTracker;
use dunlin_host::data_dir::state_files::table::{LAYOUT, LAYOUT_PROGRESS, LAYOUTS};
use dunlin_model::base::NodeId;
use dunlin_model::ring::Layout;
use dunlin_store::Disk;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The JSON from before cluster version 1, and its replacement. No string can contain it, because of the quotes.
const RENAMED: [(&str, &str); 6] = [
    (r#""seal":"#, r#""actor_gc":"#),
    (r#""pauses":"#, r#""transfer_stamp":"#),
    (r#""forgotten":"#, r#""lost":"#),
    (r#""loss":"setback""#, r#""loss":"restored""#),
    (r#""bearings":"known""#, r#""freshness":"current""#),
    (r#""bearings":"lost""#, r#""freshness":"unknown""#),
];

/// The tracker of a node without an entry.
const FIRST_TRACKER: LayoutTracker = LayoutTracker { acknowledged: 1, synced: 1, sync_acknowledged: 1, closed: 1 };

/// The id that ties `layout-progress.json` to `layouts.json`.
#[derive(PartialEq, Deserialize)]
struct SnapshotId {
    snapshot_id: Option<u64>,
}

/// The members of a serialized [`LayoutState`].
#[derive(Serialize, Deserialize)]
struct Members {
    versions: Vec<Layout>,
    ending: Vec<Layout>,
    reading: u64,
    trackers: BTreeMap<NodeId, LayoutTracker>,
    acceptor: Acceptor,
    transfer_stamp: u64,
    lost: Option<Value>,
}

#[derive(Serialize, Deserialize)]
struct Acceptor {
    promised: Option<Value>,
    accepted: Option<(Value, Layout)>,
}

/// Returns the layout that the node first started with, and its current layouts.
pub(super) fn read(disk: &impl Disk) -> Result<(Layout, LayoutState), MigrateError> {
    let damaged = |name: &str| MigrateError::Damaged(name.into());
    let initial: Layout = load(disk, &LAYOUT, parse)?.ok_or_else(|| damaged(LAYOUT.name))?;
    let snapshot = load(disk, &LAYOUTS, |text| parse::<SnapshotId>(text).zip(parse::<LayoutState>(text)))?;
    let progress = load(disk, &LAYOUT_PROGRESS, |text| parse::<SnapshotId>(text).zip(parse::<LayoutProgress>(text)))?;
    let state = match (snapshot, progress) {
        (None, None) => LayoutState::new(Arc::new(initial.clone())),
        (None, Some(_)) => return Err(damaged(LAYOUTS.name)),
        (Some((id, snapshot)), Some((base, progress))) if id == base => {
            snapshot.with_progress(&progress).map_err(|_| damaged(LAYOUT_PROGRESS.name))?
        }
        (Some((_, snapshot)), _) => snapshot,
    };
    Ok((initial, state))
}

fn parse<T: DeserializeOwned>(text: Text<'_>) -> Option<T> {
    let renamed = RENAMED.iter().fold(text.as_str().to_owned(), |text, (old, new)| text.replace(old, new));
    serde_json::from_str(&renamed).ok()
}

/// Gives every layout the new cluster version, and adds one to every layout version (migration rule).
pub(super) fn raise(state: &LayoutState) -> serde_json::Result<LayoutState> {
    let mut members: Members = serde_json::from_str(&serde_json::to_string(state)?)?;
    let accepted = members.acceptor.accepted.iter_mut().map(|(_, layout)| layout);
    for layout in members.versions.iter_mut().chain(&mut members.ending).chain(accepted) {
        layout.version = layout.version.saturating_add(1);
        layout.cluster_version = layout.cluster_version.max(TARGET_VERSION);
    }
    for node in members.versions.iter().flat_map(|layout| &layout.nodes) {
        members.trackers.entry(node.id).or_insert(FIRST_TRACKER);
    }
    for LayoutTracker { acknowledged, synced, sync_acknowledged, closed } in members.trackers.values_mut() {
        for version in [acknowledged, synced, sync_acknowledged, closed] {
            *version = version.saturating_add(1);
        }
    }
    members.reading = members.reading.saturating_add(1);
    serde_json::from_str(&serde_json::to_string(&members)?)
}
