//! Creates a one-node cluster in an empty data directory.

use super::saved_settings::UnsavedSettings;
use dunlin_host::data_dir::identity::{mark_as_new_cluster, save_identity, write_durably};
use dunlin_host::data_dir::join_files::{
    AUTHORITY_FILE, AUTHORITY_KEY_FILE, CERTIFICATE_FILE, FOUNDING_FILE, JOINING_FILE, KEY_FILE, SECRET_FILES,
    SETTINGS_FILE, significant_files,
};
use dunlin_host::process::error::ServeError;
use dunlin_host::settings::{Settings, file_with};
use dunlin_host::tls::certificates::Authority;
use dunlin_model::base::{ClusterId, NodeId};
use dunlin_model::ring::{Layout, LayoutNode, Partitioning};
use dunlin_store::{FileName, is_store_file};
use std::fmt::Display;
use std::io::ErrorKind;
use std::path::PathBuf;

/// The first node's name, unless its settings give one.
const DEFAULT_NAME: &str = "node1";

/// A node that is about to create a cluster.
pub struct Founder {
    directory: PathBuf,
    cluster: ClusterId,
}

impl Founder {
    /// Checks that a cluster can be created, and changes nothing.
    pub fn prepare(settings: &Settings) -> Result<Founder, ServeError> {
        Self::check_unused(settings)?;
        Ok(Founder { directory: settings.node.data_dir.clone(), cluster: ClusterId(rand::random()) })
    }

    /// Checks that nothing in the settings or the data directory suggests that the node belongs to an existing cluster.
    fn check_unused(settings: &Settings) -> Result<(), ServeError> {
        let directory = &settings.node.data_dir;
        let refused = |why: String| Err(ServeError::Refused(format!("{}: {why}", directory.display())));
        let names = match significant_files(directory) {
            Ok(names) => names,
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            Err(error) if error.kind() == ErrorKind::NotADirectory => return refused("not a directory".into()),
            Err(error) => return Err(ServeError::from_io(directory, &error)),
        };
        let has = |file: &str| names.iter().any(|name| name == file);
        if has(JOINING_FILE) {
            return refused(
                "this node tried to join a cluster and has not finished. Start it with --join TICKET again, or \
                 delete the directory to create a new cluster"
                    .into(),
            );
        }
        if !settings.node.seeds.is_empty() {
            return refused(
                "node.seeds names nodes of an existing cluster, but this node has not joined it. Start it with --join \
                 TICKET, using a ticket from `dunlin cluster invite`"
                    .into(),
            );
        }
        // An interrupted attempt has served no requests, so its files can be replaced.
        let has_data = names.iter().any(|name| name != "genesis" && is_store_file(&FileName(name.clone())));
        let is_interrupted = has(FOUNDING_FILE) && !has_data;
        match names.first().filter(|_| !is_interrupted) {
            Some(name) => refused(format!(
                "not empty (found {name}), but it has no {SETTINGS_FILE}. If it belongs to a node from `dunlin \
                 cluster init`, pass that node's --config. A new cluster requires an empty data directory"
            )),
            None => Ok(()),
        }
    }

    /// Returns the path and text of provisional saved settings, so that the configuration can be validated before any
    /// file is written.
    pub fn settings(&self) -> (PathBuf, String) {
        let given = [("node.name", DEFAULT_NAME.into()), ("cluster.id", self.cluster.to_string())];
        (self.directory.join(SETTINGS_FILE), file_with("", &given))
    }

    /// Writes the cluster's CA, secret and first layout to the locked directory. The cluster exists once the returned
    /// settings are saved.
    ///
    /// The layout has the configured replication factor, so the number of replicas grows as nodes are added.
    pub fn create_cluster(&self, settings: &Settings) -> Result<UnsavedSettings, ServeError> {
        // Another process may have used the directory before it was locked.
        Self::check_unused(settings)?;
        let refused = |error: &dyn Display| ServeError::Refused(format!("cannot create a cluster: {error}"));
        let directory = &self.directory;
        let cluster = self.cluster;
        let id = NodeId(rand::random());
        let node = LayoutNode {
            id,
            name: settings.node.name.clone(),
            zone: settings.node.zone.clone(),
            capacity: settings.node.capacity,
            address: settings.advertised_address(),
            membership_address: settings.advertised_membership_address().ok_or_else(ServeError::no_membership_port)?,
        };
        let partitioning = Partitioning::new(settings.cluster.partitions).map_err(|error| refused(&error))?;
        let layout = Layout::first(cluster, partitioning, settings.cluster.replicas as usize, vec![node])
            .map_err(|error| refused(&error))?;
        let authority = Authority::generate(cluster).map_err(|error| refused(&error))?;
        let issued = authority.issue(id).map_err(|error| refused(&error))?;
        let [secret_file, _] = SECRET_FILES;

        write_durably(directory, FOUNDING_FILE, b"")?;
        write_durably(directory, AUTHORITY_FILE, authority.certificate_pem().as_bytes())?;
        write_durably(directory, AUTHORITY_KEY_FILE, authority.key_pem().as_bytes())?;
        write_durably(directory, CERTIFICATE_FILE, issued.certificate_pem.as_bytes())?;
        write_durably(directory, KEY_FILE, issued.key_pem.as_bytes())?;
        write_durably(directory, secret_file, &rand::random::<[u8; 32]>())?;
        save_identity(directory, id, &layout)?;
        mark_as_new_cluster(directory, cluster)?;
        let unsaved =
            UnsavedSettings::new(directory, &settings.node.name, &layout).with_durability(settings.storage.durability);
        Ok(unsaved.with("cluster.secret_file", secret_file.into()).with_authority_key())
    }
}
