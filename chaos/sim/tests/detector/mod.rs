//! Simulates only the failure detector, in virtual time, under packet loss, stalls, crashes and partitions.

mod case;
mod detection_log;
mod host;
mod links;
mod wire;
mod world;

use case::Case;
use detection_log::Results;
use std::time::Duration;
use world::World;

fn run_case(case: Case) -> Results {
    let length = case.length;
    let mut world = World::new(case);
    world.run(length);
    world.results()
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
    let results = run_case(minute);
    assert!(results.detection_times.len() >= 5 && results.missed == 0, "{results:?}");
    assert!(results.detection_times.iter().all(|time| *time <= Duration::from_secs(10)), "{results:?}");
    assert!(results.false_deaths.is_empty(), "{results:?}");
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
    let results = run_case(stalls);
    assert!(!results.false_suspicions.is_empty(), "the stalls must cause suspicions: {results:?}");
    assert!(results.false_deaths.is_empty(), "{results:?}");
}

#[test]
#[ignore = "slow tier"]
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
    let first = run_case(case(5));
    assert_eq!(first, run_case(case(5)));
    assert_ne!(first, run_case(case(6)));
}
