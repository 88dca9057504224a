//! Reports of partitions that are far larger than the rest, and of the busiest callers.

use crate::support::dev_cluster::Cluster;
use crate::support::process::{dunlin, wait_for};
use crate::support::requests::{expect, set_namespace};
use dunlin_client::{Method, Request};
use hyper::header::AUTHORIZATION;
use serde_json::json;

#[test]
#[ignore = "slow tier"]
fn only_admins_see_the_key_of_a_large_partition_and_the_busiest_callers() {
    let cluster = Cluster::start(1, |_| {});
    assert!(cluster.send(set_namespace("chat/", &json!({"partition_segments": 1}))).status.is_success());
    let deletes = Vec::from_iter((0..50).map(|key| json!({"op": "delete", "key": key.to_string()})));
    expect(200, cluster.send(Request::raw(Method::POST, "/batch").json(&json!({"ops": deletes}))));
    expect(204, cluster.send(Request::delete(b"single")));
    let mut value = vec![0_u8; 17 << 20];
    rand::fill(value.as_mut_slice());
    expect(201, cluster.send(Request::put(b"chat/lobby/film", value)));
    let run = |arguments: &[&str]| {
        String::from_utf8(dunlin().args(arguments).args(["--url", &cluster.urls[0]]).output().unwrap().stdout).unwrap()
    };
    wait_for("the partition key to be named", || {
        let status = cluster.send(Request::raw(Method::GET, "/cluster")).json()?;
        (status["outliers"]["large"][0]["partition_key"] == "chat/lobby").then_some(())
    });
    wait_for("the deletes to be counted", || {
        let is_counted = |line: &str| line.split_whitespace().eq(["delete", "51", "anonymous"]);
        run(&["cluster", "status"]).lines().any(is_counted).then_some(())
    });
    assert!(run(&["cluster", "status"]).contains("; partition key chat/lobby"));

    let admin = run(&["token", "create", "--role", "admin"]);
    let monitor = format!("Bearer {}", run(&["token", "create", "--role", "metrics", "--token", admin.trim()]).trim());
    for (path, expected) in [("/cluster", r#""large":[{"#), ("/metrics", "dunlin_large_partition_bytes{")] {
        let response = expect(200, cluster.send(Request::raw(Method::GET, path).header(AUTHORIZATION, &monitor)));
        let text = String::from_utf8_lossy(&response.body);
        assert!(text.contains(expected) && !text.contains("lobby") && !text.contains(r#""caller":"#), "{text}");
    }
}
