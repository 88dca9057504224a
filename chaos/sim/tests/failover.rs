//! The loss of one node under load, and slow clusters in which no node is lost.

use crate::sweep;
use dunlin_sim::{NodeFault, Slowness, failover, slow_cluster};
use std::time::Duration;

fn check_failover(fault: NodeFault, sampled_seeds: u64) {
    for seed in 0..sweep::size(sampled_seeds, 30) {
        for nodes in [3, 5] {
            let violations = failover(seed, nodes, fault);
            assert!(violations.is_empty(), "seed {seed}, {nodes} nodes:\n{}", violations.join("\n"));
        }
    }
}

#[test]
fn killed_node_fails_no_request() {
    check_failover(NodeFault::Kill, 1);
}

#[test]
fn frozen_node_fails_no_request_and_repeats_no_write() {
    // With the second seed, the node wakes before the requests to it have timed out.
    check_failover(NodeFault::Freeze, 2);
}

#[test]
fn cut_off_node_fails_no_request() {
    check_failover(NodeFault::CutOff, 1);
}

#[test]
fn slow_disks_and_distant_sites_cause_no_duelling_proposers() {
    let delay = Duration::from_millis(120);
    for seed in 0..sweep::size(1, 30) {
        for slowness in [Slowness::Disks(delay), Slowness::Sites(delay)] {
            let violations = slow_cluster(seed, slowness);
            assert!(violations.is_empty(), "seed {seed}, {slowness:?}:\n{}", violations.join("\n"));
        }
    }
}
