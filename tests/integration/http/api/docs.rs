//! The OpenAPI document and the pages that display it.

use super::fixture::*;
use crate::support::declared::resolved;
use crate::support::requests::status_and_code;
use dunlin_model::policy::Namespace;
use serde_json::{Value, json};
use std::collections::BTreeSet;

fn with_document(test: impl FnOnce(Value)) {
    with_api(async |api| test(resolved(api.get("/openapi.json").await.json().unwrap())));
}

#[test]
fn every_route_is_documented_under_a_unique_operation_id() {
    with_document(|document| {
        let mut ids = BTreeSet::new();
        for (method, path, _) in dunlin_http::api().permissions() {
            let operation = &document["paths"][path][method.to_lowercase()];
            if *method == "HEAD" || ["/ui", "/docs", "/redoc"].iter().any(|page| path.starts_with(page)) {
                assert!(operation.is_null(), "{method} {path}");
                continue;
            }
            assert!(ids.insert(operation["operationId"].as_str().unwrap()), "{method} {path}");
            assert!(operation["summary"].is_string() && operation["tags"][0].is_string(), "{method} {path}");
            assert!(operation["responses"]["401"]["description"].as_str().unwrap().contains("`unauthenticated`"));
        }
    });
}

#[test]
fn every_referenced_schema_is_defined() {
    with_document(|document| {
        let text = document.to_string();
        for name in text.split("#/components/schemas/").skip(1).map(|rest| rest.split('"').next().unwrap()) {
            assert!(document["components"]["schemas"][name].is_object(), "{name}");
        }
    });
}

#[test]
fn namespace_schemas_list_every_setting() {
    with_document(|document| {
        for schema in ["NamespaceInfo", "NamespaceRequest"] {
            let properties = document["components"]["schemas"][schema]["properties"].as_object().unwrap();
            let names: BTreeSet<&str> =
                properties.keys().map(String::as_str).filter(|name| *name != "prefix").collect();
            // The settings of the schema are stored in the layout, not with the others.
            let settings = Namespace::FIELDS.into_iter().chain(["consistency", "partition_segments", "type"]);
            assert_eq!(names, settings.collect::<BTreeSet<_>>(), "{schema}");
        }
    });
}

#[test]
fn only_required_fields_are_nullable() {
    with_document(|document| {
        let schemas = &document["components"]["schemas"];
        let sibling = &schemas["Sibling"];
        let encoded = &sibling["properties"]["value_b64"];
        assert_eq!([&encoded["type"], &encoded["contentEncoding"]], ["string", "base64"]);
        assert_eq!(sibling["properties"]["node"]["type"], json!(["string", "null"]));
        assert_eq!(schemas["Item"]["properties"]["expires_at"]["$ref"], "#/components/schemas/Timestamp");
    });
}

/// Returns all objects under `value`, following references.
fn reachable<'a>(document: &'a Value, value: &'a Value) -> Vec<&'a Value> {
    let target = value["$ref"].as_str().map(|path| document.pointer(&path[1..]).unwrap());
    let fields = value.as_object().into_iter().flat_map(|fields| fields.values());
    let parts = fields.chain(value.as_array().into_iter().flatten()).chain(target);
    parts.flat_map(|part| reachable(document, part)).chain(Some(value).filter(|value| value.is_object())).collect()
}

#[test]
fn responses_are_open_and_requests_are_closed() {
    with_document(|document| {
        let schemas = &document["components"]["schemas"];
        let operations = document["paths"].as_object().unwrap().values().flat_map(|path| path.as_object().unwrap());
        // The events of a watch are named only in a description.
        for responses in operations.map(|(_, operation)| &operation["responses"]).chain([&schemas["DeletedKey"]]) {
            for schema in reachable(&document, responses) {
                assert!(schema["enum"].is_null() && schema["additionalProperties"] != false, "{schema}");
                assert!(schema["properties"].is_null() || schema["additionalProperties"] == true, "{schema}");
            }
        }
        assert_eq!(schemas["Problem"]["properties"]["code"]["x-extensible-enum"], schemas["Code"]["enum"]);
        for name in ["Batch", "BatchOperationPut", "Txn", "Query", "NamespaceRequest", "AcquireLock"] {
            assert_eq!(schemas[name]["additionalProperties"], false, "{name}");
        }
    });
}

/// `tests/black_box.sh languages` runs the generators themselves.
#[test]
fn document_is_small_and_has_only_constructs_that_generators_support() {
    with_api(async |api| {
        let response = api.get("/openapi.json").await;
        assert!(response.body.len() < 400_000, "{}", response.body.len());
        let document = response.json().unwrap();
        for construct in [r#""items":false"#, r#""allOf""#, r#""name":"r""#, "mutualTLS", "actor_gc\""] {
            assert!(!document.to_string().contains(construct), "{construct}");
        }
        let key = &document["paths"]["/kv/{key}"];
        assert_eq!(key["put"]["requestBody"]["content"]["application/octet-stream"]["schema"]["format"], "binary");
        let types = Vec::from_iter(key["get"]["responses"]["200"]["content"].as_object().unwrap().keys());
        assert_eq!(types, ["*/*", "application/octet-stream"]);
        assert!(document["components"]["schemas"]["BatchOperationPut"]["properties"]["value"].is_object());
    });
}

#[test]
fn documentation_pages_load_only_files_that_the_node_serves() {
    with_api(async |api| {
        for (path, files) in [("/docs", 2), ("/redoc", 1)] {
            let page = api.get(path).await;
            assert!(page.header("content-security-policy").unwrap().starts_with("default-src 'none'"));
            let html = String::from_utf8(page.body.to_vec()).unwrap();
            assert!(!html.contains("://"), "{path} refers to another host");
            let urls: Vec<&str> = html.split('"').filter(|text| text.starts_with("docs/")).collect();
            assert_eq!(urls.len(), files);
            for url in urls {
                let file = api.get(&format!("/{url}")).await;
                assert_eq!((file.status.as_u16(), file.header("content-encoding")), (200, Some("gzip")), "{url}");
                assert!(file.body.starts_with(b"\x1f\x8b"), "{url} is not gzip");
            }
        }
        assert_eq!(status_and_code(&api.get("/docs/missing.js").await), problem(404, "not_found"));
    });
}
