//! Layout changes that remove dead owners of a partition.

use crate::control::LiveLayouts;
use crate::node::tests::scene::{CommandExt, Scene, failure, get, put, values, written};
use crate::replication::{AntiEntropyMessage, Failure, ListCommand, Message, Options, Outcome};
use dunlin_model::base::NodeId;
use dunlin_model::causal::DotSet;
use dunlin_model::ring::{Layout, PartitionId};
use dunlin_store::KeyQuery;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Starts the change to `after` on all its nodes. Reads still use the first layout.
fn start_change(scene: &mut Scene, after: &Arc<Layout>) {
    let before = scene.first_layout();
    let versions = vec![Arc::clone(&before), Arc::clone(after)];
    let layouts = LiveLayouts { versions, settled: after.version, ..LiveLayouts::single(before) };
    for node in &after.nodes {
        after.dead.iter().for_each(|dead| scene.down(node.id, *dead));
        scene.set_layouts(node.id, layouts.clone());
        scene.flush(node.id);
    }
    scene.wait(100);
}

fn synchronize_without(scene: &mut Scene, dead: &[NodeId]) {
    for _ in 0..10 {
        scene.start_round();
        scene.settle_without(dead);
    }
}

/// Runs `nodes` for five rounds of anti-entropy, in which all their pulls are lost.
fn run_without_repair(scene: &mut Scene, nodes: &[NodeId]) {
    for step in 0..100 {
        if step % 20 == 0 {
            scene.start_round();
        }
        scene.wait(100);
        for from in nodes {
            scene.flush(*from);
            let packets: Vec<_> = nodes.iter().flat_map(|to| scene.lose(*from, *to)).collect();
            for packet in packets {
                if !matches!(packet.message, Message::AntiEntropy(AntiEntropyMessage::Pull(_))) {
                    scene.deliver_packet(packet);
                }
            }
        }
    }
}

/// No node gains or leaves the partition, but the write's quorum of three out of five becomes one copy out of three.
#[test]
fn survivor_hands_over_the_writes_that_it_shared_with_dead_owners() {
    let mut scene = Scene::in_zones("aaaaa", 5).without_hints();
    let ([a, b, c], dead) = ([1, 2, 3].map(NodeId), [4, 5].map(NodeId));
    let request = scene.command(a, put("k", "1").with_context(&DotSet::EMPTY));
    scene.settle_without(&[b, c]);
    written(scene.outcome(request).unwrap());

    let after = Arc::new(scene.next_layout(&scene.first_layout(), &[a, b, c]).declaring_dead(dead).unwrap());
    start_change(&mut scene, &after);
    // The change also waits for the new voters, which would hide a missing handover.
    run_without_repair(&mut scene, &[a, b, c]);
    assert_eq!([b, c].map(|node| scene.report(node).keys), [0, 0]);
    assert_eq!([a, b].map(|node| scene.bootstrapped(node)), [vec![1], vec![1, 2]]);
    synchronize_without(&mut scene, &dead);
    for node in [a, b, c] {
        assert_eq!(scene.bootstrapped(node), [1, 2]);
        scene.set_layouts(node, LiveLayouts::single(Arc::clone(&after)));
    }
    scene.down(b, a);
    assert_eq!(values(&scene.run(b, get("k"))), ["1"]);
}

#[test]
fn partition_without_a_surviving_owner_is_read_from_its_next_owners() {
    let mut scene = Scene::of(5);
    let (dead, [a, b]) = (scene.primaries(), scene.fallbacks());
    let after = scene.next_layout(&scene.first_layout(), &[a, b]).declaring_dead(dead).unwrap();
    start_change(&mut scene, &Arc::new(after.forced()));
    synchronize_without(&mut scene, &dead);
    let list = |scene: &mut Scene| {
        let query = KeyQuery { limit: 9, ..KeyQuery::default() };
        let request = scene.list_command(b, ListCommand { query, options: Options::default() });
        scene.settle();
        scene.outcome(request)
    };

    written(scene.run(a, put("k", "1")));
    assert_eq!(values(&scene.run(b, get("k"))), ["1"]);
    let listed = list(&mut scene);
    assert!(matches!(&listed, Some(Outcome::Listed(page)) if page.keys.len() == 1), "{listed:?}");
    scene.down(b, a);
    assert_eq!(failure(list(&mut scene)), Failure::TooFewReplicas { required: 2, reachable: 1 });
}

#[test]
#[ignore = "slow tier"]
fn wiped_next_owner_bootstraps_from_the_other_next_owners() {
    let mut scene = Scene::of(5);
    let (dead, [a, b]) = (scene.primaries(), scene.fallbacks());
    let after = Arc::new(scene.next_layout(&scene.first_layout(), &[a, b]).declaring_dead(dead).unwrap().forced());
    start_change(&mut scene, &after);
    synchronize_without(&mut scene, &dead);
    written(scene.run(a, put("k", "1")));

    scene.wipe(b);
    start_change(&mut scene, &after);
    synchronize_without(&mut scene, &[a]);
    assert!(!scene.is_complete(b));
    synchronize_without(&mut scene, &dead);
    assert!(scene.is_complete(b));
    assert_eq!(scene.report(b).keys, 1);
}

#[test]
fn partition_without_a_surviving_owner_does_not_wait_for_other_transfers() {
    let mut scene = Scene::new(512, &[1; 6]);
    let (first, survivors, dead) = (scene.first_layout(), [1, 2, 3].map(NodeId), [4, 5, 6].map(NodeId));
    let lacks_owner = |partition: &PartitionId| first.primaries(*partition).iter().all(|owner| dead.contains(owner));
    scene.set_anti_entropy_interval(Duration::from_millis(100));
    survivors.into_iter().for_each(|node| scene.restart(node));
    let after = scene.next_layout(&first, &survivors).declaring_dead(dead).unwrap().forced();
    start_change(&mut scene, &Arc::new(after));
    let mut urgent = BTreeSet::from_iter(first.partitioning.all().filter(lacks_owner));
    assert!(!urgent.is_empty());
    // No log is flushed, so the first sessions keep their slots.
    for _ in 0..30 {
        scene.wait(30);
        for (from, to) in [(1, 2), (1, 3), (2, 1), (3, 1)] {
            for packet in scene.lose(NodeId(from), NodeId(to)) {
                if let (1, Message::AntiEntropy(AntiEntropyMessage::Pull(pull))) = (from, &packet.message) {
                    urgent.remove(&pull.partition);
                }
                scene.deliver_packet(packet);
            }
        }
    }
    assert_eq!(urgent, BTreeSet::new(), "these partitions got no session");
}
