//! The caching headers of a stored value (RFC 9111).

use super::response::{self, Response};
use dunlin_model::causal::Content;
use dunlin_runtime::cluster::clock::ClusterClock;
use dunlin_service::auth::Caller;
use dunlin_service::kv::stored_header;
use hyper::header::{AUTHORIZATION, CACHE_CONTROL, VARY};
use hyper::{HeaderMap, StatusCode};

/// A cache reuses a fresh response without contacting a node, so it must compare every request header that selects the
/// value or authorizes the read. Some shared caches, such as that of nginx, would otherwise disregard `Authorization`.
const VARY_IF_CACHEABLE: &str =
    "accept, accept-encoding, authorization, cache-control, dunlin-cluster, dunlin-transaction";

/// Replaces the default caching headers of a response for `content` if the value has a stored `Cache-Control`. A 304
/// also gets it, because a cache updates its copy from that response.
pub(crate) fn apply_stored(
    response: &mut Response,
    content: &Content,
    caller: &Caller,
    request: &HeaderMap,
    clock: &ClusterClock,
) {
    let Some(stored) = stored_header(content, "cache-control") else { return };
    if !response.status().is_success() && response.status() != StatusCode::NOT_MODIFIED {
        return;
    }
    // nginx ignores `no-cache` in a request. With `Vary`, such a request matches no stored response and creates none.
    let wants_current = bypasses_caches(request);
    response::set(response, VARY, if wants_current { "*" } else { VARY_IF_CACHEABLE });
    // No cache reuses a response with `Vary: *`, and a client may write its header back.
    let directives = match content.expires_at {
        Some(expiry) if !wants_current => limit_lifetime(stored, expiry.0.saturating_sub(clock.now().0) / 1000),
        _ => stored.to_owned(),
    };
    // `Vary` cannot name a client certificate.
    let used_certificate = matches!(caller, Caller::Authenticated(_)) && !request.contains_key(AUTHORIZATION);
    if used_certificate && !restricts_or_allows_sharing(stored) {
        response::set(response, CACHE_CONTROL, format!("private, {directives}"));
    } else {
        response::set(response, CACHE_CONTROL, directives);
    }
}

/// Returns whether a request has `Cache-Control: no-cache`.
fn bypasses_caches(request: &HeaderMap) -> bool {
    request.get(CACHE_CONTROL).and_then(|list| list.to_str().ok()).is_some_and(|list| list.contains("no-cache"))
}

/// Returns directives with which no cache serves the response for more than `remaining` seconds.
fn limit_lifetime(cache_control: &str, remaining: u64) -> String {
    let mut fresh = 0;
    let mut allows_heuristic = true;
    for (name, seconds) in cache_control.split(',').map(parse_directive) {
        if matches!(name.as_str(), "max-age" | "s-maxage") {
            fresh = seconds.unwrap_or(0).max(fresh);
        }
        if matches!((name.as_str(), seconds), ("max-age", _) | ("no-cache" | "no-store", None)) {
            allows_heuristic = false;
        }
    }
    let mut limited = Vec::new();
    for directive in cache_control.split(',') {
        let (name, seconds) = parse_directive(directive);
        let limit = match name.as_str() {
            "max-age" | "s-maxage" => remaining,
            // These periods start when the response becomes stale (RFC 5861).
            "stale-while-revalidate" | "stale-if-error" => remaining.saturating_sub(fresh),
            _ => u64::MAX,
        };
        if seconds.is_some_and(|seconds| seconds > limit) {
            limited.push(format!("{name}={limit}"));
        } else {
            limited.push(directive.trim().to_owned());
        }
    }
    if allows_heuristic {
        limited.push("max-age=0".to_owned());
    }
    limited.join(", ")
}

/// Returns the name in lower case, and the argument. One that is not a number of seconds counts as unlimited.
fn parse_directive(directive: &str) -> (String, Option<u64>) {
    let mut parts = directive.splitn(2, '=').map(str::trim);
    let name = parts.next().unwrap_or_default().to_ascii_lowercase();
    (name, parts.next().map(|argument| argument.trim_matches('"').parse().unwrap_or(u64::MAX)))
}

fn restricts_or_allows_sharing(cache_control: &str) -> bool {
    let mut directives = cache_control.split(',').map(|directive| directive.trim().to_ascii_lowercase());
    directives.any(|directive| matches!(directive.as_str(), "public" | "private" | "no-store" | "no-cache"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_lifetime_ends_with_the_ttl() {
        for (stored, served) in [
            ("public, max-age=10", "public, max-age=10"),
            ("Max-Age=\"600\",s-maxage=99999999999999999999, immutable", "max-age=60, s-maxage=60, immutable"),
            ("stale-if-error=600, max-age=10", "stale-if-error=50, max-age=10"),
            ("public", "public, max-age=0"),
            ("no-store", "no-store"),
        ] {
            assert_eq!(limit_lifetime(stored, 60), served);
        }
    }
}
