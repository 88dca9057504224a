//! The settings that a node saves in its data directory when it creates or joins a cluster, so that later starts need
//! no configuration.

use dunlin_api::Consistency;
use dunlin_host::data_dir::identity::write_durably;
use dunlin_host::data_dir::join_files::{
    AUTHORITY_FILE, AUTHORITY_KEY_FILE, CERTIFICATE_FILE, FOUNDING_FILE, JOINING_FILE, KEY_FILE, SETTINGS_FILE,
};
use dunlin_host::process::error::ServeError;
use dunlin_host::settings::{Durability, Settings, file_with};
use dunlin_model::ring::Layout;
use std::fs;
use std::path::{Path, PathBuf};

const HEADING: &str = "Saved when this node created or joined its cluster. The configuration file, environment and \
     flags override these settings.";

/// The settings that follow from the node's membership in a cluster.
pub struct UnsavedSettings {
    directory: PathBuf,
    node_name: String,
    given: Vec<(&'static str, String)>,
}

impl UnsavedSettings {
    pub(super) fn new(directory: &Path, name: &str, layout: &Layout) -> Self {
        let given = vec![
            ("node.name", name.into()),
            ("cluster.id", layout.cluster.to_string()),
            ("cluster.partitions", layout.partitioning.count().to_string()),
            ("cluster.replicas", layout.replicas.to_string()),
            ("tls.ca", AUTHORITY_FILE.into()),
            ("tls.certificate", CERTIFICATE_FILE.into()),
            ("tls.key", KEY_FILE.into()),
        ];
        Self { directory: directory.into(), node_name: name.into(), given }
    }

    /// Returns the name of the new node.
    pub fn node_name(&self) -> &str {
        &self.node_name
    }

    /// Adds a setting, with its value in flag syntax.
    pub(super) fn with(mut self, name: &'static str, value: String) -> Self {
        self.given.push((name, value));
        self
    }

    /// Saves in-memory mode, which all nodes of a cluster share. The durable modes are each node's own choice.
    pub(super) fn with_durability(self, durability: Durability) -> Self {
        if durability == Durability::Memory { self.with("storage.durability", "memory".into()) } else { self }
    }

    /// Makes the node an issuer that passes the CA key on to the nodes that it admits.
    pub(super) fn with_authority_key(self) -> Self {
        self.with("tls.authority_key", AUTHORITY_KEY_FILE.into()).with("tls.share_authority_key", "true".into())
    }

    /// Saves the settings, together with the addresses and placement in `settings`. This is the last step of creating
    /// or joining a cluster.
    pub fn save(self, settings: &Settings) -> Result<(), ServeError> {
        let node = &settings.node;
        let tls = &settings.tls;
        let mut given = self.given;
        given.extend([
            ("node.zone", node.zone.clone()),
            ("node.capacity", node.capacity.to_string()),
            ("node.http_address", node.http_address.to_string()),
            ("node.peer_address", node.peer_address.to_string()),
            // A later start that omits the certificate must not fall back to plain HTTP.
            ("tls.require_https", (tls.require_https || tls.http_certificate.is_some()).to_string()),
            ("tls.allow_insecure_http", tls.allow_insecure_http.to_string()),
        ]);
        given.extend(node.advertise_address.iter().map(|at| ("node.advertise_address", at.to_string())));
        given.extend(settings.membership.address.iter().map(|at| ("membership.address", at.to_string())));
        let is_strong = settings.cluster.consistency == Consistency::Strong;
        if is_strong {
            given.push(("cluster.consistency", "strong".into()));
        }
        write_durably(&self.directory, SETTINGS_FILE, file_with(HEADING, &given).as_bytes())?;
        for marker in [JOINING_FILE, FOUNDING_FILE] {
            // A failure is harmless, because the settings file takes precedence.
            let _ = fs::remove_file(self.directory.join(marker));
        }
        Ok(())
    }
}

/// Updates the peer and advertised addresses in the saved settings if they differ from those in `settings`. The other
/// nodes depend on them, so a later start without flags must not go back to earlier ones.
pub fn save_peer_address(settings: &Settings) -> Result<(), ServeError> {
    let path = settings.node.data_dir.join(SETTINGS_FILE);
    let text = fs::read_to_string(&path).map_err(|error| ServeError::from_io(&path, &error))?;
    let saved: toml::Table =
        text.parse().map_err(|error| ServeError::Refused(format!("{}: {error}", path.display())))?;
    let mut updated = saved.clone();
    if let Some(toml::Value::Table(node)) = updated.get_mut("node") {
        node.insert("peer_address".into(), settings.node.peer_address.to_string().into());
        match &settings.node.advertise_address {
            Some(address) => node.insert("advertise_address".into(), address.to_string().into()),
            None => node.remove("advertise_address"),
        };
    }
    if updated == saved {
        return Ok(());
    }
    write_durably(&settings.node.data_dir, SETTINGS_FILE, format!("# {HEADING}\n\n{updated}").as_bytes())
}
