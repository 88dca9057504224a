//! The headers of answers, held against the OpenAPI document that the same node serves.

use dunlin::client::{Client, Method, Request, Response};
use serde_json::Value;
use tokio::sync::OnceCell;

/// What clients go by, besides all that begins with `Dunlin-`.
const TOLD: [&str; 3] = ["etag", "location", "retry-after"];

/// Sends a request. Panics if the answer has a header with a meaning that is not declared for its route and status.
pub(crate) async fn send(client: &Client, request: Request) -> Response {
    static DOCUMENT: OnceCell<Value> = OnceCell::const_new();
    let (method, path) = (request.method.clone(), request.path.clone());
    let answer = client.send(request).await.unwrap();
    let served = async || client.send(Request::raw(Method::GET, "/openapi.json")).await.unwrap().json().unwrap();
    let document = DOCUMENT.get_or_init(served).await;
    if let Some(operation) = operation(document, &method, &path) {
        assert_eq!(undeclared(operation, &answer), [""; 0], "{method} {path}: {}", answer.status);
    }
    answer
}

/// What the document says of a request; nothing if there is no such route.
fn operation<'a>(document: &'a Value, method: &Method, path: &str) -> Option<&'a Value> {
    let path = path.split('?').next().unwrap_or_default();
    let fits = |template: &str| match template.split_once('{') {
        Some((prefix, _)) => path.starts_with(prefix),
        None => path == template,
    };
    let mut paths = document["paths"].as_object().unwrap().iter().filter(|(template, _)| fits(template));
    paths.find_map(|(_, methods)| methods.get(method.as_str().to_lowercase()))
}

/// The headers with a meaning that an answer has and the document does not declare for its status.
pub(crate) fn undeclared(operation: &Value, answer: &Response) -> Vec<String> {
    let declared = operation["responses"][answer.status.as_str()]["headers"].as_object();
    let known: Vec<String> = declared.into_iter().flatten().map(|(name, _)| name.to_lowercase()).collect();
    let is_known = |name: &str| {
        known.iter().any(|known| known.strip_suffix('*').map_or(name == known, |family| name.starts_with(family)))
    };
    let names = answer.headers.keys().map(|name| name.as_str());
    let told = names.filter(|name| name.starts_with("dunlin-") || TOLD.contains(name));
    told.filter(|name| !is_known(name)).map(str::to_owned).collect()
}

#[test]
fn a_header_that_is_not_declared_is_noticed() {
    let headers = ["ETag", "Dunlin-Meta-*"].map(|name| (name.to_owned(), Value::Null));
    let responses = serde_json::json!({"200": {"headers": serde_json::Map::from_iter(headers)}});
    let operation = serde_json::json!({"responses": responses});
    let answered = |status: u16| {
        let names = ["etag", "dunlin-meta-colour", "dunlin-node", "vary"];
        let headers = names.map(|name| (name.parse().unwrap(), "a".parse().unwrap())).into_iter().collect();
        Response { status: status.try_into().unwrap(), headers, body: Vec::new().into() }
    };
    assert_eq!(undeclared(&operation, &answered(200)), ["dunlin-node"]);
    assert_eq!(undeclared(&operation, &answered(404)).len(), 3);
}
