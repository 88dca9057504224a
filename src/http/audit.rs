//! The audit log: admin changes and denied requests.

use super::connections;
use super::peer::Peer;
use super::protocol::path::percent_decoded;
use super::protocol::problem::Problem;
use super::protocol::response::Response;
use axum::response::IntoResponse;
use dunlin_api::Code;
use dunlin_host::settings::Durability;
use dunlin_model::base::{Key, shortened_key};
use dunlin_service::auth::{BearerToken, Caller};
use hyper::StatusCode;
use hyper::http::request::Parts;
use serde_json::Value;
use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Maximum number of denied requests logged per second, so that a client cannot fill the disk. The next line that is
/// logged reports how many were suppressed.
const MAX_DENIALS_PER_SECOND: u64 = 10;

/// A path that any client can choose is truncated to this many characters.
const MAX_PATH_CHARACTERS: usize = 200;

/// Writes log lines with the target `dunlin::audit`. They contain no headers, query or body; a handler can add a
/// description of its change.
#[derive(Debug, Default)]
pub(super) struct AuditLog {
    /// The current second in the high 40 bits, and the number of denied requests in that second in the low 24 bits.
    window: AtomicU64,
    suppressed: AtomicU64,
    /// In in-memory mode, keys must not reach the log, which may be a file.
    durability: Durability,
}

/// A response extension that describes an admin change. It is not sent to the client.
#[derive(Debug, Clone)]
struct Change(Value);

/// Attaches a description of the change for the audit log. `change` must not contain secrets.
pub(crate) fn with_change(mut response: Response, change: Value) -> Response {
    response.extensions_mut().insert(Change(change));
    response
}

/// A response extension that keeps an admin request out of the audit log.
#[derive(Debug, Clone)]
struct Unaudited;

/// Keeps a periodic admin request, which changes neither data nor permissions, from flooding the audit log.
pub(crate) fn without_audit(mut response: Response) -> Response {
    response.extensions_mut().insert(Unaudited);
    response
}

/// A request for a route of the admin role. Dropping it writes its entry, so the entry does not depend on how the
/// request ends.
pub(super) struct AdminRequest {
    caller: Caller,
    peer: Peer,
    head: Arc<Parts>,
    is_audited: bool,
    /// `None` if the node stops before the handler has finished.
    status: Option<StatusCode>,
    change: Option<Change>,
}

impl AdminRequest {
    pub(super) fn new(caller: &Caller, peer: &Peer, head: &Arc<Parts>) -> AdminRequest {
        AdminRequest {
            caller: caller.clone(),
            peer: peer.clone(),
            head: Arc::clone(head),
            is_audited: !head.method.is_safe(),
            status: None,
            change: None,
        }
    }

    /// Runs the handler. A change runs to its end even if its connection closes, so that the entry has its outcome.
    pub(super) async fn run(self, handler: impl Future<Output = Response> + Send + 'static) -> Response {
        if self.head.method.is_safe() {
            return self.finish(handler.await);
        }
        let finished = connections::spawn_for_request(async move { self.finish(handler.await) }).await;
        finished
            .unwrap_or_else(|error| Problem::new(Code::OutcomeUnknown, error.to_string()).in_doubt().into_response())
    }

    /// A read is audited only if its handler has described it.
    fn finish(mut self, mut response: Response) -> Response {
        self.status = Some(response.status());
        self.change = response.extensions_mut().remove();
        self.is_audited =
            (self.is_audited || self.change.is_some()) && response.extensions().get::<Unaudited>().is_none();
        response
    }
}

impl Drop for AdminRequest {
    fn drop(&mut self) {
        if !self.is_audited {
            return;
        }
        let caller = self.caller.name();
        let method = &self.head.method;
        let path = redacted_path(self.head.uri.path());
        let status = self.status.map(|status| status.as_u16());
        let change = self.change.as_ref().map(|Change(change)| tracing::field::display(change));
        tracing::info!(target: "dunlin::audit", caller, address = %self.peer, %method, path = &*path, status, change, "admin");
    }
}

/// Returns the path without a secret that was put there by mistake: a full token instead of its id, or
/// `name:password` instead of a user name.
fn redacted_path(path: &str) -> Cow<'_, str> {
    let decoded = percent_decoded(path);
    let decoded = decoded.as_deref().map_or(path.into(), String::from_utf8_lossy);
    let password = decoded.split_once(':').filter(|(before, _)| before.starts_with("/admin/users/"));
    let redacted = BearerToken::redact(&decoded).or_else(|| Some(format!("{}:...", password?.0)));
    redacted.map_or(path.into(), Cow::Owned)
}

/// Returns whether a response belongs in the audit log as a denial.
pub(super) fn is_denied(status: StatusCode) -> bool {
    matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::TOO_MANY_REQUESTS)
}

impl AuditLog {
    pub(super) fn new(durability: Durability) -> Self {
        Self { durability, ..Self::default() }
    }

    /// Logs a 401, 403 or 429, subject to the rate limit. `second` is the current Unix time.
    pub(super) fn log_denied(&self, peer: &Peer, head: &Parts, status: StatusCode, second: u64) {
        if !self.within_rate_limit(second) {
            self.suppressed.fetch_add(1, Ordering::Relaxed);
            return;
        }
        let caller = connections::current_caller();
        let caller = caller.name();
        let method = &head.method;
        let status = status.as_u16();
        let suppressed = self.suppressed.swap(0, Ordering::Relaxed);
        let path = self.loggable_path(head.uri.path());
        tracing::warn!(target: "dunlin::audit", caller, address = %peer, %method, path, status, suppressed, "denied");
    }

    /// Returns the truncated path without secrets, and in in-memory mode without its key.
    pub(super) fn loggable_path(&self, path: &str) -> String {
        let path = redacted_path(path);
        let key_at = path.match_indices('/').nth(1).filter(|_| !path.starts_with("/admin/")).map(|(end, _)| end + 1);
        let shown = match key_at.and_then(|at| path.split_at_checked(at)) {
            Some((route, _)) if self.durability == Durability::Memory => format!("{route}..."),
            // A token that was put there by mistake has been cut already.
            Some((route, key)) if matches!(path, Cow::Borrowed(_)) => {
                format!("{route}{}", shortened_key(&percent_decoded(key).unwrap_or_else(|| key.into())))
            }
            _ => path.to_string(),
        };
        shown.chars().take(MAX_PATH_CHARACTERS).collect()
    }

    /// Returns the key without secrets, or `None` in in-memory mode.
    pub(super) fn loggable_key(&self, key: &Key) -> Option<String> {
        (self.durability != Durability::Memory)
            .then(|| shortened_key(key.as_bytes()).chars().take(MAX_PATH_CHARACTERS).collect())
    }

    fn within_rate_limit(&self, second: u64) -> bool {
        let window_start = second << 24;
        let counted = self.window.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |window| {
            Some(if window >> 24 == second { window.saturating_add(1) } else { window_start + 1 })
        });
        counted.is_ok_and(|before| before >> 24 != second || before - window_start < MAX_DENIALS_PER_SECOND)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_in_the_path_are_redacted() {
        for path in
            ["/admin/tokens/dunlin_7_secret", "/admin/tokens/dunlin_7_secret/", "/admin/tokens/dunlin%5F7_secret"]
        {
            assert_eq!(redacted_path(path), "/admin/tokens/dunlin_7_...");
        }
        assert_eq!(redacted_path("/admin/users/alice%3Ahunter2"), "/admin/users/alice:...");
        assert_eq!(redacted_path("/kv/a%20b:c"), "/kv/a%20b:c");
    }

    #[test]
    fn long_parts_of_a_key_are_shortened() {
        for (path, logged) in [
            ("/kv/user/42/cart", "/kv/user/42/cart"),
            ("/kv/session/0123456789abcdef0123456789abcdef01234567", "/kv/session/01234567*"),
            ("/kv/reset%2F123e4567-e89b-12d3-a456-426614174000%2Fmail", "/kv/reset/123e4567*/mail"),
            ("/kv/:1:app.sessions.0123456789ab", "/kv/:1:app.sessions.012*"),
            ("/kv/sess:Xk3pQ9z%2FaB7mN2vL0c%2FR5tYw8", "/kv/sess:Xk3pQ9*"),
            ("/kv/Users/ACME/orders/42", "/kv/Users/ACME/orders/42"),
            ("/admin/namespaces/notifications/", "/admin/namespaces/notifications/"),
        ] {
            assert_eq!(AuditLog::default().loggable_path(path), logged);
        }
    }

    #[test]
    fn denied_requests_are_rate_limited() {
        let audit = AuditLog::default();
        let logged = |second| (0..1_000).filter(|_| audit.within_rate_limit(second)).count() as u64;
        assert_eq!([logged(7), logged(7), logged(8)], [MAX_DENIALS_PER_SECOND, 0, MAX_DENIALS_PER_SECOND]);
    }
}
