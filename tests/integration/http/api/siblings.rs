//! Values written apart, in every form.

use super::fixture::*;
use dunlin::client::{Method, Request};
use dunlin::runtime::http::MAX_CONFLICT_BYTES;
use serde_json::json;

#[test]
fn siblings_are_a_conflict_with_all_that_resolves_it() {
    with_api(async |api| {
        api.make_siblings("/kv/k", &["one", "two"]).await;
        let conflict = api.get("/kv/k").await;
        assert_eq!(told(&conflict), problem(409, "siblings"));
        assert_eq!(conflict.header("x-content-type-options"), Some("nosniff"));
        let body = conflict.json().unwrap();
        assert_eq!((&body["key"], body["context"].as_str()), (&json!("k"), conflict.context()));
        assert_eq!(body["siblings"][0]["value_b64"], json!("dHdv"));
        assert_eq!(body["siblings"][1]["value_b64"], json!("b25l"));
        assert_eq!(body["siblings"][0]["id"], json!("0000000000000001-2"));
        assert_eq!(body["siblings"][0]["node"], json!("n1"));
        assert_eq!(body["siblings"][0]["modified"], json!("2001-09-09T01:46:42.000Z"));
        assert_eq!(body["siblings"][0]["expires_at"], json!(null));
        let head = api.ask(Request::head(b"k")).await;
        assert_eq!((head.status.as_u16(), head.context(), head.body.len()), (409, conflict.context(), 0));
        let resolved = Request::put(b"k", "both").context(conflict.context().unwrap());
        assert_eq!(api.ask(resolved).await.status, 204);
        assert_eq!(&api.get("/kv/k").await.body[..], b"both");
    });
}

#[test]
fn the_envelope_has_one_form_for_any_number_of_values() {
    with_api(async |api| {
        let envelope = |path: &str| Request::raw(Method::GET, path).header(header("accept"), ENVELOPE);
        let none = api.ask(envelope("/kv/k")).await;
        assert_eq!((none.status.as_u16(), none.header("content-type")), (200, Some(ENVELOPE)));
        assert_eq!(none.json().unwrap()["siblings"], json!([]));
        api.make_siblings("/kv/k", &["one", "two"]).await;
        let two = api.ask(envelope("/kv/k")).await;
        assert_eq!((two.status.as_u16(), &two.json().unwrap()["siblings"][1]["value"]), (200, &json!("one")));
        api.client.put(b"k", vec![0xff]).await.unwrap();
        let one = api.ask(envelope("/kv/k")).await.json().unwrap();
        assert_eq!((one["siblings"].as_array().unwrap().len(), &one["siblings"][0]["value_b64"]), (1, &json!("/w==")));
    });
}

#[test]
fn all_values_come_raw_as_multipart() {
    with_api(async |api| {
        api.make_siblings("/kv/k", &["one", "two"]).await;
        let answer = api.ask(Request::get(b"k").header(header("accept"), "multipart/mixed")).await;
        let boundary = answer.header("content-type").unwrap().split_once("boundary=").unwrap().1.to_owned();
        let text = String::from_utf8(answer.body.to_vec()).unwrap();
        assert_eq!((answer.status.as_u16(), text.matches(&format!("--{boundary}")).count()), (200, 3));
        assert!(text.contains("\r\n\r\none\r\n") && text.contains("Dunlin-Sibling: 0000000000000001-1\r\n"));
        let none = api.ask(Request::get(b"none").header(header("accept"), "multipart/mixed")).await;
        assert_eq!(told(&none), problem(404, "not_found"));
    });
}

#[test]
fn one_of_several_values_can_be_chosen_and_only_it_is_covered() {
    with_api(async |api| {
        api.make_siblings("/kv/k", &["one", "two"]).await;
        let one = api.get("/kv/k?sibling=0000000000000001-1").await;
        assert_eq!((one.status.as_u16(), &one.body[..]), (200, &b"one"[..]));
        assert_eq!(told(&api.get("/kv/k?sibling=0000000000000001-9").await), problem(404, "not_found"));
        let newest = api.get("/kv/k?resolve=newest").await;
        assert_eq!((&newest.body[..], newest.header("dunlin-siblings")), (&b"two"[..], Some("2")));
        api.ask(Request::put(b"k", "three").context(newest.context().unwrap())).await;
        let left = api.get("/kv/k").await.json().unwrap();
        let values: Vec<_> = left["siblings"].as_array().unwrap().iter().map(|s| s["value_b64"].clone()).collect();
        assert_eq!(values, [json!("dGhyZWU="), json!("b25l")]);
    });
}

#[test]
fn values_cut_from_a_conflict_are_said_to_be_and_not_covered() {
    with_api(async |api| {
        let (small, large) = ("s", "x".repeat(MAX_CONFLICT_BYTES));
        api.make_siblings("/kv/k", &[small, &large]).await;
        let conflict = api.get("/kv/k").await;
        let body = conflict.json().unwrap();
        assert_eq!((conflict.status.as_u16(), &body["truncated"]), (409, &json!(true)));
        assert_eq!(body["siblings"][1]["truncated"], json!(true));
        api.ask(Request::put(b"k", "new").context(conflict.context().unwrap())).await;
        let left = api.get("/kv/k").await.json().unwrap();
        assert_eq!(left["siblings"].as_array().unwrap().len(), 2);
        assert_eq!(left["siblings"][1]["value_b64"], json!("cw=="));
    });
}

#[test]
fn equal_siblings_are_one_value() {
    with_api(async |api| {
        api.make_siblings("/kv/k", &["same", "same"]).await;
        let one = api.get("/kv/k").await;
        assert_eq!((one.status.as_u16(), &one.body[..]), (200, &b"same"[..]));
        api.ask(Request::put(b"k", "new").context(one.context().unwrap())).await;
        assert_eq!(&api.get("/kv/k").await.body[..], b"new");
    });
}
