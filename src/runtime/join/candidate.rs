//! The joining node: generates an identity, requests admission and saves the response.

use super::client::{JoinClient, JoinClientError};
use super::message::{Admission, JoinRequest, JoinResponse};
use super::ticket::Ticket;
use crate::base::NodeId;
use crate::control::ActorGcMode;
use crate::ring::Layout;
use crate::runtime::data_dir::identity::{self, write_durably};
use crate::runtime::data_dir::join_files::{
    AUTHORITY_FILE, CERTIFICATE_FILE, JOINING_FILE, KEY_FILE, SECRET_FILES, SETTINGS_FILE, is_ignorable,
    load_joined_settings,
};
use crate::runtime::data_dir::policies::save_policies;
use crate::runtime::process::error::ServeError;
use crate::runtime::settings::{HostPort, Settings, file_with};
use crate::runtime::tls::certificates::TlsFiles;
use crate::store::FileName;
use rcgen::{CertificateParams, KeyPair};
use serde_bytes::ByteBuf;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Delay before the first retry.
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);

/// Maximum delay between retries.
const MAX_BACKOFF: Duration = Duration::from_secs(5);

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
/// Fails if the directory holds other files or belongs to another cluster, or if the ticket has expired.
pub fn prepare(directory: &Path, ticket: &Ticket) -> Result<Prepared, ServeError> {
    identity::create_data_dir(directory)?;
    let cluster = ticket.invitation.cluster;
    if load_joined_settings(directory).map_err(|error| ServeError::from_io(directory, &error))?.is_some() {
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
    if node.is_none() {
        must_be_empty(directory)?;
    }
    ticket.check_expiry().map_err(|error| ServeError::Refused(error.to_string()))?;
    let key = key(directory)?;
    let node = match node {
        Some(node) => node,
        None => {
            let node = NodeId(rand::random());
            write_durably(directory, JOINING_FILE, format!("{node}\n").as_bytes())?;
            node
        }
    };
    Ok(Prepared::Candidate(Box::new(Candidate { directory: directory.into(), ticket: ticket.clone(), node, key })))
}

fn must_be_empty(directory: &Path) -> Result<(), ServeError> {
    let entries = fs::read_dir(directory).map_err(|error| ServeError::from_io(directory, &error))?;
    let mut names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    match names.find(|name| !is_ignorable(&FileName(name.clone()))) {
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
        let name = if invitation.name.is_empty() { self.default_name() } else { invitation.name.clone() };
        let given = [
            ("node.name", name),
            ("node.zone", invitation.zone.clone()),
            ("cluster.id", invitation.cluster.to_string()),
        ];
        (self.directory.join(SETTINGS_FILE), file_with("", &given))
    }

    /// Returns the name to use if neither the ticket nor the settings give one.
    fn default_name(&self) -> String {
        format!("node-{}", self.node.to_string().chars().take(8).collect::<String>())
    }

    /// Requests admission, retrying until the ticket expires, and saves the response. Cancel-safe.
    pub async fn join(&self, settings: &Settings) -> Result<(), ServeError> {
        self.check(settings)?;
        let failed = |error: JoinClientError| ServeError::Failed(error.to_string());
        let client = JoinClient::new(&self.ticket, settings.node.peer_address.ip()).map_err(failed)?;
        let request = self.request(settings)?;
        let address = &self.ticket.issuer_address;
        let mut back_off = INITIAL_BACKOFF;
        let admission = loop {
            let reason = match client.send(&request).await {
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
                Err(error) => error.to_string(),
            };
            self.ticket.check_expiry().map_err(|error| ServeError::Refused(error.to_string()))?;
            tracing::warn!(address, reason, "join request failed; retrying in {back_off:?}");
            tokio::time::sleep(back_off).await;
            back_off = (back_off * 2).min(MAX_BACKOFF);
        };
        client.close().await;
        self.persist(&admission, settings)?;
        tracing::info!(node = %self.node, name = settings.node.name, cluster = %self.ticket.invitation.cluster, "joined");
        Ok(())
    }

    fn check(&self, settings: &Settings) -> Result<(), ServeError> {
        let invitation = &self.ticket.invitation;
        let (configured, cluster) = (settings.cluster.id, invitation.cluster);
        if configured != cluster {
            return Err(ServeError::Refused(format!(
                "cluster.id is {configured} in the settings, but the ticket is for cluster {cluster}"
            )));
        }
        let (name, expected) = (&settings.node.name, &invitation.name);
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
            invitation: self.ticket.invitation.clone(),
            secret: self.ticket.secret(),
            node: self.node,
            name: settings.node.name.clone(),
            signing_request: ByteBuf::from(signing.der().to_vec()),
        })
    }

    fn wrong_issuer(&self, error: &JoinClientError) -> ServeError {
        let (address, cluster) = (&self.ticket.issuer_address, self.ticket.invitation.cluster);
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

    /// Validates the admission and saves its files. The settings file is written last and marks the join as complete.
    fn persist(&self, admission: &Admission, settings: &Settings) -> Result<(), ServeError> {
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
        if !tls.trusts(&self.ticket.authority) {
            return Err(invalid("the ticket's certificate authority is missing".into()));
        }
        let is_secret = |secret: &ByteBuf| secret.len() == 32;
        if !(1..=SECRET_FILES.len()).contains(&token_secrets.len()) || !token_secrets.iter().all(is_secret) {
            return Err(invalid("expected one or two secrets of 32 bytes".into()));
        }
        let directory = &self.directory;
        identity::save_identity(directory, (self.node, cluster), &admission.layout)?;
        // Without the policies, the node would accept unauthenticated clients until it synchronizes.
        save_policies(directory, &admission.policies)?;
        write_durably(directory, AUTHORITY_FILE, authorities.as_bytes())?;
        write_durably(directory, CERTIFICATE_FILE, certificate.as_bytes())?;
        for (name, secret) in SECRET_FILES.iter().zip(token_secrets) {
            write_durably(directory, name, secret)?;
        }
        write_durably(directory, SETTINGS_FILE, self.joined_settings(admission, &layout, settings).as_bytes())?;
        // A failure is harmless, because the settings file takes precedence.
        let _ = fs::remove_file(directory.join(JOINING_FILE));
        Ok(())
    }

    /// Returns the text of `joined.toml`: the node's identity and the addresses it was configured with when it joined.
    fn joined_settings(&self, admission: &Admission, layout: &Layout, settings: &Settings) -> String {
        let mut seeds: Vec<&str> = Vec::new();
        for seed in admission.seeds.iter().chain(&self.ticket.seeds).filter(|seed| seed.parse::<HostPort>().is_ok()) {
            if seeds.len() < MAX_SEEDS && !seeds.contains(&seed.as_str()) {
                seeds.push(seed);
            }
        }
        let secrets = SECRET_FILES.iter().take(admission.token_secrets.len()).copied().collect::<Vec<_>>();
        let mut given = vec![
            ("node.name", settings.node.name.clone()),
            ("node.zone", settings.node.zone.clone()),
            ("node.seeds", seeds.join(",")),
            ("node.http_address", settings.node.http_address.to_string()),
            ("node.peer_address", settings.node.peer_address.to_string()),
            ("cluster.id", layout.cluster.to_string()),
            ("cluster.partitions", layout.partitioning.count().to_string()),
            ("cluster.replicas", layout.replicas.to_string()),
            ("cluster.secret_file", secrets.join(",")),
            ("tls.ca", AUTHORITY_FILE.into()),
            ("tls.certificate", CERTIFICATE_FILE.into()),
            ("tls.key", KEY_FILE.into()),
            ("tls.allow_insecure_http", settings.tls.allow_insecure_http.to_string()),
        ];
        given.extend(settings.node.advertise_address.iter().map(|at| ("node.advertise_address", at.to_string())));
        given.extend(settings.membership.address.iter().map(|at| ("membership.address", at.to_string())));
        let gc_enabled = settings.cluster.actor_gc == ActorGcMode::Automatic;
        given.extend(gc_enabled.then(|| ("cluster.actor_gc", "automatic".into())));
        let heading = format!(
            "Settings with which node {} ({}) joined cluster {}. The configuration file, environment and flags \
             override them.",
            settings.node.name, self.node, layout.cluster
        );
        file_with(&heading, &given)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::join::ticket::Invitation;
    use crate::runtime::join::ticket::tests::{CLUSTER, invitation};
    use crate::runtime::tls::certificates::Authority;

    fn ticket(invitation: Invitation) -> Ticket {
        let authority = Authority::generate(CLUSTER).unwrap();
        Ticket::new(&authority, invitation, "127.0.0.1:1".into(), Vec::new()).unwrap()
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
    fn expired_ticket_creates_no_files() {
        let directory = tempfile::tempdir().unwrap();
        let late = ticket(Invitation { expires: 1, ..invitation(1) });
        let message = prepare(directory.path(), &late).err().unwrap().to_string();
        assert!(message.contains("expired") && message.contains("dunlin cluster invite"), "{message}");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    #[test]
    fn ticket_without_a_name_uses_a_default_name() {
        let directory = tempfile::tempdir().unwrap();
        let ticket = ticket(Invitation { name: String::new(), ..invitation(1) });
        let Prepared::Candidate(candidate) = prepare(directory.path(), &ticket).unwrap() else { panic!() };
        let (_, text) = candidate.settings();
        assert!(text.contains("name = \"node-") && text.contains("zone = \"east\""), "{text}");
    }
}
