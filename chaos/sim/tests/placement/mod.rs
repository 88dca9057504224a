//! Checks the placement planner on random layout changes: balance, zone spread and data movement.
//!
//! Fair shares and the minimum movement are computed with algorithms that are independent of the planner's.
//! `DUNLIN_PLACEMENT_SEEDS` sets the number of clusters per test. The default is one.

mod history;
mod optimum;
mod shares;

use crate::sweep;
use dunlin_model::ring::{Layout, moves};
use history::History;
use optimum::minimum_moves;
use shares::{Shares, rounded_up};
use std::ops::RangeInclusive;

/// The number of layout changes per cluster.
const CHANGES: usize = 20;

/// The maximum ratio of moved replicas to the minimum possible, over all changes.
const MAX_MOVEMENT_RATIO: f64 = 1.05;

/// The maximum ratio of a node's load to its share, rounded up.
const MAX_IMBALANCE: f64 = 1.05;

fn assert_near_optimal(sizes: RangeInclusive<usize>) {
    let seeds = std::env::var("DUNLIN_PLACEMENT_SEEDS").map_or(1, |seeds| seeds.parse().unwrap());
    let (mut moved, mut necessary) = (0, 0);
    for seed in 1..=seeds {
        let mut history = History::begin(seed, sizes.clone());
        assert_balanced(history.layout(), seed);
        for _ in 0..sweep::size(2, CHANGES) {
            let previous = history.change();
            assert_balanced(history.layout(), seed);
            moved += moves(&previous, history.layout()).len();
            necessary += minimum_moves(&previous, history.layout());
        }
    }
    assert!(moved as f64 <= MAX_MOVEMENT_RATIO * necessary as f64, "{moved} replicas moved instead of {necessary}");
}

fn assert_balanced(layout: &Layout, seed: u64) {
    let shares = Shares::of(layout);
    let mut loads = vec![0.0; layout.nodes.len()];
    for partition in layout.partitioning.all() {
        let mut per_zone = vec![0; shares.zones.len()];
        for id in layout.primaries(partition) {
            let node = layout.nodes.binary_search_by_key(id, |node| node.id).unwrap();
            loads[node] += 1.0;
            per_zone[shares.zone_of[node]] += 1;
        }
        let is_spread = per_zone.iter().zip(&shares.per_row).all(|(count, (min, max))| (min..=max).contains(&count));
        assert!(is_spread, "seed {seed}: {partition:?} has {per_zone:?} replicas per zone");
    }
    for (load, share) in loads.into_iter().zip(shares.nodes) {
        assert!(load <= MAX_IMBALANCE * rounded_up(share).max(1) as f64, "seed {seed}: load {load}, share {share}");
    }
}

#[test]
fn placement_of_3_to_9_nodes_is_near_optimal() {
    assert_near_optimal(3..=9);
}

#[test]
fn placement_of_10_to_29_nodes_is_near_optimal() {
    assert_near_optimal(10..=29);
}

#[test]
fn placement_of_30_to_99_nodes_is_near_optimal() {
    assert_near_optimal(30..=99);
}

#[test]
#[ignore = "slow tier"]
fn placement_of_100_to_300_nodes_is_near_optimal() {
    assert_near_optimal(100..=300);
}
