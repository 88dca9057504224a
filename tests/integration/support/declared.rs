//! Checks the headers of responses against the node's own OpenAPI document.

use dunlin_client::{Client, Method, Request, Response};
use serde_json::Value;
use tokio::sync::OnceCell;

/// The headers that must be declared, in addition to all that start with `Dunlin-`.
const CHECKED_HEADERS: [&str; 3] = ["etag", "location", "retry-after"];

/// Sends a request. Panics if the response has a header that the document does not declare for its route and status.
pub(crate) async fn send(client: &Client, request: Request) -> Response {
    static DOCUMENT: OnceCell<Value> = OnceCell::const_new();
    let (method, path) = (request.method.clone(), request.path.clone());
    let response = client.send(request).await.unwrap();
    let served =
        async || resolved(client.send(Request::raw(Method::GET, "/openapi.json")).await.unwrap().json().unwrap());
    let document = DOCUMENT.get_or_init(served).await;
    if let Some(operation) = operation(document, &method, &path) {
        assert_eq!(undeclared(operation, &response), [""; 0], "{method} {path}: {}", response.status);
    }
    response
}

/// Replaces the references to shared responses with the responses.
pub(crate) fn resolved(mut document: Value) -> Value {
    let shared = document["components"]["responses"].clone();
    for methods in document["paths"].as_object_mut().unwrap().values_mut() {
        for operation in methods.as_object_mut().unwrap().values_mut() {
            for response in operation["responses"].as_object_mut().unwrap().values_mut() {
                if let Some(path) = response["$ref"].as_str() {
                    *response = shared.get(path.rsplit('/').next().unwrap()).unwrap().clone();
                }
            }
        }
    }
    document
}

/// Returns the OpenAPI operation for a request, or `None` if no route matches.
fn operation<'a>(document: &'a Value, method: &Method, path: &str) -> Option<&'a Value> {
    let path = path.split('?').next().unwrap_or_default();
    let fits = |template: &str| match template.split_once('{') {
        Some((prefix, _)) => path.starts_with(prefix),
        None => path == template,
    };
    let mut paths = document["paths"].as_object().unwrap().iter().filter(|(template, _)| fits(template));
    // Methods are case-sensitive, but the document names them in lower case.
    let name = Some(method.as_str()).filter(|name| *name == name.to_uppercase())?.to_lowercase();
    paths.find_map(|(_, methods)| methods.get(if name == "head" { "get" } else { &name }))
}

/// Returns the names of the headers that `operation` should declare for this status but does not.
pub(crate) fn undeclared(operation: &Value, response: &Response) -> Vec<String> {
    let declared = operation["responses"][response.status.as_str()]["headers"].as_object();
    let known: Vec<String> = declared.into_iter().flatten().map(|(name, _)| name.to_lowercase()).collect();
    let is_known = |name: &str| {
        known.iter().any(|known| known.strip_suffix('*').map_or(name == known, |family| name.starts_with(family)))
    };
    let names = response.headers.keys().map(|name| name.as_str());
    let checked = names.filter(|name| name.starts_with("dunlin-") || CHECKED_HEADERS.contains(name));
    checked.filter(|name| !is_known(name)).map(str::to_owned).collect()
}

#[test]
fn undeclared_header_is_detected() {
    let headers = ["ETag", "Dunlin-Meta-*"].map(|name| (name.to_owned(), Value::Null));
    let responses = serde_json::json!({"200": {"headers": serde_json::Map::from_iter(headers)}});
    let operation = serde_json::json!({"responses": responses});
    let responded = |status: u16| {
        let names = ["etag", "dunlin-meta-colour", "dunlin-node", "vary"];
        let headers = names.map(|name| (name.parse().unwrap(), "a".parse().unwrap())).into_iter().collect();
        Response { status: status.try_into().unwrap(), headers, body: Vec::new().into() }
    };
    assert_eq!(undeclared(&operation, &responded(200)), ["dunlin-node"]);
    assert_eq!(undeclared(&operation, &responded(404)).len(), 3);
}
