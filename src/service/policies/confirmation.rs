//! Decides which nodes must have a change of the policies before its client gets the response (lease rule).

use super::error::AccessError;
use crate::auth::{AUTHENTICATION_DISABLED, Authenticator};
use dunlin_core::control::PolicyQuorum;
use dunlin_model::policy::{AUTHENTICATION_ENTRY, PolicyEdit};
use dunlin_runtime::cluster::control_handle::ControlHandle;

/// The policy that exists from when authentication is turned on until every node has confirmed that. A node that has
/// missed it needs no lease, and would serve the holder of a revoked credential like anyone else.
pub(super) const AUTHENTICATION_UNCONFIRMED: &str = "authentication-unconfirmed";

/// What a kind of request can do to the access of clients. This must not depend on what one request has changed: a
/// repeated revocation changes nothing, and has to wait like the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Impact {
    /// It changes no credential.
    None,
    /// It creates a user or token, which ends only the access of anonymous clients.
    NewCredential,
    /// It can end or narrow any access.
    Revocation,
}

/// Waits until the policies with these `names` are durable, and until no node serves an access that they have ended.
pub(crate) async fn confirm(
    control: &ControlHandle,
    authenticator: &Authenticator,
    impact: Impact,
    mut names: Vec<String>,
) -> Result<(), AccessError> {
    let has_leases = authenticator.rules().requires_authentication;
    let is_unconfirmed = authenticator.rules().has_policy(AUTHENTICATION_UNCONFIRMED);
    let quorum = match impact {
        Impact::NewCredential | Impact::Revocation if has_leases && is_unconfirmed => {
            names
                .extend([AUTHENTICATION_ENTRY, AUTHENTICATION_DISABLED, AUTHENTICATION_UNCONFIRMED].map(str::to_owned));
            PolicyQuorum::EveryServer
        }
        Impact::Revocation if has_leases => PolicyQuorum::EveryLeaseholder,
        Impact::None | Impact::NewCredential | Impact::Revocation => PolicyQuorum::Majority,
    };
    control.confirm_policies_on(quorum, names).await.ok_or(AccessError::ShuttingDown)??;
    if quorum == PolicyQuorum::EveryServer {
        // After a failure, the next change asks all nodes again.
        control.edit_policies(vec![(AUTHENTICATION_UNCONFIRMED.into(), PolicyEdit::Remove)]).await;
    }
    Ok(())
}
