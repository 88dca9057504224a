//! Patterns for the host names by which clients may address a node.

use std::str::FromStr;

/// A host name such as `db.example.org`, all names below one (`*.example.org`), or every name (`*`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostPattern(String);

/// The text is not a valid [`HostPattern`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a host name, *.DOMAIN or *")]
pub struct HostPatternError(String);

impl HostPattern {
    /// Returns whether `host`, which has no port, matches. Case and a trailing dot are ignored.
    pub fn matches(&self, host: &str) -> bool {
        let host = host.strip_suffix('.').unwrap_or(host);
        match self.0.strip_prefix('*') {
            Some(suffix) => {
                let end = host.len().checked_sub(suffix.len()).and_then(|start| host.get(start..));
                end.is_some_and(|end| end.eq_ignore_ascii_case(suffix))
            }
            None => host.eq_ignore_ascii_case(&self.0),
        }
    }
}

impl FromStr for HostPattern {
    type Err = HostPatternError;

    fn from_str(text: &str) -> Result<Self, HostPatternError> {
        let pattern = text.strip_suffix('.').unwrap_or(text);
        let is_label = |label: &str| {
            !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        let is_valid = text == "*" || pattern.strip_prefix("*.").unwrap_or(pattern).split('.').all(is_label);
        if is_valid { Ok(HostPattern(pattern.into())) } else { Err(HostPatternError(text.into())) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_matches_whole_labels_only() {
        let hosts = ["example.org", "DB.Example.org.", "a.db.example.org", "badexample.org", "db.example.org.evil"];
        let matches = |pattern: &str| hosts.map(|host| pattern.parse::<HostPattern>().unwrap().matches(host));
        assert_eq!(matches("db.example.org"), [false, true, false, false, false]);
        assert_eq!(matches("*.example.org."), [false, true, true, false, false]);
        assert_eq!(matches("*"), [true; 5]);
    }

    #[test]
    fn url_port_and_partial_wildcard_are_rejected() {
        for text in ["", ".", "*.", "*example.org", "a.*", "a..b", "a:8101", "http://a"] {
            assert!(text.parse::<HostPattern>().is_err(), "{text}");
        }
    }
}
