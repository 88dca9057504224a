//! The served OpenAPI document against a real cluster: every example runs, and every answer is as it says.

use crate::support::dev_cluster::Cluster;
use dunlin::client::{Method, Request, Response};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderName};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// One method of one path.
struct Operation<'a> {
    method: &'a str,
    path: &'a str,
    described: &'a Value,
}

impl Operation<'_> {
    /// What is written comes first, what is deleted last; a change is staged before it is planned and applied.
    fn turn(&self) -> usize {
        match (self.method, self.path) {
            (_, "/admin/layout/apply") => 2,
            ("put" | "post", _) => 0,
            ("delete", _) => 3,
            _ => 1,
        }
    }

    /// The request that its examples make, without what may be left out.
    fn example(&self, token: &str) -> Request {
        let key = self.parameters().find(|parameter| parameter["in"] == "path");
        let path = self.path.replace("{id}", token);
        let path = key
            .map_or(path.clone(), |key| path.replace(&format!("{{{}}}", text(&key["name"])), &text(&key["example"])));
        let request = Request::raw(Method::from_bytes(self.method.to_uppercase().as_bytes()).unwrap(), path);
        let Some((content_type, content)) =
            self.described["requestBody"]["content"].as_object().and_then(|content| content.iter().next())
        else {
            return request;
        };
        let example = &content["example"];
        let content_type = if content_type == "*/*" { "text/plain" } else { content_type };
        request.header(CONTENT_TYPE, content_type).body(text(example))
    }

    fn parameters(&self) -> impl Iterator<Item = &Value> {
        self.described["parameters"].as_array().unwrap().iter()
    }
}

fn operations(document: &Value) -> Vec<Operation<'_>> {
    let mut operations = Vec::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, described) in methods.as_object().unwrap() {
            operations.push(Operation { method, path, described });
        }
    }
    operations.sort_by_key(Operation::turn);
    operations
}

/// A value as it stands in a request.
fn text(example: &Value) -> String {
    example.as_str().map_or_else(|| example.to_string(), str::to_owned)
}

/// Adds a parameter.
fn with(request: Request, place: &str, name: &str, value: &str) -> Request {
    match place {
        "query" => request.query(name, value),
        _ => request.header(HeaderName::from_bytes(name.as_bytes()).unwrap(), value),
    }
}

/// What of a value is not as its schema says. Stricter than the standard: what is not declared is wrong, too, unless
/// any object will do.
fn faults(document: &Value, schema: &Value, value: &Value, at: &str) -> Vec<String> {
    if let Some(reference) = schema["$ref"].as_str() {
        return faults(document, document.pointer(&reference[1..]).unwrap(), value, at);
    }
    if let Some(variants) = schema["oneOf"].as_array() {
        let matching = variants.iter().filter(|variant| faults(document, variant, value, at).is_empty()).count();
        return if matching == 1 { Vec::new() } else { vec![format!("{at}: {value} matches {matching} of {schema}")] };
    }
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    let types = &schema["type"];
    let fits =
        types.is_null() || types == kind || types.as_array().is_some_and(|types| types.iter().any(|t| t == kind));
    let listed = schema["enum"].as_array().is_none_or(|allowed| allowed.contains(value));
    if !fits || !listed {
        return vec![format!("{at}: {value} is not {schema}")];
    }
    let mut found = Vec::new();
    for item in value.as_array().into_iter().flatten() {
        found.extend(faults(document, &schema["items"], item, &format!("{at}[]")));
    }
    let Some(members) = value.as_object().filter(|_| schema["properties"].is_object()) else { return found };
    for name in schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        found.extend((!members.contains_key(name)).then(|| format!("{at}: {name} is missing")));
    }
    for (name, member) in members {
        match schema["properties"].get(name) {
            Some(schema) => found.extend(faults(document, schema, member, &format!("{at}.{name}"))),
            None => found.push(format!("{at}: {name} is not declared")),
        }
    }
    found
}

/// What of an answer the document does not say.
fn judge(document: &Value, operation: &Value, answer: &Response) -> Vec<String> {
    let Some(response) = operation["responses"].get(answer.status.as_str()) else {
        return vec![format!("{} is not declared: {}", answer.status, String::from_utf8_lossy(&answer.body))];
    };
    let headers = crate::support::declared::undeclared(operation, answer);
    if !headers.is_empty() {
        return headers;
    }
    let Some(content) = response["content"].as_object().filter(|_| !answer.body.is_empty()) else { return Vec::new() };
    let content_type = answer.header("content-type").unwrap_or_default();
    let Some(declared) = content.get(content_type).or_else(|| content.get("*/*")) else {
        return vec![format!("{content_type} is not declared")];
    };
    let value = serde_json::from_slice(&answer.body).unwrap_or_default();
    if declared["schema"]["$ref"].is_null() { Vec::new() } else { faults(document, &declared["schema"], &value, "") }
}

/// A cluster, asked by somebody who may do everything.
struct Tour {
    cluster: Cluster,
    document: Value,
    authorization: String,
}

impl Tour {
    fn ask(&self, request: Request) -> Response {
        // A staged change lies at the node that was told of it.
        self.cluster.send(request.at(0).header(AUTHORIZATION, &self.authorization))
    }

    /// Sends a request, whose answer must be as the document says. It is no failure if a condition does not hold.
    fn try_out(&self, operation: &Operation<'_>, request: Request) -> Response {
        let asked = format!("{request:?}");
        let answer = self.ask(request);
        let told = String::from_utf8_lossy(&answer.body);
        assert!(answer.status.is_success() || [304, 412].contains(&answer.status.as_u16()), "{asked}: {told}");
        assert_eq!(judge(&self.document, operation.described, &answer), [""; 0], "{asked}: {told}");
        answer
    }

    /// Makes so many values of the key in the examples.
    fn write(&self, values: usize) {
        let seen = self.ask(Request::get(b"greeting")).context().unwrap().to_owned();
        for value in 0..values {
            assert!(self.ask(Request::put(b"greeting", value.to_string()).context(&seen)).status.is_success());
        }
    }

    /// Takes from an answer what a link says, and sends the request that it is for.
    fn follow(&self, link: &Value, answer: &Response) {
        let operations = operations(&self.document);
        let taker = operations.iter().find(|taker| taker.described["operationId"] == link["operationId"]).unwrap();
        let given = link["parameters"].as_object().unwrap().iter().filter(|(name, _)| *name != "path.key");
        let request = given.fold(taker.example(""), |request, (name, at)| {
            let at = at.as_str().unwrap();
            let value = match at.strip_prefix("$response.body#") {
                Some(pointer) => text(answer.json().unwrap().pointer(pointer).unwrap()),
                None => answer.header(at.strip_prefix("$response.header.").unwrap()).unwrap().to_owned(),
            };
            let (place, name) = name.split_once('.').unwrap();
            with(request, place, name, &value)
        });
        self.try_out(taker, request);
    }

    /// Follows every link from one request to another, with one value of a key and with several. Says which parameters
    /// have their values from there.
    fn follow_links(&self) -> BTreeSet<String> {
        let mut followed = BTreeSet::new();
        for values in [1, 2] {
            for source in operations(&self.document) {
                for (status, response) in source.described["responses"].as_object().unwrap() {
                    for (name, link) in response["links"].as_object().into_iter().flatten() {
                        self.write(values);
                        let answer = self.ask(source.example(""));
                        if answer.status.as_str() == status {
                            self.follow(link, &answer);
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
fn every_example_runs_and_every_answer_is_as_the_document_says() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(3, |dev| {
        dev.arg("--data").arg(directory.path());
    });
    // The examples make a user; from then on nobody else is let in.
    let admin = std::fs::read_to_string(directory.path().join("node1/data/admin-token")).unwrap();
    let authorization = format!("Bearer {}", admin.trim());
    // A listing has something to show that is no text, and more than one page.
    cluster.put(b"\xff", b"\xff");
    let puts: Vec<Value> = (0..100).map(|n| json!({"op": "put", "key": n.to_string(), "value": ""})).collect();
    let batch = Request::raw(Method::POST, "/batch").body(json!({"ops": puts}).to_string());
    assert!(cluster.send(batch).status.is_success());
    let document = cluster.send(Request::raw(Method::GET, "/openapi.json")).json().unwrap();
    assert_eq!(document["openapi"], "3.1.0");
    let tour = Tour { cluster, document, authorization };
    let linked = tour.follow_links();
    let mut token = String::new();
    let operations = operations(&tour.document);
    assert!(operations.len() > 30);
    for operation in operations {
        let answer = tour.try_out(&operation, operation.example(&token));
        assert!(answer.status.is_success(), "{} {}", operation.method, operation.path);
        if (operation.method, operation.path) == ("post", "/admin/tokens") {
            token = answer.json().unwrap()["id"].as_str().unwrap().to_owned();
        }
        for parameter in operation.parameters().filter(|parameter| parameter["in"] != "path") {
            let name = parameter["name"].as_str().unwrap();
            let Some(example) = parameter.pointer("/schema/examples/0") else {
                let link = format!("{}.{name}", operation.described["operationId"].as_str().unwrap());
                assert!(linked.contains(&link), "{link} has neither an example nor an answer to take one from");
                continue;
            };
            let request = operation.example(&token);
            tour.try_out(&operation, with(request, parameter["in"].as_str().unwrap(), name, &text(example)));
        }
    }
}

#[test]
fn an_answer_that_is_not_as_declared_is_noticed() {
    let document = json!({"components": {"schemas": {"A": {
        "type": "object", "required": ["a"], "properties": {"a": {"type": ["integer", "null"]}}
    }}}});
    let schema = json!({"type": "array", "items": {"$ref": "#/components/schemas/A"}});
    for (value, count) in [(r#"[{"a":1},{"a":null}]"#, 0), (r#"[{"a":"1"},{"b":1}]"#, 3), (r#"{"a":1}"#, 1)] {
        assert_eq!(faults(&document, &schema, &serde_json::from_str(value).unwrap(), "").len(), count, "{value}");
    }
}
