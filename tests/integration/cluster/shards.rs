//! Nodes that run several shards on separate threads.

use crate::support::dev_cluster::Cluster;
use crate::support::process::{BlockingClient, dunlin};
use dunlin_client::{Method, Request};
use serde_json::{Value, json};
use std::path::Path;

const NODES: usize = 3;

/// Number of concurrent clients. It exceeds the number of threads per node, so that every thread serves requests.
const CLIENTS: usize = 8;

const KEYS_OF_A_CLIENT: usize = 40;

fn cluster(directory: &Path, shards: usize) -> Cluster {
    Cluster::start(NODES, |dev| {
        dev.arg("--data").arg(directory).env("DUNLIN_NODE_SHARDS", shards.to_string());
    })
}

fn key(client: usize, number: usize) -> String {
    format!("k/{client}/{number:02}")
}

fn all_keys() -> Vec<String> {
    (0..CLIENTS).flat_map(|client| (0..KEYS_OF_A_CLIENT).map(move |number| key(client, number))).collect()
}

/// Runs `work` on one thread per client, passing the client's number and a function that sends a request.
fn by_clients(cluster: &Cluster, work: impl Fn(usize, &dyn Fn(Request) -> dunlin_client::Response) + Sync) {
    std::thread::scope(|scope| {
        for number in 0..CLIENTS {
            let work = &work;
            scope.spawn(move || {
                let client = BlockingClient::new(cluster.urls.clone());
                work(number, &|request| client.send(request));
            });
        }
    });
}

fn page(cluster: &Cluster, path: &str) -> Value {
    let response = cluster.send(Request::raw(Method::GET, path).query("limit", "1000").query("prefix", "k/"));
    assert_eq!(response.status, 200, "{:?}", response.json());
    response.json().unwrap()
}

fn listed(cluster: &Cluster) -> Vec<String> {
    let items = page(cluster, "/kv")["items"].as_array().unwrap().clone();
    items.iter().map(|item| item["key"].as_str().unwrap().to_owned()).collect()
}

/// Listings and status pages must cover all shards, whichever thread serves the request.
#[test]
#[ignore = "slow tier"]
fn multi_shard_node_behaves_like_a_single_node() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = cluster(directory.path(), 3);
    by_clients(&cluster, |client, send| {
        for number in 0..KEYS_OF_A_CLIENT {
            let key = key(client, number);
            assert!(send(Request::put(key.as_bytes(), key.clone())).status.is_success());
        }
    });
    cluster.put(b"other", b"x");
    (0..NODES).for_each(|_| assert_eq!(listed(&cluster), all_keys()));
    by_clients(&cluster, |client, send| {
        // Read the keys that a different client wrote.
        for number in 0..KEYS_OF_A_CLIENT {
            let key = key((client + 1) % CLIENTS, number);
            let response = send(Request::get(key.as_bytes()).query("r", "all"));
            assert_eq!((response.status.as_u16(), response.body.as_ref()), (200, key.as_bytes()));
            if number >= KEYS_OF_A_CLIENT / 2 {
                assert_eq!(send(Request::delete(key.as_bytes())).status, 204);
            }
        }
    });
    let left: Vec<String> =
        (0..CLIENTS).flat_map(|client| (0..KEYS_OF_A_CLIENT / 2).map(move |number| key(client, number))).collect();
    assert_eq!(listed(&cluster), left);
    let shown = cluster.send(Request::raw(Method::GET, "/cluster/partitions")).json().unwrap();
    let numbers: Vec<u64> =
        shown["partitions"].as_array().unwrap().iter().map(|replica| replica["partition"].as_u64().unwrap()).collect();
    assert!(numbers.len() > 3 && numbers.iter().copied().eq(0..numbers.len() as u64), "{numbers:?}");
}

#[test]
#[ignore = "slow tier"]
fn requests_queued_at_the_concurrency_limit_complete() {
    let cluster = Cluster::start(NODES, |dev| {
        dev.env("DUNLIN_LIMITS_MAX_REQUESTS_IN_FLIGHT", "1");
    });
    by_clients(&cluster, |client, send| {
        let operations: Vec<Value> = (0..KEYS_OF_A_CLIENT)
            .map(|number| json!({"op": "put", "key": key(client, number), "value": "x"}))
            .collect();
        let batch =
            Request::raw(Method::POST, "/batch").query("timeout", "60s").body(json!({ "ops": operations }).to_string());
        let response = send(batch);
        let results = response.json().unwrap()["results"].as_array().unwrap().clone();
        assert!(
            results.iter().all(|result| result["status"] == 201) && results.len() == KEYS_OF_A_CLIENT,
            "{results:?}"
        );
        for number in 0..KEYS_OF_A_CLIENT {
            assert_eq!(send(Request::get(key(client, number).as_bytes()).query("timeout", "60s")).body.as_ref(), b"x");
        }
    });
    assert_eq!(listed(&cluster), all_keys());
}

#[test]
#[ignore = "slow tier"]
fn data_directory_reopens_with_a_different_shard_count() {
    let directory = tempfile::tempdir().unwrap();
    for shards in [4, 1, 2] {
        let cluster = cluster(directory.path(), shards);
        let before = listed(&cluster);
        assert!(before.is_empty() || before == all_keys(), "{shards}: {}", before.len());
        by_clients(&cluster, |client, send| {
            for number in 0..KEYS_OF_A_CLIENT {
                let key = key(client, number);
                let context = send(Request::get(key.as_bytes())).context().map(str::to_owned);
                let put = Request::put(key.as_bytes(), format!("with {shards}"));
                let put = context.iter().fold(put, |put, context| put.context(context));
                assert!(send(put).status.is_success());
                let found = send(Request::get(key.as_bytes()));
                assert_eq!(found.body.as_ref(), format!("with {shards}").as_bytes());
            }
        });
        drop(cluster);
        for node in 1..=NODES {
            let data = directory.path().join(format!("node{node}")).join("data");
            let inspected = dunlin().arg("inspect").arg(data).output().unwrap();
            let text = String::from_utf8(inspected.stdout).unwrap();
            assert!(text.contains(", closed cleanly"), "{text}");
        }
    }
}
