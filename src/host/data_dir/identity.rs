//! Loads a node's identity from its data directory, and initializes the directory on the first start.

use super::directory::DataDir;
use super::disk::RealDisk;
use super::layout_file::decode_layout_file;
use super::layouts::load_layouts;
use super::policies::{PolicyHistory, SavedPolicies, create_missing_policies, forget_changes_without_snapshot};
use super::removal::load_removal;
use super::state_files::{Owner, StateFile, replace_files, table};
use crate::process::error::ServeError;
use crate::settings::Settings;
use dunlin_core::control::{LayoutState, Removal};
use dunlin_model::base::{ClusterId, NodeId, VersionRange, WallTime};
use dunlin_model::policy::Policies;
use dunlin_model::ring::Layout;
use dunlin_store::{Disk, FileName, is_segment_file};
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Copied from `cluster.layout_file` on the first start.
const LAYOUT: StateFile<Layout> = StateFile::new(&table::LAYOUT);
const ENDPOINT_SECRET: StateFile<EndpointSecret> = StateFile::new(&table::ENDPOINT_SECRET);
const INCARNATION: StateFile<Incarnation> = StateFile::new(&table::INCARNATION);

/// Marks a data directory as part of a new cluster. The store removes the file when it is created.
pub(super) const GENESIS_FILE: &str = "genesis";

#[derive(Serialize, Deserialize)]
struct EndpointSecret {
    /// 64 bytes for the reset key and 8 for connection ids.
    secret: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
struct Incarnation {
    incarnation: u64,
}

/// The persistent state of a node outside its store.
pub struct NodeIdentity {
    /// The state files, for all later writes.
    pub directory: DataDir,
    /// The node's id.
    pub node: NodeId,
    /// The newest known layout.
    pub layout: Layout,
    pub(crate) layouts: LayoutState,
    pub(crate) prior_membership: PriorMembership,
    /// The saved users, tokens and namespaces.
    pub policies: Policies,
    /// Whether `policies` has been synchronized with the cluster.
    pub policy_history: PolicyHistory,
    /// Whether the node has never had the policies, and the cluster is not known to be new.
    pub may_have_lost_policies: bool,
    /// The time since the cluster was created, if the directory has not been used since then.
    pub age_of_new_cluster: Option<Duration>,
    /// Whether the keys below are those of the last process, so that this one can reset its connections.
    pub has_earlier_keys: bool,
    /// The key for QUIC stateless resets.
    pub reset_key: [u8; 64],
    /// The key for QUIC connection ids.
    pub connection_key: u64,
    /// Higher than at any previous start.
    pub incarnation: u64,
    /// The removal of this node that an earlier process has learned of.
    pub removal: Option<Removal>,
}

/// Whether a node with an empty data directory may have been a member of its cluster before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PriorMembership {
    /// The cluster is new, or the node got a fresh id when it joined.
    None,
    /// The node uses an id from the initial layout of an existing cluster.
    Possible,
}

impl NodeIdentity {
    /// Reads and repairs the data directory, creating any missing files on the first start. The caller must have locked it.
    pub fn load(settings: &Settings, wall: WallTime) -> Result<NodeIdentity, ServeError> {
        let directory = &DataDir::open(&settings.node.data_dir)?;
        directory.check_startable()?;
        let (layouts, first) = layouts(settings, directory)?;
        let layout = Layout::clone(layouts.newest());
        check(settings, &layout)?;
        let node = node_of(settings, &layout, directory)?;
        let genesis = fs::metadata(directory.path().join(GENESIS_FILE)).ok();
        let is_new_cluster = genesis.is_some();
        let may_have_lost_data = first.is_some() && !is_new_cluster;
        let past = if may_have_lost_data { PriorMembership::Possible } else { PriorMembership::None };
        let is_alone = layout.nodes.iter().all(|member| member.id == node);
        let has_had_only_store = is_alone && !is_new_cluster && directory.files().has_had(&table::MANIFEST);
        if has_store(directory)? {
            if may_have_lost_data {
                return Err(lost_state_files(directory.path()));
            }
        } else if has_had_only_store || (may_have_lost_data && layout.nodes.len() == 1) {
            return Err(lost_only_replica(settings, directory.path()));
        }
        bind_to_node(directory, node, &layout)?;
        if let Err(error) = directory.files().repair() {
            match directory.error(&error) {
                // After an I/O error, a later sync can succeed although the files are not durable (fsync rule).
                error @ ServeError::Failed(_) => return Err(error),
                // The node can run with one valid copy, so a lack of space for the other must not stop it.
                error => tracing::error!(%error, "cannot repair the state files"),
            }
        }
        if let Some(first) = first {
            directory.save(&LAYOUT, &first)?;
        }
        forget_changes_without_snapshot(directory)?;
        if is_alone {
            create_missing_policies(directory, node, wall)?;
        }
        let SavedPolicies { policies, history: policy_history } = SavedPolicies::load(directory)?;
        if is_alone && policy_history == PolicyHistory::Incomplete {
            return Err(lost_only_policy_changes(directory.path()));
        }
        let has_earlier_keys = directory.load(&ENDPOINT_SECRET)?.is_some();
        let (reset_key, connection_key) = endpoint_secret(directory)?;
        let incarnation = next_incarnation(directory, wall)?;
        Ok(NodeIdentity {
            directory: directory.clone(),
            node,
            layout,
            layouts,
            prior_membership: past,
            policies,
            policy_history,
            may_have_lost_policies: policy_history == PolicyHistory::NeverSynchronized && !is_new_cluster,
            age_of_new_cluster: genesis.and_then(|file| file.modified().ok()?.elapsed().ok()),
            has_earlier_keys,
            reset_key,
            connection_key,
            incarnation,
            removal: load_removal(directory)?,
        })
    }
}

/// Checks that this binary supports the cluster version of the node's layouts, without changing a file.
pub fn check_cluster_version(settings: &Settings) -> Result<(), ServeError> {
    let directory = &settings.node.data_dir;
    let supported = VersionRange::SUPPORTED;
    // A node that creates or joins a cluster has no layout yet. `NodeIdentity::load` reports the other errors.
    let found = if directory.exists() {
        DataDir::open(directory).and_then(|files| layouts(settings, &files))
    } else {
        configured_layouts(settings)
    };
    let Ok((layouts, first)) = found else { return Ok(()) };
    let version = layouts.newest().cluster_version;
    let may_be_outdated = layouts.is_recovering() || (first.is_some() && !directory.join(GENESIS_FILE).exists());
    if first.is_some() && !may_be_outdated && version < supported.oldest {
        return Err(ServeError::Refused(format!(
            "{}: an older release has created this node, which has never started. If other nodes of its cluster have \
             run, delete the file {GENESIS_FILE}. Otherwise run `dunlin cluster init` again",
            directory.display()
        )));
    }
    let checked = if may_be_outdated { supported.check_at_least(version) } else { supported.check(version) };
    checked.map_err(|error| ServeError::Refused(format!("{}: {error}", directory.display())))
}

/// Returns the node and cluster that own the directory, or `None` if it is not initialized.
pub fn load_node_id(directory: &Path) -> Result<Option<(NodeId, ClusterId)>, ServeError> {
    Ok(DataDir::open(directory)?.owner()?.map(|owner| (owner.node, owner.cluster)))
}

/// Initializes the directory for a node that has just created or joined the cluster with this `layout`.
pub fn save_identity(directory: &Path, node: NodeId, layout: &Layout) -> Result<(), ServeError> {
    let directory = DataDir::open(directory)?;
    directory.initialize(Owner { node, cluster: layout.cluster })?;
    directory.save(&LAYOUT, layout)
}

/// Marks the directory as that of a new cluster's only node, which has no data to copy.
pub fn mark_as_new_cluster(directory: &Path, cluster: ClusterId) -> Result<(), ServeError> {
    write_durably(directory, GENESIS_FILE, format!("{cluster}\n").as_bytes())
}

/// Returns whether the directory's node was in the layout from its first start, and therefore did not join.
pub fn is_founder(directory: &Path) -> Result<bool, ServeError> {
    let directory = DataDir::open(directory)?;
    let saved = directory.owner()?.zip(directory.load(&LAYOUT)?);
    Ok(saved.is_some_and(|(owner, layout)| layout.node(owner.node).is_some()))
}

/// Creates the data directory if it does not exist.
pub fn create_data_dir(directory: &Path) -> Result<(), ServeError> {
    create_durably(directory).map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists | ErrorKind::NotADirectory => {
            ServeError::Refused(format!("node.data_dir {}: not a directory", directory.display()))
        }
        _ => ServeError::from_io(directory, &error),
    })
}

/// Creates `directory` and its ancestors. The name of each new one is durable only after a sync of its parent.
fn create_durably(directory: &Path) -> std::io::Result<()> {
    let absolute = std::path::absolute(directory)?;
    let missing = absolute.ancestors().take_while(|ancestor| !ancestor.exists()).count();
    fs::create_dir_all(directory)?;
    for parent in absolute.ancestors().skip(1).take(missing) {
        fs::File::open(parent)?.sync_all()?;
    }
    Ok(())
}

/// Loads the saved layouts or, on the first start, the configured layout. The latter is also returned by itself, to be saved
/// after validation.
fn layouts(settings: &Settings, directory: &DataDir) -> Result<(LayoutState, Option<Layout>), ServeError> {
    let Some(initial) = directory.load(&LAYOUT)? else { return configured_layouts(settings) };
    Ok((load_layouts(directory)?.unwrap_or_else(|| LayoutState::new(Arc::new(initial))), None))
}

fn configured_layouts(settings: &Settings) -> Result<(LayoutState, Option<Layout>), ServeError> {
    let path = &settings.cluster.layout_file;
    let text = crate::text::read_text(path).map_err(|error| no_first_layout(&settings.node.data_dir, path, &error))?;
    let layout = decode_layout_file(&text)
        .map_err(|error| ServeError::Refused(format!("{}: invalid layout: {error}", path.display())))?;
    Ok((LayoutState::new(Arc::new(layout.clone())), Some(layout)))
}

/// Explains a missing initial layout. A node that is configured for a cluster never creates another one.
fn no_first_layout(directory: &Path, path: &Path, error: &std::io::Error) -> ServeError {
    if error.kind() != ErrorKind::NotFound {
        return ServeError::from_io(path, error);
    }
    let directory = directory.display();
    let path = path.display();
    ServeError::Refused(format!(
        "{directory} is empty and there is no initial layout at {path} (cluster.layout_file). To create a \
         cluster, run `dunlin cluster init`. To join one, run `dunlin cluster invite` there, then `dunlin serve \
         --join TICKET` here. If this node was already in a cluster, restore its files"
    ))
}

pub(super) fn has_store(directory: &DataDir) -> Result<bool, ServeError> {
    let names = directory.files().disk().list().map_err(|error| directory.error(&error.into()))?;
    let is_log = |name: &FileName| is_segment_file(name) && !name.0.ends_with(".new");
    Ok(names.iter().any(|name| name.0 == table::MANIFEST.name || is_log(name)))
}

fn lost_state_files(directory: &Path) -> ServeError {
    let directory = directory.display();
    ServeError::Refused(format!("{directory} has a store, but its state files are missing. {}", table::LAYOUT.advice))
}

fn lost_only_policy_changes(directory: &Path) -> ServeError {
    ServeError::Refused(format!(
        "{}: both copies of {} are lost, and this node has no peer that knows which credentials they revoked. Restore \
         them, or delete both copies of {} to start without users, tokens and namespace settings",
        directory.display(),
        table::POLICY_CHANGES.name,
        table::POLICIES.name
    ))
}

/// Explains why the only node of a layout cannot start without its data. It would report existing keys as
/// absent, and accept writes that any nodes added since would never receive.
fn lost_only_replica(settings: &Settings, directory: &Path) -> ServeError {
    let directory = directory.display();
    let name = &settings.node.name;
    ServeError::Refused(format!(
        "{directory} has no data, but {name:?} belongs to an existing cluster whose layout has no other \
         node to copy data from. Restore the directory or a backup of it. If the cluster now has other nodes, \
         join under a new name with a ticket from `dunlin cluster invite`, then run `dunlin cluster replace`. \
         To start empty, create a new cluster. If node.data_dir is not the directory that `dunlin cluster init` \
         created, copy the file `genesis` from there"
    ))
}

/// Records or verifies the directory's owner. Another node that used the directory would treat partitions as complete
/// although it has none of their data.
fn bind_to_node(directory: &DataDir, node: NodeId, layout: &Layout) -> Result<(), ServeError> {
    let expected = Owner { node, cluster: layout.cluster };
    match directory.owner()? {
        Some(owner) if owner == expected => Ok(()),
        Some(owner) => Err(ServeError::Refused(format!(
            "{}: this data directory belongs to node {}, but node.name selects node {node}. To replace a node, \
             join under a new name and run `dunlin cluster replace`",
            directory.path().display(),
            String::from(owner)
        ))),
        None => directory.initialize(expected),
    }
}

fn check(settings: &Settings, layout: &Layout) -> Result<(), ServeError> {
    let disagree = |what: &str, configured: String, layout: String| {
        Err(ServeError::Refused(format!("cluster.{what} is {configured} in the settings but {layout} in the layout")))
    };
    let cluster = &settings.cluster;
    if cluster.id != layout.cluster {
        return disagree("id", cluster.id.to_string(), layout.cluster.to_string());
    }
    if cluster.partitions != layout.partitioning.count() {
        return disagree("partitions", cluster.partitions.to_string(), layout.partitioning.count().to_string());
    }
    // Later layouts may change the replica count through `dunlin cluster`, regardless of the settings.
    if layout.version == 1 && cluster.replicas as usize != layout.replicas {
        return disagree("replicas", cluster.replicas.to_string(), layout.replicas.to_string());
    }
    Ok(())
}

/// Returns the id of the layout's node named `node.name`. Falls back to the directory's owner if that node is not in
/// the layout, because it has only just joined or has left.
fn node_of(settings: &Settings, layout: &Layout, directory: &DataDir) -> Result<NodeId, ServeError> {
    let name = &settings.node.name;
    let node = match (layout.node_named(name), directory.owner()?) {
        (Some(node), _) => node.id,
        (None, Some(Owner { node, .. })) if layout.node(node).is_none() => node,
        (None, Some(Owner { node, .. })) => {
            let called = layout.node(node).map_or("", |node| &node.name);
            return Err(ServeError::Refused(format!(
                "{}: this data directory belongs to node {called:?} ({node}), but node.name is {name:?}",
                directory.path().display()
            )));
        }
        (None, None) if settings.tls.self_issued => id_from_name(layout.cluster, name),
        (None, None) => {
            let names: Vec<&str> = layout.nodes.iter().map(|node| node.name.as_str()).collect();
            return Err(ServeError::Refused(format!(
                "node.name {name:?} is not in the layout, which contains {}. To add a node, join with a ticket \
                 from `dunlin cluster invite`",
                names.join(", ")
            )));
        }
    };
    Ok(node)
}

/// Derives a node's id from its name, so that the node has the same id after it loses its data directory.
fn id_from_name(cluster: ClusterId, name: &str) -> NodeId {
    NodeId(xxhash_rust::xxh3::xxh3_64(format!("{cluster} {name}").as_bytes()))
}

fn endpoint_secret(directory: &DataDir) -> Result<([u8; 64], u64), ServeError> {
    if let Some(EndpointSecret { secret }) = directory.load(&ENDPOINT_SECRET)?
        && let Some((reset, rest)) = secret.split_first_chunk()
        && let Some(connection) = rest.first_chunk()
    {
        return Ok((*reset, u64::from_le_bytes(*connection)));
    }
    let reset: [u8; 64] = rand::random();
    let connection: u64 = rand::random();
    directory
        .save(&ENDPOINT_SECRET, &EndpointSecret { secret: [reset.as_slice(), &connection.to_le_bytes()].concat() })?;
    Ok((reset, connection))
}

/// Saves and returns an incarnation number above that of the previous start. Using the wall clock also puts it above
/// the numbers used in refutations since then. If the clock went backwards, the failure detector refutes again.
fn next_incarnation(directory: &DataDir, wall: WallTime) -> Result<u64, ServeError> {
    let before = directory.load(&INCARNATION)?.map_or(0, |saved| saved.incarnation);
    let incarnation = wall.0.max(before.saturating_add(1));
    directory.save(&INCARNATION, &Incarnation { incarnation })?;
    Ok(incarnation)
}

/// Replaces a plain file atomically and durably. A crash leaves either the old or the new contents.
pub fn write_durably(directory: &Path, name: &str, bytes: &[u8]) -> Result<(), ServeError> {
    let replaced = RealDisk::open(directory).and_then(|disk| replace_files(&disk, &[(name, bytes)]));
    replaced.map_err(|error| ServeError::from_state(directory, &error.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incarnation_increases_even_if_the_clock_goes_backwards() {
        let (_home, directory) = DataDir::temporary();
        let start = |wall| next_incarnation(&directory, WallTime(wall)).unwrap();
        assert_eq!([1_000, 1_000, 7, 5_000].map(start), [1_000, 1_001, 1_002, 5_000]);
    }

    #[test]
    fn failed_replacement_leaves_no_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("a")).unwrap();
        assert!(write_durably(directory.path(), "a", b"contents").is_err());
        assert!(!directory.path().join("a.new").exists());
    }
}
