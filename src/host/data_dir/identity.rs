//! Loads a node's identity from its data directory, and initializes the directory on the first start.

use super::checksum::repair;
use super::join_files::is_join_file;
use super::layouts::{LAYOUTS_FILE, PROGRESS_FILE, load_layouts};
use super::policies::{POLICIES_FILE, PolicyHistory, SavedPolicies, create_missing_policies, load_policies};
use super::removal::{REMOVED_FILE, load_removal};
use super::runs::RUNS_FILE;
use super::{ADDRESSES_FILE, ADMIN_TOKEN_FILE, IN_MEMORY_FILE, SCRUB_POSITION_FILE, STAGED_CHANGES_FILE};
use crate::process::error::ServeError;
use crate::settings::Settings;
use dunlin_core::control::{LayoutState, Removal};
use dunlin_model::base::{ClusterId, NodeId, VersionRange, WallTime};
use dunlin_model::policy::Policies;
use dunlin_model::ring::Layout;
use dunlin_store::{FileName, is_store_file};
use rand::Rng;
use std::fs;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

/// The node's initial layout. It is copied from `cluster.layout_file` on the first start, after which that setting is
/// ignored.
pub const LAYOUT_FILE: &str = "layout.json";

/// Marks a data directory as part of a new cluster. The store removes the file when it is created.
pub(super) const GENESIS_FILE: &str = "genesis";

/// The ids of the node and cluster that own the directory.
pub const NODE_FILE: &str = "node";

/// Keys of the QUIC endpoints. They are persistent so that a restarted node can reset its old connections.
const ENDPOINT_SECRET_FILE: &str = "endpoint-secret";

/// The SWIM incarnation number of the last start.
pub(super) const INCARNATION_FILE: &str = "incarnation";

/// The files that have a second copy, and those copies.
const FILES_WITH_COPIES: [&str; 3] = [LAYOUTS_FILE, PROGRESS_FILE, POLICIES_FILE];
const LAYOUTS_COPY: &str = "layouts.json.copy";
const PROGRESS_COPY: &str = "layout-progress.json.copy";
const POLICIES_COPY: &str = "policies.json.copy";

/// The files that a backup includes. The endpoint secret, incarnation and addresses are regenerated after a restore.
pub const BACKED_UP_FILES: [&str; 9] = [
    NODE_FILE,
    LAYOUT_FILE,
    PROGRESS_FILE,
    PROGRESS_COPY,
    LAYOUTS_FILE,
    LAYOUTS_COPY,
    POLICIES_FILE,
    POLICIES_COPY,
    REMOVED_FILE,
];

/// Size of the endpoint secret: 64 bytes for the reset key and 8 for connection ids.
const ENDPOINT_SECRET_BYTES: usize = 72;

/// Returns whether the runtime creates a file with this name, including temporary `.new` files.
pub fn is_own_file(name: &FileName) -> bool {
    let name = name.0.strip_suffix(".new").unwrap_or(&name.0);
    let not_backed_up = [
        ENDPOINT_SECRET_FILE,
        ADMIN_TOKEN_FILE,
        INCARNATION_FILE,
        RUNS_FILE,
        ADDRESSES_FILE,
        IN_MEMORY_FILE,
        SCRUB_POSITION_FILE,
        STAGED_CHANGES_FILE,
    ];
    BACKED_UP_FILES.contains(&name) || not_backed_up.contains(&name) || is_join_file(name)
}

/// The persistent state of a node outside its store.
pub struct NodeIdentity {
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
    /// Reads the data directory, creating any missing files on the first start.
    pub fn load(settings: &Settings, wall: WallTime) -> Result<NodeIdentity, ServeError> {
        let directory = &settings.node.data_dir;
        create_data_dir(directory)?;
        let (initial, first) = layout(settings, directory)?;
        let layouts = load_layouts(directory)?.unwrap_or_else(|| LayoutState::new(Arc::new(initial)));
        let layout = Layout::clone(layouts.newest());
        check(settings, &layout)?;
        let node = node_of(settings, &layout, directory)?;
        let may_have_lost_data = first.is_some() && !directory.join(GENESIS_FILE).exists();
        let past = if may_have_lost_data { PriorMembership::Possible } else { PriorMembership::None };
        if may_have_lost_data && layout.nodes.len() == 1 && !has_store(directory)? {
            return Err(lost_only_replica(settings, directory));
        }
        bind_to_node(directory, node, &layout)?;
        if let Some(text) = first {
            write_durably(directory, LAYOUT_FILE, text.as_bytes())?;
        }
        if layout.nodes.iter().all(|member| member.id == node) {
            create_missing_policies(directory, node, wall)?;
        }
        let SavedPolicies { policies, history: policy_history } = load_policies(directory)?;
        let (reset_key, connection_key) = endpoint_secret(directory)?;
        let incarnation = next_incarnation(directory, wall)?;
        Ok(NodeIdentity {
            node,
            layout,
            layouts,
            prior_membership: past,
            policies,
            policy_history,
            reset_key,
            connection_key,
            incarnation,
            removal: load_removal(directory)?,
        })
    }
}

/// Rewrites each missing or corrupt file that has a valid copy. The caller must have locked the directory.
pub(super) fn repair_files(directory: &Path) {
    for name in FILES_WITH_COPIES {
        // The node can run with one valid file, and must start with a full disk.
        if let Err(error) = repair(directory, name) {
            tracing::error!(file = %directory.join(name).display(), %error, "cannot repair the file or its copy");
        }
    }
}

/// Checks that this binary supports the cluster version of the node's layouts, without changing a file.
pub fn check_cluster_version(settings: &Settings) -> Result<(), ServeError> {
    let directory = &settings.node.data_dir;
    let supported = VersionRange::SUPPORTED;
    // A node that creates or joins a cluster has no layout yet. `NodeIdentity::load` reports the other errors.
    let Ok((initial, first)) = layout(settings, directory) else { return Ok(()) };
    let layouts = load_layouts(directory)?.unwrap_or_else(|| LayoutState::new(Arc::new(initial)));
    let version = layouts.newest().cluster_version;
    let may_be_outdated = layouts.is_recovering() || (first.is_some() && !directory.join(GENESIS_FILE).exists());
    let checked = if may_be_outdated { supported.check_at_least(version) } else { supported.check(version) };
    checked.map_err(|error| ServeError::Refused(format!("{}: {error}", directory.display())))
}

/// Returns the node and cluster that own the directory, or `None` if it is not initialized.
pub fn load_node_id(directory: &Path) -> Result<Option<(NodeId, ClusterId)>, ServeError> {
    let path = directory.join(NODE_FILE);
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(ServeError::from_io(&path, &error)),
    };
    let parsed =
        text.trim().split_once(' ').and_then(|(node, cluster)| Some((node.parse().ok()?, cluster.parse().ok()?)));
    let unread = || ServeError::Refused(format!("{}: expected a node id and a cluster id", path.display()));
    parsed.map(Some).ok_or_else(unread)
}

/// Initializes the directory for a node that has just joined, with the cluster's current layout as JSON.
pub fn save_identity(directory: &Path, (node, cluster): (NodeId, ClusterId), layout: &str) -> Result<(), ServeError> {
    write_durably(directory, LAYOUT_FILE, layout.as_bytes())?;
    write_durably(directory, NODE_FILE, format!("{node} {cluster}\n").as_bytes())
}

/// Marks the directory as that of a new cluster's only node, which has no data to copy.
pub fn mark_as_new_cluster(directory: &Path, cluster: ClusterId) -> Result<(), ServeError> {
    write_durably(directory, GENESIS_FILE, format!("{cluster}\n").as_bytes())
}

/// Returns whether the directory's node was in the layout from its first start, and therefore did not join.
pub fn is_founder(directory: &Path) -> Result<bool, ServeError> {
    let layout = load_initial_layout(directory)?;
    Ok(load_node_id(directory)?.is_some_and(|(node, _)| layout.node(node).is_some()))
}

/// Checks that an initialized directory has a readable identity, layouts and policies.
pub fn check_metadata(directory: &Path) -> Result<(), ServeError> {
    if load_node_id(directory)?.is_some() {
        load_initial_layout(directory)?;
    }
    load_layouts(directory)?;
    load_policies(directory).map(drop)
}

fn load_initial_layout(directory: &Path) -> Result<Layout, ServeError> {
    let path = directory.join(LAYOUT_FILE);
    let text = fs::read_to_string(&path).map_err(|error| ServeError::from_io(&path, &error))?;
    serde_json::from_str(&text)
        .map_err(|error| ServeError::Refused(format!("{}: invalid layout: {error}", path.display())))
}

/// Creates the data directory if it does not exist.
pub fn create_data_dir(directory: &Path) -> Result<(), ServeError> {
    fs::create_dir_all(directory).map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists | ErrorKind::NotADirectory => {
            ServeError::Refused(format!("node.data_dir {}: not a directory", directory.display()))
        }
        _ => ServeError::from_io(directory, &error),
    })
}

/// Loads the saved layout or, on the first start, the configured one. The latter is returned with its text, to be saved
/// after validation.
fn layout(settings: &Settings, directory: &Path) -> Result<(Layout, Option<String>), ServeError> {
    let saved = directory.join(LAYOUT_FILE);
    let (path, text, first) = match fs::read_to_string(&saved) {
        Ok(text) => (&saved, text, false),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let path = &settings.cluster.layout_file;
            (path, fs::read_to_string(path).map_err(|error| no_first_layout(directory, path, &error))?, true)
        }
        Err(error) => return Err(ServeError::from_io(&saved, &error)),
    };
    let layout: Layout = serde_json::from_str(&text)
        .map_err(|error| ServeError::Refused(format!("{}: invalid layout: {error}", path.display())))?;
    Ok((layout, first.then_some(text)))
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

pub(super) fn has_store(directory: &Path) -> Result<bool, ServeError> {
    let entries = fs::read_dir(directory).and_then(Iterator::collect::<std::io::Result<Vec<_>>>);
    let entries = entries.map_err(|error| ServeError::from_io(directory, &error))?;
    Ok(entries.iter().any(|entry| is_store_file(&FileName(entry.file_name().to_string_lossy().into_owned()))))
}

/// Explains why the only node of an initial layout cannot start without its data. It would report existing keys as
/// absent, and accept writes that any nodes added since would never receive.
fn lost_only_replica(settings: &Settings, directory: &Path) -> ServeError {
    let directory = directory.display();
    let name = &settings.node.name;
    ServeError::Refused(format!(
        "{directory} has no data, but {name:?} belongs to an existing cluster whose initial layout has no other \
         node to copy data from. Restore the directory or a backup of it. If the cluster now has other nodes, \
         join under a new name with a ticket from `dunlin cluster invite`, then run `dunlin cluster replace`. \
         To start empty, run `dunlin cluster init`; if node.data_dir is not the directory that it created, copy \
         the file `genesis` from there"
    ))
}

/// Records or verifies the directory's owner. Another node that used the directory would treat partitions as complete
/// although it has none of their data.
fn bind_to_node(directory: &Path, node: NodeId, layout: &Layout) -> Result<(), ServeError> {
    let path = directory.join(NODE_FILE);
    let expected = format!("{node} {}\n", layout.cluster);
    match fs::read_to_string(&path) {
        Ok(text) if text == expected => Ok(()),
        Ok(text) => Err(ServeError::Refused(format!(
            "{}: this data directory belongs to node {}, but node.name selects node {node}. To replace a node, \
             join under a new name and run `dunlin cluster replace`",
            directory.display(),
            text.trim()
        ))),
        Err(error) if error.kind() == ErrorKind::NotFound => write_durably(directory, NODE_FILE, expected.as_bytes()),
        Err(error) => Err(ServeError::from_io(&path, &error)),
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
fn node_of(settings: &Settings, layout: &Layout, directory: &Path) -> Result<NodeId, ServeError> {
    let name = &settings.node.name;
    let node = match (layout.node_named(name), load_node_id(directory)?) {
        (Some(node), _) => node.id,
        (None, Some((node, _))) if layout.node(node).is_none() => node,
        (None, Some((node, _))) => {
            let called = layout.node(node).map_or("", |node| &node.name);
            return Err(ServeError::Refused(format!(
                "{}: this data directory belongs to node {called:?} ({node}), but node.name is {name:?}",
                directory.display()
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

fn endpoint_secret(directory: &Path) -> Result<([u8; 64], u64), ServeError> {
    let path = directory.join(ENDPOINT_SECRET_FILE);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let mut bytes = vec![0; ENDPOINT_SECRET_BYTES];
            rand::rng().fill_bytes(&mut bytes);
            write_durably(directory, ENDPOINT_SECRET_FILE, &bytes)?;
            bytes
        }
        Err(error) => return Err(ServeError::from_io(&path, &error)),
    };
    let split = bytes.split_first_chunk::<64>().and_then(|(reset, rest)| Some((*reset, rest.first_chunk::<8>()?)));
    let (reset, connection) = split.ok_or_else(|| {
        let path = path.display();
        ServeError::Refused(format!("{path}: expected {ENDPOINT_SECRET_BYTES} bytes; delete the file to regenerate it"))
    })?;
    Ok((reset, u64::from_le_bytes(*connection)))
}

/// Saves and returns an incarnation number above that of the previous start. Using the wall clock also puts it above
/// the numbers used in refutations since then. If the clock went backwards, the failure detector refutes again.
fn next_incarnation(directory: &Path, wall: WallTime) -> Result<u64, ServeError> {
    let path = directory.join(INCARNATION_FILE);
    let before = match fs::read_to_string(&path) {
        Ok(text) => text.trim().parse::<u64>().unwrap_or(0),
        Err(error) if error.kind() == ErrorKind::NotFound => 0,
        Err(error) => return Err(ServeError::from_io(&path, &error)),
    };
    let incarnation = wall.0.max(before.saturating_add(1));
    write_durably(directory, INCARNATION_FILE, incarnation.to_string().as_bytes())?;
    Ok(incarnation)
}

/// Replaces a file atomically and durably. A crash leaves either the old or the new contents.
pub fn write_durably(directory: &Path, name: &str, bytes: &[u8]) -> Result<(), ServeError> {
    replace_file(directory, name, bytes).map_err(|error| ServeError::from_io(&directory.join(name), &error))
}

/// Like [`write_durably`], but returns the operating system's error.
pub(super) fn replace_file(directory: &Path, name: &str, bytes: &[u8]) -> std::io::Result<()> {
    let path = directory.join(name);
    let scratch = directory.join(format!("{name}.new"));
    // A leftover file may belong to another user. If it cannot be removed, opening it reports any error that matters.
    let _ = fs::remove_file(&scratch);
    let mut file = fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&scratch)?;
    if let Err(error) = file.write_all(bytes).and_then(|()| file.sync_all()).and_then(|()| fs::rename(&scratch, &path))
    {
        // A partial file would keep the last free space of a full disk. The first error matters more than that of the removal.
        let _ = fs::remove_file(&scratch);
        return Err(error);
    }
    fs::File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incarnation_increases_even_if_the_clock_goes_backwards() {
        let directory = tempfile::tempdir().unwrap();
        let start = |wall| next_incarnation(directory.path(), WallTime(wall)).unwrap();
        assert_eq!([1_000, 1_000, 7, 5_000].map(start), [1_000, 1_001, 1_002, 5_000]);
    }

    #[test]
    fn failed_replacement_leaves_no_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("a")).unwrap();
        assert!(replace_file(directory.path(), "a", b"contents").is_err());
        assert!(!directory.path().join("a.new").exists());
    }
}
