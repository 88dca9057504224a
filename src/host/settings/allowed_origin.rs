//! The origins (RFC 6454) of the web pages that may use a node.

use super::host_pattern::HostPattern;
use std::net::Ipv6Addr;

/// An entry of `node.allowed_origins`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AllowedOrigin {
    /// `*`: every origin.
    Any,
    /// One origin as a browser sends it: in lower case, and without a default port.
    Exact(String),
}

impl AllowedOrigin {
    /// Parses `*` or `SCHEME://HOST[:PORT]`, which may end with a slash.
    pub(super) fn parse(text: &str) -> Option<AllowedOrigin> {
        if text == "*" {
            return Some(AllowedOrigin::Any);
        }
        let text = text.strip_suffix('/').unwrap_or(text).to_ascii_lowercase();
        let (scheme, authority) = text.split_once("://")?;
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) if !authority.ends_with(']') => (host, Some(port.parse::<u16>().ok()?)),
            _ => (authority, None),
        };
        let host = match host.strip_prefix('[') {
            Some(address) => format!("[{}]", address.strip_suffix(']')?.parse::<Ipv6Addr>().ok()?),
            None if !host.contains('*') && host.parse::<HostPattern>().is_ok() => host.to_owned(),
            None => return None,
        };
        let origin = match (scheme, port) {
            (_, None) | ("http", Some(80)) | ("https", Some(443)) => format!("{scheme}://{host}"),
            (_, Some(port)) => format!("{scheme}://{host}:{port}"),
        };
        let is_scheme = scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
        (is_scheme && !scheme.is_empty()).then_some(AllowedOrigin::Exact(origin))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_is_normalized_or_rejected() {
        for (text, origin) in [("HTTPS://A.org:443/", "https://a.org"), ("http://[0::1]:443", "http://[::1]:443")] {
            assert_eq!(AllowedOrigin::parse(text), Some(AllowedOrigin::Exact(origin.into())));
        }
        for text in ["", "null", "a.org", "://a", "http://", "http://a/b", "http://*.a", "http://a:*", "http://u@a"] {
            assert_eq!(AllowedOrigin::parse(text), None, "{text}");
        }
    }
}
