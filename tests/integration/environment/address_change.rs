//! Nodes that change their addresses.

use crate::support::manual_cluster::{Cluster, Node, free_port_pair};

/// When the last node moves, every address in its layout and settings is stale. It must use the addresses that it saved
/// while running.
#[test]
fn cluster_reconnects_after_every_node_changes_address() {
    let names = ["a", "b", "c"];
    let cluster = Cluster::init(&names.map(|name| (name, free_port_pair())));
    let mut nodes: Vec<Node> = names.iter().map(|name| cluster.serve(name, &[])).collect();
    nodes.iter().for_each(|node| node.wait_for_members(&names));
    for (index, name) in names.iter().enumerate() {
        nodes.remove(index).stop();
        let port = free_port_pair();
        let [peer, membership] = [port, port + 1].map(|port| format!("127.0.0.1:{port}"));
        let advertised = format!("localhost:{port}");
        let moved = [
            ["--node-peer-address", &peer],
            ["--membership-address", &membership],
            ["--node-advertise-address", &advertised],
        ]
        .concat();
        nodes.insert(index, cluster.serve(name, &moved));
        nodes.iter().for_each(|node| node.wait_for_members(&names));
    }
    nodes.into_iter().for_each(Node::stop);
}
