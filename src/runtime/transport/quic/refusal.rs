//! Recognizes the connection errors that certificates cause.

use super::close::Close;
use dunlin_core::control::Rejection;
use dunlin_host::tls::admission::PeerAdmission;
use dunlin_host::tls::refusals::{Cause, Refusal};
use quinn::{ConnectionError, TransportErrorCode};

/// The TLS alert `certificate_revoked`.
const REPLACED_AUTHORITY: u8 = 44;

/// The TLS alert `access_denied`.
const MISSED_ROTATION: u8 = 49;

/// The TLS alert `decrypt_error`.
const UNKNOWN_AUTHORITY: u8 = 51;

/// The TLS alert `unknown_ca`.
const OTHER_CLUSTER: u8 = 48;

/// The TLS alert `certificate_expired`, also sent for certificates that are not valid yet.
const EXPIRED: u8 = 45;

/// The TLS alert `no_application_protocol`.
pub const NO_SUCH_PROTOCOL: u8 = 120;

/// Returns whether a certificate has caused `error`, and records it if the peer at `address` has refused this node's.
pub(crate) fn record_refusal(admission: &PeerAdmission, address: &str, error: &ConnectionError) -> bool {
    let Some(cause) = cause_of(error) else { return false };
    // The verifier has recorded this node's own refusals, except those of other clusters, which are mutual.
    if cause == Cause::OtherCluster || !matches!(error, ConnectionError::TransportError(_)) {
        admission.refusals().record(Refusal::ByPeer(address.into(), cause));
    }
    true
}

fn cause_of(error: &ConnectionError) -> Option<Cause> {
    if Close::Revoked.is_cause_of(error) {
        return Some(Cause::Rules(Rejection::Revoked));
    }
    if Close::ReplacedAuthority.is_cause_of(error) {
        return Some(Cause::Rules(Rejection::ReplacedAuthority));
    }
    match alert_of(error)? {
        REPLACED_AUTHORITY => Some(Cause::Rules(Rejection::ReplacedAuthority)),
        MISSED_ROTATION => Some(Cause::Rules(Rejection::MissedRotation)),
        UNKNOWN_AUTHORITY => Some(Cause::Rules(Rejection::UnknownAuthority)),
        OTHER_CLUSTER => Some(Cause::OtherCluster),
        EXPIRED => Some(Cause::OutsideValidity),
        _ => None,
    }
}

/// Returns the TLS alert that ended a handshake, from either side.
pub fn alert_of(error: &ConnectionError) -> Option<u8> {
    let code = match error {
        ConnectionError::TransportError(error) => error.code,
        ConnectionError::ConnectionClosed(close) => close.error_code,
        _ => return None,
    };
    (0..=u8::MAX).find(|alert| TransportErrorCode::crypto(*alert) == code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_refusals_of_certificates_have_a_cause() {
        let closed = |close: Close| {
            cause_of(&ConnectionError::ApplicationClosed(quinn::ApplicationClose {
                error_code: close.code(),
                reason: Default::default(),
            }))
        };
        assert_eq!(closed(Close::ReplacedAuthority), Some(Cause::Rules(Rejection::ReplacedAuthority)));
        assert_eq!(closed(Close::Refused), None);
        let alert = |code| {
            let error = quinn::ConnectionClose {
                error_code: TransportErrorCode::crypto(code),
                frame_type: None,
                reason: Default::default(),
            };
            cause_of(&ConnectionError::ConnectionClosed(error))
        };
        assert_eq!(alert(OTHER_CLUSTER), Some(Cause::OtherCluster));
        assert_eq!(alert(EXPIRED), Some(Cause::OutsideValidity));
        assert_eq!((alert(NO_SUCH_PROTOCOL), cause_of(&ConnectionError::TimedOut)), (None, None));
    }
}
