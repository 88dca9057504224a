//! Tests of the speed of transfers and of their limits.

use super::{at_once, numbered};
use crate::node::tests::scene::{Scene, get, put};
use crate::node::{NodeEvent, transfer_cost};
use crate::replication::Command;
use dunlin_model::base::NodeId;
use dunlin_model::causal::DotSet;
use std::time::Duration;

/// Writes `keys` keys on the first two nodes. The third gets neither copies nor hints.
fn fill_two_of_three(partitions: u32, keys: u32) -> Scene {
    let mut scene = Scene::new(partitions, &[1, 1, 1]).without_hints();
    for number in 0..keys {
        scene.command(NodeId(1), Command { key: numbered("key", number), ..at_once(put("k", "1"), &DotSet::EMPTY) });
    }
    scene.settle_without(&[NodeId(3)]);
    scene.wait(10_000);
    scene.isolate(NodeId(3));
    scene.settle_without(&[NodeId(3)]);
    scene
}

/// Lets one round trip to the other nodes, and one sync of the log, take place on the third node every 5 ms. Returns
/// how many were needed.
fn round_trips_until(scene: &mut Scene, mut is_done: impl FnMut(&mut Scene) -> bool) -> usize {
    let round_trip = |_: &usize| {
        for source in [NodeId(1), NodeId(2)] {
            scene.deliver(NodeId(3), source);
            scene.deliver(source, NodeId(3));
        }
        scene.flush(NodeId(3));
        scene.wait(5);
        is_done(scene)
    };
    (1..2_000).find(round_trip).expect("the transfer must finish")
}

#[test]
fn small_partitions_bootstrap_in_batches_beside_a_single_request() {
    let (mut scene, c) = (fill_two_of_three(1024, 3_000), NodeId(3));
    scene.run(NodeId(1), get("absent"));
    scene.wipe(c);
    let round_trips = round_trips_until(&mut scene, |scene| scene.is_complete(c));
    assert!(round_trips <= 60, "{round_trips}");
    let status = scene.status(c);
    assert_eq!(
        (scene.key_count(c), status.bootstrap.done.keys, status.bootstrap.done.partitions),
        (3_000, 3_000, 1024)
    );
    let received: u64 = status.transfers.values().map(|transfer| transfer.objects).sum();
    assert_eq!(received, 3_000, "each key is copied from one source only");
}

#[test]
fn repair_of_all_partitions_does_not_wait_for_further_rounds() {
    let (mut scene, c) = (fill_two_of_three(1024, 3_000), NodeId(3));
    scene.restart(c);
    let round_trips = round_trips_until(&mut scene, |scene| scene.key_count(c) == 3_000);
    assert!(round_trips <= 30, "{round_trips}");
}

#[test]
fn no_more_pages_are_pulled_while_the_disk_is_behind() {
    let (mut scene, c) = (fill_two_of_three(8, 6_000), NodeId(3));
    scene.wipe(c);
    for source in [NodeId(1), NodeId(2)].repeat(30) {
        scene.deliver(c, source);
        scene.deliver(source, c);
    }
    let appended = scene.appended(c).len();
    assert!((1_000..4_500).contains(&appended), "{appended}");
    round_trips_until(&mut scene, |scene| scene.is_complete(c));
    assert_eq!(scene.key_count(c), 6_000);
}

#[test]
fn repair_keeps_to_the_configured_rate() {
    let (mut scene, c) = (fill_two_of_three(1, 300), NodeId(3));
    scene.config.max_transfer_rate = Some(transfer_cost(300, 0));
    scene.restart(c);
    let ms = 5 * round_trips_until(&mut scene, |scene| scene.key_count(c) == 300);
    assert!((900..1_300).contains(&ms), "{ms} ms");
}

/// A restart loses the bootstrap progress, so few large partitions may be partly bootstrapped at any time.
#[test]
fn bootstrap_finishes_partitions_before_it_starts_more() {
    const PARTITIONS: usize = 256;
    let (mut scene, c) = (fill_two_of_three(PARTITIONS as u32, 4_000), NodeId(3));
    // At this rate, a partition of 16 keys counts as large.
    scene.config.max_transfer_rate = Some(4 << 20);
    scene.config.anti_entropy_interval = Duration::from_millis(200);
    scene.wipe(c);
    let mut max_partial = 0;
    round_trips_until(&mut scene, |scene| {
        let complete = PARTITIONS - scene.status(c).bootstrapping.len();
        max_partial = max_partial.max(scene.event_count(c, NodeEvent::AntiEntropyCompleted) - 2 * complete);
        complete == PARTITIONS
    });
    assert!((1..=24).contains(&max_partial), "{max_partial}");
}
