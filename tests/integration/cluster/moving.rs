//! Nodes that move to other addresses, one after the other.

use crate::support::join_cluster::{Cluster, Node, free_port_pair};

/// The last one to move finds nobody where the layout and its settings say: it knows where the others have gone.
#[test]
fn all_nodes_move_one_after_the_other_and_find_each_other() {
    let names = ["a", "b", "c"];
    let cluster = Cluster::init(&names.map(|name| (name, free_port_pair())));
    let mut nodes: Vec<Node> = names.iter().map(|name| cluster.serve(name, &[])).collect();
    nodes.iter().for_each(|node| node.wait_for_members(&names));
    for (place, name) in names.iter().enumerate() {
        nodes.remove(place).stop();
        let port = free_port_pair();
        let [peer, membership] = [port, port + 1].map(|port| format!("127.0.0.1:{port}"));
        let advertised = format!("localhost:{port}");
        let moved = [
            ["--node-peer-address", &peer],
            ["--membership-address", &membership],
            ["--node-advertise-address", &advertised],
        ]
        .concat();
        nodes.insert(place, cluster.serve(name, &moved));
        nodes.iter().for_each(|node| node.wait_for_members(&names));
    }
    nodes.into_iter().for_each(Node::stop);
}
