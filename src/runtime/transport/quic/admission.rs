//! Closes the connections of peers that the cluster does not admit.

use super::close::Close;
use dunlin_host::tls::admission::{PeerAdmission, Rejection};
use dunlin_host::tls::inspect::identity_of;
use quinn::Connection;
use rustls::pki_types::CertificateDer;
use std::future::Future;

/// Returns the peer's verified certificate.
pub(crate) fn certificate_of(connection: &Connection) -> Option<CertificateDer<'static>> {
    connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?.into_iter().next()
}

/// Returns whether the peer is admitted, and closes the connection if it is not.
pub(crate) fn admit_or_close(admission: &PeerAdmission, connection: &Connection) -> bool {
    let close = match certificate_of(connection).map(|certificate| admission.check(&certificate)) {
        Some(Ok(())) => return true,
        Some(Err(Rejection::Revoked)) => Close::Revoked,
        Some(Err(Rejection::ReplacedAuthority)) => Close::ReplacedAuthority,
        None => Close::Refused,
    };
    tracing::debug!(address = %connection.remote_address(), reason = ?close, "refused a peer");
    close.close(connection);
    false
}

/// Runs `work` while the peer is admitted, and otherwise closes the connection and returns `None`. Also records whether
/// the peer has closed the connection because this node is revoked.
pub(crate) async fn while_admitted<T>(
    admission: &PeerAdmission,
    connection: &Connection,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut rules = admission.rules.subscribe();
    let refused = async { while admit_or_close(admission, connection) && rules.changed().await.is_ok() {} };
    let result = tokio::select! {
        biased;
        () = refused => return None,
        result = work => result,
    };
    if connection.close_reason().is_some_and(|reason| Close::Revoked.is_cause_of(&reason))
        && let Some((peer, _)) = certificate_of(connection).as_ref().and_then(identity_of)
    {
        admission.refused_by.send_replace(Some(peer));
    }
    Some(result)
}
