//! Decides which nodes must have a change of the policies before its client gets the response (lease rule).

use super::error::AccessError;
use crate::auth::{AUTHENTICATION_DISABLED, AccessDenied, AccessRules, Authenticator, Caller};
use dunlin_core::control::PolicyQuorum;
use dunlin_model::policy::{AUTHENTICATION_ENTRY, PolicyEdit, PolicyError};
use dunlin_runtime::cluster::control_handle::ControlHandle;
use std::pin::pin;
use std::time::Duration;

/// A confirmation takes longer than this only if a node does not respond.
const SLOW_CONFIRMATION: Duration = Duration::from_secs(1);

/// The most policies that an audit entry names. An import can change thousands.
const MAX_LOGGED_NAMES: usize = 100;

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
    /// Like `Revocation`, for a credential with which a node would serve keys even after its lease has ended.
    UnleasedRevocation,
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
        Impact::NewCredential | Impact::Revocation | Impact::UnleasedRevocation if has_leases && is_unconfirmed => {
            names
                .extend([AUTHENTICATION_ENTRY, AUTHENTICATION_DISABLED, AUTHENTICATION_UNCONFIRMED].map(str::to_owned));
            PolicyQuorum::EveryServer
        }
        Impact::Revocation if has_leases => PolicyQuorum::EveryLeaseholder,
        Impact::UnleasedRevocation if has_leases => PolicyQuorum::EveryServer,
        _ => PolicyQuorum::Majority,
    };
    match control.confirm_policies_on(quorum, names).await.ok_or(AccessError::ShuttingDown)? {
        Err(PolicyError::Unconfirmed { acks, required }) if !is_unconfirmed => {
            return Err(AccessError::StillServed { acks, required });
        }
        confirmed => confirmed?,
    }
    if quorum == PolicyQuorum::EveryServer && is_unconfirmed {
        // After a failure, the next change asks all nodes again.
        control.edit_policies(vec![(AUTHENTICATION_UNCONFIRMED.into(), PolicyEdit::Remove)]).await;
    }
    Ok(())
}

/// Awaits the confirmation of a change. A revocation can take long enough for the node to fail before its request ends, so
/// it gets an audit entry of its own while it waits.
pub(super) async fn log_if_slow<T>(
    caller: Option<&Caller>,
    impact: Impact,
    names: &[String],
    confirmation: impl Future<Output = T>,
) -> T {
    let mut confirmation = pin!(confirmation);
    if let Ok(result) = tokio::time::timeout(SLOW_CONFIRMATION, &mut confirmation).await {
        return result;
    }
    if let (Some(caller), Impact::Revocation | Impact::UnleasedRevocation) = (caller, impact) {
        let policies = names.get(..MAX_LOGGED_NAMES).unwrap_or(names);
        tracing::info!(target: "dunlin::audit", caller = caller.name(), ?policies, "applied; waiting for other nodes");
    }
    confirmation.await
}

/// Fetches the entries of a majority, unless this node knows a credential. It may have missed its creation, and a client
/// would take a 404 to mean that the credential is gone.
pub(super) async fn catch_up(
    control: &ControlHandle,
    authenticator: &Authenticator,
    is_known: impl FnOnce(&AccessRules) -> bool,
) -> Result<(), AccessDenied> {
    let is_known = is_known(&authenticator.rules());
    if is_known || control.refresh_policies().await == Some(Ok(())) { Ok(()) } else { Err(AccessDenied::CutOff) }
}
