//! The joining node: generates an identity, requests admission and saves the response.

use super::client::{JoinClient, JoinClientError};
use super::saved_settings::UnsavedSettings;
use dunlin_host::data_dir::identity::{self, write_durably};
use dunlin_host::data_dir::join_files::{
    AUTHORITY_FILE, AUTHORITY_KEY_FILE, CERTIFICATE_FILE, JOINING_FILE, KEY_FILE, SECRET_FILES, SETTINGS_FILE,
    is_join_file, load_joined_settings, significant_files,
};
use dunlin_host::data_dir::policies::save_policies;
use dunlin_host::process::error::ServeError;
use dunlin_host::settings::{HostPort, Settings, file_with};
use dunlin_host::tls::certificates::TlsFiles;
use dunlin_model::base::{NodeId, VersionRange};
use dunlin_model::ring::Layout;
use dunlin_runtime::cluster::node_settings::NodeSettings;
use dunlin_runtime::cluster::settings::{ClusterSettings, DirectoryUse};
use dunlin_service::join::message::{Admission, JoinRequest, JoinResponse};
use dunlin_service::join::ticket::Ticket;
use rcgen::{CertificateParams, KeyPair};
use serde_bytes::ByteBuf;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Delay before the first retry.
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);

/// Maximum delay between retries.
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// How long the issuer may be unreachable before the join fails.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of seeds saved in the joined settings.
const MAX_SEEDS: usize = 16;

/// The state of a data directory before joining.
pub enum Prepared {
    /// The node has already joined this cluster and does not need the ticket.
    Member,
    /// The directory was empty, or an earlier join was interrupted.
    Candidate(Box<Candidate>),
}

/// A node that is about to join. Its id and key are already durable, so an interrupted join is retried with the same
/// identity.
pub struct Candidate {
    directory: PathBuf,
    ticket: Ticket,
    node: NodeId,
    key: KeyPair,
}

/// Inspects the data directory, and generates a node id and key if it is empty.
///
/// Fails if the directory holds other files or belongs to another cluster, or if the ticket is malformed. An empty
/// directory is marked even then, so that a later start without a ticket does not create a cluster in it. Expiry is
/// left to the issuer, because this machine's clock may be wrong.
pub fn prepare(directory: &Path, ticket: &str) -> Result<Prepared, ServeError> {
    identity::create_data_dir(directory)?;
    let ticket = Ticket::parse(ticket).map_err(|error| ServeError::Refused(format!("--join: {error}")));
    if load_joined_settings(directory).map_err(|error| ServeError::from_io(directory, &error))?.is_some() {
        let cluster = ticket?.invitation.cluster;
        return match identity::load_node_id(directory)? {
            Some((_, joined)) if joined != cluster => Err(ServeError::Refused(format!(
                "{}: this node has joined cluster {joined}, but the ticket is for cluster {cluster}; joining \
                 another cluster requires an empty data directory",
                directory.display()
            ))),
            _ => Ok(Prepared::Member),
        };
    }
    let marker = directory.join(JOINING_FILE);
    let node = match fs::read_to_string(&marker) {
        Ok(text) => Some(text.trim().parse().map_err(|error| {
            ServeError::Refused(format!("{}: {error}; empty the data directory and join again", marker.display()))
        })?),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(ServeError::from_io(&marker, &error)),
    };
    let node = match node {
        Some(node) => node,
        None => {
            must_be_empty(directory)?;
            let node = NodeId(rand::random());
            write_durably(directory, JOINING_FILE, format!("{node}\n").as_bytes())?;
            node
        }
    };
    let ticket = ticket?;
    let key = key(directory)?;
    Ok(Prepared::Candidate(Box::new(Candidate { directory: directory.into(), ticket, node, key })))
}

fn must_be_empty(directory: &Path) -> Result<(), ServeError> {
    let names = significant_files(directory).map_err(|error| ServeError::from_io(directory, &error))?;
    match names.iter().find(|name| !is_join_file(name)) {
        Some(name) => Err(ServeError::Refused(format!(
            "{}: not empty (found {name}); joining requires an empty data directory. If this node is already a \
             member, start it without --join",
            directory.display()
        ))),
        None => Ok(()),
    }
}

fn key(directory: &Path) -> Result<KeyPair, ServeError> {
    let path = directory.join(KEY_FILE);
    let broken = |error: rcgen::Error| {
        let path = path.display();
        ServeError::Refused(format!("{path}: invalid key: {error}; empty the data directory and join again"))
    };
    match fs::read_to_string(&path) {
        Ok(text) => KeyPair::from_pem(&text).map_err(broken),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let key = KeyPair::generate().map_err(broken)?;
            write_durably(directory, KEY_FILE, key.serialize_pem().as_bytes())?;
            Ok(key)
        }
        Err(error) => Err(ServeError::from_io(&path, &error)),
    }
}

impl Candidate {
    /// Returns the path and text of provisional joined settings, so that the configuration can be validated before the
    /// issuer is contacted.
    pub fn settings(&self) -> (PathBuf, String) {
        let invitation = &self.ticket.invitation;
        let name = if invitation.name.is_empty() { self.placeholder_name() } else { invitation.name.clone() };
        let given = [
            ("node.name", name),
            ("node.zone", invitation.zone.clone()),
            ("cluster.id", invitation.cluster.to_string()),
        ];
        (self.directory.join(SETTINGS_FILE), file_with("", &given))
    }

    /// Returns the issuer's peer address, as `host:port`.
    pub fn issuer_address(&self) -> &str {
        &self.ticket.issuer_address
    }

    /// Returns the provisional name of a node that lets the issuer choose its name.
    fn placeholder_name(&self) -> String {
        self.node.to_string()
    }

    /// Requests admission and saves the credentials in the response. Retries until the ticket expires, or the issuer
    /// has been unreachable for 30 seconds. Cancel-safe.
    ///
    /// Returns the settings that complete the join once they are saved, and the addresses that other nodes use.
    pub async fn join(&self, settings: &Settings) -> Result<(UnsavedSettings, Vec<String>), ServeError> {
        self.check(settings)?;
        let failed = |error: JoinClientError| ServeError::Failed(error.to_string());
        let client = JoinClient::new(&self.ticket, settings.node.peer_address.ip()).map_err(failed)?;
        let request = self.request(settings)?;
        let address = &self.ticket.issuer_address;
        let mut back_off = INITIAL_BACKOFF;
        let mut last_contact = Instant::now();
        let admission = loop {
            let response = client.send(&request).await;
            if !matches!(response, Err(JoinClientError::Dial(_))) {
                last_contact = Instant::now();
            }
            let reason = match response {
                Ok(JoinResponse::Admitted(admission)) => break admission,
                Ok(JoinResponse::Refused(message)) => {
                    return Err(ServeError::Refused(format!(
                        "{address} refused the join request: {}",
                        JoinResponse::sanitize(&message)
                    )));
                }
                Ok(JoinResponse::Later(message)) => JoinResponse::sanitize(&message),
                Err(error @ (JoinClientError::WrongCluster | JoinClientError::NotAnIssuer)) => {
                    return Err(self.wrong_issuer(&error));
                }
                Err(error @ JoinClientError::Dial(_)) => format!("{error}; {}", self.unreachable_advice()),
                Err(error) => error.to_string(),
            };
            if last_contact.elapsed() >= UNREACHABLE_TIMEOUT {
                return Err(ServeError::Failed(format!("cannot join through {address}: {reason}")));
            }
            self.ticket.check_expiry().map_err(|error| ServeError::Refused(error.to_string()))?;
            tracing::warn!(address, reason, "join request failed; retrying in {back_off:?}");
            tokio::time::sleep(back_off).await;
            back_off = (back_off * 2).min(MAX_BACKOFF);
        };
        client.close().await;
        ClusterSettings::of(&admission.policies)
            .check_key(self.node, &NodeSettings::without_secrets(settings), DirectoryUse::New)
            .map_err(|conflict| ServeError::Refused(conflict.to_string()))?;
        let layout = self.persist(&admission)?;
        let used = layout.nodes.iter().map(|node| &node.address).chain(&admission.seeds).cloned().collect();
        Ok((self.unsaved_settings(&admission, &layout), used))
    }

    fn unreachable_advice(&self) -> &'static str {
        if self.ticket.issuer_address.parse::<HostPort>().is_ok_and(|address| address.is_loopback()) {
            "that is a loopback address, so the ticket works only on the machine of the node that issued it. Start \
             that node or, to join from another machine, restart it with --node-peer-address IP:7400, using its IP address, and create \
             a new ticket"
        } else {
            "check that the node that issued the ticket is running, and that no firewall blocks its UDP port"
        }
    }

    fn check(&self, settings: &Settings) -> Result<(), ServeError> {
        let invitation = &self.ticket.invitation;
        let configured = settings.cluster.id;
        let cluster = invitation.cluster;
        if configured != cluster {
            return Err(ServeError::Refused(format!(
                "cluster.id is {configured} in the settings, but the ticket is for cluster {cluster}"
            )));
        }
        let name = &settings.node.name;
        let expected = &invitation.name;
        if !expected.is_empty() && name != expected {
            return Err(ServeError::Refused(format!(
                "node.name is {name:?} in the settings, but the ticket is for a node named {expected:?}"
            )));
        }
        Ok(())
    }

    fn request(&self, settings: &Settings) -> Result<JoinRequest, ServeError> {
        let signing = CertificateParams::default().serialize_request(&self.key);
        let signing = signing
            .map_err(|error| ServeError::Failed(format!("cannot create a certificate signing request: {error}")))?;
        Ok(JoinRequest {
            cluster_versions: VersionRange::SUPPORTED,
            invitation: self.ticket.invitation.clone(),
            secret: self.ticket.secret(),
            node: self.node,
            name: Some(settings.node.name.clone()).filter(|name| *name != self.placeholder_name()).unwrap_or_default(),
            signing_request: ByteBuf::from(signing.der().to_vec()),
        })
    }

    fn wrong_issuer(&self, error: &JoinClientError) -> ServeError {
        let address = &self.ticket.issuer_address;
        let cluster = self.ticket.invitation.cluster;
        let advice = match error {
            JoinClientError::NotAnIssuer => {
                "set it and restart that node, or get a ticket for another issuer with `dunlin cluster invite \
                 --issuer NAME`"
            }
            _ => {
                "the ticket is for another cluster or its issuer has moved; get a new one with `dunlin cluster \
             invite`"
            }
        };
        ServeError::Refused(format!("cannot join cluster {cluster} through {address}: {error}; {advice}"))
    }

    /// Validates the admission, saves its files and returns its layout.
    fn persist(&self, admission: &Admission) -> Result<Layout, ServeError> {
        let invalid = |what: String| ServeError::Failed(format!("invalid join response: {what}"));
        let cluster = self.ticket.invitation.cluster;
        let layout: Layout = serde_json::from_str(&admission.layout).map_err(|error| invalid(error.to_string()))?;
        if layout.cluster != cluster {
            return Err(invalid(format!("the layout belongs to cluster {}", layout.cluster)));
        }
        let Admission { certificate, authorities, token_secrets, .. } = admission;
        let tls = TlsFiles::from_pem(authorities, certificate, &self.key.serialize_pem());
        let tls = tls.map_err(|error| invalid(error.to_string()))?;
        let checked = tls.check(self.node, cluster).and_then(|()| tls.check_signed());
        checked.map_err(|error| invalid(error.to_string()))?;
        let is_secret = |secret: &ByteBuf| secret.len() == 32;
        if !(1..=SECRET_FILES.len()).contains(&token_secrets.len()) || !token_secrets.iter().all(is_secret) {
            return Err(invalid("expected one or two secrets of 32 bytes".into()));
        }
        let directory = &self.directory;
        identity::save_identity(directory, self.node, &layout)?;
        // Without the policies, the node would accept unauthenticated clients until it synchronizes.
        save_policies(directory, &admission.policies)?;
        write_durably(directory, AUTHORITY_FILE, authorities.as_bytes())?;
        write_durably(directory, CERTIFICATE_FILE, certificate.as_bytes())?;
        for (name, secret) in SECRET_FILES.iter().zip(token_secrets) {
            write_durably(directory, name, secret)?;
        }
        if let Some(key) = &admission.authority_key {
            write_durably(directory, AUTHORITY_KEY_FILE, key.as_bytes())?;
        }
        Ok(layout)
    }

    fn unsaved_settings(&self, admission: &Admission, layout: &Layout) -> UnsavedSettings {
        let mut seeds: Vec<&str> = Vec::new();
        for seed in admission.seeds.iter().chain(&self.ticket.seeds).filter(|seed| seed.parse::<HostPort>().is_ok()) {
            if seeds.len() < MAX_SEEDS && !seeds.contains(&seed.as_str()) {
                seeds.push(seed);
            }
        }
        let secrets = SECRET_FILES.iter().take(admission.token_secrets.len()).copied().collect::<Vec<_>>();
        let unsaved = UnsavedSettings::new(&self.directory, &admission.name, layout)
            .with_durability(admission.durability)
            .with("node.seeds", seeds.join(","))
            .with("cluster.secret_file", secrets.join(","));
        if admission.authority_key.is_some() { unsaved.with_authority_key() } else { unsaved }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_host::settings::Sources;
    use dunlin_host::tls::certificates::Authority;
    use dunlin_model::base::ClusterId;
    use dunlin_service::join::ticket::{Invitation, unix_seconds};

    const CLUSTER: ClusterId = ClusterId(0xc1);

    fn invitation(number: u64) -> Invitation {
        let expires = unix_seconds() + 600;
        Invitation { number, cluster: CLUSTER, issuer: NodeId(7), name: "d".into(), zone: "east".into(), expires }
    }

    fn ticket(invitation: Invitation) -> String {
        let authority = Authority::generate(CLUSTER).unwrap();
        Ticket::new(&authority, invitation, "127.0.0.1:1".into(), Vec::new()).unwrap().to_string()
    }

    fn candidate(directory: &Path) -> Box<Candidate> {
        match prepare(directory, &ticket(invitation(1))).unwrap() {
            Prepared::Candidate(candidate) => candidate,
            Prepared::Member => panic!("the node has not joined yet"),
        }
    }

    #[test]
    fn interrupted_join_keeps_the_same_identity() {
        let directory = tempfile::tempdir().unwrap();
        let first = candidate(directory.path());
        let again = candidate(directory.path());
        assert_eq!((first.node, first.key.serialize_pem()), (again.node, again.key.serialize_pem()));
        fs::remove_file(directory.path().join(JOINING_FILE)).unwrap();
        assert_eq!(candidate(directory.path()).key.serialize_pem(), first.key.serialize_pem());
    }

    #[test]
    fn non_empty_directory_is_refused_and_the_file_is_named() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("manifest"), "").unwrap();
        let message = prepare(directory.path(), &ticket(invitation(1))).err().unwrap().to_string();
        assert!(message.contains("found manifest") && message.contains("without --join"), "{message}");
    }

    #[test]
    fn malformed_ticket_leaves_only_the_marker() {
        let directory = tempfile::tempdir().unwrap();
        let message = prepare(directory.path(), "").err().unwrap().to_string();
        assert!(message.contains("not a ticket") && message.contains("dunlin cluster invite"), "{message}");
        assert_eq!(significant_files(directory.path()).unwrap(), [JOINING_FILE]);
    }

    #[test]
    fn ticket_without_a_name_lets_the_issuer_choose_one() {
        let directory = tempfile::tempdir().unwrap();
        let ticket = ticket(Invitation { name: String::new(), ..invitation(1) });
        let Prepared::Candidate(candidate) = prepare(directory.path(), &ticket).unwrap() else { panic!() };
        let settings = Sources { fallback_file: Some(candidate.settings()), ..Sources::default() }.load().unwrap();
        assert_eq!((candidate.request(&settings).unwrap().name.as_str(), settings.node.zone.as_str()), ("", "east"));
    }
}
