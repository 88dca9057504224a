//! Events, cursors, long polls and access checks on a healthy cluster.

use super::fixture::{Stream, succeed, wait_for_watchers};
use crate::support::dev_cluster::Cluster;
use crate::support::process::{BlockingClient, Process, dunlin, wait_for};
use dunlin_client::{Method, Request, Response};
use hyper::header::{AUTHORIZATION, HeaderName, IF_NONE_MATCH};
use serde_json::json;

#[expect(clippy::needless_pass_by_value, reason = "callers build the request in place, as for `Cluster::send`")]
fn send(cluster: &Cluster, request: Request) -> Response {
    succeed(|request| cluster.send(request), &request)
}

fn events_carry_items_and_resume_at_another_node(cluster: &Cluster, prefix: &str) {
    let put = |key: &str, value: &'static str| Request::put(format!("{prefix}{key}").as_bytes(), value);
    let until = |stream: &mut Stream, name, key: &str| stream.until(name, &format!("{prefix}{key}"));
    send(cluster, put("old", "0"));
    let query = format!("prefix={prefix}&values=true&initial=true");
    let mut stream = Stream::open(&cluster.urls[0], &query, &[]);
    assert!(stream.head.contains("text/event-stream") && stream.head.contains("x-accel-buffering: no"));
    stream.until("synced", "");
    assert_eq!(json!(stream.map), json!({format!("{prefix}old"): "0"}));
    send(cluster, Request::put(b"elsewhere", "x"));
    send(cluster, put("a", "1\n\nevent: reset"));
    let event = until(&mut stream, "put", "a");
    assert_eq!((&event.data["value"], &event.data["size"]), (&json!("1\n\nevent: reset"), &json!(15)));
    assert_eq!(event.data["revision"].is_u64(), prefix.starts_with("strong/"));

    send(cluster, Request::delete(format!("{prefix}old").as_bytes()));
    send(cluster, put("b", "2"));
    let mut resumed = Stream::open(&cluster.urls[1], &query, &[format!("Last-Event-ID: {}", event.id)]);
    resumed.map = stream.map;
    while json!(resumed.map) != json!({format!("{prefix}a"): "1\n\nevent: reset", format!("{prefix}b"): "2"}) {
        assert_ne!(resumed.next().unwrap().name, "reset");
    }

    let mut summaries = Stream::open(&cluster.urls[2], &format!("prefix={prefix}"), &[]);
    assert_eq!(summaries.next().unwrap().name, "synced");
    send(cluster, put("lease", "x").query("ttl", "1h"));
    let event = until(&mut summaries, "put", "lease");
    assert!(event.data["expires_at"].is_string() && event.data["value"].is_null(), "{event:?}");
    if prefix.starts_with("strong/") {
        let touch = json!({"then": [{"op": "touch", "key": format!("{prefix}lease"), "ttl": "none"}]});
        send(cluster, Request::raw(Method::POST, "/txn").json(&touch));
        while !until(&mut summaries, "put", "lease").data["expires_at"].is_null() {}
    }
    send(cluster, put("lease", "x").query("ttl", "100ms"));
    until(&mut summaries, "delete", "lease");
}

fn large_value_is_reported_without_its_bytes_or_chunks(cluster: &Cluster) {
    let mut stream = Stream::open(&cluster.urls[0], "values=true", &[]);
    let size = (1 << 20) + 1;
    send(cluster, Request::put(b"large", vec![b'x'; size]));
    let is_known = |key: &str| ["e/", "strong/", "polled", "elsewhere"].iter().any(|known| key.starts_with(known));
    let event = std::iter::from_fn(|| stream.next())
        .find(|event| event.name != "synced" && !event.data["key"].as_str().is_some_and(is_known))
        .unwrap();
    let fields = ["key", "size", "truncated", "value"].map(|name| event.data[name].clone());
    assert_eq!(fields, [json!("large"), json!(size), json!(true), json!(null)]);
}

fn uncommitted_writes_cause_no_event(cluster: &Cluster) {
    let mut stream = Stream::open(&cluster.urls[0], "prefix=strong/t/", &[]);
    let begin = || send(cluster, Request::raw(Method::POST, "/transactions")).json().unwrap()["id"].clone();
    let [open, committed] = [begin(), begin()].map(|id| id.as_str().unwrap().to_owned());
    for (key, id) in [("strong/t/open", &open), ("strong/t/committed", &committed)] {
        send(cluster, Request::put(key.as_bytes(), "x").header(HeaderName::from_static("dunlin-transaction"), id));
    }
    send(cluster, Request::raw(Method::POST, format!("/transactions/{committed}/commit")));
    stream.until("put", "strong/t/committed");
    assert_eq!(stream.map.len(), 1);
}

fn long_poll_returns_when_the_key_differs(cluster: &Cluster, key: &[u8]) {
    let poll = |tag: &str, wait| Request::get(key).query("wait", wait).header(IF_NONE_MATCH, tag).at(0);
    let etag = |response: &Response| response.header("etag").unwrap().to_owned();
    let after = |tag: &str, change: Request| {
        assert_eq!(cluster.send(poll(tag, "20ms")).status, 304);
        wait_for_watchers(|request| cluster.send(request.at(0)), 0);
        std::thread::scope(|scope| {
            let (url, request) = (&cluster.urls[0], poll(tag, "10m"));
            let waiting = scope.spawn(move || BlockingClient::new([url]).send(request));
            wait_for_watchers(|request| cluster.send(request.at(0)), 1);
            send(cluster, change.at(1));
            waiting.join().unwrap()
        })
    };
    let absent = etag(&cluster.send(Request::get(key)));
    let created = after(&absent, Request::put(key, "1"));
    assert_eq!(created.body, "1");
    assert_eq!(cluster.send(poll(&absent, "10m")).body, "1");
    assert_eq!(after("*", Request::delete(key)).status, 404);
    send(cluster, Request::put(key, "2").query("ttl", "200ms"));
    assert_eq!(cluster.send(poll("*", "10m")).status, 404);
}

fn malformed_requests_are_rejected(cluster: &Cluster) {
    let id = Stream::open(&cluster.urls[0], "prefix=a", &[]).next().unwrap().id;
    for id in ["garbage", "!", &id[..id.len() - 2], &id] {
        assert_eq!(Stream::open(&cluster.urls[0], "prefix=b", &[format!("Last-Event-ID: {id}")]).status(), 400, "{id}");
    }
    let long_prefix = format!("/watch?prefix={}", "a".repeat(1025));
    for path in ["/watch?values=1", "/watch?x=1", "/watch?prefix=%zz", &long_prefix, "/kv/a?wait=11m", "/kv/a?wait=x"] {
        assert_eq!(cluster.send(Request::raw(Method::GET, path)).status, 400, "{path}");
    }
}

fn command_prints_events(cluster: &Cluster) {
    send(cluster, Request::put(b"cli/a b", &b"1\n\xff"[..]));
    let mut command = dunlin();
    command.args(["watch", "cli/", "--initial", "--url", &cluster.urls[0]]);
    let mut watch = Process::start(command);
    wait_for("the existing key", || watch.log().starts_with("put cli/a\\x20b 1\\n\\xff\nsynced\n").then_some(()));
    send(cluster, Request::delete(b"cli/a b"));
    wait_for("the delete", || watch.log().ends_with("delete cli/a\\x20b\n").then_some(()));
    assert!(watch.terminate().success());
}

fn losing_access_ends_the_stream(cluster: &Cluster) {
    let url = &cluster.urls[0];
    let mut anonymous = Stream::open(url, "prefix=p/", &[]);
    let create = |grant| Request::raw(Method::POST, "/admin/tokens").body(json!({"grants": [grant]}).to_string()).at(0);
    let admin = send(cluster, create(json!({"role": "admin"}))).json().unwrap();
    let as_admin = |request: Request| {
        send(cluster, request.at(0).header(AUTHORIZATION, &format!("Bearer {}", admin["token"].as_str().unwrap())))
    };
    let reader = as_admin(create(json!({"role": "read", "prefix": "p/"}))).json().unwrap();
    let credentials = [format!("Authorization: Bearer {}", reader["token"].as_str().unwrap())];
    assert_eq!(Stream::open(url, "prefix=p/", &[]).status(), 401);
    assert_eq!(Stream::open(url, "prefix=p", &credentials).status(), 403);
    let mut stream = Stream::open(url, "prefix=p/", &credentials);
    as_admin(Request::put(b"p/before", "x"));
    stream.until("put", "p/before");
    as_admin(Request::raw(Method::DELETE, format!("/admin/tokens/{}", reader["id"].as_str().unwrap())));
    as_admin(Request::put(b"p/after", "x"));
    while stream.next().or_else(|| anonymous.next()).is_some() {}
    assert_eq!((stream.map.len(), anonymous.map.len()), (1, 0));
}

#[test]
fn watches_and_long_polls_report_changes_to_authorized_clients() {
    let cluster = Cluster::start_with_strong_namespace(3, |_| {});
    long_poll_returns_when_the_key_differs(&cluster, b"polled");
    long_poll_returns_when_the_key_differs(&cluster, b"strong/polled");
    events_carry_items_and_resume_at_another_node(&cluster, "e/");
    events_carry_items_and_resume_at_another_node(&cluster, "strong/e/");
    uncommitted_writes_cause_no_event(&cluster);
    large_value_is_reported_without_its_bytes_or_chunks(&cluster);
    malformed_requests_are_rejected(&cluster);
    command_prints_events(&cluster);
    losing_access_ends_the_stream(&cluster);
}
