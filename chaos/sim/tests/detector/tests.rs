//! Short simulations that check the basic properties of the failure detector.

use super::{Case, World};
use std::time::Duration;

fn run_case(case: Case) -> World {
    let length = case.length;
    let mut world = World::new(case);
    world.run(length);
    world
}

#[test]
fn crashes_are_detected_within_10_seconds_despite_packet_loss() {
    let minute = Case {
        nodes: 50,
        length: Duration::from_secs(60),
        loss: 0.05,
        death_every: Duration::from_secs(10),
        ..Case::default()
    };
    let results = run_case(minute).results();
    assert!(results.deaths >= 5 && results.missed == 0, "{results}");
    assert!(results.p99 <= Duration::from_secs(10), "{results}");
    assert_eq!(results.false_deaths, 0, "{results}");
}

#[test]
fn short_stalls_cause_no_false_deaths() {
    let stalls = Case {
        nodes: 50,
        length: Duration::from_secs(120),
        stalling: 0.1,
        longest_stall: Duration::from_secs(2),
        ..Case::default()
    };
    let results = run_case(stalls).results();
    assert!(results.false_suspicions > 0, "the stalls must cause suspicions: {results}");
    assert_eq!(results.false_deaths, 0, "{results}");
}

#[test]
fn cluster_converges_after_a_five_minute_partition() {
    for (nodes, one) in [(5, 2), (50, 25), (50, 1)] {
        let hour = Duration::from_secs(3600);
        let mut world = World::new(Case { nodes, death_every: hour, seed: 3, ..Case::default() });
        world.partition(one);
        world.run(Duration::from_secs(300));
        assert!(world.has_false_positive(), "{nodes} nodes: the partition was not detected");
        world.heal();
        world.run(Duration::from_secs(15));
        assert!(world.has_converged(), "{nodes} nodes did not converge after {one} of them were isolated");
    }
}

#[test]
fn same_case_gives_the_same_results() {
    let case = |seed| Case {
        nodes: 20,
        length: Duration::from_secs(60),
        loss: 0.1,
        stalling: 0.1,
        death_every: Duration::from_secs(20),
        seed,
        ..Case::default()
    };
    let first = run_case(case(5)).results();
    assert_eq!(first, run_case(case(5)).results());
    assert_ne!(first, run_case(case(6)).results());
}
