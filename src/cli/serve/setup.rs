//! Decides whether a starting node creates a cluster, joins one, or is already a member, and completes its settings.

use super::addresses::{PortClaim, detect_advertised, listener_for, local_ip_toward};
use crate::process::exit::usage;
use crate::process::terminal::ask;
use anyhow::{Result, anyhow};
use dunlin_host::data_dir::identity::check_cluster_version;
use dunlin_host::process::listener::listen;
use dunlin_host::settings::{Settings, SettingsError, Sources};
use dunlin_server::join::{
    Candidate, DEFAULT_DIRECTORY, DirectoryLock, Founder, Prepared, UnsavedSettings, check_no_joined_nodes,
    load_joined_settings, prepare, save_peer_address,
};
use std::net::UdpSocket;
use std::path::{Path, PathBuf};

/// A node before it serves. Keep the value while the node runs, because it reserves the data directory and the ports.
pub(super) struct Setup {
    sources: Sources,
    step: Step,
    _lock: Option<DirectoryLock>,
    _ports: Option<PortClaim>,
}

/// The work that remains before the node can serve.
enum Step {
    /// The configuration names the cluster, as that of `dunlin cluster init` does.
    Configured,
    /// The node has created or joined its cluster in an earlier run.
    Restart,
    Create(Founder),
    Join(Box<Candidate>),
}

impl Setup {
    /// Chooses and inspects the data directory, and locks it unless the node has yet to create a cluster.
    pub(super) fn new(mut sources: Sources, ticket: Option<&str>) -> Result<Setup> {
        let has_directory = has_directory(&sources);
        if !has_directory {
            sources.defaults.push(("node.data_dir", DEFAULT_DIRECTORY.into()));
        }
        let given = read(&sources)?;
        if ticket.is_none() && sources.is_set("cluster.id") && saved_settings(&given.node.data_dir)?.is_none() {
            // Without a name, the node cannot be one from `dunlin cluster init`.
            if sources.file.as_os_str().is_empty() && !sources.is_set("node.name") {
                return Err(usage(format!(
                    "{} has no saved settings of cluster {}, and a node with cluster.id (or DUNLIN_CLUSTER_ID) never \
                     creates a cluster. Mount its volume, pass its --config, or add it again with --join TICKET",
                    given.node.data_dir.display(),
                    given.cluster.id
                )));
            }
            return Ok(Setup { sources, step: Step::Configured, _lock: None, _ports: None });
        }
        if has_directory || ticket.is_none() {
            // A refused directory must not even get a lock file.
            check_cluster_version(&given)?;
        }
        let lock = match ticket {
            Some(ticket) if !has_directory => Some(DirectoryLock::default_with_ticket(&given, ticket)?),
            // Nothing is written before the creation is confirmed, because the directory may be an empty mount point.
            None if saved_settings(&given.node.data_dir)?.is_none() => None,
            _ => Some(DirectoryLock::acquire(&given.node.data_dir)?),
        };
        if lock.is_none() && !has_directory {
            check_no_joined_nodes()?;
        }
        let directory = lock.as_ref().map_or(given.node.data_dir.as_path(), DirectoryLock::directory);
        if !has_directory {
            sources.defaults.push(("node.data_dir", directory.display().to_string()));
        }
        if let Some(advertised) = &given.node.advertise_address {
            sources.defaults.push(("node.peer_address", listener_for(advertised).to_string()));
        }
        let saved = saved_settings(directory)?;
        let step = match ticket.map(|ticket| prepare(directory, ticket)).transpose()? {
            Some(Prepared::Candidate(candidate)) => Step::Join(candidate),
            None if lock.is_none() => Step::Create(Founder::prepare(&read(&sources)?)?),
            Some(Prepared::Member) | None => Step::Restart,
        };
        sources.fallback_file = match &step {
            Step::Create(founder) => Some(founder.settings()),
            Step::Join(candidate) => Some(candidate.settings()),
            Step::Configured | Step::Restart => saved,
        };
        Ok(Setup { sources, step, _lock: lock, _ports: None })
    }

    /// Returns the validated settings. They are provisional until [`Self::finish`] has returned.
    pub(super) fn settings(&self) -> Result<Settings> {
        let mut sources = self.sources.clone();
        let given = read(&sources)?;
        // Detected at each start and never saved, because the address of a container changes.
        if sources.fallback_file.is_some() && given.node.peer_address.ip().is_unspecified() {
            sources.defaults.push(("node.advertise_address", detect_advertised(&given).to_string()));
        }
        sources.load().map_err(|error| invalid_settings(&error))
    }

    /// Creates the cluster without serving. Fails for a node that has one, so that it cannot become part of each start.
    pub(super) fn init(mut self) -> Result<()> {
        let Step::Create(founder) = std::mem::replace(&mut self.step, Step::Configured) else {
            return Err(usage("this node already belongs to a cluster; start it without --init"));
        };
        self.create(&founder)
    }

    /// Fails if the node would create a cluster that no person has agreed to. An empty directory may have been lost, and
    /// a new cluster would then answer the clients of the old one.
    pub(super) fn confirm_creation(&self, settings: &Settings) -> Result<()> {
        if !matches!(self.step, Step::Create(_)) {
            return Ok(());
        }
        let directory = settings.node.data_dir.display();
        let question = format!(
            "{directory} is empty. If this node has run before, its data is missing. Create a new cluster? [y/N] "
        );
        if settings.cluster.auto_create && matches!(ask(&question)?.to_lowercase().as_str(), "y" | "yes") {
            return Ok(());
        }
        Err(usage(format!(
            "{directory} is empty. Mount the node's volume if it has run before. To create a cluster, run `dunlin serve \
             --init` once with the same settings. To join one, pass --join TICKET, with a ticket from `dunlin cluster invite`"
        )))
    }

    /// Creates or joins the cluster if necessary, and returns the final settings. Cancel-safe.
    pub(super) async fn finish(&mut self) -> Result<Settings> {
        match std::mem::replace(&mut self.step, Step::Configured) {
            Step::Configured => {}
            Step::Restart => {
                let given = read(&self.sources)?;
                // An address that does not work is not saved. The server reports the error.
                if UdpSocket::bind(given.node.peer_address).is_ok() {
                    save_peer_address(&given)?;
                }
            }
            Step::Create(founder) => self.create(&founder)?,
            Step::Join(candidate) => self.join(&candidate).await?,
        }
        self.settings()
    }

    fn create(&mut self, founder: &Founder) -> Result<()> {
        let settings = self.choose_addresses()?;
        self._lock = Some(DirectoryLock::acquire(&settings.node.data_dir)?);
        self.save(founder.create_cluster(&settings)?)?;
        eprintln!("created the cluster {} in {}", settings.cluster.id, settings.node.data_dir.display());
        Ok(())
    }

    /// Returns the settings of a node that creates its cluster.
    fn choose_addresses(&mut self) -> Result<Settings> {
        let node = read(&self.sources)?.node;
        // Clients connect to the default port, so another port would send them to whatever uses that one.
        listen(node.http_address).map_err(|error| {
            usage(format!(
                "http_address {}: cannot listen there: {error}. Pass another --node-http-address, or --join TICKET to \
                 add this node to a running cluster",
                node.http_address
            ))
        })?;
        self.sources.defaults.push(("node.http_address", node.http_address.to_string()));
        self._ports = PortClaim::choose(&mut self.sources, &node.name, node.peer_address.ip(), &[])?;
        self.settings()
    }

    async fn join(&mut self, candidate: &Candidate) -> Result<()> {
        let mut settings = self.settings()?;
        let issuer = candidate.issuer_address();
        if !self.sources.is_set("node.peer_address") {
            let ip = local_ip_toward(issuer).map_err(|error| {
                anyhow!("cannot join through {issuer}: the node cannot be reached from here: {error}")
            })?;
            settings.node.peer_address.set_ip(ip);
        } else if settings.node.peer_address.ip().is_loopback()
            && let Some(ip) = local_ip_toward(issuer).ok().filter(|ip| !ip.is_loopback())
        {
            return Err(usage(format!(
                "node.peer_address {} is a loopback address, but the cluster is at {issuer}; omit the setting or use \
                 {ip}",
                settings.node.peer_address
            )));
        }
        let (unsaved, used) = candidate.join(&settings).await?;
        let name = unsaved.node_name().to_owned();
        self._ports = PortClaim::choose(&mut self.sources, &name, settings.node.peer_address.ip(), &used)?;
        self.save(unsaved)?;
        tracing::info!(
            name,
            cluster = %settings.cluster.id,
            directory = %settings.node.data_dir.display(),
            "joined; once all new nodes are running, give them data with `dunlin cluster apply --wait`"
        );
        Ok(())
    }

    fn save(&mut self, unsaved: UnsavedSettings) -> Result<()> {
        let given = read(&self.sources)?;
        unsaved.save(&given)?;
        self.sources.fallback_file = saved_settings(&given.node.data_dir)?;
        Ok(())
    }
}

/// Returns whether the sources choose the data directory. A configuration file has a default for it.
pub(super) fn has_directory(sources: &Sources) -> bool {
    sources.is_set("node.data_dir") || !sources.file.as_os_str().is_empty()
}

fn read(sources: &Sources) -> Result<Settings> {
    sources.read().map_err(|error| invalid_settings(&error))
}

pub(super) fn saved_settings(directory: &Path) -> Result<Option<(PathBuf, String)>> {
    load_joined_settings(directory).map_err(|error| anyhow!("{error}"))
}

pub(super) fn invalid_settings(error: &SettingsError) -> anyhow::Error {
    usage(format!("invalid settings:\n{error}"))
}
