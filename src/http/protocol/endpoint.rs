//! The properties of an endpoint that apply before its handler runs: required role, metrics label and accepted parameters.

use super::path::percent_decoded;
use super::problem::Problem;
use dunlin_api::{Code, Role};
use dunlin_service::auth::BearerToken;
use hyper::header::HeaderName;
use hyper::http::request::Parts;

/// The query parameter that carries a scoped token (RFC 6750, section 2.3). Every endpoint accepts it.
pub(crate) const ACCESS_TOKEN: &str = "access_token";

/// Another name of the query parameter `r`, which does not compile in generated Go clients.
pub(crate) const READ_QUORUM: &str = "read_quorum";

/// The access rule, metrics label and parameters of a route.
#[derive(Debug, Clone, Copy)]
pub struct Endpoint {
    /// The `operation` label in metrics, and the span name in traces.
    pub operation: &'static str,
    /// The minimum role.
    pub role: Role,
    /// The keys for which the caller needs the role.
    pub scope: Scope,
    /// Any query parameter that is not listed here is rejected, and so is any other header that would change the
    /// meaning of the request.
    pub parameters: &'static [Parameter],
}

/// The keys for which the caller needs the role of an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// The grant must not be limited to a prefix.
    AllKeys,
    /// A grant for any prefix allows the request. The service then authorizes each key.
    PerKey,
    /// Like `PerKey`, but the body may carry the credentials. A request without others reaches the handler, which must
    /// authenticate it.
    CredentialsInBody,
}

/// A request parameter, with its description for the OpenAPI document.
#[derive(Debug, Clone, Copy)]
pub struct Parameter {
    /// A trailing `*` in a header name stands for any suffix.
    pub name: &'static str,
    /// The part of the request that carries the parameter.
    pub location: Location,
    /// The accepted values.
    pub kind: Kind,
    /// The example in the OpenAPI document.
    pub example: Example,
    /// The description in the OpenAPI document.
    pub description: &'static str,
}

/// The part of a request that carries a parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Location {
    /// A segment of the path.
    Path,
    /// An optional query parameter.
    Query,
    /// A query parameter without which the request is invalid.
    RequiredQuery,
    /// A header.
    Header,
}

/// The type of a parameter's value.
#[derive(Debug, Clone, Copy)]
pub enum Kind {
    /// A key.
    Key,
    /// A number of replicas, `one`, `quorum`, `local_quorum` or `all`.
    Quorum,
    /// `true` or `false`.
    Boolean,
    /// A duration such as `2s`.
    Duration,
    /// A duration, `none` or `keep`.
    Ttl,
    /// An integer with an inclusive minimum and maximum.
    Integer(usize, usize),
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// Any text.
    Text,
    /// Any text, in a query parameter that may occur up to this many times.
    RepeatedText(usize),
}

/// A valid value for a parameter. The integration tests send every example to a real cluster.
#[derive(Debug, Clone, Copy)]
pub enum Example {
    /// A literal value.
    Value(&'static str),
    /// The value comes from an earlier response. Documented as an OpenAPI link.
    FromResponse {
        /// The operation whose response has the value.
        operation_id: &'static str,
        /// The status of that response.
        status: u16,
        /// An OpenAPI runtime expression that locates the value in that response.
        expression: &'static str,
    },
}

/// The raw key in a path. It includes any slashes.
pub(crate) const KEY: Parameter = Parameter {
    name: "key",
    location: Location::Path,
    kind: Kind::Key,
    example: Example::Value("greeting"),
    description: "1 to 1024 arbitrary bytes, percent-encoded. `/` does not need to be escaped.",
};

/// Returns an endpoint with [`Scope::PerKey`].
pub(crate) const fn per_key(operation: &'static str, role: Role, parameters: &'static [Parameter]) -> Endpoint {
    Endpoint { operation, role, scope: Scope::PerKey, parameters }
}

pub(crate) const fn query(name: &'static str, kind: Kind, example: &'static str, text: &'static str) -> Parameter {
    Parameter { name, location: Location::Query, kind, example: Example::Value(example), description: text }
}

pub(crate) const fn header(name: &'static str, kind: Kind, example: &'static str, text: &'static str) -> Parameter {
    Parameter { location: Location::Header, ..query(name, kind, example, text) }
}

/// Returns the undecoded values of the query parameter `name`, for decisions outside the handler that validates the query.
pub(crate) fn query_values<'a>(head: &'a Parts, name: &'a str) -> impl Iterator<Item = &'a str> {
    query_pairs(head.uri.query()).filter(move |(other, _)| *other == name).map(|(_, value)| value)
}

fn query_pairs(query: Option<&str>) -> impl Iterator<Item = (&str, &str)> {
    let pairs = query.unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
    pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")))
}

impl Endpoint {
    /// Returns an endpoint that takes no parameters and is not specific to a key.
    pub const fn new(operation: &'static str, role: Role) -> Endpoint {
        Endpoint { operation, role, scope: Scope::AllKeys, parameters: &[] }
    }

    /// Returns the names of the accepted query parameters.
    pub(crate) fn query_names(&self) -> impl Iterator<Item = &'static str> + use<> {
        let is_query = |parameter: &&Parameter| matches!(parameter.location, Location::Query | Location::RequiredQuery);
        self.parameters.iter().filter(is_query).map(|parameter| parameter.name)
    }

    /// Returns the names of the headers that this endpoint honors, besides those that all endpoints do.
    pub(super) fn header_names(&self) -> impl Iterator<Item = &'static str> + use<> {
        self.parameters
            .iter()
            .filter(|parameter| parameter.location == Location::Header)
            .map(|parameter| parameter.name)
    }

    pub(super) fn declares_header(&self, name: &HeaderName) -> bool {
        self.header_names().any(|declared| match declared.strip_suffix('*') {
            Some(prefix) => name.as_str().get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix)),
            None => name == declared,
        })
    }

    /// Calls `visit` with the name and the value of each query parameter, decoded as an HTML form (URL Standard, section
    /// 5.1): `+` is a space, and `%XX` is any byte. Fails on an unknown name, on one that occurs too often, and on a
    /// malformed escape. Skips [`ACCESS_TOKEN`].
    pub fn visit_query(
        &self,
        query: Option<&str>,
        mut visit: impl FnMut(&'static str, Vec<u8>) -> Result<(), Problem>,
    ) -> Result<(), Problem> {
        let mut seen = Vec::new();
        for (name, value) in query_pairs(query).filter(|(name, _)| *name != ACCESS_TOKEN) {
            let decoded = percent_decoded(name).unwrap_or_default();
            let wanted = if decoded == READ_QUORUM.as_bytes() { b"r" } else { decoded.as_slice() };
            let known = self.query_names().find(|known| known.as_bytes() == wanted);
            let name = known.ok_or_else(|| self.unknown_parameter(name))?;
            seen.push(name);
            self.check_occurrences(name, seen.iter().filter(|earlier| **earlier == name).count())?;
            let malformed =
                || Problem::invalid_parameter(name, "has a malformed percent escape", &["%XX for any byte"]);
            visit(name, percent_decoded(&value.replace('+', " ")).ok_or_else(malformed)?)?;
        }
        Ok(())
    }

    fn check_occurrences(&self, name: &str, count: usize) -> Result<(), Problem> {
        if count == 1 {
            return Ok(());
        }
        match self.parameters.iter().find(|parameter| parameter.name == name).map(|parameter| parameter.kind) {
            Some(Kind::RepeatedText(max)) if count <= max => Ok(()),
            Some(Kind::RepeatedText(max)) => {
                Err(Problem::invalid_parameter(name, "is repeated too often", &[&format!("{max} times")]).limit(max))
            }
            _ => Err(Problem::invalid_parameter(name, "is repeated", &["once"])),
        }
    }

    fn unknown_parameter(&self, name: &str) -> Problem {
        // A client that escapes the `=` before a token makes it part of the name.
        let name = BearerToken::redact(name).unwrap_or_else(|| name.to_owned());
        let names: Vec<&str> = self.query_names().collect();
        let list = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        Problem::new(Code::ParameterUnknown, format!("unknown parameter {name:?}; allowed: {list}"))
            .with(|details| details.parameter = Some(name))
            .allowed(names)
    }
}
