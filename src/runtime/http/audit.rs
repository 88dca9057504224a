//! What an operator may have to answer for later: changes of the cluster, and who was turned away.

use super::peer::Peer;
use super::protocol::path::percent_decoded;
use super::protocol::response::Response;
use crate::runtime::auth::{BearerToken, Caller};
use hyper::{Method, StatusCode};
use serde_json::Value;
use std::borrow::Cow;
use std::sync::atomic::{AtomicU64, Ordering};

/// Refusals told of in a second: whoever is turned away again and again must not fill the disk. The next line says how many
/// were left out.
const MAX_REFUSALS_PER_SECOND: u64 = 10;

/// Longest part of a refused path that is told: whose key it is shows in its first characters.
const MAX_PATH_CHARACTERS: usize = 200;

/// Writes the lines, under the target `dunlin::audit`. No header, query or body is in them, and of a change only what its
/// handler lets through.
#[derive(Debug, Default)]
pub(super) struct AuditLog {
    /// The second, and in its lowest 24 bits the refusals in it.
    window: AtomicU64,
    left_out: AtomicU64,
}

/// What an act has changed. Goes with the answer, and not to the client.
#[derive(Debug, Clone)]
pub(super) struct Change(Value);

/// The answer to an act that has changed this. There must be no secret in it.
pub(super) fn with_change(mut response: Response, change: Value) -> Response {
    response.extensions_mut().insert(Change(change));
    response
}

/// One request that is told of.
pub(super) struct AuditEntry<'a> {
    pub(super) caller: &'a Caller,
    pub(super) peer: &'a Peer,
    pub(super) method: &'a Method,
    pub(super) path: &'a str,
    pub(super) status: StatusCode,
    pub(super) change: Option<&'a Change>,
}

impl AuditEntry<'_> {
    /// The path, up to the secret of a token that somebody took for a token's id, or to the password behind a user's name.
    fn shown_path(&self) -> Cow<'_, str> {
        let decoded = percent_decoded(self.path);
        let decoded = decoded.as_deref().map_or(self.path.into(), String::from_utf8_lossy);
        let password = decoded.split_once(':').filter(|(before, _)| before.starts_with("/admin/users/"));
        let cut = BearerToken::redact(&decoded).or_else(|| Some(format!("{}:...", password?.0)));
        cut.map_or(self.path.into(), Cow::Owned)
    }
}

impl AuditLog {
    /// An operator has done something, or tried to.
    pub(super) fn log_admin(&self, entry: &AuditEntry<'_>) {
        let AuditEntry { caller, peer, method, status, change, .. } = entry;
        let (caller, path, status) = (caller.name(), entry.shown_path(), status.as_u16());
        let change = change.map(|Change(change)| tracing::field::display(change));
        tracing::info!(target: "dunlin::audit", caller, address = %peer, %method, path = &*path, status, change, "admin");
    }

    /// Somebody was turned away.
    pub(super) fn log_denied(&self, entry: &AuditEntry<'_>, second: u64) {
        if !self.has_room(second) {
            self.left_out.fetch_add(1, Ordering::Relaxed);
            return;
        }
        let AuditEntry { caller, peer, method, status, .. } = entry;
        let (caller, status, left_out) = (caller.name(), status.as_u16(), self.left_out.swap(0, Ordering::Relaxed));
        let path: String = entry.shown_path().chars().take(MAX_PATH_CHARACTERS).collect();
        tracing::warn!(target: "dunlin::audit", caller, address = %peer, %method, path, status, left_out, "refused");
    }

    fn has_room(&self, second: u64) -> bool {
        let begun = second << 24;
        let counted = self.window.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |window| {
            Some(if window >> 24 == second { window.saturating_add(1) } else { begun + 1 })
        });
        counted.is_ok_and(|before| before >> 24 != second || before - begun < MAX_REFUSALS_PER_SECOND)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_secret_in_a_path_is_told() {
        let (caller, peer) = (Caller::Unrestricted, Peer::default());
        let shown = |path: &str| {
            let (method, status) = (&Method::DELETE, StatusCode::NOT_FOUND);
            let entry = AuditEntry { caller: &caller, peer: &peer, method, path, status, change: None };
            entry.shown_path().into_owned()
        };
        for path in
            ["/admin/tokens/dunlin_7_secret", "/admin/tokens/dunlin_7_secret/", "/admin/tokens/dunlin%5F7_secret"]
        {
            assert_eq!(shown(path), "/admin/tokens/dunlin_7_...");
        }
        assert_eq!(shown("/admin/users/alice%3Ahunter2"), "/admin/users/alice:...");
        assert_eq!(shown("/kv/a%20b:c"), "/kv/a%20b:c");
    }

    #[test]
    fn a_flood_of_refusals_is_a_few_lines_a_second() {
        let audit = AuditLog::default();
        let told = |second| (0..1_000).filter(|_| audit.has_room(second)).count() as u64;
        assert_eq!([told(7), told(7), told(8)], [MAX_REFUSALS_PER_SECOND, 0, MAX_REFUSALS_PER_SECOND]);
    }
}
