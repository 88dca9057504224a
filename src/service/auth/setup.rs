//! Sets up authentication when a node starts.

use super::authenticator::{AnonymousAccess, Authenticator};
use super::token::BearerToken;
use dunlin_host::data_dir::ADMIN_TOKEN_FILE;
use dunlin_host::data_dir::identity::{NodeIdentity, write_durably};
use dunlin_host::process::error::ServeError;
use dunlin_host::settings::Settings;
use std::sync::Arc;

/// Returns the node's authenticator and the newly generated admin token that it accepts.
pub fn create_authenticator(settings: &Settings, identity: &NodeIdentity) -> (Arc<Authenticator>, BearerToken) {
    let admin = BearerToken::generate();
    let authenticator = Authenticator::new(&identity.policies, anonymous_access(settings), Some(admin.clone()));
    // Users and tokens may have changed on other nodes while this node was down.
    authenticator.lease().end();
    let is_alone = identity.layout.nodes.iter().all(|node| node.id == identity.node);
    if !is_alone {
        authenticator.mark_unsynchronized();
    }
    (Arc::new(authenticator), admin)
}

/// Writes the admin token to the data directory, where an operator can read it to create the first user. Call this only after
/// the process has locked the directory.
pub fn write_admin_token(settings: &Settings, admin: &BearerToken) -> Result<(), ServeError> {
    write_durably(&settings.node.data_dir, ADMIN_TOKEN_FILE, format!("{}\n", admin.reveal()).as_bytes())?;
    Ok(())
}

/// A listener on a non-loopback address requires authentication from the start, unless `tls.allow_insecure_http` is set.
fn anonymous_access(settings: &Settings) -> AnonymousAccess {
    let is_trusted = settings.node.http_address.ip().is_loopback() || settings.tls.allow_insecure_http;
    if is_trusted && settings.tls.http_client_ca.is_none() { AnonymousAccess::Allowed } else { AnonymousAccess::Denied }
}
