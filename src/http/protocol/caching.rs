//! The caching headers of a stored value (RFC 9111).

use super::response::{self, Response};
use dunlin_model::causal::Content;
use dunlin_runtime::auth::Caller;
use dunlin_runtime::service::stored_header;
use hyper::header::{AUTHORIZATION, CACHE_CONTROL, VARY};
use hyper::{HeaderMap, StatusCode};

/// A cache reuses a fresh response without contacting a node, so it must compare every request header that selects the
/// value or authorizes the read. Some shared caches, such as that of nginx, would otherwise disregard `Authorization`.
const VARY_IF_CACHEABLE: &str =
    "accept, accept-encoding, authorization, cache-control, dunlin-cluster, dunlin-transaction";

/// Replaces the default caching headers of a response for `content` if the value has a stored `Cache-Control`. A 304
/// also gets it, because a cache updates its copy from that response.
pub(crate) fn apply_stored(response: &mut Response, content: &Content, caller: &Caller, request: &HeaderMap) {
    let Some(stored) = stored_header(content, "cache-control") else { return };
    if !response.status().is_success() && response.status() != StatusCode::NOT_MODIFIED {
        return;
    }
    // nginx ignores `no-cache` in a request. With `Vary`, such a request matches no stored response and creates none.
    let wants_current =
        request.get(CACHE_CONTROL).and_then(|list| list.to_str().ok()).is_some_and(|list| list.contains("no-cache"));
    response::set(response, VARY, if wants_current { "*" } else { VARY_IF_CACHEABLE });
    // `Vary` cannot name a client certificate.
    let used_certificate = matches!(caller, Caller::Authenticated(_)) && !request.contains_key(AUTHORIZATION);
    if used_certificate && !restricts_or_allows_sharing(stored) {
        response::set(response, CACHE_CONTROL, format!("private, {stored}"));
    } else {
        response::set(response, CACHE_CONTROL, stored);
    }
}

fn restricts_or_allows_sharing(cache_control: &str) -> bool {
    let mut directives = cache_control.split(',').map(|directive| directive.trim().to_ascii_lowercase());
    directives.any(|directive| matches!(directive.as_str(), "public" | "private" | "no-store" | "no-cache"))
}
