//! `/openapi.json`, made from the table of routes, and `/docs`, a page that reads it.
//!
//! The schemas of what is in JSON stand in `schemas.json`; a test holds every answer of a real cluster against them.

use super::answer::{self, Response};
use super::problem::Code;
use super::response_headers;
use super::route::{Answer, Body, Example, Header, Kind, Parameter, Place, Route};
use super::routes::ROUTES;
use bytes::Bytes;
use hyper::StatusCode;
use hyper::header::{CONTENT_SECURITY_POLICY, HeaderValue};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::sync::OnceLock;

/// `components.schemas`
const SCHEMAS: &str = include_str!("schemas.json");

/// The page. It loads nothing but the document, from the node that served it.
const PAGE: &str = include_str!("docs.html");

/// What the page may do: run what is in it, and talk to this node.
const PAGE_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; \
                           connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Problems that any route may answer with.
const ANYWHERE: &[Code] = &[
    Code::ParameterUnknown,
    Code::Overloaded,
    Code::NotReady,
    Code::Unauthenticated,
    Code::Forbidden,
    Code::TooManyRequests,
];

/// `GET /openapi.json`
pub(super) fn document() -> Response {
    static DOCUMENT: OnceLock<Bytes> = OnceLock::new();
    let document = DOCUMENT.get_or_init(|| described().to_string().into());
    answer::with_body(StatusCode::OK, "application/json", document.clone())
}

/// `GET /docs`
pub(super) fn page() -> Response {
    let mut response = answer::with_body(StatusCode::OK, "text/html; charset=utf-8", PAGE);
    response.headers_mut().insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(PAGE_POLICY));
    response
}

fn described() -> Value {
    let mut paths: BTreeMap<&str, Map<String, Value>> = BTreeMap::new();
    for route in ROUTES {
        for (method, _) in route.methods {
            paths.entry(route.path).or_default().insert(method.to_lowercase(), operation(route, method));
        }
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Dunlin",
            "version": env!("CARGO_PKG_VERSION"),
            "summary": "A leaderless key-value store: any node takes any request",
            "license": {"name": "MIT OR Apache-2.0", "identifier": "MIT OR Apache-2.0"},
        },
        "servers": [{"url": "/"}],
        "paths": paths,
        "components": {"schemas": schemas(), "securitySchemes": security_schemes()},
        "security": [{}, {"token": []}, {"password": []}, {"certificate": []}],
    })
}

/// What a client may prove itself by. None of them is needed where nobody is known.
fn security_schemes() -> Value {
    json!({
        "token": {"type": "http", "scheme": "bearer", "description": "`dunlin token create`"},
        "password": {"type": "http", "scheme": "basic", "description": "`dunlin user add`"},
        "certificate": {"type": "mutualTLS", "description": "Where `tls.http_client_ca` is set"},
    })
}

/// Those of the file, and every code that there is.
fn schemas() -> Value {
    let mut schemas: Value = serde_json::from_str(SCHEMAS).unwrap_or_default();
    if let Some(code) = schemas.pointer_mut("/Problem/properties/code") {
        let names: Vec<&str> = Code::ALL.iter().map(|code| code.describe().0).collect();
        *code = json!({"type": "string", "enum": names});
    }
    schemas
}

fn operation(route: &Route, method: &str) -> Value {
    let mut parameters: Vec<Value> = route.parameters.iter().map(parameter).collect();
    if route.path.ends_with("{key}") {
        let about = "Any bytes, percent-encoded, 1 to 1024 of them; `/` may stand as it is";
        let schema = json!({"type": "string", "minLength": 1, "maxLength": 1024});
        let key = json!({"name": "key", "in": "path", "required": true, "description": about, "schema": schema, "example": "greeting"});
        parameters.insert(0, key);
    }
    let operation = json!({
        "summary": route.summary,
        "description": format!("Least role: {}.", format!("{:?}", route.role).to_lowercase()),
        "operationId": operation_id(route, method),
        "tags": [route.path.split('/').nth(1).unwrap_or_default()],
        "parameters": parameters,
        "responses": responses(route, method),
    });
    match (operation, route.body) {
        (Value::Object(mut operation), Some(body)) => {
            operation.insert("requestBody".into(), json!({"required": true, "content": content(body)}));
            operation.into()
        }
        (operation, _) => operation,
    }
}

fn operation_id(route: &Route, method: &str) -> String {
    format!("{}_{:?}", method.to_lowercase(), route.action)
}

fn parameter(parameter: &Parameter) -> Value {
    let Parameter { name, place, kind, example, about } = parameter;
    let schema = match kind {
        Kind::Quorum => json!({"type": "string", "pattern": "^([1-9]|1[0-6]|one|quorum|all)$"}),
        Kind::Truth => json!({"type": "boolean"}),
        Kind::Duration => json!({"type": "string", "pattern": "^[0-9]+(ms|s|m|h|d)?$"}),
        Kind::Number(least, most) => json!({"type": "integer", "minimum": least, "maximum": most}),
        Kind::OneOf(words) => json!({"type": "string", "enum": words}),
        Kind::Text => json!({"type": "string"}),
    };
    let mut described = Map::from_iter([
        ("name".to_owned(), json!(name)),
        ("in".to_owned(), json!(name_of(*place))),
        ("description".to_owned(), json!(about)),
        ("schema".to_owned(), schema),
    ]);
    if let Example::Value(text) = example {
        let is_text = !matches!(kind, Kind::Truth | Kind::Number(..));
        let value = if is_text { json!(text) } else { serde_json::from_str(text).unwrap_or_default() };
        described.insert("example".into(), value);
    }
    described.into()
}

fn name_of(place: Place) -> &'static str {
    match place {
        Place::Query => "query",
        Place::Header => "header",
    }
}

fn content(body: Body) -> Value {
    match body {
        Body::Value => json!({"*/*": {"schema": {}, "example": "hello"}}),
        Body::Batch => json!({"application/json": {"schema": {"$ref": "#/components/schemas/Batch"}}}),
        Body::LayoutChange => json!({"application/json": {"schema": {"$ref": "#/components/schemas/LayoutChange"}}}),
        Body::Namespace => json!({"application/json": {"schema": {"$ref": "#/components/schemas/NamespaceRequest"}}}),
        Body::User => json!({"application/json": {"schema": {"$ref": "#/components/schemas/UserRequest"}}}),
        Body::Token => json!({"application/json": {"schema": {"$ref": "#/components/schemas/TokenRequest"}}}),
    }
}

/// What may come under one status.
#[derive(Default)]
struct Described {
    about: Vec<String>,
    content: Map<String, Value>,
}

impl Described {
    /// Adds a reason, and what the body is then; a schema without a name allows anything.
    fn add(&mut self, about: String, content_type: &str, schema: &str) {
        if !self.about.contains(&about) {
            self.about.push(about);
        }
        if !content_type.is_empty() {
            let named = json!({"$ref": format!("#/components/schemas/{schema}")});
            let schema = if schema.is_empty() { json!({}) } else { named };
            self.content.insert(content_type.to_owned(), json!({"schema": schema}));
        }
    }
}

fn responses(route: &Route, method: &str) -> Value {
    let mut responses: BTreeMap<u16, Described> = BTreeMap::new();
    for Answer { status, content_type, schema, about } in route.answers {
        responses.entry(*status).or_default().add((*about).to_owned(), content_type, schema);
    }
    for code in route.errors.iter().copied().chain([ANYWHERE]).flatten() {
        let (name, status, title) = code.describe();
        let about = format!("`{name}`: {title}");
        responses.entry(status.as_u16()).or_default().add(about, "application/problem+json", "Problem");
    }
    let response = |(status, described): (u16, Described)| {
        let Described { about, content } = described;
        let (content, links) = if method == "HEAD" { Default::default() } else { (content, links(route, status)) };
        let (about, headers) = (about.join("; "), headers(route, status));
        let response = json!({"description": about, "content": content, "headers": headers, "links": links});
        (status.to_string(), response)
    };
    responses.into_iter().map(response).collect::<Map<_, _>>().into()
}

fn headers(route: &Route, status: u16) -> Map<String, Value> {
    let all = route.headers.iter().chain(response_headers::ANYWHERE);
    let here = all.filter(|header| header.statuses.is_empty() || header.statuses.contains(&status));
    let described = |Header { name, about, .. }: &Header| {
        ((*name).to_owned(), json!({"description": about, "schema": {"type": "string"}}))
    };
    here.map(described).collect()
}

/// The requests that an answer has a parameter for.
fn links(route: &Route, status: u16) -> Map<String, Value> {
    let mut links = Map::new();
    let takers = ROUTES.iter().flat_map(|taker| taker.parameters.iter().map(move |parameter| (taker, parameter)));
    for (taker, Parameter { name, place, example, about, .. }) in takers {
        let Example::Answered { by, status: only, at } = example else { continue };
        if (*by, *only) != (route.action, status) {
            continue;
        }
        let mut given = Map::from_iter([(format!("{}.{name}", name_of(*place)), json!(at))]);
        if taker.path.ends_with("{key}") {
            given.insert("path.key".into(), json!("$request.path.key"));
        }
        for (method, _) in taker.methods {
            let operation = operation_id(taker, method);
            let link = json!({"operationId": operation, "parameters": given, "description": about});
            links.insert(format!("{operation}.{name}"), link);
        }
    }
    links
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::Namespace;
    use std::collections::BTreeSet;

    #[test]
    fn every_route_parameter_and_code_is_in_the_document() {
        let document = described();
        for route in ROUTES {
            for (method, _) in route.methods {
                let operation = &document["paths"][route.path][method.to_lowercase()];
                let named = |name: &str| operation["parameters"].as_array().unwrap().iter().any(|p| p["name"] == name);
                assert!(route.parameters.iter().all(|parameter| named(parameter.name)), "{method} {}", route.path);
                let responses = &operation["responses"];
                assert!(route.answers.iter().all(|answer| responses[answer.status.to_string()].is_object()));
                for code in route.errors.iter().copied().flatten() {
                    let (name, status, _) = code.describe();
                    let described = responses[status.as_str()]["description"].as_str().unwrap();
                    assert!(described.contains(&format!("`{name}`")), "{name} in {method} {}", route.path);
                }
            }
        }
        let codes =
            document["components"]["schemas"]["Problem"]["properties"]["code"]["enum"].as_array().unwrap().len();
        assert_eq!(codes, Code::ALL.len());
    }

    #[test]
    fn a_namespace_is_described_with_all_its_members() {
        let document = described();
        for schema in ["Namespace", "NamespaceRequest"] {
            let properties = document["components"]["schemas"][schema]["properties"].as_object().unwrap();
            let told: BTreeSet<&str> = properties.keys().map(String::as_str).filter(|name| *name != "prefix").collect();
            assert_eq!(told, BTreeSet::from(Namespace::FIELDS), "{schema}");
        }
    }

    #[test]
    fn every_schema_that_is_named_is_there() {
        let document = described();
        let text = document.to_string();
        let names = text.split("#/components/schemas/").skip(1).map(|rest| rest.split('"').next().unwrap());
        for name in names {
            assert!(document["components"]["schemas"][name].is_object(), "{name}");
        }
    }

    #[test]
    fn the_page_loads_nothing_from_elsewhere() {
        for wrong in ["http://", "https://", "src=", "@import", "url("] {
            assert!(!PAGE.contains(wrong), "{wrong}");
        }
    }
}
