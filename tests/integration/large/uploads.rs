//! `/uploads`, through all nodes of a cluster.

use super::fixture::{MIB, Transfer, expect_bytes, get, post, put, sample, wait_for_internal_objects};
use crate::support::dev_cluster::Cluster;
use crate::support::process::wait_for;
use crate::support::requests::{expect, expect_problem, set_namespace, with_header};
use bytes::Bytes;
use dunlin_client::{Method, Request};
use serde_json::{Value, json};

fn begin(cluster: &Cluster, settings: &Value) -> String {
    let begun = expect(201, cluster.send(post("/uploads", settings)));
    let path = begun.header("location").unwrap();
    assert_eq!(path.strip_prefix("/uploads/"), begun.json().unwrap()["id"].as_str());
    path.to_owned()
}

fn part(upload: &str, number: usize, bytes: impl Into<Bytes>) -> Request {
    Request::raw(Method::PUT, format!("{upload}/{number}")).body(bytes)
}

fn complete(upload: &str) -> Request {
    Request::raw(Method::POST, format!("{upload}/complete"))
}

#[test]
fn parts_become_one_value_exactly_once() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(3, |dev| {
        dev.arg("--data").arg(directory.path());
        dev.env("DUNLIN_STORAGE_CHUNK_GRACE", "0");
        dev.env("DUNLIN_LIMITS_MAX_VALUE_BYTES", "2MiB");
    });
    parts_in_any_order(&cluster);
    racing_completions_write_once(&cluster);
    invalid_requests(&cluster);
    // Only the completion records of the two uploads remain, so that clients can repeat their requests.
    (0..3).for_each(|node| wait_for_internal_objects(|request: Request| cluster.send(request.at(node)), 2));
    let admin = std::fs::read_to_string(directory.path().join("node1/data/admin-token")).unwrap();
    uploads_need_write_access_to_their_key(&cluster, admin.trim());
    revocation_discards_uploads(&cluster, admin.trim());
}

fn parts_in_any_order(cluster: &Cluster) {
    let (send, value) = (|request| cluster.send(request), sample(1, MIB + 20));
    let upload = begin(cluster, &json!({"key": "film", "content_type": "video/mp4", "ttl": "1h"}));
    expect_problem(400, "part_missing", send(complete(&upload)));
    expect(204, send(part(&upload, 4, value.slice(MIB + 10..))));
    expect(204, send(part(&upload, 1, "replaced")));
    expect(204, send(part(&upload, 1, value.slice(..5))));
    expect(204, send(part(&upload, 3, value.slice(5..MIB + 10))));
    let parts = json!([{"number": 1, "size": 5}, {"number": 3, "size": MIB + 5}, {"number": 4, "size": 10}]);
    assert_eq!(send(Request::raw(Method::GET, &upload)).json().unwrap(), json!({"key": "film", "parts": parts}));
    assert!(expect_problem(400, "part_missing", send(complete(&upload)))["detail"].to_string().contains("part 2"));
    expect(204, send(part(&upload, 2, "")));
    expect_problem(412, "precondition_failed", send(with_header(complete(&upload), "if-match", "*")));
    expect(404, send(get("film")));

    let written = expect(201, send(complete(&upload)));
    // The records of the parts and the replaced chunk go. Four chunks and the completion record stay.
    wait_for_internal_objects(|request: Request| cluster.send(request.at(0)), 5);
    let read = expect_bytes(200, &value, send(get("film")));
    assert_eq!(read.header("content-type"), Some("video/mp4"));
    assert_eq!(read.header("dunlin-expires-at").unwrap(), written.header("dunlin-expires-at").unwrap());
    expect(204, send(put("film", "newer")));
    assert_eq!(expect(201, send(complete(&upload))).context(), written.context());
    expect_bytes(200, b"newer", send(get("film")));
    expect_problem(404, "not_found", send(part(&upload, 5, "late")));
}

fn racing_completions_write_once(cluster: &Cluster) {
    let upload = begin(cluster, &json!({"key_b64": "/w=="}));
    expect(204, cluster.send(part(&upload, 1, "small")));
    let seen = format!("Dunlin-Context: {}", cluster.send(Request::get(b"\xff")).context().unwrap());
    let request = format!("POST {upload}/complete");
    let mut racing: Vec<Transfer> = cluster.urls.iter().map(|url| Transfer::begin(url, &request, &seen)).collect();
    // A second write would have found the first, and responded with 204.
    let statuses: Vec<u16> = racing.iter_mut().map(Transfer::status).collect();
    assert!(statuses.contains(&201) && statuses.iter().all(|status| [201, 504].contains(status)), "{statuses:?}");
    let batch = cluster.send(post("/batch", &json!({"ops": [{"op": "get", "key_b64": "/w=="}]}))).json().unwrap();
    assert_eq!(batch["results"][0]["value"], "small");
}

fn invalid_requests(cluster: &Cluster) {
    let send = |request| cluster.send(request);
    expect_problem(400, "request_malformed", send(post("/uploads", &json!({}))));
    expect_problem(400, "key_empty", send(post("/uploads", &json!({"key": ""}))));
    expect_problem(400, "parameter_invalid", send(post("/uploads", &json!({"key": "k", "ttl": "soon"}))));
    for unknown in ["/uploads/x", "/uploads/00000000000000000000000000000000"] {
        expect_problem(404, "not_found", send(complete(unknown)));
    }
    let upload = begin(cluster, &json!({"key": "aborted"}));
    let wrong_method = send(Request::raw(Method::PUT, format!("{upload}/complete")));
    assert_eq!(expect(405, wrong_method).header("allow"), Some("POST"));
    for number in [0, 10_001] {
        expect_problem(400, "parameter_invalid", send(part(&upload, number, "x")));
    }
    (1..=2).for_each(|number| drop(expect(204, send(part(&upload, number, sample(2, MIB + 1))))));
    expect_problem(413, "value_too_large", send(complete(&upload)));
    expect_problem(400, "parameter_invalid", send(with_header(complete(&upload), "dunlin-transaction", "1")));
    expect(204, send(Request::raw(Method::DELETE, &upload)));
    expect_problem(404, "not_found", send(complete(&upload)));
    expect(404, send(get("aborted")));
}

fn uploads_need_write_access_to_their_key(cluster: &Cluster, admin: &str) {
    let send = |token: &str, request: Request| {
        cluster.send(with_header(request.at(0), "authorization", &format!("Bearer {token}")))
    };
    let create = |grants| expect(201, send(admin, post("/admin/tokens", &json!({"grants": grants})))).json().unwrap();
    create(json!([{"role": "admin"}]));
    let begun = expect(201, send(admin, post("/uploads", &json!({"key": "private"}))));
    let upload = begun.header("location").unwrap().to_owned();
    let created = create(json!([{"role": "read"}, {"role": "write", "prefix": "public/"}]));
    let token = created["token"].as_str().unwrap();
    let (show, abort) = (Request::raw(Method::GET, &upload), Request::raw(Method::DELETE, &upload));
    for request in [post("/uploads", &json!({"key": "private"})), part(&upload, 1, "x"), show, complete(&upload), abort]
    {
        expect_problem(403, "forbidden", send(token, request));
    }
    expect(201, send(token, post("/uploads", &json!({"key": "public/a"}))));
}

fn revocation_discards_uploads(cluster: &Cluster, admin: &str) {
    let send = |token: &str, request: Request| {
        cluster.send(with_header(request.at(0), "authorization", &format!("Bearer {token}")))
    };
    let [revoked, kept] = ["revoked", "kept"].map(|key| {
        let created =
            expect(201, send(admin, post("/admin/tokens", &json!({"grants": [{"role": "write"}]})))).json().unwrap();
        let token = created["token"].as_str().unwrap();
        expect(200, send(admin, set_namespace(key, &json!({}))));
        let upload =
            expect(201, send(token, post("/uploads", &json!({"key": key})))).header("location").unwrap().to_owned();
        expect(204, send(token, part(&upload, 1, "x")));
        expect(200, send(token, post("/compat/add_value", &json!({"key": key, "value": "x", "finish_value": false}))));
        (format!("/admin/tokens/{}", created["id"].as_str().unwrap()), upload)
    });
    let used = || {
        send(admin, Request::raw(Method::GET, "/admin/namespaces")).json().unwrap()["used_bytes"]["revoked"].as_u64()
    };
    wait_for("the uploads to be measured", || used().filter(|bytes| *bytes > 0));
    expect(204, send(admin, Request::raw(Method::DELETE, revoked.0)));
    wait_for("both uploads to be closed", || used().filter(|bytes| *bytes == 0));
    expect(404, send(admin, complete(&revoked.1)));
    expect(201, send(admin, complete(&kept.1)));
}
