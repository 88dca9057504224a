//! Every quorum for N from 1 to 6. The expected sizes are literals, so that they share no arithmetic with the code.

use crate::node::tests::scene::{CommandExt, PARTITION, Scene, failure, get, put, values, written};
use crate::replication::Quorum::{All, Count, LocalMajority, Majority};
use crate::replication::{Command, Failure, Outcome, Overlap, Quorum};
use dunlin_model::base::NodeId;
use dunlin_model::causal::DotSet;

/// N, the size of a majority, and the fewest replicas that overlap every majority.
const SIZES: [(usize, usize, usize); 6] = [(1, 1, 1), (2, 2, 1), (3, 2, 2), (4, 3, 2), (5, 3, 3), (6, 4, 3)];

/// Returns each quorum with its size. All replicas are in one zone.
fn quorums(replicas: usize, majority: usize) -> Vec<(Quorum, usize)> {
    let counts = (1..=replicas).map(|count| (Count(count as u8), count));
    [(Majority, majority), (LocalMajority, majority), (All, replicas)].into_iter().chain(counts).collect()
}

/// Returns a scene with two fallbacks, and its primaries.
fn cluster(replicas: usize) -> (Scene, Vec<NodeId>) {
    let scene = Scene::in_zones(&"e".repeat(replicas + 2), replicas);
    let primaries = scene.first_layout().primaries(PARTITION).to_vec();
    (scene, primaries)
}

/// Returns a put that supersedes nothing, so that only W decides its outcome.
fn blind_put(w: Quorum) -> Command {
    put("k", "1").with_context(&DotSet::EMPTY).with(|options| options.w = w)
}

fn read(r: Quorum) -> Command {
    get("k").with(|options| options.r = r)
}

/// Runs a command at the first of `responsive`. The other nodes seem to be up, but receive nothing.
fn run_among(scene: &mut Scene, responsive: &[NodeId], command: Command) -> Outcome {
    let mut silent = Vec::from_iter(scene.first_layout().nodes.iter().map(|node| node.id));
    silent.retain(|node| !responsive.contains(node));
    let request = scene.command(responsive[0], command);
    for _ in 0..100 {
        scene.settle_without(&silent);
        if let Some(outcome) = scene.outcome(request) {
            return outcome;
        }
        scene.wait(50);
    }
    panic!("the command has no outcome after its timeout");
}

/// Checks that `command` succeeds if `needed` primaries respond, and fails with one fewer.
#[track_caller]
fn assert_needs(replicas: usize, command: &Command, needed: usize) {
    for responsive in needed.max(2) - 1..=needed {
        let (mut scene, primaries) = cluster(replicas);
        let outcome = run_among(&mut scene, &primaries[..responsive], command.clone());
        let has_failed = matches!(outcome, Outcome::Failed(_));
        assert_eq!(has_failed, responsive < needed, "{responsive} of {replicas} respond to {command:?}: {outcome:?}");
    }
}

#[test]
fn write_needs_exactly_w_replicas_and_read_exactly_r() {
    for (replicas, majority, _) in SIZES {
        for (quorum, size) in quorums(replicas, majority) {
            assert_needs(replicas, &blind_put(quorum), size);
            assert_needs(replicas, &read(quorum), size);
        }
    }
}

#[test]
fn requests_that_only_have_to_overlap_a_majority_read_half_of_the_replicas() {
    for (replicas, _, half) in SIZES {
        assert_needs(replicas, &read(Majority).with(|options| options.overlap = Overlap::Majority), half);
        // A plain put creates no version until it has the contexts.
        for responsive in half.max(2) - 1..=half {
            let (mut scene, primaries) = cluster(replicas);
            let outcome = run_among(&mut scene, &primaries[..responsive], put("k", "1"));
            let is_refused = matches!(outcome, Outcome::Failed(Failure::TooFewReplicas { .. }));
            assert_eq!(is_refused, responsive < half, "{responsive} of {replicas} respond: {outcome:?}");
        }
    }
}

#[test]
fn read_of_the_last_r_replicas_sees_a_write_to_the_first_w_exactly_if_their_sum_exceeds_n() {
    for (replicas, ..) in SIZES {
        for w in 1..=replicas {
            for r in 1..=replicas {
                let (mut scene, mut primaries) = cluster(replicas);
                let result = written(run_among(&mut scene, &primaries[..w], blind_put(Count(w as u8))));
                assert_eq!((result.acks, result.replicas, result.hinted), (w, replicas, 0));
                primaries.reverse();
                let found = values(&run_among(&mut scene, &primaries[..r], read(Count(r as u8))));
                assert_eq!(found.len(), usize::from(r + w > replicas), "N = {replicas}, R = {r}, W = {w}");
            }
        }
    }
}

#[test]
fn fallback_counts_only_toward_a_sloppy_quorum_that_is_not_local() {
    for (replicas, majority, _) in SIZES {
        for (w, size) in quorums(replicas, majority).into_iter().filter(|(_, size)| *size > 1) {
            for (command, is_counted) in [(blind_put(w), false), (blind_put(w).sloppy(), w != LocalMajority)] {
                let (mut scene, primaries) = cluster(replicas);
                let responsive = [&primaries[..size - 1], &scene.fallbacks::<2>()[..1]].concat();
                let copies = match run_among(&mut scene, &responsive, command) {
                    Outcome::Written(result) => Some((result.acks, result.hinted)),
                    _ => None,
                };
                assert_eq!(copies, is_counted.then_some((size, 1)), "N = {replicas}, W = {w:?}");
            }
        }
    }
}

#[test]
fn quorum_above_n_is_refused() {
    for (replicas, ..) in SIZES {
        let (mut scene, primaries) = cluster(replicas);
        let too_many = Count(replicas as u8 + 1);
        for command in [blind_put(too_many), read(too_many)] {
            assert_eq!(failure(Some(scene.run(primaries[0], command))), Failure::QuorumTooLarge { replicas });
        }
    }
}
