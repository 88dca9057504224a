//! Sends every example in the OpenAPI document to a real cluster, and validates the responses against the document.

use crate::support::manual_cluster::{Cluster, Node, free_port_pair, make_strong};
use crate::support::requests::{expect, set_namespace};
use dunlin_client::{Method, Request, Response};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderName};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// One method on one path.
struct Operation<'a> {
    method: &'a str,
    path: &'a str,
    spec: &'a Value,
}

impl Operation<'_> {
    /// Orders the operations so that resources exist when they are needed: writes, then reads, then applying the
    /// layout, then deletes.
    fn order(&self) -> usize {
        match (self.method, self.path) {
            (_, "/admin/layout/apply") => 2,
            (_, "/locks/release") => 1,
            // Until the restore ends, listings of all keys get 503.
            ("put", "/admin/restores/{restore}") => 3,
            ("put" | "post", _) => 0,
            ("delete", _) => 4,
            _ => 1,
        }
    }

    /// Builds the example request, with only the required parameters.
    fn example(&self, token: &str) -> Request {
        let key = self.parameters().find(|parameter| parameter["in"] == "path");
        let path = self.path.replace("{id}", token).replace("{number}", "1");
        let path = key
            .map_or(path.clone(), |key| path.replace(&format!("{{{}}}", text(&key["name"])), &text(&key["example"])));
        let request = Request::raw(Method::from_bytes(self.method.to_uppercase().as_bytes()).unwrap(), path);
        let required =
            self.parameters().filter(|parameter| parameter["in"] == "query" && parameter["required"] == true);
        let request = required.fold(request, |request, one| request.query(&text(&one["name"]), &text(&one["example"])));
        let Some((content_type, content)) =
            self.spec["requestBody"]["content"].as_object().and_then(|content| content.iter().next())
        else {
            return request;
        };
        let example = &content["example"];
        request.header(CONTENT_TYPE, content_type).body(text(example))
    }

    fn parameters(&self) -> impl Iterator<Item = &Value> {
        self.spec["parameters"].as_array().unwrap().iter()
    }
}

fn operations(document: &Value) -> Vec<Operation<'_>> {
    let mut operations = Vec::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, spec) in methods.as_object().unwrap() {
            operations.push(Operation { method, path, spec });
        }
    }
    operations.sort_by_key(Operation::order);
    operations
}

/// Formats an example value for a request.
fn text(example: &Value) -> String {
    if let Some([only @ Value::String(_)]) = example.as_array().map(Vec::as_slice) {
        return text(only);
    }
    example.as_str().map_or_else(|| example.to_string(), str::to_owned)
}

/// Adds a query parameter or header.
fn with(request: Request, location: &str, name: &str, value: &str) -> Request {
    match location {
        "query" => request.query(name, value),
        _ => request.header(HeaderName::from_bytes(name.as_bytes()).unwrap(), value),
    }
}

/// Validates `value` against the subset of JSON Schema that the document uses, and returns the violations. An object
/// schema with properties allows no others, and an open enum only its listed values, because both describe this release.
fn violations(document: &Value, schema: &Value, value: &Value, at: &str) -> Vec<String> {
    if let Some(reference) = schema["$ref"].as_str() {
        return violations(document, document.pointer(&reference[1..]).unwrap(), value, at);
    }
    if let Some(variants) = schema["oneOf"].as_array().or(schema["anyOf"].as_array()) {
        let matching = variants.iter().filter(|variant| violations(document, variant, value, at).is_empty()).count();
        return if matching == 1 { Vec::new() } else { vec![format!("{at}: {value} matches {matching} of {schema}")] };
    }
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        // serde_json parses an integer of more than 64 bits as a float.
        Value::Number(number) if number.is_f64() && number.as_f64() < Some(u64::MAX as f64) => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    let types = &schema["type"];
    let fits =
        types.is_null() || types == kind || types.as_array().is_some_and(|types| types.iter().any(|t| t == kind));
    let listed = schema["enum"]
        .as_array()
        .or(schema["x-extensible-enum"].as_array())
        .is_none_or(|allowed| allowed.contains(value));
    if !fits || !listed {
        return vec![format!("{at}: {value} does not match {schema}")];
    }
    let mut found = Vec::new();
    for item in value.as_array().into_iter().flatten() {
        found.extend(violations(document, &schema["items"], item, &format!("{at}[]")));
    }
    let Some(members) = value.as_object().filter(|_| schema["properties"].is_object()) else { return found };
    for name in schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        found.extend((!members.contains_key(name)).then(|| format!("{at}: {name} is missing")));
    }
    for (name, member) in members {
        match schema["properties"].get(name) {
            Some(schema) => found.extend(violations(document, schema, member, &format!("{at}.{name}"))),
            None => found.push(format!("{at}: {name} is not declared")),
        }
    }
    found
}

/// Validates the status, headers and body of a response against `operation`, and returns the violations.
fn check_response(document: &Value, operation: &Value, response: &Response) -> Vec<String> {
    let Some(spec) = operation["responses"].get(response.status.as_str()) else {
        return vec![format!(
            "status {} is not declared: {}",
            response.status,
            String::from_utf8_lossy(&response.body)
        )];
    };
    let headers = crate::support::declared::undeclared(operation, response);
    if !headers.is_empty() {
        return headers;
    }
    let Some(content) = spec["content"].as_object().filter(|_| !response.body.is_empty()) else {
        return Vec::new();
    };
    let content_type = response.header("content-type").unwrap_or_default();
    let Some(declared) = content.get(content_type).or_else(|| content.get("*/*")) else {
        return vec![format!("content type {content_type} is not declared")];
    };
    let value = serde_json::from_slice(&response.body).unwrap_or_default();
    if declared["schema"]["$ref"].is_null() {
        Vec::new()
    } else {
        violations(document, &declared["schema"], &value, "")
    }
}

/// An admin client of a cluster, with the cluster's OpenAPI document.
struct Explorer {
    /// Receives all requests, because staged layout changes are local to a node.
    node: Node,
    document: Value,
    authorization: String,
}

impl Explorer {
    fn send(&self, request: Request) -> Response {
        let mut request = request.header(AUTHORIZATION, &self.authorization);
        // The body of a watch never ends, so only its status and headers are validated.
        if request.path.starts_with("/watch") {
            request.method = Method::HEAD;
        }
        self.node.send(request)
    }

    /// Sends a request and validates the response. It must be a success, a 302, a 304 or a 412.
    fn send_checked(&self, operation: &Operation<'_>, request: Request) -> Response {
        let summary = format!("{request:?}");
        let response = self.send(request);
        let body = String::from_utf8_lossy(&response.body);
        assert!(
            response.status.is_success() || [302, 304, 412].contains(&response.status.as_u16()),
            "{summary}: {body}"
        );
        assert_eq!(check_response(&self.document, operation.spec, &response), [""; 0], "{summary}: {body}");
        response
    }

    /// Moves an example request to a key that supports the parameter `name`.
    fn adapt(&self, operation: &Operation<'_>, name: &str, mut request: Request) -> Request {
        match (operation.path, name) {
            ("/txn", "read_quorum" | "w" | "sloppy") => {
                request.json(&json!({"then": [{"op": "increment", "key": "views/home"}]}))
            }
            ("/changes", "prefix" | "key") => {
                request.path = operation.path.into();
                request
            }
            ("/batch", "Idempotency-Key") => request.json(&json!({"ops": [{"op": "increment", "key": "strong/sum"}]})),
            ("/kv/{key}", "Idempotency-Key") => {
                let key = format!("strong/{}", operation.method);
                expect(201, self.send(Request::put(key.as_bytes(), "{}")));
                request.path = format!("/kv/{key}");
                request
            }
            _ => request,
        }
    }

    /// Writes `values` siblings to the key that the examples use.
    fn write(&self, values: usize) {
        let seen = self.send(Request::get(b"greeting")).context().unwrap().to_owned();
        for value in 0..values {
            assert!(self.send(Request::put(b"greeting", value.to_string()).context(&seen)).status.is_success());
        }
    }

    /// Sends the request that `link` describes, with its parameters taken from `response`.
    fn follow(&self, link: &Value, response: &Response) {
        let operations = operations(&self.document);
        let target = operations.iter().find(|target| target.spec["operationId"] == link["operationId"]).unwrap();
        let given = link["parameters"].as_object().unwrap().iter().filter(|(name, _)| *name != "path.key");
        let id = if target.path.starts_with("/uploads/") { self.begin_upload() } else { String::new() };
        let request = given.fold(target.example(&id), |request, (name, at)| {
            let at = at.as_str().unwrap();
            let value = match at.strip_prefix("$response.body#") {
                Some(pointer) => text(response.json().unwrap().pointer(pointer).unwrap()),
                None => response.header(at.strip_prefix("$response.header.").unwrap()).unwrap().to_owned(),
            };
            let (location, name) = name.split_once('.').unwrap();
            with(request, location, name, &value)
        });
        self.send_checked(target, request);
    }

    fn begin(&self, settings: &str) -> String {
        let begun = self.send(Request::raw(Method::POST, "/transactions").body(settings.to_owned()));
        text(&begun.json().unwrap()["id"])
    }

    /// Returns the id of a new upload that has one part.
    fn begin_upload(&self) -> String {
        let begun = self.send(Request::raw(Method::POST, "/uploads").body(r#"{"key": "greeting"}"#));
        let id = text(&begun.json().unwrap()["id"]);
        assert_eq!(self.send(Request::raw(Method::PUT, format!("/uploads/{id}/1")).body("hello")).status, 204);
        id
    }

    /// Follows the links from a new transaction. Their examples use an eventual key, so they move to a strong one.
    fn follow_transaction_links(&self) -> BTreeSet<String> {
        assert!(self.send(Request::put(b"strong/linked", "x")).status.is_success());
        let id = self.begin(r#"{"exclusive": "strong/linked", "ttl": "10m"}"#);
        let links = self.document["paths"]["/transactions"]["post"]["responses"]["201"]["links"].as_object().unwrap();
        let is_linked =
            |target: &&Operation<'_>| links.values().any(|link| link["operationId"] == target.spec["operationId"]);
        for target in operations(&self.document).iter().filter(is_linked) {
            let mut request = target.example("").header(HeaderName::from_static("dunlin-transaction"), &id);
            request.path = match request.path.as_str() {
                "/kv" => "/kv?prefix=strong/linked".into(),
                path => path.replace("greeting", "strong/linked"),
            };
            if request.path == "/query" {
                request = request.body(r#"{"prefix": "strong/linked", "value": "x"}"#);
            }
            if target.method == "patch" {
                expect(204, self.send(with(Request::put(b"strong/linked", "{}"), "header", "dunlin-transaction", &id)));
            }
            self.send_checked(target, request);
        }
        assert_eq!(self.send(Request::raw(Method::DELETE, format!("/transactions/{id}"))).status, 204);
        links.keys().cloned().collect()
    }

    /// Follows every other link, once with a single value and once with siblings. Returns the names of the links that were
    /// followed.
    fn follow_links(&self) -> BTreeSet<String> {
        let mut followed = BTreeSet::new();
        for values in [1, 2] {
            for source in operations(&self.document) {
                for (status, spec) in source.spec["responses"].as_object().unwrap() {
                    let links = spec["links"].as_object().into_iter().flatten();
                    for (name, link) in links.filter(|(name, _)| !name.ends_with(".Dunlin-Transaction")) {
                        self.write(values);
                        let response = self.send(source.example(""));
                        if response.status.as_str() == status {
                            self.follow(link, &response);
                            followed.insert(name.clone());
                        }
                    }
                }
            }
        }
        followed
    }
}

#[test]
fn every_example_succeeds_and_every_response_matches_the_document() {
    const APPLY: &str = "/admin/layout/apply";
    const NAMES: [&str; 3] = ["node1", "node2", "node3"];
    // With the default number of partitions, the forced recovery can time out on a slow machine.
    let cluster = Cluster::init(&NAMES.map(|name| (name, free_port_pair())));
    let nodes = NAMES.map(|name| cluster.serve(name, &[]));
    nodes.iter().for_each(|node| node.wait_ready().wait_for_members(&NAMES));
    let [node, _peers @ ..] = nodes;
    expect(200, make_strong(&node, "strong/"));
    expect(200, node.send(set_namespace("orders/", &json!({"consistency": "strong", "history_ms": 60_000}))));
    for value in ["new", "paid"] {
        assert!(node.send(Request::put(b"orders/1", value)).status.is_success());
    }
    expect(200, node.send(set_namespace("views/", &json!({"type": "counter"}))));
    // One example creates a user, after which requests need credentials.
    let admin = std::fs::read_to_string(cluster.home().join("node1/data/admin-token")).unwrap();
    let authorization = format!("Bearer {}", admin.trim());
    // Gives listings a non-UTF-8 key and more than one page.
    expect(201, node.send(Request::put(b"\xff", vec![0xff])));
    let puts: Vec<Value> = (0..100).map(|n| json!({"op": "put", "key": n.to_string(), "value": ""})).collect();
    let batch = Request::raw(Method::POST, "/batch").body(json!({"ops": puts}).to_string());
    assert!(node.send(batch).status.is_success());
    let document =
        crate::support::declared::resolved(node.send(Request::raw(Method::GET, "/openapi.json")).json().unwrap());
    assert_eq!(document["openapi"], "3.1.0");
    let explorer = Explorer { node, document, authorization };
    let linked = &explorer.follow_links() | &explorer.follow_transaction_links();
    let mut token = String::new();
    let operations = operations(&explorer.document);
    assert!(operations.len() > 30);
    for operation in operations {
        if (operation.method, operation.path) == ("patch", "/kv/{key}") {
            assert!(explorer.send(Request::put(b"greeting", "{}")).status.is_success());
        }
        let request_for = |token: &str| match operation.path.starts_with("/transactions/") {
            true => operation.example(&explorer.begin("")),
            false if operation.path.starts_with("/uploads/") => operation.example(&explorer.begin_upload()),
            false if operation.path == "/admin/tickets/{id}" => {
                let created = explorer.send(Request::raw(Method::POST, "/admin/tickets").body("{}"));
                operation.example(&text(&created.json().unwrap()["id"]))
            }
            false if operation.path == "/changes" => operation.example(token).query("prefix", "orders/"),
            // It uses up the staged change, so its one request includes its one parameter.
            false if operation.path == APPLY => with(operation.example(token), "query", "force", "false"),
            false => operation.example(token),
        };
        let response = explorer.send_checked(&operation, request_for(&token));
        let succeeded = match operation.path {
            // No change is in progress.
            "/admin/layout/revert" => response.status == 412,
            _ => response.status.is_success(),
        };
        assert!(succeeded, "{} {}", operation.method, operation.path);
        if (operation.method, operation.path) == ("post", "/admin/tokens") {
            token = response.json().unwrap()["id"].as_str().unwrap().to_owned();
        }
        for parameter in
            operation.parameters().filter(|parameter| parameter["required"] != true && operation.path != APPLY)
        {
            let name = parameter["name"].as_str().unwrap();
            let Some(example) = parameter.pointer("/schema/examples/0") else {
                let link = format!("{}.{name}", operation.spec["operationId"].as_str().unwrap());
                assert!(linked.contains(&link), "{link} has neither an example nor a link that supplies it");
                continue;
            };
            let request = explorer.adapt(&operation, name, request_for(&token));
            let mut value = text(example);
            if name == "Idempotency-Key" {
                value = format!("{}{}", operation.method, operation.path);
            }
            explorer.send_checked(&operation, with(request, parameter["in"].as_str().unwrap(), name, &value));
        }
    }
}

#[test]
fn validator_detects_schema_violations() {
    let document = json!({"components": {"schemas": {"A": {
        "type": "object", "required": ["a"], "properties": {"a": {"type": ["integer", "null"]}}
    }}}});
    let schema = json!({"type": "array", "items": {"$ref": "#/components/schemas/A"}});
    for (value, count) in [(r#"[{"a":1},{"a":null}]"#, 0), (r#"[{"a":"1"},{"b":1}]"#, 3), (r#"{"a":1}"#, 1)] {
        assert_eq!(violations(&document, &schema, &serde_json::from_str(value).unwrap(), "").len(), count, "{value}");
    }
}
