//! Parsing of the query parameters of key and batch requests.

use crate::protocol::endpoint::Endpoint;
use crate::protocol::problem::{Problem, amend};
use crate::protocol::response::Response;
use dunlin_api::{BareUnit, DurationError, Limit, TimeToLive, parse_duration};
use dunlin_core::replication::{Explain, Quorum, Sloppiness};
use dunlin_model::base::limits::MAX_TIMEOUT_MS;
use dunlin_service::kv::{MAX_TTL_MS, Purpose, RequestOptions, Selection, Ttl};
use dunlin_service::watch::MAX_WAIT_MS;
use std::time::Duration;

/// The parsed query of a key or batch request.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct KeyQuery {
    pub(crate) options: RequestOptions,
    pub(crate) ttl: Option<Ttl>,
    pub(super) selection: Selection,
    pub(super) wait: Option<Duration>,
    pub(super) prefix: Option<Vec<u8>>,
    pub(super) resets_counter: bool,
}

impl KeyQuery {
    /// Parses a query string. Unknown, repeated and malformed parameters are errors.
    pub(crate) fn parse(endpoint: &Endpoint, query: Option<&str>) -> Result<KeyQuery, Problem> {
        let mut parsed = KeyQuery::default();
        if query.is_some() {
            endpoint.visit_query(query, |name, bytes| parsed.set(name, bytes))?;
        }
        Ok(parsed)
    }

    pub(super) fn set(&mut self, name: &str, bytes: Vec<u8>) -> Result<(), Problem> {
        if name == "prefix" {
            self.prefix = Some(bytes);
            return Ok(());
        }
        let value = String::from_utf8(bytes)
            .map_err(|_| Problem::invalid_parameter(name, "is not percent-encoded UTF-8", &["percent-encoded text"]))?;
        match name {
            "ttl" => self.ttl = Some(ttl(name, &value)?),
            "reset" => self.resets_counter = value.parse().map_err(|_| invalid_value(name, &["true", "false"]))?,
            "as_sibling" if value == "true" => self.options.purpose = Purpose::Sibling,
            "as_sibling" if value == "false" => {}
            "as_sibling" => return Err(invalid_value(name, &["true", "false"])),
            "ID" => {}
            "wait" => {
                self.wait = Some(Duration::from_millis(duration_ms(name, &value, BareUnit::Seconds, MAX_WAIT_MS)?))
            }
            "sibling" | "resolve" if self.selection != Selection::All => {
                let allowed = ["sibling", "resolve"];
                return Err(Problem::invalid_parameter("resolve", "cannot be combined with sibling", &allowed));
            }
            "sibling" => self.selection = Selection::Sibling(value),
            "resolve" if value == "newest" => self.selection = Selection::Newest,
            "resolve" => return Err(invalid_value(name, &["newest"])),
            _ => set_option(&mut self.options, name, &value)?,
        }
        Ok(())
    }
}

/// Parses one of the parameters `r`, `w`, `sloppy`, `timeout` and `explain` into `options`.
pub(super) fn set_option(options: &mut RequestOptions, name: &str, value: &str) -> Result<(), Problem> {
    match (name, value) {
        ("r", _) => options.r = Some(quorum(name, value)?),
        ("w", _) => options.w = Some(quorum(name, value)?),
        ("timeout", _) => options.timeout_ms = Some(duration_ms(name, value, BareUnit::Milliseconds, MAX_TIMEOUT_MS)?),
        ("sloppy", "true") => options.sloppiness = Some(Sloppiness::Sloppy),
        ("sloppy", "false") => options.sloppiness = Some(Sloppiness::Strict),
        ("sloppy", _) => return Err(invalid_value(name, &["true", "false"])),
        ("explain", "" | "1" | "true") => options.explain = Some(Explain::Yes),
        ("explain", "0" | "false") => options.explain = Some(Explain::No),
        _ => return Err(invalid_value(name, &["1", "0"])),
    }
    Ok(())
}

/// Adds the unit of `timeout` to a server error, if `query` has a bare number that could be meant as seconds.
pub(crate) fn explain_bare_timeout(query: &str, response: &mut Response) {
    if response.status().is_server_error()
        && let Some(number) = query.split('&').find_map(|pair| digits(pair.strip_prefix("timeout=")?))
        && number <= MAX_TIMEOUT_MS / 1000
    {
        let note = format!("; timeout={number} is in milliseconds, so write {number}s for seconds");
        amend(response, |details| details.detail += &note);
    }
}

/// Parses a time to live: a duration, `none` or `keep`. A bare number is in seconds.
pub(super) fn ttl(name: &str, value: &str) -> Result<Ttl, Problem> {
    match value {
        "none" => Ok(Ttl::Unlimited),
        "keep" => Ok(Ttl::Keep),
        _ => duration_ms(name, value, BareUnit::Seconds, MAX_TTL_MS).map(Ttl::Millis),
    }
}

/// Parses the `ttl` of a transaction or a scoped token, which must be a duration of at most `max_ms` milliseconds.
pub(crate) fn lifetime_ms(ttl: TimeToLive, max_ms: u64) -> Result<u64, Problem> {
    match ttl {
        TimeToLive::Seconds(seconds) => duration_ms("ttl", &seconds.0.to_string(), BareUnit::Seconds, max_ms),
        TimeToLive::Text(text) => duration_ms("ttl", text.0.trim(), BareUnit::Seconds, max_ms),
    }
}

/// Parses a decimal number. Unlike `str::parse`, this rejects a leading `+`.
pub(crate) fn digits(text: &str) -> Option<u64> {
    if text.bytes().all(|byte| byte.is_ascii_digit()) { text.parse().ok() } else { None }
}

pub(super) fn invalid_value(name: &str, allowed: &[&str]) -> Problem {
    Problem::invalid_parameter(name, "has an invalid value", allowed)
}

pub(super) fn parse_limit(text: &str, max: usize) -> Result<usize, Problem> {
    let limit = digits(text).and_then(|limit| usize::try_from(limit).ok()).filter(|limit| (1..=max).contains(limit));
    limit.ok_or_else(|| invalid_value("limit", &[&format!("1..{max}")]).limit(max))
}

fn quorum(name: &str, value: &str) -> Result<Quorum, Problem> {
    Quorum::parse(value).ok_or_else(|| invalid_value(name, &["1..N", "one", "quorum", "local_quorum", "all"]))
}

/// Parses a duration from 1 to `max_ms` milliseconds.
pub(super) fn duration_ms(name: &str, value: &str, bare: BareUnit, max_ms: u64) -> Result<u64, Problem> {
    let duration = parse_duration(value, bare);
    let ms = duration.ok().and_then(|duration| u64::try_from(duration.as_millis()).ok());
    ms.filter(|ms| (1..=max_ms).contains(ms)).ok_or_else(|| {
        let bare = if bare == BareUnit::Seconds { "a bare number (unit: s)" } else { "a bare number (unit: ms)" };
        let reason = match duration {
            Err(error @ DurationError::AmbiguousUnit) => format!("is ambiguous: {error}"),
            _ => format!("is not a duration from 1ms to {max_ms}ms"),
        };
        Problem::invalid_parameter(name, &reason, &["numbers followed by ms, s, m, h, d, w or y", bare])
            .with(|details| details.limit = Some(Limit::Duration(format!("{max_ms}ms"))))
    })
}

#[cfg(test)]
mod tests {
    use super::super::parameters::{DELETE, GET, PUT};
    use super::*;
    use axum::response::IntoResponse;
    use dunlin_api::Code;
    use dunlin_api::Role;

    fn parse(query: &str, endpoint: Endpoint) -> Result<KeyQuery, Code> {
        KeyQuery::parse(&endpoint, Some(query)).map_err(|problem| problem.code)
    }

    #[tokio::test]
    async fn server_error_names_the_unit_of_an_ambiguous_timeout() {
        for (query, is_named) in [("r=1&timeout=5", true), ("timeout=5ms", false), ("timeout=500", false)] {
            let mut response = Problem::new(Code::Overloaded, "busy").into_response();
            explain_bare_timeout(query, &mut response);
            let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
            assert_eq!(String::from_utf8_lossy(&body).contains("for seconds"), is_named, "{query}");
        }
    }

    #[test]
    fn every_parameter_is_parsed() {
        let read = parse("r=one&sloppy=false&timeout=500ms&resolve=newest", GET).unwrap();
        assert_eq!((read.options.r, read.options.sloppiness), (Some(Quorum::Count(1)), Some(Sloppiness::Strict)));
        assert_eq!((read.options.timeout_ms, read.selection), (Some(500), Selection::Newest));
        let put = parse("w=3&r=all&ttl=10m&timeout=2s", PUT).unwrap();
        assert_eq!((put.options.w, put.options.r), (Some(Quorum::Count(3)), Some(Quorum::All)));
        assert_eq!((put.ttl, put.options.timeout_ms), (Some(Ttl::Millis(600_000)), Some(2_000)));
        assert_eq!(parse("sibling=a-1", GET).unwrap().selection, Selection::Sibling("a-1".into()));
        assert_eq!(parse("&w=quorum&", DELETE).unwrap().options.w, Some(Quorum::Majority));
    }

    #[test]
    fn bare_number_uses_the_default_unit_of_its_parameter() {
        assert_eq!(parse("timeout=500", GET).unwrap().options.timeout_ms, Some(500));
        assert_eq!(parse("ttl=600", PUT).unwrap().ttl, Some(Ttl::Millis(600_000)));
    }

    #[test]
    fn parameter_of_another_endpoint_is_rejected() {
        let plain = Endpoint::new("cluster", Role::Metrics);
        for (query, endpoint) in [("x=1", GET), ("ttl=1", GET), ("key=a", GET), ("resolve=newest", PUT), ("r=1", plain)]
        {
            assert_eq!(parse(query, endpoint), Err(Code::ParameterUnknown), "{query}");
        }
        let problem = KeyQuery::parse(&DELETE, Some("R=1")).unwrap_err();
        assert_eq!(problem.details.allowed, Some(["r", "w", "sloppy", "timeout", "explain"].into()));
    }

    #[test]
    fn malformed_values_are_rejected() {
        let quorums = ["r=0", "r=-1", "r=256", "r=", "r", "r=two", "r=1&r=1", "r=%zz", "r=%ff"];
        let others =
            ["sloppy=yes", "sloppy=", "resolve=oldest", "resolve=newest&sibling=a-1", "sibling=a&resolve=newest"];
        for query in quorums.into_iter().chain(others) {
            assert_eq!(parse(query, GET), Err(Code::ParameterInvalid), "{query}");
        }
        for timeout in ["0", "60001", "1.5", "s", "1M", "1m1s", "%2B5", "99999999999999999999", "18446744073709551615d"]
        {
            assert_eq!(parse(&format!("timeout={timeout}"), GET), Err(Code::ParameterInvalid), "{timeout}");
        }
        for timeout in ["1.5s", "1s500ms", "1500+msec"] {
            assert_eq!(parse(&format!("timeout={timeout}"), GET), parse("timeout=1500", GET), "{timeout}");
        }
        assert!(parse("timeout=60000", GET).is_ok() && parse("timeout=1", GET).is_ok());
    }
}
