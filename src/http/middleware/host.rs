//! Protection against DNS rebinding.
//!
//! A web page can make its own host name resolve to a node's address. The browser then treats the node as part of that
//! page's site and lets the page use the API. Such a request has no credentials, and its `Host` is the attacker's name.

use crate::peer::Peer;
use crate::protocol::problem::Problem;
use crate::state::HttpState;
use dunlin_api::Code;
use hyper::header::{HOST, HeaderValue};
use hyper::http::request::Parts;
use std::net::{Ipv4Addr, Ipv6Addr};

/// Health probes are exempt, because load balancers send them with arbitrary names. They reveal no data.
const PROBES: [&str; 2] = ["/livez", "/readyz"];

/// Rejects a request for an unknown host name while the node serves clients without credentials. A request without
/// `Host` passes, because browsers always send one.
pub(crate) fn check_host(state: &HttpState, head: &Parts, peer: &Peer) -> Result<(), Problem> {
    if let Some(allowed) = peer.allowed_host.get()
        && head.headers.iter().all(|(name, value)| name != HOST || value.as_bytes() == allowed.as_bytes())
    {
        return Ok(());
    }
    if !state.service.authenticator().allows_anonymous_clients() || PROBES.contains(&head.uri.path()) {
        return Ok(());
    }
    let Some(unknown) = head.headers.get_all(HOST).iter().find(|value| !is_allowed(state, value, peer)) else {
        return Ok(());
    };
    let detail = format!(
        "the Host header {unknown:?} is not a name of this node. To prevent DNS rebinding, a node without authentication \
         accepts only localhost, IP addresses and its configured names. Add the name to the node.allowed_hosts setting, \
         or create a user"
    );
    Err(Problem::new(Code::Forbidden, detail).with(|details| details.parameter = Some("Host".into())))
}

fn without_port(authority: &str) -> &str {
    let is_port = |port: &str| port.bytes().all(|byte| byte.is_ascii_digit());
    authority.rsplit_once(':').filter(|(_, port)| is_port(port)).map_or(authority, |(host, _)| host)
}

fn is_allowed(state: &HttpState, header: &HeaderValue, peer: &Peer) -> bool {
    let Ok(authority) = header.to_str() else { return false };
    let host = without_port(authority);
    if is_address_or_configured(state, host) {
        peer.allowed_host.get_or_init(|| authority.to_owned());
        return true;
    }
    // This result is not kept, because the certificate can be replaced.
    state.tls.as_ref().is_some_and(|tls| tls.is_valid_for(host))
}

fn is_address_or_configured(state: &HttpState, host: &str) -> bool {
    let in_brackets = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    // An IPv6 address may end with a zone, such as `%25eth0`.
    let ipv6 = in_brackets.and_then(|address| address.split('%').next());
    host.parse::<Ipv4Addr>().is_ok()
        || ipv6.is_some_and(|address| address.parse::<Ipv6Addr>().is_ok())
        || state.allowed_hosts.iter().any(|pattern| pattern.matches(host))
}
