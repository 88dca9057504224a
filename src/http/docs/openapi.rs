//! Assembles the OpenAPI 3.1 document.
//!
//! utoipa derives the operations and schemas. This module adds the parts that routes share: parameters, error responses,
//! response headers and links. The document keeps to the constructs that client generators support, which
//! `tests/black_box.sh languages` checks.

use crate::protocol::endpoint::{ACCESS_TOKEN, Example, Kind, Location, Parameter, READ_QUORUM};
use crate::routing::{ResponseHeader, Route};
use dunlin_api::{Code, DeletedKey, ProblemDetails, Siblings};
use dunlin_model::base::limits::MAX_KEY_BYTES;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use utoipa::OpenApi;

/// The routes with these prefixes serve browsers, and are not part of the document.
const PAGES: [&str; 3] = ["/ui", "/docs", "/redoc"];

const OCTET_STREAM: &str = "application/octet-stream";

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
                       The first user or token turns authentication on, and a client certificate can replace either. \
                       Every GET also serves HEAD. Later releases add fields to responses, \
                       and values to their enums, such as error codes."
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
    security((), ("token" = []), ("password" = []), ("scoped_token" = []))
)]
struct Base;

/// The components that several operations refer to.
#[derive(Default)]
struct Shared {
    responses: Map<String, Value>,
    headers: Map<String, Value>,
}

/// Returns a reference to `value` among the `components` of this `kind`. A new one gets the `name`, with a number if necessary.
fn share(components: &mut Map<String, Value>, kind: &str, name: &str, value: &Value) -> Value {
    let mut unique = name.to_owned();
    let mut number = 1;
    while *components.entry(&unique).or_insert_with(|| value.clone()) != *value {
        number += 1;
        unique = format!("{name}-{number}");
    }
    json!({"$ref": format!("#/components/{kind}/{unique}")})
}

/// Returns the OpenAPI document for `routes`.
pub(crate) fn document(routes: &[Route]) -> Value {
    let mut base = Base::openapi();
    let components = base.components.get_or_insert_default();
    components.schemas.extend(routes.iter().flat_map(|route| route.schemas.clone()));
    let mut document = json!(base);
    let mut paths = Map::new();
    let mut shared = Shared::default();
    for route in routes.iter().filter(|route| !PAGES.iter().any(|page| route.path.starts_with(page))) {
        let item = paths.entry(&route.path).or_insert_with(|| json!({}));
        set(item, &route.method.to_lowercase(), operation(route, routes, &mut shared));
    }
    set(&mut document, "paths", paths.into());
    if let Some(components) = document.get_mut("components") {
        if let Some(Value::Object(schemas)) = components.get_mut("schemas") {
            simplify(schemas);
        }
        tighten(components);
        set(components, "responses", shared.responses.into());
        set(components, "headers", shared.headers.into());
        let schemes = json!({
            "token": {"type": "http", "scheme": "bearer", "description": "A token from `dunlin token create`, or a scoped token"},
            "scoped_token": {"type": "apiKey", "in": "query", "name": ACCESS_TOKEN, "description": "A scoped token"},
            "password": {"type": "http", "scheme": "basic", "description": "A user from `dunlin user add`"},
        });
        set(components, "securitySchemes", schemes);
    }
    open_responses(&mut document);
    document
}

fn operation(route: &Route, routes: &[Route], shared: &mut Shared) -> Value {
    let mut operation = json!(route.operation);
    let role = format!("Required role: `{}`.", route.endpoint.role.name());
    let mut description = route.operation.description.iter().fold(role, |role, text| format!("{text}\n\n{role}"));
    let mut parameters = operation.get("parameters").and_then(Value::as_array).cloned().unwrap_or_default();
    for each in route.endpoint.parameters {
        // A generated client would send the wildcard itself.
        if each.name.ends_with('*') {
            description += &format!("\n\nHeaders `{}`: {}", each.name, each.description);
        } else {
            parameters.push(parameter(each));
        }
    }
    if let Some(Value::Object(content)) = operation.pointer_mut("/requestBody/content") {
        if content.remove("*/*").is_some() {
            content.insert(OCTET_STREAM.into(), json!({"schema": binary(), "example": "hello"}));
        }
        for schema in content.values_mut().filter_map(|body| body.get_mut("schema")) {
            remove_null(schema);
            tighten(schema);
        }
    }
    if route.operation.tags.is_none() {
        // Only `routes!` adds the tag, and the operations that bypass the router are all key-value operations.
        set(&mut operation, "tags", json!(["kv"]));
    }
    set(&mut operation, "description", description.into());
    set(&mut operation, "parameters", parameters.into());
    set(&mut operation, "responses", responses(route, routes, shared).into());
    operation
}

fn binary() -> Value {
    json!({"type": "string", "format": "binary"})
}

fn parameter(parameter: &Parameter) -> Value {
    let Parameter { name, location, kind, example, description } = *parameter;
    let name = if name == "r" { READ_QUORUM } else { name };
    let mut schema = match kind {
        Kind::Key => json!({"type": "string", "minLength": 1, "maxLength": MAX_KEY_BYTES}),
        Kind::Quorum => json!({"type": "string", "pattern": "^([1-9]|1[0-6]|one|quorum|local_quorum|all)$"}),
        Kind::Boolean => json!({"type": "boolean"}),
        Kind::Duration => json!({"type": "string", "pattern": "^([0-9]+|([0-9]+([.][0-9]+)? ?[a-z]+ ?)+)$"}),
        Kind::Ttl => json!({"type": "string", "pattern": "^([0-9]+|([0-9]+([.][0-9]+)? ?[a-z]+ ?)+|none|keep)$"}),
        Kind::Integer(min, max) => json!({"type": "integer", "minimum": min, "maximum": max}),
        Kind::OneOf(values) => json!({"type": "string", "enum": values}),
        Kind::RepeatedText(max) => json!({"type": "array", "items": {"type": "string"}, "maxItems": max}),
        Kind::Text => json!({"type": "string"}),
    };
    let required = matches!(location, Location::Path | Location::RequiredQuery);
    let mut described =
        json!({"name": name, "in": location_name(location), "required": required, "description": description});
    if let Example::Value(text) = example {
        let value = match kind {
            Kind::Boolean | Kind::Integer(..) => serde_json::from_str(text).unwrap_or_default(),
            Kind::RepeatedText(_) => json!([text]),
            _ => json!(text),
        };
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

fn responses(route: &Route, routes: &[Route], shared: &mut Shared) -> Map<String, Value> {
    let mut responses = json!(route.operation.responses).as_object().cloned().unwrap_or_default();
    let mut codes: BTreeSet<&Code> = route.errors.iter().chain(COMMON_ERRORS).collect();
    if route.method != "GET" {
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
        if response.pointer("/content/*~1*").is_some() {
            // Generators build `Accept` from all types, and some decode only the second one.
            set(response, "content", json!({"*/*": {"schema": binary()}, OCTET_STREAM: {"schema": binary()}}));
        }
        for (_, content) in response.get_mut("content").and_then(Value::as_object_mut).into_iter().flatten() {
            if content.get("schema").is_none() {
                set(content, "schema", json!({"type": "string"}));
            }
        }
        set(response, "headers", headers(route, status, shared).into());
        if let Some(links) = Some(links(route, status, routes)).filter(|links| !links.is_empty()) {
            set(response, "links", links.into());
        } else if status >= 400 {
            *response = share(&mut shared.responses, "responses", &format!("Error{status}"), &response.take());
        }
    }
    responses
}

fn headers(route: &Route, status: u16, shared: &mut Shared) -> Map<String, Value> {
    let all = route.headers.iter().chain(COMMON_HEADERS);
    all.filter(|header| header.statuses.is_empty() || header.statuses.contains(&status))
        .map(|header| {
            let described = json!({"description": header.description, "schema": {"type": "string"}});
            (
                header.name.to_owned(),
                share(&mut shared.headers, "headers", header.name.trim_end_matches("-*"), &described),
            )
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
            let id = target.operation.operation_id.as_deref().unwrap_or_default();
            links.insert(
                format!("{id}.{name}"),
                json!({"operationId": id, "parameters": parameters, "description": description}),
            );
        }
    }
    links
}

/// Merges the parts of each flattened struct, and gives each variant of a tagged enum a schema of its own.
fn simplify(schemas: &mut Map<String, Value>) {
    let original = json!({"components": {"schemas": schemas}});
    let mut variants = Map::new();
    for (name, schema) in schemas.iter_mut() {
        if let Some([part, own]) = schema.get_mut("allOf").and_then(Value::as_array_mut).map(Vec::as_mut_slice)
            && let Some(path) = part.get("$ref").and_then(Value::as_str).and_then(|path| path.strip_prefix('#'))
            && let Some(Value::Object(further)) = original.pointer(&format!("{path}/properties"))
            && let Some(Value::Object(properties)) = own.get_mut("properties")
        {
            properties.extend(further.clone());
            *schema = own.take();
        }
        for variant in schema.get_mut("oneOf").and_then(Value::as_array_mut).into_iter().flatten() {
            let properties = variant.get("properties").and_then(Value::as_object).into_iter().flat_map(Map::values);
            let tag = properties.filter_map(|property| property.pointer("/enum/0")?.as_str()).next();
            if let Some((first, rest)) = tag.and_then(|tag| tag.split_at_checked(1)) {
                let name = format!("{name}{}{rest}", first.to_uppercase());
                *variant = share(&mut variants, "schemas", &name, &variant.take());
            }
        }
    }
    schemas.extend(variants);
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
                // A generated Java client would otherwise send an empty list, which means something else.
                if property.get("type").is_some_and(|kind| kind == "array") {
                    set(property, "x-nullable", json!(true));
                }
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

/// Lets a generated client read the responses of later releases, which may have further fields and enum values. Only the
/// schemas that occur in no response stay closed.
fn open_responses(document: &mut Value) {
    let original = document.clone();
    let mut in_requests = BTreeSet::new();
    let mut in_responses = BTreeSet::new();
    for operation in members(&original, "paths").filter_map(Value::as_object).flat_map(Map::values) {
        members(operation, "requestBody").for_each(|part| add_references(&original, part, &mut in_requests));
        members(operation, "responses").for_each(|part| add_references(&original, part, &mut in_responses));
    }
    let schemas = document.pointer_mut("/components/schemas").and_then(Value::as_object_mut);
    for (name, schema) in schemas.into_iter().flatten() {
        let path = format!("/components/schemas/{name}");
        // A named enum remains for requests, and as a list of constants.
        let is_enum = schema.get("enum").is_some();
        if !is_enum && (in_responses.contains(path.as_str()) || !in_requests.contains(path.as_str())) {
            open(&original, schema);
        }
    }
}

/// Adds the paths of the components that `value` refers to, directly or through others.
fn add_references<'a>(document: &'a Value, value: &'a Value, paths: &mut BTreeSet<&'a str>) {
    if let Some((path, target)) = referenced(document, value)
        && paths.insert(path)
    {
        add_references(document, target, paths);
    }
    match value {
        Value::Array(items) => items.iter().for_each(|item| add_references(document, item, paths)),
        Value::Object(fields) => fields.values().for_each(|field| add_references(document, field, paths)),
        _ => {}
    }
}

/// Allows further fields in every object schema under `value`, and further values in every enum. The variants of a union
/// may then overlap.
fn open(document: &Value, value: &mut Value) {
    let values = referenced(document, value).map_or(&*value, |(_, target)| target).get("enum").cloned();
    if let Some(values) = values
        && let Value::Object(fields) = value
    {
        fields.retain(|name, _| name != "$ref" && name != "enum");
        fields.extend([("type".into(), json!("string")), ("x-extensible-enum".into(), values)]);
    }
    // A generated Java client would find that a number matches both a number and a string, and refuse it.
    if let Value::Object(fields) = value
        && let Some(Value::Array(variants)) = fields.get("oneOf")
        && !variants.contains(&json!({"type": "null"}))
        && let Some(variants) = fields.remove("oneOf")
    {
        fields.insert("anyOf".into(), variants);
    }
    if value.get("additionalProperties") == Some(&json!(false)) {
        // This is the default, but the Go generator would refuse unknown fields.
        set(value, "additionalProperties", json!(true));
    }
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| open(document, item)),
        Value::Object(fields) => fields.values_mut().for_each(|field| open(document, field)),
        _ => {}
    }
}

/// Returns the path and the target of a reference.
fn referenced<'a>(document: &'a Value, value: &'a Value) -> Option<(&'a str, &'a Value)> {
    let path = value.get("$ref")?.as_str()?.strip_prefix('#')?;
    Some((path, document.pointer(path)?))
}

fn members<'a>(object: &'a Value, name: &str) -> impl Iterator<Item = &'a Value> {
    object.get(name).and_then(Value::as_object).into_iter().flat_map(Map::values)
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

fn set(object: &mut Value, name: &str, value: Value) {
    if let Value::Object(fields) = object {
        fields.insert(name.to_owned(), value);
    }
}
