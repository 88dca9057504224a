//! `POST /batch`.

use super::fixture::*;
use crate::support::requests::status_and_code;
use dunlin_api::MAX_BATCH_OPERATIONS;
use dunlin_client::{Method, Request};
use dunlin_core::replication::Quorum;
use dunlin_http::{HttpLimits, MAX_BATCH_VALUE_BYTES};
use dunlin_model::base::limits::MAX_INLINE_VALUE_BYTES;
use serde_json::json;
use std::collections::BTreeMap;

#[test]
fn each_operation_gets_the_result_of_a_single_request() {
    with_api(async |api| {
        api.make_siblings("/kv/two", &["one", "other"]).await;
        let batch = json!({"ops": [
            {"op": "get", "key": "a"},
            {"op": "put", "key": "a", "value": "v", "content_type": "text/x", "ttl": 600, "metadata": {"colour": "red"}},
            {"op": "get", "key": "a"},
            {"op": "put", "key": "a", "value": "w", "if_none_match": "*"},
            {"op": "put", "key_b64": "/w==", "value_b64": "/wA="},
            {"op": "get", "key_b64": "/w=="},
            {"op": "delete", "key": "a"},
            {"op": "get", "key": "a"},
            {"op": "get", "key": "two"},
            {"op": "get", "key": ""},
            {"op": "delete", "key": "a", "context": "forged"},
            {"op": "put", "key": "b", "value": "", "content_type": "a\nb"},
        ]});
        let response = api.send(Request::raw(Method::POST, "/batch?w=all").body(batch.to_string())).await;
        assert_eq!(response.status, 200);
        let results = response.json().unwrap()["results"].as_array().unwrap().clone();
        let statuses: Vec<_> =
            results.iter().map(|r| (r["status"].as_u64().unwrap(), r["problem"]["code"].as_str())).collect();
        let expected = [
            (404, Some("not_found")),
            (201, None),
            (200, None),
            (412, Some("precondition_failed")),
            (201, None),
            (200, None),
            (204, None),
            (404, Some("not_found")),
            (409, Some("siblings")),
            (400, Some("key_empty")),
            (400, Some("token_invalid")),
            (400, Some("parameter_invalid")),
        ];
        assert_eq!(statuses, expected);
        let read = &results[2];
        assert_eq!((&read["key"], &read["value"], &read["content_type"]), (&json!("a"), &json!("v"), &json!("text/x")));
        assert_eq!((&read["metadata"], &read["acks"]), (&json!({"colour": "red"}), &json!("2/3")));
        assert!(read["expires_at"].is_string() && read["modified"].as_str().unwrap().ends_with('Z'));
        assert_eq!((&results[5]["key_b64"], &results[5]["value_b64"]), (&json!("/w=="), &json!("/wA=")));
        assert!(results[3]["etag"].is_string() && results[3]["context"].is_null());
        assert_eq!(results[8]["problem"]["siblings"].as_array().unwrap().len(), 2);
        assert_eq!(api.core.lock().unwrap().commands[4].options.w, Quorum::All);
        let context = results[8]["context"].as_str().unwrap();
        let settle = json!({"ops": [{"op": "put", "key": "two", "value": "both", "context": context}]});
        api.send(Request::raw(Method::POST, "/batch").body(settle.to_string())).await;
        assert_eq!(&api.get("/kv/two").await.body[..], b"both");
    });
}

#[test]
fn malformed_batch_is_rejected_as_a_whole() {
    with_api(async |api| {
        let good = json!({"op": "put", "key": "a", "value": "v"});
        for wrong in [
            json!({"op": "get"}),
            json!({"op": "get", "key": "a", "key_b64": "YQ=="}),
            json!({"op": "get", "key": "a", "value": "v"}),
            json!({"op": "put", "key": "a"}),
            json!({"op": "put", "key": "a", "value_b64": "%"}),
            json!({"op": "copy", "key": "a"}),
            json!({"key": "a"}),
            json!(7),
        ] {
            let batch = json!({"ops": [good, wrong]}).to_string();
            let response = api.send(Request::raw(Method::POST, "/batch").body(batch)).await;
            assert_eq!(status_and_code(&response), problem(400, "request_malformed"), "{wrong}");
            assert!(response.json().unwrap()["allowed"]["ops"].is_array());
        }
        for (extra, status) in [(0, 200), (1, 400)] {
            let ops = vec![json!({"op": "get", "key": ""}); MAX_BATCH_OPERATIONS + extra];
            let response = api.send(Request::raw(Method::POST, "/batch").body(json!({"ops": ops}).to_string())).await;
            assert_eq!(response.status, status);
        }
        assert_eq!(api.commands(), 0);
        assert_eq!(
            status_and_code(&api.send(Request::raw(Method::POST, "/batch?ttl=1").body("{}")).await).1,
            "parameter_unknown"
        );
    });
}

#[test]
fn oversized_metadata_fails_only_its_own_operation() {
    with_api(async |api| {
        let metadata: BTreeMap<String, String> = (0..25_000).map(|n| (format!("n{n}"), String::new())).collect();
        let many = json!({"op": "put", "key": "a", "value": "v", "metadata": metadata});
        let batch = json!({"ops": [many, {"op": "put", "key": "b", "value": "v"}]}).to_string();
        let response = api.send(Request::raw(Method::POST, "/batch").body(batch)).await;
        let results = response.json().unwrap()["results"].clone();
        assert_eq!((&results[0]["status"], &results[1]["status"]), (&json!(400), &json!(201)));
    });
}

#[test]
fn values_beyond_the_response_limit_get_503() {
    with_limits(HttpLimits { max_value_bytes: VALUE_LIMIT, ..HttpLimits::default() }, VALUE_LIMIT, async |api| {
        api.put("/kv/large", &"x".repeat(MAX_INLINE_VALUE_BYTES)).await;
        let fitting = MAX_BATCH_VALUE_BYTES / MAX_INLINE_VALUE_BYTES;
        let ops = vec![json!({"op": "get", "key": "large"}); fitting + 1];
        let response = api.send(Request::raw(Method::POST, "/batch").body(json!({"ops": ops}).to_string())).await;
        let results = response.json().unwrap()["results"].as_array().unwrap().clone();
        assert!(results[..fitting].iter().all(|result| result["status"] == 200));
        assert_eq!(
            (&results[fitting]["status"], &results[fitting]["problem"]["code"]),
            (&json!(503), &json!("overloaded"))
        );
    });
}

#[test]
fn full_response_reads_no_further_values_but_runs_the_writes_of_other_keys() {
    with_limits(HttpLimits { max_value_bytes: VALUE_LIMIT, ..HttpLimits::default() }, VALUE_LIMIT, async |api| {
        api.put("/kv/large", &"x".repeat(MAX_INLINE_VALUE_BYTES)).await;
        let mut ops = vec![json!({"op": "get", "key": "large"}); MAX_BATCH_OPERATIONS - 1];
        ops.push(json!({"op": "put", "key": "other", "value": "small"}));
        let before = api.commands();
        let response = api.send(Request::raw(Method::POST, "/batch").body(json!({"ops": ops}).to_string())).await;
        let results = response.json().unwrap()["results"].as_array().unwrap().clone();
        let fitting = MAX_BATCH_VALUE_BYTES / MAX_INLINE_VALUE_BYTES;
        let (put, gets) = results.split_last().unwrap();
        assert!(gets[fitting..].iter().all(|result| result["problem"]["limit"] == MAX_BATCH_VALUE_BYTES));
        assert_eq!((gets.len(), &put["status"]), (MAX_BATCH_OPERATIONS - 1, &json!(201)));
        assert_eq!(api.commands() - before, fitting + 2, "one get that does not fit, and the put");
    });
}

#[test]
fn full_response_does_not_delete_a_value_that_it_has_omitted() {
    with_limits(HttpLimits { max_value_bytes: VALUE_LIMIT, ..HttpLimits::default() }, VALUE_LIMIT, async |api| {
        let mut ops = Vec::new();
        for number in 0..80 {
            api.put(&format!("/kv/job{number}"), &"x".repeat(MAX_INLINE_VALUE_BYTES / 2)).await;
            ops.extend(["get", "delete"].map(|op| json!({"op": op, "key": format!("job{number}")})));
        }
        let response = api.send(Request::raw(Method::POST, "/batch").body(json!({"ops": ops}).to_string())).await;
        let results = response.json().unwrap()["results"].as_array().unwrap().clone();
        let mut omitted = 0;
        for (number, pair) in results.chunks(2).enumerate() {
            let is_kept = api.get(&format!("/kv/job{number}")).await.status.is_success();
            let expected = if is_kept { [503, 503] } else { [200, 204] };
            assert_eq!([&pair[0]["status"], &pair[1]["status"]], expected);
            omitted += usize::from(is_kept);
        }
        assert_eq!(omitted, 48);
    });
}
