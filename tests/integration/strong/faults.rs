//! Strong keys while nodes are killed and disks are lost.

use super::fixture::*;
use crate::support::manual_cluster::make_strong;
use crate::support::process::{dunlin, runtime, wait_for};
use crate::support::requests::{expect, revision};
use dunlin_client::{Client, ClientError, Request};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, RwLock};

/// The increments that clients have attempted, by outcome. The counter's value lists the ids of its increments.
#[derive(Default)]
struct Increments {
    acknowledged: BTreeSet<String>,
    unknown: BTreeSet<String>,
}

/// Appends `id` to the counter with a compare-and-set. Returns `None` if nothing was written, and otherwise whether the
/// write was acknowledged.
async fn increment(url: String, id: &str) -> Option<bool> {
    let client = Client::new([url]).unwrap();
    let read = client.send(Request::get(b"s/counter")).await.ok().filter(|read| read.status == 200)?;
    let value = format!("{} {id}", String::from_utf8_lossy(&read.body));
    match client.send(Request::put(b"s/counter", value).context(read.context().unwrap())).await {
        Ok(response) => match response.status.as_u16() {
            204 => Some(true),
            504 => Some(false),
            412 | 503 => None,
            _ => panic!("{response:?}"),
        },
        Err(ClientError::Unreachable { .. }) => None,
        Err(_) => Some(false),
    }
}

/// Stops the clients, also if the test panics.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "slow tier"]
fn counter_loses_no_increment_while_nodes_are_killed() {
    let (cluster, nodes) = start(&[]);
    expect(200, make_strong(&nodes[0], "s/"));
    expect(201, nodes[0].send(put("s/counter", "")));
    let urls = RwLock::new(nodes.each_ref().map(|node| node.url()));
    let (increments, is_done) = (Mutex::new(Increments::default()), AtomicBool::new(false));
    let run_client = |client: usize| {
        let runtime = runtime();
        for attempt in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
            let (id, url) = (format!("{client}.{attempt}"), urls.read().unwrap()[(client + attempt) % 3].clone());
            match runtime.block_on(increment(url, &id)) {
                Some(true) => drop(increments.lock().unwrap().acknowledged.insert(id)),
                Some(false) => drop(increments.lock().unwrap().unknown.insert(id)),
                None => std::thread::sleep(std::time::Duration::from_millis(10)),
            }
        }
    };
    let await_progress = || {
        let count = || increments.lock().unwrap().acknowledged.len();
        let target = count() + 10;
        wait_for("more increments", || (count() >= target).then_some(()));
    };
    let nodes = std::thread::scope(|scope| {
        let _stop = StopOnDrop(&is_done);
        (0..6).for_each(|client| drop(scope.spawn(move || run_client(client))));
        let restart = |(index, node)| {
            await_progress();
            drop(node);
            await_progress();
            let node = cluster.serve(NAMES[index], &[]);
            let url = node.wait_ready().url();
            urls.write().unwrap()[index] = url;
            node
        };
        nodes.into_iter().enumerate().map(restart).collect::<Vec<_>>()
    });
    let (counter, Increments { acknowledged, unknown }) =
        (value(nodes[0].send(get("s/counter"))), increments.into_inner().unwrap());
    let applied: BTreeSet<String> = counter.split_whitespace().map(str::to_owned).collect();
    assert_eq!(applied.len(), counter.split_whitespace().count(), "an increment was applied twice");
    assert_eq!(&acknowledged - &applied, BTreeSet::new(), "acknowledged increments were lost");
    assert_eq!(&(&applied - &acknowledged) - &unknown, BTreeSet::new(), "refused increments were applied");
}

#[test]
fn forced_recovery_restores_service_after_most_disks_are_lost() {
    let (cluster, [a, b, c]) = start(&[]);
    expect(200, make_strong(&a, "s/"));
    let before = revision(&expect(201, a.send(put("s/key", "kept"))));
    let stored = || {
        let report = a.get_json("/cluster/partitions");
        report["partitions"].as_array().unwrap().iter().any(|partition| partition["keys"] != 0)
    };
    wait_for("the remaining node to store the key", || stored().then_some(()));
    drop((b, c));
    let [b, _c] = ["b", "c"].map(|name| {
        std::fs::remove_dir_all(cluster.home().join(name).join("data")).unwrap();
        cluster.serve(name, &[])
    });
    wait_for("the missing votes to be reported", || {
        let status = dunlin().args(["cluster", "status", "--url", &b.url()]).output().unwrap();
        String::from_utf8_lossy(&status.stdout).contains("dunlin cluster recover").then_some(())
    });
    assert!(a.send(Request::get(b"s/key").query("timeout", "300ms")).status.is_server_error());
    let recover =
        |flags: &[&str]| dunlin().args(["cluster", "recover", "--url", &a.url()]).args(flags).output().unwrap();
    assert_eq!(recover(&[]).status.code(), Some(2));
    wait_for("the recovery", || recover(&["--force"]).status.success().then_some(()));
    assert_eq!(value(b.wait_ready().send(get("s/key"))), "kept");
    let after = revision(&expect(204, b.send(put("s/key", "new"))));
    assert!(before < after && after < 1 << 53, "{before} {after}");
}
