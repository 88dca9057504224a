//! Assembles the OpenAPI 3.1 document.
//!
//! utoipa derives the operations and schemas. This module adds the parts that routes share: parameters, error responses,
//! response headers, links and the HEAD variant of each GET.

use crate::protocol::endpoint::{ACCESS_TOKEN, Example, Kind, Location, Parameter};
use crate::routing::{ResponseHeader, Route};
use dunlin_api::{Code, DeletedKey, ProblemDetails, Siblings};
use dunlin_model::base::limits::MAX_KEY_BYTES;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use utoipa::OpenApi;

/// The errors that every route can return.
const COMMON_ERRORS: &[Code] = &[
    Code::ParameterUnknown,
    Code::ParameterInvalid,
    Code::ExpectationFailed,
    Code::Overloaded,
    Code::NotReady,
    Code::Unauthenticated,
    Code::Forbidden,
    Code::TooManyRequests,
    Code::WrongCluster,
    Code::InternalError,
];

/// The errors for the content of a request, which every method except GET and HEAD can return.
const CONTENT_ERRORS: &[Code] = &[Code::DigestMismatch, Code::EncodingUnsupported, Code::RequestMalformed];

/// The headers that every route can return.
const COMMON_HEADERS: &[ResponseHeader] = &[
    ResponseHeader { name: "Dunlin-Node", statuses: &[], description: "Name of the node that sent the response" },
    ResponseHeader { name: "Dunlin-Cluster", statuses: &[], description: "Id of the cluster that sent the response" },
    ResponseHeader { name: "Retry-After", statuses: &[423, 429, 503], description: "Seconds to wait before retrying" },
    ResponseHeader { name: "WWW-Authenticate", statuses: &[401], description: "The supported authentication schemes" },
];

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Dunlin",
        description = "A leaderless, Dynamo-style key-value store. Any node accepts any request. \
                       The first user or token turns authentication on."
    ),
    servers((url = "/")),
    components(schemas(DeletedKey, ProblemDetails, Siblings)),
    tags(
        (name = "kv", description = "Read, write and list keys"),
        (name = "uploads", description = "Send a value in parts"),
        (name = "transactions", description = "Atomic operations on several strong keys"),
        (name = "locks", description = "Fair locks with leases, on strong keys"),
        (name = "compat", description = "The routes of simple HTTP key-value stores"),
        (name = "status", description = "Health checks, metrics and cluster state"),
        (name = "layout", description = "Add, remove and reweight nodes"),
        (name = "access", description = "Namespaces, users and tokens"),
        (name = "backup", description = "Follow the changes of keys for a continuous backup"),
        (name = "docs", description = "API documentation"),
    ),
    security((), ("token" = []), ("password" = []), ("certificate" = []), ("scoped_token" = []))
)]
struct Base;

/// Returns the OpenAPI document for `routes`.
pub(crate) fn document(routes: &[Route]) -> Value {
    let mut base = Base::openapi();
    let components = base.components.get_or_insert_default();
    components.schemas.extend(routes.iter().flat_map(|route| route.schemas.clone()));
    let mut document = json!(base);
    let mut paths = Map::new();
    for route in routes {
        for method in route.methods() {
            let item = paths.entry(&route.path).or_insert_with(|| json!({}));
            set(item, &method.to_lowercase(), operation(route, method, routes));
        }
    }
    set(&mut document, "paths", paths.into());
    if let Some(components) = document.get_mut("components") {
        tighten(components);
        let schemes = json!({
            "token": {"type": "http", "scheme": "bearer", "description": "A token from `dunlin token create`, or a scoped token"},
            "scoped_token": {"type": "apiKey", "in": "query", "name": ACCESS_TOKEN, "description": "A scoped token"},
            "password": {"type": "http", "scheme": "basic", "description": "A user from `dunlin user add`"},
            "certificate": {"type": "mutualTLS", "description": "A client certificate signed by `tls.http_client_ca`"},
        });
        set(components, "securitySchemes", schemes);
    }
    // This is the only body in which the client may add fields of its own.
    if let Some(holder) = document.pointer_mut("/components/schemas/LockHolder") {
        set(holder, "additionalProperties", json!(true));
    }
    let batch_operations =
        document.pointer_mut("/components/schemas/BatchOperation/oneOf").and_then(Value::as_array_mut);
    batch_operations.into_iter().flatten().for_each(require_one_encoding);
    document
}

fn operation(route: &Route, method: &str, routes: &[Route]) -> Value {
    let mut operation = json!(route.operation);
    let role = format!("Required role: `{}`.", route.endpoint.role.name());
    let description = route.operation.description.iter().fold(role, |role, text| format!("{text}\n\n{role}"));
    let mut parameters = operation.get("parameters").and_then(Value::as_array).cloned().unwrap_or_default();
    parameters.extend(route.endpoint.parameters.iter().map(parameter));
    if route.operation.tags.is_none() {
        // Only `routes!` adds the tag, and the operations that bypass the router are all key-value operations.
        set(&mut operation, "tags", json!(["kv"]));
    }
    set(&mut operation, "description", description.into());
    set(&mut operation, "operationId", operation_id(route, method).into());
    set(&mut operation, "parameters", parameters.into());
    set(&mut operation, "responses", responses(route, method, routes).into());
    operation
}

fn operation_id(route: &Route, method: &str) -> String {
    let handler = route.operation.operation_id.as_deref().unwrap_or_default();
    if method == "HEAD" { format!("{handler}_head") } else { handler.to_owned() }
}

fn parameter(parameter: &Parameter) -> Value {
    let Parameter { name, location, kind, example, description } = *parameter;
    let mut schema = match kind {
        Kind::Key => json!({"type": "string", "minLength": 1, "maxLength": MAX_KEY_BYTES}),
        Kind::Quorum => json!({"type": "string", "pattern": "^([1-9]|1[0-6]|one|quorum|local_quorum|all)$"}),
        Kind::Boolean => json!({"type": "boolean"}),
        Kind::Duration => json!({"type": "string", "pattern": "^([0-9]+|([0-9]+([.][0-9]+)? ?[a-z]+ ?)+)$"}),
        Kind::Ttl => json!({"type": "string", "pattern": "^([0-9]+|([0-9]+([.][0-9]+)? ?[a-z]+ ?)+|none|keep)$"}),
        Kind::Integer(min, max) => json!({"type": "integer", "minimum": min, "maximum": max}),
        Kind::OneOf(values) => json!({"type": "string", "enum": values}),
        Kind::RepeatedText(max) => {
            json!({"oneOf": [{"type": "string"}, {"type": "array", "items": {"type": "string"}, "maxItems": max}]})
        }
        Kind::Text => json!({"type": "string"}),
    };
    let required = matches!(location, Location::Path | Location::RequiredQuery);
    let mut described =
        json!({"name": name, "in": location_name(location), "required": required, "description": description});
    if let Example::Value(text) = example {
        let is_string = !matches!(kind, Kind::Boolean | Kind::Integer(..));
        let value = if is_string { json!(text) } else { serde_json::from_str(text).unwrap_or_default() };
        // Swagger UI prefills its form from `example` but not from the schema's `examples`. Optional parameters must stay
        // empty there, because some of them exclude each other.
        if required { set(&mut described, "example", value) } else { set(&mut schema, "examples", json!([value])) }
    }
    set(&mut described, "schema", schema);
    described
}

fn location_name(location: Location) -> &'static str {
    match location {
        Location::Path => "path",
        Location::Query | Location::RequiredQuery => "query",
        Location::Header => "header",
    }
}

fn responses(route: &Route, method: &str, routes: &[Route]) -> Map<String, Value> {
    let mut responses = json!(route.operation.responses).as_object().cloned().unwrap_or_default();
    let mut codes: BTreeSet<&Code> = route.errors.iter().chain(COMMON_ERRORS).collect();
    if !matches!(method, "GET" | "HEAD") {
        codes.extend(CONTENT_ERRORS);
    }
    if !route.negotiated_types().is_empty() {
        codes.insert(&Code::NotAcceptable);
    }
    for code in codes {
        let (name, status, title) = code.describe();
        let response = responses.entry(status.as_str()).or_insert_with(|| json!({"content": {}}));
        let earlier = response.get("description").and_then(Value::as_str).map(|text| format!("{text}\n\n"));
        set(response, "description", format!("{}`{name}`: {title}", earlier.unwrap_or_default()).into());
        if let Some(content) = response.get_mut("content") {
            set(content, "application/problem+json", json!({"schema": {"$ref": "#/components/schemas/Problem"}}));
        }
    }
    for (status, response) in &mut responses {
        let status = status.parse().unwrap_or_default();
        for (media_type, content) in response.get_mut("content").and_then(Value::as_object_mut).into_iter().flatten() {
            // Only a stored value can have any type.
            if content.get("schema").is_none() && media_type != "*/*" {
                set(content, "schema", json!({"type": "string"}));
            }
        }
        set(response, "headers", headers(route, status).into());
        if method == "HEAD" {
            set(response, "content", json!({}));
        } else if let Some(links) = Some(links(route, status, routes)).filter(|links| !links.is_empty()) {
            set(response, "links", links.into());
        }
    }
    responses
}

fn headers(route: &Route, status: u16) -> Map<String, Value> {
    let all = route.headers.iter().chain(COMMON_HEADERS);
    all.filter(|header| header.statuses.is_empty() || header.statuses.contains(&status))
        .map(|header| {
            (header.name.to_owned(), json!({"description": header.description, "schema": {"type": "string"}}))
        })
        .collect()
}

/// Returns a link to each operation that takes a parameter from the response of `source` with this status.
fn links(source: &Route, status: u16, routes: &[Route]) -> Map<String, Value> {
    let mut links = Map::new();
    for target in routes {
        for Parameter { name, location, example, description, .. } in target.endpoint.parameters {
            let Example::FromResponse { operation_id: source_id, status: source_status, expression } = example else {
                continue;
            };
            if source.operation.operation_id.as_deref() != Some(source_id) || *source_status != status {
                continue;
            }
            let mut parameters = json!({format!("{}.{name}", location_name(*location)): expression});
            if source.path.ends_with("{key}") && target.path.ends_with("{key}") {
                set(&mut parameters, "path.key", json!("$request.path.key"));
            }
            for id in target.methods().map(|method| operation_id(target, method)) {
                let link = json!({"operationId": id, "parameters": parameters, "description": description});
                links.insert(format!("{id}.{name}"), link);
            }
        }
    }
    links
}

/// Applies the API's JSON conventions to every object schema under `value`: there are no undeclared fields, an optional field
/// is omitted rather than `null`, and a `_b64` field is base64.
fn tighten(value: &mut Value) {
    // utoipa adds the description of an inlined schema as a second, empty object.
    if let Some([inlined, note]) = value.get_mut("allOf").and_then(Value::as_array_mut).map(Vec::as_mut_slice)
        && note.get("properties").is_none()
        && let Some(description) = note.get("description")
    {
        set(inlined, "description", description.clone());
        *value = inlined.take();
    }
    let required = value.get("required").and_then(Value::as_array).cloned().unwrap_or_default();
    if let Some(properties) = value.get_mut("properties").and_then(Value::as_object_mut) {
        for (name, property) in properties {
            if !required.iter().any(|required| required == name) {
                remove_null(property);
            }
            if name.ends_with("_b64") {
                set(property, "contentEncoding", json!("base64"));
            }
        }
        set(value, "additionalProperties", json!(false));
    } else if value.get("type").is_some_and(|kind| kind == "object") && value.get("additionalProperties").is_none() {
        // This is the default, but openapi-typescript would allow no members.
        set(value, "additionalProperties", json!(true));
    }
    match value {
        Value::Array(items) => items.iter_mut().for_each(tighten),
        Value::Object(fields) => fields.values_mut().for_each(tighten),
        _ => {}
    }
}

/// Turns the schema that utoipa derives for `Option<T>` into the schema of `T`.
fn remove_null(schema: &mut Value) {
    if let Some(kind) = schema.pointer("/type/0").cloned() {
        set(schema, "type", kind);
    }
    let variants = schema.get("oneOf").and_then(Value::as_array).into_iter().flatten();
    if let Some(variant) = variants.into_iter().find(|variant| variant.get("$ref").is_some()).cloned() {
        *schema = variant;
    }
}

/// Requires exactly one of the fields `x` and `x_b64`, for each such pair in an object schema.
fn require_one_encoding(schema: &mut Value) {
    let names = schema.get("properties").and_then(Value::as_object).into_iter().flat_map(Map::keys);
    let pairs = names
        .filter_map(|name| Some(json!({"oneOf": [{"required": [name.strip_suffix("_b64")?]}, {"required": [name]}]})));
    let pairs = pairs.collect();
    set(schema, "allOf", pairs);
}

fn set(object: &mut Value, name: &str, value: Value) {
    if let Value::Object(fields) = object {
        fields.insert(name.to_owned(), value);
    }
}
