//! Six concurrent clients on three real nodes.

use crate::support::dev_cluster::Cluster;
use crate::support::process::{BlockingClient, wait_for};
use dunlin_client::{Method, Request};
use hyper::header::{IF_MATCH, IF_NONE_MATCH};
use serde_json::json;

const CLIENTS: usize = 6;

/// Operations per client in each race.
const ROUNDS: usize = 20;

/// Runs `client` on six threads, two per node, and returns the sum of the results.
fn race(cluster: &Cluster, client: impl Fn(usize, &BlockingClient) -> usize + Sync) -> usize {
    let (urls, client) = (&cluster.urls, &client);
    std::thread::scope(|scope| {
        let start = |number: usize| scope.spawn(move || client(number, &BlockingClient::new([&urls[number % 3]])));
        let threads: Vec<_> = (0..CLIENTS).map(start).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).sum()
    })
}

/// Returns whether a conditional write succeeded.
fn won(status: u16) -> bool {
    assert!([201, 204, 412].contains(&status), "{status}");
    status != 412
}

fn counter_loses_no_increment(cluster: &Cluster, quorum: &str) {
    let key = format!("counter/{quorum}");
    let with_quorum = |request: Request| request.query("r", quorum).query("timeout", "30s");
    assert_eq!(cluster.send(Request::put(key.as_bytes(), "0").query("w", "all")).status, 201);
    let increments = race(cluster, |_, client| {
        let increment = |_: &usize| {
            let read = client.send(with_quorum(Request::get(key.as_bytes())));
            let count: usize = std::str::from_utf8(&read.body).unwrap().parse().expect("there are no siblings");
            let write = with_quorum(Request::put(key.as_bytes(), (count + 1).to_string())).query("w", quorum);
            won(client.send(write.header(IF_MATCH, read.header("etag").unwrap())).status.as_u16())
        };
        (0..ROUNDS).filter(increment).count()
    });
    assert!(increments > 0);
    assert_eq!(cluster.send(Request::get(key.as_bytes()).query("r", "all")).body, increments.to_string());
}

fn each_lock_is_taken_once_and_released_once(cluster: &Cluster) {
    let lock = |number: usize| format!("lock/{number}");
    let taken = race(cluster, |_, client| {
        let take = |number: &usize| {
            let request = Request::put(lock(*number).as_bytes(), "held").header(IF_NONE_MATCH, "*");
            won(client.send(request.query("timeout", "30s")).status.as_u16())
        };
        (0..ROUNDS).filter(take).count()
    });
    let released = race(cluster, |_, client| {
        let release = |number: &usize| {
            let batch = json!({"ops": [{"op": "delete", "key": lock(*number), "if_match": "*"}]});
            let response = client.send(Request::raw(Method::POST, "/batch?timeout=30s").body(batch.to_string()));
            won(response.json().unwrap()["results"][0]["status"].as_u64().unwrap() as u16)
        };
        (0..ROUNDS).filter(release).count()
    });
    assert_eq!((taken, released), (ROUNDS, ROUNDS));
}

fn plain_writes_never_conflict(cluster: &Cluster) {
    let successful_reads = race(cluster, |number, client| {
        let overwrite_and_read = |round: &usize| {
            let write = Request::put(b"plain", format!("{number}/{round}")).query("timeout", "30s");
            assert!(client.send(write).status.is_success());
            client.send(Request::get(b"plain").query("timeout", "30s")).status == 200
        };
        (0..ROUNDS).filter(overwrite_and_read).count()
    });
    assert_eq!(successful_reads, CLIENTS * ROUNDS);
}

#[test]
fn racing_clients_see_one_winner_and_no_conflict() {
    let cluster = Cluster::start(3, |_| {});
    // A write to all replicas succeeds only once its node is connected to both peers.
    for node in 0..3 {
        let to_all = || Request::put(b"ready", "").query("w", "all").query("sloppy", "false").at(node);
        wait_for("all connections", || cluster.send(to_all()).status.is_success().then_some(()));
    }
    plain_writes_never_conflict(&cluster);
    ["1", "quorum"].into_iter().for_each(|quorum| counter_loses_no_increment(&cluster, quorum));
    each_lock_is_taken_once_and_released_once(&cluster);
}
