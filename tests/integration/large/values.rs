//! Large values behave like small ones, and give their space back.

use super::fixture::{
    MIB, Transfer, expect_bytes, get, metric, post, put, put_without_length, sample, wait_for_internal_objects,
};
use crate::support::dev_cluster::Cluster;
use crate::support::process::wait_for;
use crate::support::requests::{expect, expect_problem, with_header};
use dunlin_client::{Method, Request};
use serde_json::{Value, json};

#[test]
fn large_values_work_like_small_ones_and_leave_nothing_behind() {
    let cluster = Cluster::start_with_strong_namespace(1, |dev| {
        dev.env("DUNLIN_STORAGE_CHUNK_GRACE", "0");
        dev.env("DUNLIN_LIMITS_MAX_VALUE_BYTES", "3MiB");
    });
    let send = |request| cluster.send(request);
    for key in ["eventual", "strong/key"] {
        ranges_and_conditions(&cluster, key);
    }
    json_responses_omit_the_value(&cluster);
    omitted_value_is_not_deleted(&cluster);
    siblings(&cluster);
    size_limits(&cluster);
    broken_put_keeps_the_old_value(&cluster);
    expect(201, send(put("expiring", sample(1, MIB + 1)).query("ttl", "1ms")));

    // One value of two chunks remains, with its completion record.
    for key in ["eventual", "siblings", "limit"] {
        expect(204, send(Request::delete(key.as_bytes())));
    }
    wait_for_internal_objects(send, 3);
    expect_bytes(200, &sample(2, MIB + 1), send(get("strong/key")));
    wait_for("the key count", || (metric(send, "dunlin_keys") == 1).then_some(()));
    expect(204, send(Request::delete(b"strong/key")));
    wait_for_internal_objects(send, 0);
}

fn ranges_and_conditions(cluster: &Cluster, key: &str) {
    let (send, value) = (|request| cluster.send(request), sample(1, 2 * MIB + 7));
    let request =
        with_header(with_header(put(key, value.clone()), "content-type", "video/mp4"), "dunlin-meta-title", "sample");
    let written = expect(201, send(with_header(request, "if-none-match", "*")));
    let etag = written.header("etag").unwrap();
    let read = expect_bytes(200, &value, send(get(key)));
    assert_eq!((read.header("content-type"), read.header("dunlin-meta-title")), (Some("video/mp4"), Some("sample")));
    let head = expect(200, send(Request::head(key.as_bytes())));
    assert_eq!((head.header("content-length"), head.header("accept-ranges")), (Some("2097159"), Some("bytes")));

    let range = |range: &str| with_header(get(key), "range", range);
    let across = expect_bytes(
        206,
        &value[MIB - 2..=MIB + 2],
        send(with_header(range("bytes=1048574-1048578"), "if-range", etag)),
    );
    assert_eq!(across.header("content-range"), Some("bytes 1048574-1048578/2097159"));
    expect_bytes(206, &value[2 * MIB - 1..], send(range("bytes=-8")));
    assert_eq!(expect(416, send(range("bytes=2097159-"))).header("content-range"), Some("bytes */2097159"));
    expect(304, send(with_header(get(key), "if-none-match", etag)));

    let next = sample(2, MIB + 1);
    expect(204, send(with_header(put(key, next.clone()), "if-match", etag)));
    expect_problem(412, "precondition_failed", send(with_header(put(key, value), "if-match", etag)));
    expect_bytes(200, &next, send(with_header(range("bytes=5-"), "if-range", etag)));
}

fn omitted_value_is_not_deleted(cluster: &Cluster) {
    let pop = |key: &str| json!([{"op": "get", "key": key}, {"op": "delete", "key": key}]);
    expect_problem(422, "values_skipped", cluster.send(post("/txn", &json!({"then": pop("strong/key")}))));
    for key in ["eventual", "strong/key"] {
        let batch = expect(200, cluster.send(post("/batch", &json!({"ops": pop(key)})))).json().unwrap();
        assert_eq!(batch["results"][1]["problem"]["code"], "values_skipped", "{batch}");
        expect(200, cluster.send(get(key)));
    }
}

fn json_responses_omit_the_value(cluster: &Cluster) {
    let json = |request| expect(200, cluster.send(request)).json().unwrap();
    let items = json(Request::raw(Method::GET, "/kv?values=true"))["items"].take();
    assert_eq!(items.as_array().unwrap().len(), 2, "{items}");
    let get = json!([{"op": "get", "key": "strong/key"}]);
    let batch = json(post("/batch", &json!({"ops": get})));
    let txn = json(post("/txn", &json!({"then": get})));
    for item in [&items[0], &items[1], &batch["results"][0], &txn["results"][0]] {
        assert_eq!((&item["size"], &item["truncated"]), (&json!(MIB + 1), &json!(true)), "{item}");
        assert_eq!((item.get("value"), item.get("value_b64")), (None, None));
    }
    let large = "x".repeat(MIB + 1);
    let comparison = json!({"if": [{"key": "strong/key", "value": large}]});
    for request in [post("/txn", &comparison), post("/query", &json!({"value": large}))] {
        expect_problem(413, "value_too_large", cluster.send(request));
    }
    let is_empty = json!({"if": [{"key": "strong/key", "value": ""}]});
    assert_eq!(json(post("/txn", &is_empty))["succeeded"], false);
    // The highest prefix and the highest key of a client are next to the internal keys.
    for query in ["prefix", "start"] {
        assert_eq!(json(Request::raw(Method::GET, "/kv").query_bytes(query, &[0xff; 1024])), json!({"items": []}));
    }
}

fn siblings(cluster: &Cluster) {
    let send = |request| cluster.send(request);
    let seen = send(get("siblings")).context().unwrap().to_owned();
    let values = [sample(3, MIB + 1), sample(4, MIB + 1)];
    values.iter().for_each(|value| assert!(send(put("siblings", value.clone()).context(&seen)).status.is_success()));
    let conflict = expect_problem(409, "siblings", send(get("siblings")));
    let mut etags = Vec::new();
    for (sibling, value) in conflict["siblings"].as_array().unwrap().iter().zip(values.iter().rev()) {
        assert_eq!(
            (&sibling["size"], &sibling["truncated"], &sibling["value_b64"]),
            (&json!(MIB + 1), &json!(true), &Value::Null)
        );
        let read = expect_bytes(200, value, send(get("siblings").query("sibling", sibling["id"].as_str().unwrap())));
        etags.push(read.header("etag").unwrap().to_owned());
    }
    expect(204, send(with_header(put("siblings", "merged"), "if-match", &etags.join(", "))));
    expect_bytes(206, b"erg", send(with_header(get("siblings"), "range", "bytes=1-3")));
}

fn size_limits(cluster: &Cluster) {
    let (url, value) = (&cluster.urls[0], sample(5, 3 * MIB + 1));
    assert_eq!(put_without_length(url, "limit", &value[..MIB]), 201);
    let inline = expect(200, cluster.send(post("/batch", &json!({"ops": [{"op": "get", "key": "limit"}]}))));
    assert!(inline.json().unwrap()["results"][0]["value_b64"].is_string());
    assert_eq!(put_without_length(url, "limit", &value[..3 * MIB]), 204);
    assert_eq!(put_without_length(url, "limit", &value), 413);
    expect_bytes(200, &value[..3 * MIB], cluster.send(get("limit")));
}

fn broken_put_keeps_the_old_value(cluster: &Cluster) {
    let send = |request| cluster.send(request);
    let received = || metric(send, "dunlin_chunk_received_bytes_total");
    let before = received();
    let mut transfer = Transfer::begin(&cluster.urls[0], "PUT /kv/siblings", "Content-Length: 3000000");
    transfer.send(&sample(6, MIB + 1));
    wait_for("the first chunk", || (received() > before).then_some(()));
    drop(transfer);
    expect_bytes(200, b"merged", send(get("siblings")));
}
