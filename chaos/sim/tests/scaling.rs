//! Checks that the cost of a request does not depend on the size of the cluster.

use dunlin_sim::scaling;

/// In a cluster with more nodes than replicas, most requests arrive at a node without a replica. That costs one more
/// request and response, which may carry the value and its context.
#[test]
#[ignore = "slow tier"]
fn request_costs_at_most_one_more_round_trip_in_a_larger_cluster() {
    let [small, large] = [3, 12].map(|nodes| scaling(1, nodes, 32).unwrap());
    for (small, large) in [(small.get, large.get), (small.put, large.put)] {
        assert!(small.messages >= 2.0 && small.bytes > 0.0, "{small:?}");
        assert!(large.messages <= small.messages + 2.0, "{small:?}, {large:?}");
        assert!(large.bytes <= small.bytes + 500.0, "{small:?}, {large:?}");
    }
}
