//! Explains permanent connection refusals to operators.

use super::close::Close;
use quinn::{ConnectionError, TransportErrorCode};

/// The TLS alert `unknown_ca`.
const UNKNOWN_AUTHORITY: u8 = 48;

/// The TLS alert `certificate_expired`, also sent for certificates that are not valid yet.
const EXPIRED: u8 = 45;

/// The TLS alert `no_application_protocol`.
pub const NO_SUCH_PROTOCOL: u8 = 120;

/// Returns the cause of a permanent refusal and its remedy, or `None` if dialing again may succeed.
pub(crate) fn advice(error: &ConnectionError) -> Option<&'static str> {
    if Close::ReplacedAuthority.is_cause_of(error) {
        return Some(
            "the cluster has replaced the authority that signed this node's certificate. Run `dunlin certs issue` with \
             the ca.pem and ca-key.pem in the data directory of an issuer, or join with a ticket",
        );
    }
    match alert_of(error)? {
        UNKNOWN_AUTHORITY => Some(
            "the peer belongs to another cluster: the certificates are signed by different authorities. If the \
             address is wrong, correct node.seeds. To move this node to that cluster, empty its data directory \
             and join with a ticket from `dunlin cluster invite`",
        ),
        EXPIRED => Some(
            "a certificate has expired or is not valid yet; check the clocks of both machines, then renew it \
             with `dunlin certs issue`",
        ),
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
    fn only_permanent_refusals_give_advice() {
        let closed = |close: Close| {
            advice(&ConnectionError::ApplicationClosed(quinn::ApplicationClose {
                error_code: close.code(),
                reason: Default::default(),
            }))
        };
        assert!(closed(Close::ReplacedAuthority).is_some_and(|text| text.contains("certs issue")));
        assert_eq!(closed(Close::Refused), None);
        let alert = |code| {
            let error = quinn::ConnectionClose {
                error_code: TransportErrorCode::crypto(code),
                frame_type: None,
                reason: Default::default(),
            };
            advice(&ConnectionError::ConnectionClosed(error))
        };
        assert!(alert(UNKNOWN_AUTHORITY).is_some_and(|text| text.contains("another cluster")));
        assert!(alert(EXPIRED).is_some_and(|text| text.contains("certs issue")));
        assert_eq!((alert(NO_SUCH_PROTOCOL), advice(&ConnectionError::TimedOut)), (None, None));
    }
}
