//! Requests for one key: values, conditions, tokens and parameters.

use super::fixture::*;
use crate::support::requests::{status_and_code, with_header};
use dunlin_client::{Method, Request};
use dunlin_core::replication::{
    CallKind, CallResult, Explain, Explanation, Failure, Operation, Options, Outcome, Overlap, Quorum, ReplicaCall,
    Sloppiness,
};
use dunlin_model::base::{HybridTime, Key, NodeId, WallTime};
use dunlin_model::causal::{Actor, ChunkList, Content, Dot, DotSet, Filled, Part, UploadId, WriteMode};
use serde_json::json;

#[test]
fn value_is_written_read_replaced_and_deleted() {
    with_api(async |api| {
        let put = api.put("/kv/a", "one").await;
        assert_eq!(put.status, 201);
        assert_eq!((put.header("dunlin-acks"), put.header("dunlin-hinted")), (Some("2/3"), Some("1")));
        assert_eq!(put.header("dunlin-node"), Some("n1"));
        assert_eq!(put.header("etag").unwrap(), format!("\"{}\"", put.context().unwrap()));
        assert_eq!(api.put("/kv/a", "two").await.status, 204);
        let get = api.get("/kv/a").await;
        assert_eq!((get.status.as_u16(), &get.body[..]), (200, &b"two"[..]));
        assert_eq!(get.header("content-type"), Some("application/octet-stream"));
        assert_eq!(get.header("x-content-type-options"), Some("nosniff"));
        assert_eq!(get.header("content-security-policy"), Some("sandbox; default-src 'none'"));
        assert_eq!((get.header("dunlin-acks"), get.header("dunlin-hinted")), (Some("2/3"), None));
        assert_eq!(get.header("last-modified"), Some("Sun, 09 Sep 2001 01:46:42 GMT"));
        assert_eq!(get.header("dunlin-condition"), None);
        let head = api.send(Request::head(b"a")).await;
        assert_eq!((head.status.as_u16(), head.header("content-length"), head.body.len()), (200, Some("3"), 0));
        assert_eq!(head.context(), get.context());
        assert_eq!(api.send(Request::delete(b"a")).await.status, 204);
        assert_eq!(api.send(Request::delete(b"a")).await.status, 204);
        let gone = api.get("/kv/a").await;
        assert_eq!(status_and_code(&gone), problem(404, "not_found"));
        assert!(gone.context().is_some() && gone.header("etag").is_some());
        assert_eq!(gone.header("content-type"), Some("application/problem+json"));
    });
}

#[test]
fn only_sound_and_video_keep_their_origin_in_the_sandbox() {
    const FULL: &str = "sandbox; default-src 'none'";
    const MEDIA: &str = "sandbox allow-same-origin; default-src 'none'; media-src 'self'";
    with_api(async |api| {
        for (content_type, policy) in [
            ("audio/wav", MEDIA),
            ("Video/WebM;codecs=vp8,opus", MEDIA),
            ("application/ogg", MEDIA),
            ("text/html", FULL),
            ("image/svg+xml", "sandbox; default-src 'none'; style-src 'unsafe-inline'; img-src data:"),
            ("audio/x+xml", FULL),
            ("audio/wav;a=b, text/html", FULL),
        ] {
            let put = api.send(with_header(Request::put(b"a", "sound"), "content-type", content_type)).await;
            assert!(put.status.is_success(), "{put:?}");
            for (name, value, status) in
                [("accept", "*/*", 200), ("range", "bytes=1-", 206), ("if-none-match", "*", 304)]
            {
                let get = api.send(with_header(Request::get(b"a"), name, value)).await;
                assert_eq!(get.status.as_u16(), status, "{content_type}");
                assert_eq!(get.header("content-security-policy"), Some(policy), "{content_type}");
            }
        }
    });
}

#[test]
fn post_generates_a_key() {
    with_api(async |api| {
        let posted = api.send(Request::raw(Method::POST, "/kv").body("v")).await;
        assert_eq!(posted.status, 201);
        let location = posted.header("location").unwrap();
        assert_eq!(location.len(), "/kv/".len() + 22);
        assert_eq!(&api.get(location).await.body[..], b"v");
    });
}

#[test]
fn every_byte_round_trips_in_keys_and_values() {
    with_api(async |api| {
        for byte in 0..=255u8 {
            let (key, value) = ([byte, b'x', byte], vec![byte; 3]);
            assert_eq!(api.client.put(&key, value.clone()).await.unwrap().status, 201, "{byte}");
            assert_eq!(api.client.get(&key).await.unwrap().body, value);
        }
        let all: Vec<u8> = (0..=255).collect();
        api.client.put(&all, all.clone()).await.unwrap();
        assert_eq!(api.client.get(&all).await.unwrap().body, all);
        assert_eq!(api.last_command().key.as_bytes(), all);
    });
}

#[test]
fn paths_are_not_normalized() {
    with_api(async |api| {
        for (path, key) in [
            ("/kv/a+b", &b"a+b"[..]),
            ("/kv/a/../b//c/./", b"a/../b//c/./"),
            ("/kv//", b"/"),
            ("/kv/..", b".."),
            ("/kv/%2e%2E", b".."),
            ("/kv/%00", b"\0"),
            ("/kv/%2541", b"%41"),
            ("/kv/a;b=c:@!$&'()*,", b"a;b=c:@!$&'()*,"),
        ] {
            api.raw(format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")).await;
            assert_eq!(api.last_command().key.as_bytes(), key, "{path}");
        }
        for (path, status, code) in [
            ("/kv/", "400", "key_empty"),
            ("/kv/%", "400", "key_encoding"),
            ("/kv/%4", "400", "key_encoding"),
            ("/kv/a%zz", "400", "key_encoding"),
        ] {
            let request = format!("PUT {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 1\r\n\r\nx");
            let response = api.raw(request).await;
            assert!(
                response.starts_with(&format!("HTTP/1.1 {status} ")) && response.contains(code),
                "{path}: {response}"
            );
        }
    });
}

#[test]
fn key_length_is_limited() {
    with_api(async |api| {
        for length in [1, 1023, 1024] {
            assert_eq!(api.client.put(&vec![0xff; length], "v").await.unwrap().status, 201);
        }
        let long = api.client.put(&[0xff; 1025], "v").await.unwrap();
        assert_eq!(
            (status_and_code(&long), &long.json().unwrap()["limit"]),
            (problem(414, "key_too_long"), &json!(1024))
        );
    });
}

#[test]
fn context_of_a_304_covers_only_what_the_client_has_seen() {
    with_api(async |api| {
        api.make_siblings("/kv/k", &["one", "two"]).await;
        let refused = api.send(Request::put(b"k", "v").header(header("if-none-match"), "*")).await;
        for tag in [refused.header("etag").unwrap(), "*"] {
            let unchanged = api.send(Request::get(b"k").header(header("if-none-match"), tag)).await;
            assert_eq!(unchanged.status, 304);
            api.send(Request::put(b"k", tag.to_owned()).context(unchanged.context().unwrap())).await;
        }
        assert_eq!(api.get("/kv/k").await.json().unwrap()["siblings"].as_array().unwrap().len(), 4);
        let all = api.get("/kv/k").await;
        let unchanged = api.send(Request::get(b"k").header(header("if-none-match"), all.header("etag").unwrap())).await;
        api.send(Request::put(b"k", "v").context(unchanged.context().unwrap())).await;
        assert_eq!(&api.get("/kv/k").await.body[..], b"v");
    });
}

#[test]
fn content_type_and_metadata_round_trip() {
    with_api(async |api| {
        let request = Request::put(b"k", "v").header(header("content-type"), "text/plain; charset=utf-8");
        let request = request.header(header("dunlin-meta-colour"), "red").header(header("dunlin-meta-age"), "7");
        api.send(request).await;
        let get = api.get("/kv/k").await;
        assert_eq!(get.header("content-type"), Some("text/plain; charset=utf-8"));
        assert_eq!((get.header("dunlin-meta-colour"), get.header("dunlin-meta-age")), (Some("red"), Some("7")));
        let form = "application/x-www-form-urlencoded";
        api.send(Request::put(b"k", "v").header(header("content-type"), form)).await;
        assert_eq!(api.get("/kv/k").await.header("content-type"), Some("application/octet-stream"));
        let refused = api.send(Request::get(b"k").header(header("accept"), "text/html")).await;
        assert_eq!(status_and_code(&refused), problem(406, "not_acceptable"));
    });
}

#[test]
fn expired_value_is_hidden_and_live_value_reports_its_expiry() {
    with_api(async |api| {
        let put = api.put("/kv/k?ttl=10m", "v").await;
        assert!(put.header("dunlin-expires-at").unwrap().ends_with('Z'));
        assert_eq!(api.get("/kv/k").await.header("dunlin-expires-at"), put.header("dunlin-expires-at"));
        let unchanged = api.send(Request::get(b"k").header(header("if-none-match"), "*")).await;
        assert_eq!(unchanged.status, 304);
        assert_eq!(unchanged.header("dunlin-expires-at"), put.header("dunlin-expires-at"));
        let content = Content {
            value: "old".into(),
            content_type: "text/plain".into(),
            metadata: Vec::new(),
            written_at: HybridTime::from_wall(WallTime(1)),
            expires_at: Some(WallTime(2)),
            mode: WriteMode::WithContext,
            chunks: None,
        };
        let dot = Dot { actor: Actor(9), counter: 1 };
        let state = Filled::default().update(&DotSet::EMPTY, dot, Some(content.into()));
        api.core.lock().unwrap().objects.insert(Key::new("x").unwrap(), state);
        assert_eq!(status_and_code(&api.get("/kv/x").await), problem(404, "not_found"));
        api.send(Request::put(b"k", "v").header(header("dunlin-ttl"), "60")).await;
        let Operation::Write { content, .. } = api.last_command().operation else { panic!() };
        assert_eq!(content.unwrap().expiry, Some(60_000).into());
    });
}

#[test]
fn value_without_its_chunks_is_reported_as_incomplete() {
    with_api(async |api| {
        let parts = vec![Part { id: 1, size: 9 }];
        let content = Content {
            value: "".into(),
            content_type: "text/plain".into(),
            metadata: Vec::new(),
            written_at: HybridTime::from_wall(WallTime(1)),
            expires_at: None,
            mode: WriteMode::Plain,
            chunks: Some(Box::new(ChunkList { upload: UploadId(1), chunk_bytes: 4.try_into().unwrap(), parts })),
        };
        let state = Filled::default().update(&DotSet::EMPTY, Dot { actor: Actor(9), counter: 1 }, Some(content.into()));
        api.core.lock().unwrap().objects.insert(Key::new("k").unwrap(), state);
        assert_eq!(status_and_code(&api.get("/kv/k").await), problem(500, "value_incomplete"));
    });
}

#[test]
fn conditions_are_evaluated_and_report_their_mode() {
    with_api(async |api| {
        let etag = api.put("/kv/k", "v").await.header("etag").unwrap().to_owned();
        let unchanged = api.send(Request::get(b"k").header(header("if-none-match"), &etag)).await;
        assert_eq!((unchanged.status.as_u16(), unchanged.body.len()), (304, 0));
        assert!(unchanged.context().is_some() && unchanged.header("etag").is_some());
        let put = |name, value: &str| Request::put(b"k", "w").header(header(name), value);
        let taken = api.send(put("if-none-match", "*")).await;
        assert_eq!(status_and_code(&taken), problem(412, "precondition_failed"));
        assert_eq!((taken.header("dunlin-context"), taken.header("dunlin-condition")), (None, Some("best-effort")));
        let there = taken.header("etag").unwrap().to_owned();
        let done = api.send(put("if-match", &there)).await;
        assert_eq!((done.status.as_u16(), done.header("dunlin-condition")), (204, Some("best-effort")));
        // The ETag of a 412 has an empty context, so the write did not supersede the existing value.
        assert_eq!(api.get("/kv/k").await.status, 409);
        assert_eq!(status_and_code(&api.send(put("if-match", &etag)).await), problem(412, "precondition_failed"));
        assert_eq!(api.send(put("if-match", "*")).await.status, 204);
        let delete = Request::delete(b"k").header(header("if-match"), &etag);
        assert_eq!(status_and_code(&api.send(delete).await), problem(412, "precondition_failed"));
        let get = Request::get(b"k").header(header("if-match"), &etag);
        assert_eq!(status_and_code(&api.send(get).await), problem(412, "precondition_failed"));
        assert_eq!(api.send(Request::get(b"k").header(header("if-none-match"), &etag)).await.status, 200);
        assert_eq!(api.send(Request::get(b"k").header(header("if-none-match"), "*")).await.status, 304);
        let absent = Request::put(b"new", "w").header(header("if-none-match"), "*");
        assert_eq!(api.send(absent).await.status, 201);
        let exists = Request::put(b"newer", "w").header(header("if-match"), "*");
        assert_eq!(status_and_code(&api.send(exists).await), problem(412, "precondition_failed"));
    });
}

#[test]
fn invalid_token_is_rejected() {
    with_api(async |api| {
        let token = api.put("/kv/a", "v").await.context().unwrap().to_owned();
        let commands = api.commands();
        let mut requests = vec![Request::put(b"b", "v").context(&token), Request::delete(b"b").context(&token)];
        requests.push(Request::put(b"a", "v").context(&token[1..]));
        for request in requests {
            assert_eq!(status_and_code(&api.send(request).await), problem(400, "token_invalid"));
        }
        assert_eq!(api.commands(), commands);
    });
}

#[test]
fn unknown_entity_tag_matches_nothing() {
    with_api(async |api| {
        let token = api.put("/kv/a", "v").await.context().unwrap().to_owned();
        let foreign = api.put("/kv/b", "v").await.context().unwrap().to_owned();
        let status =
            async |request: Request, name, tags: &str| api.send(request.header(header(name), tags)).await.status;
        for tag in ["abc", "a,b", &token[..9], &foreign].map(|tag| format!("\"{tag}\"")) {
            assert_eq!(status(Request::put(b"a", "w"), "if-match", &tag).await, 412, "{tag}");
            assert_eq!(status(Request::get(b"a"), "if-match", &tag).await, 412, "{tag}");
            assert_eq!(status(Request::get(b"a"), "if-none-match", &tag).await, 200, "{tag}");
            assert_eq!(status(Request::get(b"a"), "if-none-match", &format!("{tag}, \"{token}\"")).await, 304, "{tag}");
        }
    });
}

#[test]
fn valid_options_reach_the_core_and_invalid_ones_are_rejected() {
    with_api(async |api| {
        api.get("/kv/k?r=one&w=2&sloppy=false&timeout=500ms").await;
        let (r, w) = (Quorum::Count(1), Quorum::Count(2));
        let expected = Options { r, w, sloppiness: Sloppiness::Strict, timeout_ms: 500, ..Options::default() };
        assert_eq!(api.last_command().options, expected);
        api.get("/kv/k").await;
        assert_eq!(api.last_command().options, Options { overlap: Overlap::Majority, ..Options::default() });
        let commands = api.commands();
        let unknown = api.get("/kv/k?rr=1").await;
        assert_eq!(status_and_code(&unknown), problem(400, "parameter_unknown"));
        assert!(unknown.json().unwrap()["allowed"].as_array().unwrap().contains(&json!("timeout")));
        // With three replicas, a quorum of four is rejected even if the operation does not use it.
        for query in ["r=0", "r=x", "r=4", "w=4", "sloppy=1", "timeout=0", "timeout=2y", "resolve=x"] {
            let response = api.get(&format!("/kv/k?{query}")).await;
            assert_eq!(status_and_code(&response), problem(400, "parameter_invalid"), "{query}");
            assert!(response.json().unwrap()["allowed"].is_array());
        }
        assert_eq!(status_and_code(&api.get("/cluster?x=1").await), problem(400, "parameter_unknown"));
        assert_eq!(api.commands(), commands);
    });
}

#[test]
fn explain_header_is_sent_only_on_request() {
    with_api(async |api| {
        let part = |node, kind, result| ReplicaCall {
            node: NodeId(node),
            kind,
            sent_us: 5,
            responded_us: Some(90),
            result,
            round: None,
        };
        let hint = ReplicaCall { responded_us: None, ..part(4, CallKind::Hint(vec![NodeId(3)]), CallResult::Nothing) };
        let seen = CallResult::Versions(vec![Dot { actor: Actor(1), counter: 2 }]);
        let parts = vec![part(1, CallKind::State, seen), part(2, CallKind::Copy, CallResult::Stored), hint];
        let explanation = Explanation { coordinator: NodeId(2), took_us: 99, calls: parts };
        api.force(Outcome::Explained(Box::new(Outcome::Failed(Failure::NotReady)), explanation));
        let response = api.put("/kv/k?explain=1", "v").await;
        assert_eq!(
            (status_and_code(&response), api.last_command().options.explain),
            (problem(503, "not_ready"), Explain::Yes)
        );
        let explanation_json: serde_json::Value =
            serde_json::from_str(response.header("dunlin-explain").unwrap()).unwrap();
        assert_eq!((&explanation_json["coordinator"], &explanation_json["took_us"]), (&json!("n2"), &json!(99)));
        let replicas = json!([
            {"node": "n1", "kind": "state", "sent_us": 5, "responded_us": 90, "result": "versions", "versions": ["0000000000000001-2"]},
            {"node": "n2", "kind": "copy", "sent_us": 5, "responded_us": 90, "result": "stored"},
            {"node": "n4", "kind": "hint", "hint_for": ["n3"], "sent_us": 5, "responded_us": null, "result": null},
        ]);
        assert_eq!(explanation_json["replicas"], replicas);
        assert_eq!(api.get("/kv/k?explain=0").await.header("dunlin-explain"), None);
        assert_eq!(api.last_command().options.explain, Explain::No);
        assert_eq!(status_and_code(&api.get("/kv/k?explain=x").await), problem(400, "parameter_invalid"));
    });
}
