//! `GET /kv`: parameters, pages, NDJSON, cursors and failures.

use super::fixture::{Api, header, with_api};
use crate::support::fake_core::FakeCore;
use crate::support::requests::keys;
use dunlin_client::{Method, Request, Response};
use dunlin_core::replication::{Failure, Outcome, Quorum};
use dunlin_model::base::{HybridTime, Key, WallTime};
use dunlin_model::causal::{Actor, Content, Dot, Filled, Token, TokenSecret, Version, WriteMode};
use dunlin_service::auth::Caller;
use dunlin_service::kv::{ListDetail, ListRequest};
use dunlin_store::{KeyCopy, KeyPage, PageEnd};
use serde_json::{Value, json};
use std::sync::Arc;

/// Stores `values` as siblings. A key without values is listed by the core but has nothing to read.
fn store(core: &mut FakeCore, key: &[u8], values: &[&[u8]]) {
    let version = |(counter, value): (u64, &&[u8])| Version {
        dot: Dot { actor: Actor(1), counter },
        content: Arc::new(Content {
            value: value.to_vec().into(),
            content_type: "text/plain".into(),
            metadata: vec![("colour".into(), "red".into())],
            written_at: HybridTime::from_wall(WallTime(counter * 1000)),
            expires_at: None,
            mode: WriteMode::WithContext,
            chunks: None,
        }),
    };
    let versions: Vec<Version> = (1..).zip(values).map(version).collect();
    let context = versions.iter().map(|version| version.dot).collect();
    core.objects.insert(Key::new(key).unwrap(), Filled { versions: versions.into(), context });
}

async fn get_ndjson(api: &Api, path: &str) -> Response {
    api.send(Request::raw(Method::GET, path).header(header("accept"), "application/x-ndjson")).await
}

/// Runs `test` against a core that `prepare` has populated.
fn with_keys(prepare: impl FnOnce(&mut FakeCore), test: impl AsyncFnOnce(Api)) {
    with_api(async |api| {
        prepare(&mut api.core.lock().unwrap());
        test(api).await;
    });
}

fn numbered(core: &mut FakeCore, count: usize) {
    (0..count).for_each(|number| store(core, format!("k/{number:04}").as_bytes(), &[b"v"]));
}

#[test]
fn item_has_a_summary_and_optionally_values_and_context() {
    let prepare = |core: &mut FakeCore| {
        store(core, b"one", &[b"text"]);
        store(core, b"two", &[b"a", b"\xff\x00"]);
        store(core, b"\xfe", &[b"x"]);
        store(core, b"gone", &[]);
    };
    with_keys(prepare, async |api| {
        let one = json!({"key": "one", "size": 4, "content_type": "text/plain",
            "modified": "1970-01-01T00:00:01.000Z", "siblings": 1});
        let page = api.get("/kv").await.json().unwrap();
        assert_eq!(page["items"][0], one);
        assert_eq!(page["items"][1]["siblings"], json!(2));
        assert_eq!(page["items"][2]["key_b64"], json!("/g=="));
        assert_eq!((page["items"].as_array().unwrap().len(), page.get("next")), (3, None));
        let page = api.get("/kv?values=true").await.json().unwrap();
        let item = &page["items"][0];
        assert_eq!((&item["value"], &item["metadata"]), (&json!("text"), &json!({"colour": "red"})));
        let token = |item: &Value, key: &'static str| {
            let text = item["context"].as_str().unwrap();
            Token::verify(&[TokenSecret::new([1; 32])], &Key::new(key).unwrap(), text).unwrap()
        };
        assert!(token(item, "one").context.contains(Dot { actor: Actor(1), counter: 1 }));
        let two = &page["items"][1];
        assert_eq!((two.get("value"), two["versions"].as_array().unwrap().len()), (None, 2));
        assert_eq!((&two["versions"][0]["value_b64"], &two["versions"][1]["value"]), (&json!("/wA="), &json!("a")));
        assert!(token(two, "two").context.contains(Dot { actor: Actor(1), counter: 2 }));
    });
}

#[test]
fn cursors_page_through_all_keys() {
    with_keys(
        |core| numbered(core, 250),
        async |api| {
            let (mut found, mut path) = (Vec::new(), "/kv?prefix=k/".to_owned());
            loop {
                let page = api.get(&path).await.json().unwrap();
                assert!(page["items"].as_array().unwrap().len() <= 100);
                found.extend(keys(&page));
                match page.get("next") {
                    Some(next) => path = format!("/kv?prefix=k/&cursor={}", next.as_str().unwrap()),
                    None => break,
                }
            }
            assert_eq!(found, (0..250).map(|number| format!("k/{number:04}")).collect::<Vec<_>>());
            let page = api.get("/kv?start=k/0007&limit=2").await.json().unwrap();
            assert_eq!(keys(&page), ["k/0007", "k/0008"]);
            assert_eq!(keys(&api.get("/kv?prefix=other").await.json().unwrap()), Vec::<String>::new());
        },
    );
}

#[test]
fn ndjson_streams_all_keys_unless_a_limit_is_given() {
    with_keys(
        |core| numbered(core, 1_300),
        async |api| {
            let all = get_ndjson(&api, "/kv?prefix=k/").await;
            assert_eq!(all.header("content-type"), Some("application/x-ndjson"));
            assert_eq!(all.header("x-content-type-options"), Some("nosniff"));
            let lines: Vec<Value> =
                all.body.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok()).collect();
            assert_eq!(lines.len(), 1_300);
            assert!(lines.iter().zip(0..).all(|(line, number)| line["key"] == json!(format!("k/{number:04}"))));
            let some = get_ndjson(&api, "/kv?limit=3").await;
            assert_eq!(some.body.iter().filter(|byte| **byte == b'\n').count(), 3);
            let more = get_ndjson(&api, &format!("/kv?limit=1&cursor={}", some.header("dunlin-next").unwrap())).await;
            assert!(more.body.starts_with(b"{\"key\":\"k/0003\"") || more.body.windows(8).any(|w| w == b"\"k/0003\""));
        },
    );
}

#[test]
fn key_is_read_only_if_its_page_has_no_copy_of_it() {
    let prepare = |core: &mut FakeCore| {
        store(core, b"agreed", &[b"v"]);
        store(core, b"changed", &[b"v"]);
        let (key, state) = core.objects.clone().pop_first().unwrap();
        core.copies = vec![KeyCopy { key, state, omitted_bytes: 0 }];
        store(core, b"changed", &[b"v", b"w"]);
    };
    with_keys(prepare, async |api| {
        assert_eq!(keys(&api.get("/kv").await.json().unwrap()), ["agreed", "changed"]);
        let core = api.core.lock().unwrap();
        let by_quorum = core.commands.iter().filter(|command| command.options.r == Quorum::Majority);
        assert_eq!(by_quorum.map(|command| command.key.to_string()).collect::<Vec<_>>(), ["changed"]);
    });
}

#[test]
fn page_may_be_empty_without_being_the_last() {
    let prepare = |core: &mut FakeCore| {
        store(core, b"z", &[b"v"]);
        let keys = vec![Key::new("gone").unwrap()];
        let reach = PageEnd::at(b"m");
        core.forced_listings.push_back(Outcome::Listed(Box::new(KeyPage { keys, reach, ..KeyPage::default() })));
        core.forced_listings.push_back(Outcome::Failed(Failure::Overloaded));
    };
    with_keys(prepare, async |api| {
        let page = api.get("/kv").await.json().unwrap();
        assert_eq!(keys(&page), Vec::<String>::new());
        let page = api.get(&format!("/kv?cursor={}", page["next"].as_str().unwrap())).await.json().unwrap();
        assert_eq!((keys(&page), page.get("next")), (vec!["z".to_owned()], None));
    });
}

#[test]
fn failure_before_the_first_item_is_an_error_response() {
    let prepare = |core: &mut FakeCore| {
        numbered(core, 3);
        core.forced_listings.push_back(Outcome::Failed(Failure::TooFewReplicas { required: 2, reachable: 1 }));
        core.forced_listings.push_back(Outcome::Failed(Failure::ReadTimeout { required: 2, responses: 1 }));
    };
    with_keys(prepare, async |api| {
        let refused = api.get("/kv").await;
        assert_eq!((refused.status.as_u16(), refused.code().as_deref()), (503, Some("too_few_replicas")));
        assert_eq!(refused.header("retry-after"), Some("1"));
        let late = get_ndjson(&api, "/kv").await;
        assert_eq!((late.status.as_u16(), late.code().as_deref()), (504, Some("outcome_unknown")));
    });
}

#[test]
fn invalid_request_is_rejected_before_it_reaches_the_core() {
    with_keys(
        |core| numbered(core, 3),
        async |api| {
            for (path, code) in [
                ("/kv?w=2", "parameter_unknown"),
                ("/kv?limit=0", "parameter_invalid"),
                ("/kv?limit=1001", "parameter_invalid"),
                ("/kv?values=maybe", "parameter_invalid"),
                ("/kv?cursor=AAAA", "parameter_invalid"),
                ("/kv?prefix=%zz", "parameter_invalid"),
            ] {
                let refused = api.get(path).await;
                assert_eq!((refused.status.as_u16(), refused.code().as_deref()), (400, Some(code)), "{path}");
                assert!(refused.json().unwrap()["allowed"].is_array());
            }
            let put = api.client.send(Request::raw(Method::PUT, "/kv")).await.unwrap();
            assert_eq!((put.status.as_u16(), put.header("allow")), (405, Some("GET, HEAD, POST")));
            let accept = header("accept");
            let html = Request::raw(Method::GET, "/kv").header(accept, "text/html");
            assert_eq!(api.client.send(html).await.unwrap().status, 406);
            assert_eq!(api.core.lock().unwrap().listings, []);
            let head = api.client.send(Request::raw(Method::HEAD, "/kv")).await.unwrap();
            assert_eq!((head.status.as_u16(), head.body.len()), (200, 0));
        },
    );
}

#[test]
fn plus_is_a_space_in_a_query_but_not_in_a_path() {
    with_api(async |api| {
        api.put("/kv/my%20docs/1", "v").await;
        api.put("/kv/my+docs/1", "v").await;
        for (request, key) in [
            (Request::raw(Method::GET, "/kv?prefix=my+docs%2F"), "my docs/1"),
            (Request::raw(Method::GET, "/kv").query("prefix", "my+docs/"), "my+docs/1"),
        ] {
            assert_eq!(api.send(request).await.json().unwrap()["items"][0]["key"], key);
        }
    });
}

#[test]
fn open_listing_signs_pages_and_watch_events_with_the_current_secret() {
    with_keys(
        |core| numbered(core, 2),
        async |api| {
            let service = &api.state.service;
            let request = ListRequest { detail: ListDetail::Values, ..ListRequest::default() };
            let mut listing = service.list(&Caller::Unrestricted, &request).unwrap();
            let before = listing.next_page(1).await.unwrap().items.remove(0);
            service.secrets().set_salts(0, Some("rotated"), &[Some("rotated")]);
            let after = listing.next_page(1).await.unwrap().items.remove(0);
            let state = api.core.lock().unwrap().objects[&before.key].clone();
            let event = listing.item_of(before.key.clone(), state).unwrap();
            let accepted = service.secrets().accepted();
            let valid = [before, after, event]
                .map(|item| Token::verify(&accepted, &item.key, &item.values.unwrap().context).is_ok());
            assert_eq!(valid, [false, true, true]);
        },
    );
}
