//! Status endpoints, routing errors and failure responses.

use super::fixture::*;
use crate::support::requests::status_and_code;
use dunlin_api::{Blocked, ClusterStatus};
use dunlin_client::{Method, Request};
use dunlin_core::replication::{Failure, Outcome, Quorum};
use dunlin_host::process::reserved_port::ReservedPort;
use dunlin_model::base::{Key, NodeId};
use serde_json::json;
use std::sync::Arc;

#[test]
fn cross_site_request_may_read_but_not_write() {
    with_api(async |api| {
        for (origin, status) in [("http://elsewhere.example", "403"), ("null", "403"), ("http://n", "201")] {
            let head = format!("PUT /kv/{status} HTTP/1.1\r\nhost: n\r\norigin: {origin}\r\ncontent-length: 0\r\n");
            let response = api.raw(head + "connection: close\r\n\r\n").await;
            assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{origin}: {response}");
        }
        let read = "GET /livez HTTP/1.1\r\nhost: n\r\norigin: http://elsewhere.example\r\nconnection: close\r\n\r\n";
        assert!(api.raw(read).await.starts_with("HTTP/1.1 200"));
    });
}

#[test]
fn refusal_during_a_blocked_change_names_the_node_and_the_remedy() {
    with_api(async |api| {
        let layout_blocked = Blocked::by([&"n3".to_owned()]);
        api.status.send_replace(Arc::new(ClusterStatus { layout_blocked, ..status() }));
        api.force(Outcome::Failed(Failure::NotReady));
        let response = api.put("/kv/k", "v").await;
        assert_eq!(status_and_code(&response), problem(503, "not_ready"));
        let body = response.json().unwrap();
        assert_eq!((&body["in_doubt"], &body["retryable"]), (&json!(false), &json!(true)));
        assert!(body["detail"].to_string().contains("dunlin cluster leave n3 --dead"), "{body}");
    });
}

#[test]
fn unknown_outcome_is_retryable_only_with_an_idempotency_key() {
    with_api(async |api| {
        let batch =
            Request::raw(Method::POST, "/batch").json(&json!({"ops": [{"op": "put", "key": "k", "value": ""}]}));
        for (request, problem_at) in [(Request::put(b"k", "v"), ""), (batch, "/results/0/problem")] {
            for (request, expected) in [(request.clone(), false), (request.idempotency_key("auto:1"), true)] {
                api.force(Outcome::Failed(Failure::OutcomeUnknown { required: 2, acks: 1, coordinator: None }));
                let body = api.send(request).await.json().unwrap();
                let problem = body.pointer(problem_at).unwrap();
                assert_eq!((&problem["status"], &problem["retryable"]), (&json!(504), &json!(expected)));
            }
        }
    });
}

#[test]
fn failure_reports_whether_the_write_is_in_doubt() {
    with_api(async |api| {
        for (failure, status, code, in_doubt) in [
            (Failure::TooFewReplicas { required: 2, reachable: 1 }, 503, "too_few_replicas", json!(false)),
            (Failure::Overloaded, 503, "overloaded", json!(false)),
            (Failure::NotReady, 503, "not_ready", json!(false)),
            (Failure::OutcomeUnknown { required: 2, acks: 1, coordinator: None }, 504, "outcome_unknown", json!(true)),
            (Failure::Internal { in_doubt: false }, 500, "internal_error", json!(false)),
            (Failure::Internal { in_doubt: true }, 504, "outcome_unknown", json!(true)),
            (Failure::DiskFull, 507, "disk_full", json!(false)),
            (Failure::TooManySiblings { limit: 64 }, 409, "siblings", json!(false)),
        ] {
            api.force(Outcome::Failed(failure));
            let response = api.put("/kv/k", "v").await;
            assert_eq!(status_and_code(&response), problem(status, code));
            assert_eq!(response.json().unwrap()["in_doubt"], in_doubt);
            assert_eq!(response.header("retry-after").is_some(), status == 503);
            assert_eq!(
                (response.context().is_some(), response.header("etag").is_some()),
                (status == 409, status == 409)
            );
            assert_eq!(response.header("dunlin-node"), Some("n1"));
        }
        let coordinator = Some(NodeId(3));
        api.force(Outcome::Failed(Failure::OutcomeUnknown { required: 2, acks: 0, coordinator }));
        let forwarded = api.put("/kv/k", "v").await;
        assert_eq!(
            (status_and_code(&forwarded), forwarded.header("dunlin-node")),
            (problem(504, "outcome_unknown"), Some("n1"))
        );
        let forwarded = forwarded.json().unwrap();
        assert_eq!((&forwarded["coordinator"], &forwarded["in_doubt"]), (&json!("n3"), &json!(true)));
        assert!(forwarded["detail"].as_str().unwrap().starts_with("n3 "), "{forwarded}");
        api.force(Outcome::Failed(Failure::ReadTimeout { required: 2, responses: 1 }));
        let read = api.get("/kv/k").await;
        assert_eq!(
            (status_and_code(&read), &read.json().unwrap()["acks"]),
            (problem(504, "outcome_unknown"), &json!(1))
        );
        api.force(Outcome::Failed(Failure::QuorumTooLarge { replicas: 3 }));
        let large = api.get("/kv/k?r=4").await;
        assert_eq!(status_and_code(&large), problem(400, "parameter_invalid"));
        assert_eq!(large.json().unwrap()["allowed"][0], json!("1..3"));
    });
}

#[test]
fn unknown_method_is_405_and_unknown_path_is_404() {
    with_api(async |api| {
        for (method, path, allow) in [
            (Method::POST, "/kv/k", "GET, HEAD, PUT, PATCH, DELETE"),
            (Method::TRACE, "/kv/k", "GET, HEAD, PUT, PATCH, DELETE"),
            (Method::OPTIONS, "/kv/k", "GET, HEAD, PUT, PATCH, DELETE"),
            (Method::PUT, "/kv", "GET, HEAD, POST"),
            (Method::from_bytes(b"get").unwrap(), "/kv/k", "GET, HEAD, PUT, PATCH, DELETE"),
            (Method::POST, "/admin/namespaces/", "GET, HEAD, PUT, PATCH, DELETE"),
            (Method::POST, "/livez", "GET, HEAD"),
            (Method::DELETE, "/cluster", "GET, HEAD"),
            (Method::POST, "/admin/layout", "GET, HEAD"),
            (Method::GET, "/admin/layout/apply", "POST"),
            (Method::GET, "/admin/layout/pause", "POST"),
        ] {
            let response = api.send(Request::raw(method, path)).await;
            assert_eq!(
                (status_and_code(&response), response.header("allow")),
                (problem(405, "method_not_allowed"), Some(allow))
            );
        }
        // This server has no layout service.
        assert_eq!(status_and_code(&api.get("/admin/layout").await), problem(503, "not_ready"));
        for path in ["/nothing", "/KV/k", "/kvk", "/kv%2Fa", "/livez/", "/admin/nothing"] {
            assert_eq!(status_and_code(&api.get(path).await), problem(404, "not_found"), "{path}");
        }
    });
}

#[test]
fn status_endpoints_describe_the_node_and_cluster() {
    with_api(async |api| {
        assert_eq!(api.get("/livez").await.status, 200);
        assert_eq!(api.get("/readyz").await.json().unwrap(), json!({"ready": true, "reasons": []}));
        let cluster = api.get("/cluster").await.json().unwrap();
        assert_eq!(cluster["node"], json!({"id": "0000000000000001", "name": "n1"}));
        assert_eq!(cluster["members"][1]["state"], json!("suspect"));
        assert_eq!(cluster["members"][1]["addresses"]["http"], json!("a:3"));
        assert_eq!((&cluster["layout_version"], &cluster["partitions_bootstrapping"]), (&json!(7), &json!([2])));
        assert_eq!(
            cluster["hints"],
            json!([{"target": "0000000000000003", "name": "0000000000000003", "count": 5, "bytes": 500,
                    "drained_per_second": 0, "seconds_left": null}])
        );
        let ring = api.get("/cluster/ring").await.json().unwrap();
        assert_eq!(ring["partitions"][1], json!({"partition": 1, "primaries": ["n2", "n3", "n4"]}));
        let local = api.get("/cluster/partitions").await.json().unwrap();
        assert_eq!(local["partitions"][0]["partition"], 3);
        assert_eq!(
            (&local["partitions"][0]["clock"], &local["partitions"][0]["keys"]),
            (&"000000000000000a".into(), &9.into())
        );
        let of_key = api.get("/cluster/ring/a%2Fb").await.json().unwrap();
        let partition = (Key::new("a/b").unwrap().hash64() >> 62) as usize;
        assert_eq!((&of_key["key"], &of_key["partition"]), (&json!("a/b"), &json!(partition)));
        let nodes: Vec<_> = ["primaries", "fallbacks"].iter().flat_map(|n| of_key[n].as_array().unwrap()).collect();
        assert_eq!(nodes.len(), 4);
        assert!(nodes.iter().all(|node| node["up"] == json!(node["name"] != "n3")), "{nodes:?}");
        assert_eq!(status_and_code(&api.get("/cluster/ring/").await), problem(400, "key_empty"));
    });
}

#[test]
fn readyz_lists_the_reasons_for_not_being_ready() {
    with_api(async |api| {
        let reasons = vec!["no layout".to_owned()];
        api.status.send_replace(Arc::new(ClusterStatus { ready: false, reasons, ..ClusterStatus::default() }));
        let response = api.get("/readyz").await;
        assert_eq!(response.status, 503);
        assert_eq!(response.json().unwrap(), json!({"ready": false, "reasons": ["no layout"]}));
        assert_eq!(status_and_code(&api.get("/cluster/ring/k").await), problem(503, "not_ready"));
    });
}

#[test]
fn requests_are_counted_by_operation_and_status() {
    with_api(async |api| {
        api.put("/kv/k", "v").await;
        api.get("/kv/none").await;
        api.state.service.metrics().count_event(dunlin_core::node::NodeEvent::ReadRepaired);
        let response = api.get("/metrics").await;
        let text = String::from_utf8(response.body.to_vec()).unwrap();
        assert!(response.header("content-type").unwrap().starts_with("text/plain; version=0.0.4"));
        for line in [
            "dunlin_http_requests_total{operation=\"put\",status=\"201\"} 1",
            "dunlin_http_requests_total{operation=\"get\",status=\"404\"} 1",
            "dunlin_http_request_duration_seconds_count{operation=\"put\"} 1",
            "dunlin_events_total{event=\"read_repaired\"} 1",
            "dunlin_hints{target=\"n3\"} 5",
            "dunlin_partitions_bootstrapping 1",
            "dunlin_transfer_copies_total{owner=\"n2\"} 3",
            "dunlin_transfer_bytes_total{owner=\"n2\"} 70",
            "dunlin_transfer_idle_seconds 4",
            "dunlin_bootstrap_percent 40",
            "dunlin_bootstrap_keys_left 9",
            "dunlin_bootstrap_seconds_left 12",
            "dunlin_members{state=\"alive\"} 2",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} in\n{text}");
        }
    });
}

#[test]
fn cli_puts_gets_and_deletes() {
    use clap::{Args, Parser};
    use dunlin_cli::kv::{self, DeleteArgs, Destination, Exit, GetArgs, Output, PutArgs};
    #[derive(Parser)]
    struct Line<A: Args> {
        #[command(flatten)]
        args: A,
    }
    with_api(async |api| {
        let url = format!("http://{}", api.address);
        let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
        let put = Line::<PutArgs>::parse_from(["put", "a b", "-", "--url", &url, "--w", "all"]).args;
        let output = Output { stdout: &mut stdout, stderr: &mut stderr };
        assert_eq!(kv::put(&put, &mut &b"bytes\xff"[..], output).await.unwrap(), Exit::Done);
        assert_eq!(api.last_command().options.w, Quorum::All);
        let get = Line::<GetArgs>::parse_from(["get", "a b", "--url", &url]).args;
        let output = Output { stdout: &mut stdout, stderr: &mut stderr };
        assert_eq!(kv::get(&get, Destination::Redirected, output).await.unwrap(), Exit::Done);
        assert_eq!(stdout, b"bytes\xff");
        let delete = Line::<DeleteArgs>::parse_from(["delete", "a b", "--url", &url]).args;
        let output = Output { stdout: &mut stdout, stderr: &mut stderr };
        assert_eq!(kv::delete(&delete, output).await.unwrap(), Exit::Done);
        let output = Output { stdout: &mut stdout, stderr: &mut stderr };
        assert_eq!(kv::get(&get, Destination::Redirected, output).await.unwrap(), Exit::NotFound);
        api.make_siblings("/kv/a%20b", &["one", "two"]).await;
        let output = Output { stdout: &mut stdout, stderr: &mut stderr };
        assert_eq!(kv::get(&get, Destination::Redirected, output).await.unwrap(), Exit::Siblings);
        assert_eq!(stdout, b"bytes\xff");
        let unserved = ReservedPort::at(0).unwrap();
        let unreachable_url = format!("http://{}", unserved.address());
        let unreachable_url = Line::<GetArgs>::parse_from(["get", "k", "--url", &unreachable_url]).args;
        let output = Output { stdout: &mut stdout, stderr: &mut stderr };
        assert_eq!(kv::get(&unreachable_url, Destination::Redirected, output).await.unwrap(), Exit::Failed);
    });
}
