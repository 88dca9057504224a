//! Counts each request for its caller, and logs it: as a warning if it is slow or has failed, otherwise at debug level.
//!
//! A line has no query, body, error detail or header other than the request id, because those can contain secrets and values.

use crate::audit::is_denied;
use crate::operations::Operations;
use crate::peer::Peer;
use crate::protocol::endpoint::Endpoint;
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response};
use crate::state::HttpState;
use crate::{connections, kv};
use dunlin_api::{MemberState, Role};
use dunlin_core::node::WaitTarget;
use dunlin_model::base::limits::MAX_INLINE_VALUE_BYTES;
use dunlin_service::auth::Caller;
use hyper::header::{CONTENT_LENGTH, HeaderName, TRANSFER_ENCODING};
use hyper::http::request::Parts;
use std::sync::PoisonError;
use std::time::{Duration, Instant};
use tracing::Level;

const TARGET: &str = "dunlin::request";

const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// A longer request id is truncated.
const MAX_ID_BYTES: usize = 128;

/// A request in progress. If it is dropped before [`Self::finish`], its connection has closed.
pub(super) struct LoggedRequest<'a> {
    state: &'a HttpState,
    peer: &'a Peer,
    head: &'a Parts,
    started: Instant,
    is_finished: bool,
}

/// A request that has ended.
struct Entry<'a> {
    caller: Caller,
    /// `None` if the connection closed first.
    response: Option<&'a Response>,
    took: Duration,
}

impl<'a> LoggedRequest<'a> {
    pub(super) fn new(state: &'a HttpState, peer: &'a Peer, head: &'a Parts, started: Instant) -> Self {
        LoggedRequest { state, peer, head, started, is_finished: false }
    }

    pub(super) fn finish(&mut self, endpoint: Option<Endpoint>, response: Option<&mut Response>, took: Duration) {
        self.is_finished = true;
        let operation = endpoint.map_or("other", |endpoint| endpoint.operation);
        let role = endpoint.map(|endpoint| endpoint.role);
        let entry = Entry { caller: connections::current_caller(), response: response.as_deref(), took };
        // The audit log has the denied requests. A failed health check describes the node, and not the request.
        let is_exempt =
            role == Some(Role::Public) || entry.response.is_some_and(|response| is_denied(response.status()));
        if !is_exempt && matches!(role, Some(Role::Read | Role::Write)) {
            self.state.service.core().callers().add(entry.caller.unscoped_name(), operation, 1);
        }
        let failure = entry.failure();
        let has_delays = || !self.state.service.core().delays().since(self.started).is_empty();
        let mut suppressed = None;
        if !is_exempt && (failure.is_some() || is_slow(operation, self.head, took, self.state.slow_request, has_delays))
        {
            let mut limit = self.state.log_limit.lock().unwrap_or_else(PoisonError::into_inner);
            let second = self.state.service.now().0 / 1_000;
            suppressed = limit.admit(entry.caller.tenant(), operation, failure.unwrap_or(0), second);
        }
        if suppressed.is_some() || tracing::enabled!(target: TARGET, Level::DEBUG) {
            let request_id = self.id();
            self.write(&entry, &request_id, suppressed);
            if let Some(response) = response {
                response::set(response, REQUEST_ID, request_id);
            }
        }
    }

    /// Returns the id that the client or a proxy has given the request, or else a new one.
    fn id(&self) -> String {
        let given =
            self.head.headers.get(REQUEST_ID).or(self.head.headers.get("traceparent")).and_then(|id| id.to_str().ok());
        given.map_or_else(|| format!("{:016x}", rand::random::<u64>()), |id| id.chars().take(MAX_ID_BYTES).collect())
    }

    /// Writes a warning if there is a count of `suppressed` warnings, and otherwise a debug line.
    #[cold]
    fn write(&self, entry: &Entry<'_>, request_id: &str, suppressed: Option<u64>) {
        let caller = entry.caller.name();
        let note = self.state.service.authenticator().rules().note_of(entry.caller.unscoped_name());
        let address = tracing::field::display(self.peer);
        let method = tracing::field::display(&self.head.method);
        let path = self.state.audit.loggable_path(self.head.uri.path());
        let status = entry.response.map(|response| response.status().as_u16());
        let took_ms = entry.took.as_millis() as u64;
        let operations = entry.operations().map(Operations::describe);
        let keys = entry.operations().map(Operations::keys).unwrap_or_default();
        let keys = list(keys.iter().filter_map(|key| self.state.audit.loggable_key(key)));
        let error = entry.error();
        if suppressed.is_none() {
            tracing::debug!(target: TARGET, request_id, caller, note, address, method, path, status, took_ms, operations, keys, error, "request");
            return;
        }
        let kind = if entry.failure().is_some() { "failed" } else { "slow" };
        let cluster = self.state.service.core().status();
        let mut targets = self.state.service.core().delays().since(self.started);
        if cluster.disk_stalled && !targets.contains(&WaitTarget::Disk) {
            targets.push(WaitTarget::Disk);
        }
        let waited_for = list(targets.into_iter().map(|target| match target {
            WaitTarget::Peer(node) => cluster.name_of(node),
            WaitTarget::Disk => "local disk".to_owned(),
        }));
        let not_alive = cluster.members.iter().filter(|member| member.state != MemberState::Alive);
        let unreachable = list(not_alive.map(|member| member.name.clone()));
        tracing::warn!(
            target: TARGET,
            request_id, caller, note, address, method, path, status, took_ms, operations, keys, error, waited_for,
            unreachable, suppressed,
            "{kind} request"
        );
    }
}

impl Drop for LoggedRequest<'_> {
    fn drop(&mut self) {
        if !self.is_finished {
            let endpoint = if self.head.uri.path().starts_with("/kv/") { kv::key_endpoint(self.head) } else { None };
            self.finish(endpoint, None, self.started.elapsed());
        }
    }
}

impl Entry<'_> {
    fn operations(&self) -> Option<&Operations> {
        self.response?.extensions().get()
    }

    /// Returns the status of a failed request, or else the highest status of its failed operations.
    fn failure(&self) -> Option<u16> {
        let status = self.response?.status().as_u16();
        if is_failure(status) {
            return Some(status);
        }
        self.operations()?.errors().map(|(status, ..)| status).filter(|status| is_failure(*status)).max()
    }

    fn error(&self) -> Option<String> {
        let Some(response) = self.response else { return Some("connection closed".to_owned()) };
        if let Some(problem) = response.extensions().get::<Problem>() {
            return Some(problem.details.code.to_string());
        }
        let failures = self.operations()?.errors().filter(|(status, ..)| is_failure(*status));
        list(failures.map(|(status, code, count)| format!("{count} {code} ({status})")))
    }
}

/// Absent keys, conflicts, false conditions and ranges beyond the end are ordinary results.
fn is_failure(status: u16) -> bool {
    status >= 400 && !matches!(status, 404 | 409 | 412 | 416)
}

/// A request that is long by nature is slow only if the node `has_delays`, and a watch or long poll never is.
fn is_slow(operation: &str, head: &Parts, took: Duration, threshold: Duration, has_delays: impl Fn() -> bool) -> bool {
    if took < threshold || matches!(operation, "watch" | "changes" | "history") {
        return false;
    }
    let length = head.headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<usize>().ok());
    let is_large = length > Some(MAX_INLINE_VALUE_BYTES) || head.headers.contains_key(TRANSFER_ENCODING);
    let is_long = is_large || matches!(operation, "upload" | "admin");
    !is_long || has_delays()
}

fn list(items: impl Iterator<Item = String>) -> Option<String> {
    items.reduce(|list, item| format!("{list}, {item}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW_AFTER: Duration = Duration::from_millis(500);

    #[test]
    fn long_polls_and_large_transfers_are_not_slow_for_their_duration_alone() {
        let large = MAX_INLINE_VALUE_BYTES + 1;
        for (operation, length, took, expected) in [
            ("put", 1, SLOW_AFTER / 2, [false, false]),
            ("put", 1, SLOW_AFTER, [true, true]),
            ("put", large, SLOW_AFTER, [false, true]),
            ("watch", 0, SLOW_AFTER, [false, false]),
        ] {
            let (head, ()) = hyper::Request::builder().header(CONTENT_LENGTH, length).body(()).unwrap().into_parts();
            assert_eq!(
                [false, true].map(|has_delays| is_slow(operation, &head, took, SLOW_AFTER, || has_delays)),
                expected
            );
        }
    }
}
