//! The representations of concurrent values.

use super::fixture::*;
use crate::support::requests::status_and_code;
use dunlin_client::{Method, Request};
use dunlin_http::MAX_CONFLICT_BYTES;
use dunlin_model::causal::WriteMode;
use serde_json::json;
use std::sync::Arc;

#[test]
fn siblings_are_a_409_with_the_values_and_a_resolving_context() {
    with_api(async |api| {
        api.make_siblings("/kv/k", &["one", "two"]).await;
        let conflict = api.get("/kv/k").await;
        assert_eq!(status_and_code(&conflict), problem(409, "siblings"));
        assert_eq!(conflict.header("x-content-type-options"), Some("nosniff"));
        let body = conflict.json().unwrap();
        assert_eq!((&body["key"], body["context"].as_str()), (&json!("k"), conflict.context()));
        assert_eq!(body["siblings"][0]["value_b64"], json!("dHdv"));
        assert_eq!(body["siblings"][1]["value_b64"], json!("b25l"));
        assert_eq!(body["siblings"][0]["id"], json!("0000000000000001-2"));
        assert_eq!(body["siblings"][0]["node"], json!("n1"));
        assert_eq!(body["siblings"][0]["modified"], json!("2001-09-09T01:46:42.000Z"));
        assert_eq!(body["siblings"][0]["expires_at"], json!(null));
        let head = api.send(Request::head(b"k")).await;
        assert_eq!((head.status.as_u16(), head.context(), head.body.len()), (409, conflict.context(), 0));
        let resolved = Request::put(b"k", "both").context(conflict.context().unwrap());
        assert_eq!(api.send(resolved).await.status, 204);
        assert_eq!(&api.get("/kv/k").await.body[..], b"both");
    });
}

#[test]
fn envelope_has_the_same_shape_for_any_number_of_values() {
    with_api(async |api| {
        let envelope = |path: &str| Request::raw(Method::GET, path).header(header("accept"), ENVELOPE);
        let none = api.send(envelope("/kv/k")).await;
        assert_eq!((none.status.as_u16(), none.header("content-type")), (200, Some(ENVELOPE)));
        assert_eq!(none.json().unwrap()["siblings"], json!([]));
        api.make_siblings("/kv/k", &["one", "two"]).await;
        let two = api.send(envelope("/kv/k")).await;
        assert_eq!((two.status.as_u16(), &two.json().unwrap()["siblings"][1]["value"]), (200, &json!("one")));
        api.client.put(b"k", vec![0xff]).await.unwrap();
        let one = api.send(envelope("/kv/k")).await.json().unwrap();
        assert_eq!((one["siblings"].as_array().unwrap().len(), &one["siblings"][0]["value_b64"]), (1, &json!("/w==")));
    });
}

#[test]
fn multipart_returns_all_values_raw() {
    with_api(async |api| {
        api.make_siblings("/kv/k", &["one", "two"]).await;
        let response = api.send(Request::get(b"k").header(header("accept"), "multipart/mixed")).await;
        let boundary = response.header("content-type").unwrap().split_once("boundary=").unwrap().1.to_owned();
        let text = String::from_utf8(response.body.to_vec()).unwrap();
        assert_eq!((response.status.as_u16(), text.matches(&format!("--{boundary}")).count()), (200, 3));
        assert!(text.contains("\r\n\r\none\r\n") && text.contains("Dunlin-Sibling: 0000000000000001-1\r\n"));
        let none = api.send(Request::get(b"none").header(header("accept"), "multipart/mixed")).await;
        assert_eq!(status_and_code(&none), problem(404, "not_found"));
    });
}

#[test]
fn selected_sibling_is_the_only_one_that_the_context_covers() {
    with_api(async |api| {
        api.make_siblings("/kv/k", &["one", "two"]).await;
        let one = api.get("/kv/k?sibling=0000000000000001-1").await;
        assert_eq!((one.status.as_u16(), &one.body[..]), (200, &b"one"[..]));
        assert_eq!(status_and_code(&api.get("/kv/k?sibling=0000000000000001-9").await), problem(404, "not_found"));
        let newest = api.get("/kv/k?resolve=newest").await;
        assert_eq!((&newest.body[..], newest.header("dunlin-siblings")), (&b"two"[..], Some("2")));
        api.send(Request::put(b"k", "three").context(newest.context().unwrap())).await;
        let left = api.get("/kv/k").await.json().unwrap();
        let values: Vec<_> = left["siblings"].as_array().unwrap().iter().map(|s| s["value_b64"].clone()).collect();
        assert_eq!(values, [json!("dGhyZWU="), json!("b25l")]);
    });
}

#[test]
fn truncated_sibling_is_marked_and_not_covered() {
    with_api(async |api| {
        let (small, large) = ("s", "x".repeat(MAX_CONFLICT_BYTES));
        api.make_siblings("/kv/k", &[small, &large]).await;
        let conflict = api.get("/kv/k").await;
        let body = conflict.json().unwrap();
        assert_eq!((conflict.status.as_u16(), &body["truncated"]), (409, &json!(true)));
        assert_eq!(body["siblings"][1]["truncated"], json!(true));
        api.send(Request::put(b"k", "new").context(conflict.context().unwrap())).await;
        let left = api.get("/kv/k").await.json().unwrap();
        assert_eq!(left["siblings"].as_array().unwrap().len(), 2);
        assert_eq!(left["siblings"][1]["value_b64"], json!("cw=="));
    });
}

#[test]
fn equal_siblings_are_merged_only_if_they_are_plain_writes() {
    with_api(async |api| {
        api.make_siblings("/kv/updated", &["same", "same"]).await;
        assert_eq!(api.get("/kv/updated").await.status, 409);
        race_plain_writes(&api, &["same", "same"]).await;
        let one = api.get("/kv/k").await;
        assert_eq!((one.status.as_u16(), &one.body[..]), (200, &b"same"[..]));
        api.send(Request::put(b"k", "new").context(one.context().unwrap())).await;
        assert_eq!(&api.get("/kv/k").await.body[..], b"new");
    });
}

#[test]
fn equal_values_of_conditional_writes_are_a_conflict() {
    with_api(async |api| {
        let absent = api.get("/kv/k").await;
        for condition in ["if-none-match", "if-match"] {
            let write = Request::put(b"k", "same").context(absent.context().unwrap()).header(header(condition), "*");
            assert!(api.send(write).await.status.is_success());
        }
        let conflict = api.get("/kv/k").await;
        assert_eq!(status_and_code(&conflict), problem(409, "siblings"));
        assert_eq!(conflict.json().unwrap()["siblings"].as_array().unwrap().len(), 2);
    });
}

/// Gives the key `k` these values, as if plain writes had raced.
async fn race_plain_writes(api: &Api, values: &[&str]) {
    api.make_siblings("/kv/k", values).await;
    for object in api.core.lock().unwrap().objects.values_mut() {
        object.versions.iter_mut().for_each(|version| Arc::make_mut(&mut version.content).mode = WriteMode::Plain);
    }
}

#[test]
fn newest_plain_write_wins_and_its_context_covers_the_others() {
    for path in ["/kv/k", "/kv/k?resolve=newest"] {
        with_api(async |api| {
            race_plain_writes(&api, &["one", "two", "two"]).await;
            let newest = api.get(path).await;
            assert_eq!((&newest.body[..], newest.header("dunlin-siblings")), (&b"two"[..], Some("2")));
            let head = api.send(Request::raw(Method::HEAD, path)).await;
            assert_eq!((head.status.as_u16(), head.header("dunlin-siblings")), (200, Some("2")));
            let replace = Request::put(b"k", "three").header(header("if-match"), newest.header("etag").unwrap());
            assert_eq!(api.send(replace).await.status, 204);
            assert_eq!(&api.get("/kv/k").await.body[..], b"three");
        });
    }
}

#[test]
fn batch_and_listing_return_the_newest_plain_write_and_the_envelope_returns_all() {
    with_api(async |api| {
        race_plain_writes(&api, &["one", "two"]).await;
        let batch = Request::raw(Method::POST, "/batch").body(r#"{"ops":[{"op":"get","key":"k"}]}"#);
        let (batch, page) = (api.send(batch).await.json().unwrap(), api.get("/kv?values=true").await.json().unwrap());
        for result in [&batch["results"][0], &page["items"][0]] {
            assert_eq!((&result["value"], &result["siblings"]), (&json!("two"), &json!(2)));
        }
        let envelope = api.send(Request::get(b"k").header(header("accept"), ENVELOPE)).await.json().unwrap();
        assert_eq!(envelope["siblings"][1]["value"], json!("one"));
    });
}

#[test]
fn one_write_with_a_context_among_plain_writes_is_a_conflict() {
    with_api(async |api| {
        let absent = api.get("/kv/k").await;
        race_plain_writes(&api, &["one", "two"]).await;
        api.send(Request::put(b"k", "two").context(absent.context().unwrap())).await;
        let conflict = api.get("/kv/k").await;
        assert_eq!(
            (conflict.status.as_u16(), conflict.json().unwrap()["siblings"].as_array().unwrap().len()),
            (409, 3)
        );
        assert_eq!(api.get("/kv?values=true").await.json().unwrap()["items"][0].get("value"), None);
    });
}
