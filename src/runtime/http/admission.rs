//! Who sends a request, and whether it may.

use super::peer::Peer;
use super::problem::{Code, Problem};
use super::state::HttpState;
use crate::runtime::access::{AuthError, Caller, Credentials, Role};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{AUTHORIZATION, HeaderMap, RETRY_AFTER, WWW_AUTHENTICATE};

/// What a client may prove itself by.
const CHALLENGE: &str = "Bearer realm=\"dunlin\", Basic realm=\"dunlin\", charset=\"UTF-8\"";

impl HttpState {
    /// Who sends a request with this head. Nobody is asked for what anybody may do.
    pub(super) async fn identify(&self, role: Role, headers: &HeaderMap, peer: &Peer) -> Result<Caller, Problem> {
        let gate = &self.access.authenticator;
        if role == Role::Anybody {
            return Ok(Caller::Anonymous);
        }
        if gate.is_open() {
            return Ok(Caller::Unrestricted);
        }
        let certificate = peer.certificate.as_deref();
        let Some(header) = headers.get(AUTHORIZATION) else {
            let credentials = Credentials { certificate, ..Credentials::default() };
            return gate.authenticate(credentials, (self.wall_clock)()).await.map_err(refused);
        };
        let text = header.to_str().unwrap_or_default();
        let (scheme, rest) = text.split_once(' ').unwrap_or((text, ""));
        let rest = rest.trim();
        if scheme.eq_ignore_ascii_case("bearer") {
            let credentials = Credentials { bearer: Some(rest), ..Credentials::default() };
            return gate.authenticate(credentials, (self.wall_clock)()).await.map_err(refused);
        }
        let decoded = STANDARD.decode(rest).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"));
        let Some((name, password)) = decoded.as_deref().and_then(name_and_password) else {
            return Err(unauthenticated("the Authorization header is neither Bearer TOKEN nor Basic NAME:PASSWORD"));
        };
        let credentials = Credentials { basic: Some((name, password)), ..Credentials::default() };
        gate.authenticate(credentials, (self.wall_clock)()).await.map_err(refused)
    }
}

/// May it do this to this key, or to all keys with this prefix?
pub(super) fn check(caller: &Caller, role: Role, key: &[u8]) -> Result<(), Problem> {
    if caller.is_allowed(role, key) {
        return Ok(());
    }
    let what = match role {
        Role::Admin => "look after the cluster".to_owned(),
        Role::Read | Role::Write if key.is_empty() => format!("{} all keys", role.name()),
        Role::Read | Role::Write => format!("{} this", role.name()),
        Role::Metrics | Role::Anybody => "look at the node".into(),
    };
    if caller.must_wait_for_sync(role) {
        return Err(early());
    }
    if *caller == Caller::Anonymous {
        return Err(unauthenticated("say who you are: with a bearer token, a name and password, or a certificate"));
    }
    let detail = format!("{} may not {what}; it needs the role {}", caller.name(), role.name());
    Err(Problem::new(Code::Forbidden, detail).with("role", role.name()).with("retryable", false))
}

fn name_and_password(decoded: &[u8]) -> Option<(&str, &[u8])> {
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    let (name, password) = decoded.split_at_checked(colon)?;
    Some((std::str::from_utf8(name).ok()?, password.get(1..)?))
}

fn refused(refusal: AuthError) -> Problem {
    match refusal {
        AuthError::InvalidCredentials => {
            unauthenticated("the token, or the name and password, are not right, not any more or not yet")
        }
        AuthError::NotSynchronized => early(),
        AuthError::Busy => {
            let detail = "too many passwords are being checked; a token needs no check";
            Problem::new(Code::TooManyRequests, detail).with("retryable", true).header(RETRY_AFTER, "1")
        }
    }
}

/// Whoever is right is let in as soon as another node has told whom the cluster knows.
fn early() -> Problem {
    let detail = "this node has just started, and no other has told it yet whom the cluster lets in; nothing was done";
    Problem::new(Code::NotReady, detail).with("in_doubt", false).with("retryable", true)
}

fn unauthenticated(detail: &str) -> Problem {
    Problem::new(Code::Unauthenticated, detail).with("retryable", false).header(WWW_AUTHENTICATE, CHALLENGE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_may_have_colons_and_any_bytes() {
        assert_eq!(name_and_password(b"a:b:c\xff"), Some(("a", &b"b:c\xff"[..])));
        assert_eq!(name_and_password(b"a:"), Some(("a", &b""[..])));
        assert_eq!(name_and_password(b"a"), None);
        assert_eq!(name_and_password(b"\xff:a"), None);
    }
}
