//! The limit `storage.max_memory_bytes`.

use crate::support::manual_cluster::{Cluster, free_port_pair};
use crate::support::process::{BlockingClient, wait_for};
use dunlin_client::Request;

const LIMIT: usize = 4 << 20;
const VALUE_BYTES: usize = 30_000;

#[test]
#[ignore = "slow tier"]
fn puts_are_refused_at_the_limit_but_overwrites_below_it_never_are() {
    let names = ["a", "b", "c"];
    let cluster = Cluster::init(&names.map(|name| (name, free_port_pair())));
    let nodes = names.map(|name| cluster.serve(name, &["--memory", "--storage-max-memory-bytes", &LIMIT.to_string()]));
    nodes.iter().for_each(|node| node.wait_ready().wait_for_members(&names));
    let client = BlockingClient::new(nodes.iter().map(|node| node.url()));
    let put_request = |key: usize, byte: u8| Request::put(key.to_string().as_bytes(), vec![byte; VALUE_BYTES]);
    let put = |key, byte| client.send(put_request(key, byte)).status;

    // These overwrites add up to three times the limit.
    let keys = LIMIT / 2 / VALUE_BYTES;
    for round in 0..6 {
        (0..keys).for_each(|key| assert!(put(key, round).is_success(), "round {round}, key {key}"));
    }
    for key in 0..keys {
        assert_eq!(client.send(Request::get(key.to_string().as_bytes())).body, vec![5; VALUE_BYTES]);
    }
    let bytes = |name: &str| nodes[0].get_json("/cluster")["memory"][name].as_u64().unwrap() as usize;
    wait_for("compaction", || (bytes("data_bytes") + bytes("garbage_bytes") < LIMIT).then_some(()));

    let (stored, refusal) = (keys..).map(|key| (key, put(key, 0))).find(|(_, status)| !status.is_success()).unwrap();
    assert_eq!(refusal, 507);
    assert!((LIMIT * 3 / 4..LIMIT * 11 / 10).contains(&(stored * VALUE_BYTES)), "{stored} values");

    // Half of the space is freed by deletes, and the same space again by expiry.
    for key in 0..keys {
        assert!(client.send(Request::delete(key.to_string().as_bytes())).status.is_success());
    }
    wait_for("the deletes to free space", || (bytes("data_bytes") < LIMIT * 2 / 3).then_some(()));
    for key in 0..2 * keys {
        let put = || client.send(put_request(stored + key, 0).query("ttl", "1s")).status;
        wait_for("expiry to free space", || put().is_success().then_some(()));
    }
}
