//! The high-level Rust client against a real cluster.

use crate::support::dev_cluster;
use crate::support::manual_cluster::{Node, free_port_pair, make_strong, single_node};
use crate::support::process::{runtime, wait_for};
use dunlin_client::{Cluster, HeaderName, InDoubt, Method, Query, Request, RequestError, RetryPolicy};
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Number of concurrent writers. Each has its own keys.
const WRITERS: usize = 8;

const KEYS: usize = 50;

/// Duration of the load. It covers the kill and the failure detection that follows.
const LOAD_DURATION: Duration = Duration::from_secs(4);

fn with_cluster(test: impl AsyncFnOnce(Cluster, Vec<Node>)) {
    let nodes = NAMES.map(|name| (name, free_port_pair()));
    let files = crate::support::manual_cluster::Cluster::init(&nodes);
    let nodes: Vec<Node> = NAMES.iter().map(|name| files.serve(name, &[])).collect();
    nodes.iter().for_each(|node| node.wait_ready().wait_for_members(&NAMES));
    let runtime = runtime();
    runtime.block_on(async {
        // The only seed is the node that the failover test kills.
        let cluster = Cluster::connect([nodes.last().unwrap().url()]).await.unwrap();
        test(cluster, nodes).await;
    });
}

/// Overwrites the writer's keys repeatedly until the deadline, and returns the last value of each.
async fn write(cluster: &Cluster, writer: usize, until: Instant) -> Result<Vec<String>, RequestError> {
    let mut last = vec![String::new(); KEYS];
    for count in 0.. {
        for (key, last) in last.iter_mut().enumerate() {
            *last = count.to_string();
            cluster.put(format!("{writer}/{key}").as_bytes(), last.clone()).await?;
        }
        if Instant::now() >= until {
            break;
        }
    }
    Ok(last)
}

#[test]
fn no_request_fails_when_a_node_is_killed() {
    with_cluster(async |cluster, mut nodes| {
        // Each key has a single writer, so retrying a write cannot overwrite another client's value.
        let retrying = cluster.with_retry_policy(RetryPolicy { in_doubt: InDoubt::Retry, ..RetryPolicy::default() });
        let until = Instant::now() + LOAD_DURATION;
        let writers = join_all((0..WRITERS).map(|writer| write(&retrying, writer, until)));
        let killed = async {
            tokio::time::sleep(LOAD_DURATION / 8).await;
            drop(nodes.pop());
        };
        let (written, ()) = tokio::join!(writers, killed);
        for (writer, last) in written.into_iter().enumerate() {
            for (key, value) in last.unwrap().into_iter().enumerate() {
                let read = retrying.get(format!("{writer}/{key}").as_bytes()).await.unwrap();
                // A retried write may leave a sibling with the same or the previous value.
                assert!(read.siblings.iter().any(|sibling| sibling.value == value), "{writer}/{key}: {read:?}");
            }
        }
    });
}

#[test]
fn frozen_node_affects_only_the_calls_in_flight() {
    with_cluster(async |cluster, nodes| {
        let keys = Vec::from_iter((0..500).map(|number| number.to_string()));
        nodes[0].signal(rustix::process::Signal::STOP);
        let results = join_all(keys.iter().map(|key| cluster.put(key.as_bytes(), "v"))).await;
        let errors = Vec::from_iter(results.into_iter().filter_map(Result::err));
        assert!(errors.iter().all(|error| matches!(error, RequestError::OutcomeUnknown(_))), "{errors:?}");
        let lost = errors.iter().filter(|error| error.to_string().contains(&nodes[0].url())).count();
        assert!(lost <= 64, "{lost} calls were sent to the frozen node");
    });
}

#[test]
fn update_merges_concurrent_values() {
    with_cluster(async |cluster, _nodes| {
        assert_eq!(cluster.get(b"cart").await.unwrap().siblings, []);
        cluster.put(b"cart", "milk ").await.unwrap();
        let seen = cluster.get(b"cart").await.unwrap();
        assert_eq!(seen.value().unwrap(), "milk ");
        for more in ["bread ", "tea "] {
            cluster.send(Request::put(b"cart", more).context(&seen.context)).await.unwrap();
        }
        let read = cluster.get(b"cart").await.unwrap();
        let values: Vec<_> = read.siblings.iter().map(|sibling| &sibling.value[..]).collect();
        assert_eq!((values, read.value()), (vec![&b"tea "[..], b"bread "], None));
        let all = |siblings: &[dunlin_client::Sibling]| {
            siblings.iter().map(|sibling| &sibling.value[..]).collect::<Vec<_>>().concat()
        };
        cluster.update(b"cart", all).await.unwrap();
        assert_eq!(cluster.get(b"cart").await.unwrap().value().unwrap(), "tea bread ");
        cluster.delete(b"cart").await.unwrap();
        assert_eq!(cluster.get(b"cart").await.unwrap().siblings, []);

        let refused = cluster.send(Request::get(b"cart").query("r", "9")).await;
        assert!(
            matches!(&refused, Err(RequestError::Refused(problem)) if problem.code == "parameter_invalid"),
            "{refused:?}"
        );
    });
}

#[test]
fn racing_updates_all_apply_and_keep_the_attributes() {
    let (_files, node) = single_node(&[]);
    assert!(make_strong(&node, "strong").status.is_success());
    let add_one = |siblings: &[dunlin_client::Sibling]| vec![siblings.first().map_or(0, |one| one.value[0]) + 1];
    runtime().block_on(async {
        let cluster = Cluster::connect([node.url()]).await.unwrap();
        for key in ["eventual", "strong"].map(str::as_bytes) {
            // The updates of one client would wait for each other.
            let race = async |_| Cluster::connect([node.url()]).await.unwrap().update(key, add_one).await;
            assert_eq!(join_all((0..5).map(race)).await, vec![Ok(()); 5]);
            assert_eq!(cluster.get(key).await.unwrap().value().unwrap()[..], [5]);

            let mut put = Request::put(key, vec![0]).query("ttl", "1h");
            for (name, value) in [("content-type", "a/b"), ("dunlin-meta-owner", "ada"), ("content-language", "de")] {
                put = put.header(name.parse().unwrap(), value);
            }
            cluster.send(put).await.unwrap();
            let mut expected = cluster.get(key).await.unwrap().siblings;
            expected[0].value = vec![1].into();
            assert!(expected[0].expires_at.is_some());
            assert_eq!([&expected[0].metadata["owner"], &expected[0].headers["content-language"]], ["ada", "de"]);
            cluster.update(key, add_one).await.unwrap();
            assert_eq!(cluster.get(key).await.unwrap().siblings, expected);
        }
    });
}

#[test]
fn concurrent_calls_keep_their_own_results() {
    with_cluster(async |cluster, _nodes| {
        let mut keys = Vec::from_iter((0..KEYS as u8).map(|number| vec![0xff, number]));
        keys.push(vec![b'k'; 2000]);
        let mut written = join_all(keys.iter().map(|key| cluster.put(key, key.clone()))).await;
        assert!(matches!(written.pop(), Some(Err(RequestError::Refused(problem))) if problem.code == "key_too_long"));
        assert!(written.iter().all(Result::is_ok), "{written:?}");
        keys.pop();

        let described = Request::put(b"described", "v").header(HeaderName::from_static("dunlin-meta-team"), "red");
        cluster
            .send(described.header(HeaderName::from_static("content-language"), "nb").query("ttl", "1h"))
            .await
            .unwrap();
        cluster.put(b"large", vec![0; 1_100_000]).await.unwrap();
        keys.extend([b"described".to_vec(), b"large".to_vec(), b"absent".to_vec()]);
        for (key, read) in keys.iter().zip(join_all(keys.iter().map(|key| cluster.get(key))).await) {
            assert_eq!(read.unwrap().siblings, cluster.get(key).await.unwrap().siblings);
        }

        assert!(join_all(keys.iter().map(|key| cluster.delete(key))).await.iter().all(Result::is_ok));
        assert_eq!(cluster.count(&Query::default()).await.unwrap(), 0);
    });
}

/// Sends the requests, and returns the names of the nodes that responded.
async fn responders(cluster: &Cluster, requests: impl IntoIterator<Item = Request>) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for request in requests {
        names.insert(cluster.send(request).await.unwrap().header("dunlin-node").unwrap().to_owned());
    }
    names
}

#[test]
fn writes_go_to_the_first_primary_and_reads_to_all_primaries() {
    let dev = dev_cluster::Cluster::start(4, |_| {});
    let runtime = runtime();
    for key in ["a", "b", "c"] {
        let placement = dev.send(Request::raw(Method::GET, format!("/cluster/ring/{key}"))).json().unwrap();
        let primaries = placement["primaries"].as_array().unwrap().iter();
        let primaries: Vec<String> = primaries.map(|node| node["name"].as_str().unwrap().to_owned()).collect();
        assert_eq!(primaries.len(), 3);
        let expected = (BTreeSet::from([primaries[0].clone()]), BTreeSet::from_iter(primaries));
        // On a slow machine, a node can miss the discovery timeout or refuse a request just after its start.
        wait_for("requests to reach exactly the primaries", || {
            runtime.block_on(async {
                let cluster = Cluster::connect(&dev.urls).await.unwrap();
                let writers = responders(&cluster, vec![Request::put(key.as_bytes(), "value"); 8]).await;
                let readers = responders(&cluster, vec![Request::get(key.as_bytes()); 30]).await;
                ((writers, readers) == expected).then_some(())
            })
        });
    }
}

#[test]
fn client_stays_in_a_zone_that_is_ready_without_the_other_zone() {
    let names = ["a", "b", "c", "d"];
    let addresses = names.map(|name| format!("{name}=localhost:{}", free_port_pair()));
    let flags = ["--replicas=4", "--zones=a=east,b=east,c=west,d=west"];
    let files = crate::support::manual_cluster::Cluster::init_with_flags(&addresses, 8, &flags);
    let mut nodes = Vec::from(names.map(|name| files.serve(name, &["--defaults-r", "local_quorum"])));
    nodes.iter().for_each(|node| node.wait_ready().wait_for_members(&names));
    let used = runtime().block_on(async {
        let cluster = Cluster::connect([nodes[0].url()]).await.unwrap();
        responders(&cluster, vec![Request::get(b"key"); KEYS]).await
    });
    assert_eq!(BTreeSet::from_iter(used.iter().map(|name| name.as_str() < "c")).len(), 1, "{used:?}");

    nodes.truncate(2);
    let status = wait_for("the loss of the majority", || {
        Some(nodes[0].get_json("/cluster")).filter(|status| status["unavailable"].get(0).is_some())
    });
    assert_eq!(status["ready"], true, "{status}");
}
