//! How a node is entered by HTTP, as its settings and files say.

use super::access::{ADMIN_TOKEN_FILE, AnonymousAccess, Authenticator, BearerToken};
use super::data_dir::identity::{NodeIdentity, write_durably};
use super::http::{HttpTls, HttpTlsFiles};
use super::process::error::ServeError;
use super::settings::Settings;
use std::sync::Arc;

/// The gate, and the token by which it knows the node's admin.
pub(super) fn gate(settings: &Settings, identity: &NodeIdentity) -> (Arc<Authenticator>, BearerToken) {
    let admin = BearerToken::generate();
    let gate = Authenticator::new(&identity.policies, openness(settings), Some(admin.clone()));
    // The first user may have been made while this node was away.
    let is_alone = identity.layout.nodes.iter().all(|node| node.id == identity.node);
    (Arc::new(if is_alone { gate } else { gate.unsynchronized() }), admin)
}

/// Hands out the token, and makes TLS if it is configured. Whoever can read the node's files is its admin, and so the
/// first user comes to be (decision 0051). Not before the directory is this process's own.
pub(super) fn open_front_door(settings: &Settings, admin: &BearerToken) -> Result<Option<Arc<HttpTls>>, ServeError> {
    write_durably(&settings.node.data_dir, ADMIN_TOKEN_FILE, format!("{}\n", admin.reveal()).as_bytes())?;
    let files = settings.tls.http_certificate.clone().zip(settings.tls.http_key.clone());
    let client_ca = settings.tls.http_client_ca.clone();
    let tls = files.map(|(certificate, key)| HttpTls::load(HttpTlsFiles { certificate, key, client_ca }));
    let tls = tls.transpose().map_err(|error| ServeError::Refused(format!("tls.http_certificate: {error}")))?;
    Ok(tls.map(Arc::new))
}

/// Who can be reached from elsewhere knows its clients from the first moment, unless it was told otherwise.
fn openness(settings: &Settings) -> AnonymousAccess {
    let near = settings.node.http_address.ip().is_loopback() || settings.tls.allow_insecure_http;
    if near && settings.tls.http_client_ca.is_none() { AnonymousAccess::Allowed } else { AnonymousAccess::Denied }
}
