//! Closes the connections of peers that the cluster does not admit.

use super::close::Close;
use super::dual_stack::canonical;
use super::refusal::record_refusal;
use dunlin_core::control::Rejection;
use dunlin_host::tls::admission::PeerAdmission;
use dunlin_host::tls::inspect::identity_of;
use dunlin_host::tls::refusals::{Cause, Refusal};
use quinn::Connection;
use rustls::pki_types::CertificateDer;
use std::future::Future;

/// Returns the peer's verified certificate.
pub(crate) fn certificate_of(connection: &Connection) -> Option<CertificateDer<'static>> {
    connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?.into_iter().next()
}

/// Returns whether the peer is admitted, and closes the connection if it is not.
pub(crate) fn admit_or_close(admission: &PeerAdmission, connection: &Connection) -> bool {
    let Some(certificate) = certificate_of(connection) else {
        Close::Refused.close(connection);
        return false;
    };
    let Err(rejection) = admission.check(&certificate) else { return true };
    if let Some((peer, _)) = identity_of(&certificate) {
        admission.refusals().record(Refusal::OfPeer(peer, Cause::Rules(rejection)));
    }
    let close = if rejection == Rejection::Revoked { Close::Revoked } else { Close::ReplacedAuthority };
    close.close(connection);
    false
}

/// Runs `work` while the peer is admitted, and otherwise closes the connection and returns `None`. Also records whether
/// the peer has closed the connection because of this node's certificate.
pub(crate) async fn while_admitted<T>(
    admission: &PeerAdmission,
    connection: &Connection,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut rules = admission.rules.subscribe();
    let refused = async {
        while admit_or_close(admission, connection) && rules.changed().await.is_ok() {
            // The peer may only have renewed its key since the handshake. The next connection shows a real problem.
            let checked = certificate_of(connection).map(|certificate| admission.check(&certificate));
            if checked == Some(Err(Rejection::ReplacedAuthority)) {
                Close::Redialling.close(connection);
                break;
            }
        }
    };
    let result = tokio::select! {
        biased;
        () = refused => return None,
        result = work => result,
    };
    let Some(reason) = connection.close_reason() else { return Some(result) };
    record_refusal(admission, &canonical(connection.remote_address()), &reason);
    if Close::Revoked.is_cause_of(&reason)
        && let Some((peer, _)) = certificate_of(connection).as_ref().and_then(identity_of)
    {
        admission.refused_by.send_replace(Some(peer));
    }
    Some(result)
}
