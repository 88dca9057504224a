//! The copying of data while a node that is down blocks a layout change.

use super::Move;
use crate::control::LiveLayouts;
use crate::node::NodeEvent;
use crate::node::tests::scene::{CommandExt, put, written};
use crate::replication::{AntiEntropyMessage, Message, Quorum};
use dunlin_model::causal::DotSet;

/// Starts a change of which the leaving owner does not learn, and lets the new owner copy one key from `kept[0]`.
fn precopied() -> Move {
    let mut change = Move::without_hints();
    let ([a, b], to) = (change.kept, change.to);
    written(change.scene.run(a, put("k", "1")));
    change.scene.settle();
    change.scene.down(to, change.from);
    for node in [a, b, to] {
        change.scene.set_layouts(node, change.both(1));
        change.scene.flush(node);
    }
    change.scene.wait(100);
    change.bootstrap_from(to, &[a]);
    assert_eq!(change.scene.report(to).keys, 1);
    change
}

fn settle_layout(change: &mut Move) {
    change.scene.up(change.to, change.from);
    for node in change.nodes() {
        change.scene.set_layouts(node, LiveLayouts { acknowledged: 2, ..change.both(2) });
    }
}

#[test]
fn precopied_data_is_not_copied_again() {
    let mut change = precopied();
    let to = change.to;
    change.scene.anti_entropy();
    assert!(!change.scene.is_complete(to));
    settle_layout(&mut change);
    change.scene.anti_entropy();
    assert!(change.scene.is_complete(to));
    assert_eq!(change.scene.event_count(to, NodeEvent::AntiEntropyFullSync), 1);
}

/// The source of the pre-copy may get a write afterwards from a node with the old layout (complete-replica rule).
#[test]
fn precopy_does_not_count_as_a_source() {
    let mut change = precopied();
    let ([a, b], from, to) = (change.kept, change.from, change.to);
    let late = put("late", "1").with_context(&DotSet::EMPTY).with(|options| options.w = Quorum::Count(2));
    let request = change.scene.command(from, late);
    change.scene.settle_without(&[b, to]);
    written(change.scene.outcome(request).unwrap());
    settle_layout(&mut change);
    change.bootstrap_from(to, &[b, from]);
    assert!(!change.scene.is_complete(to));
    change.bootstrap_from(to, &[a]);
    assert!(change.scene.is_complete(to));
    assert_eq!(change.scene.report(to).keys, 2);
}

/// A watermark hides the dots that the source has received between the pre-copy and the actor GC.
#[test]
fn source_with_a_higher_gc_watermark_needs_another_full_sync() {
    let mut change = precopied();
    let ([a, _], to) = (change.kept, change.to);
    settle_layout(&mut change);
    change.scene.start_round();
    change.scene.deliver(to, a);
    for mut packet in change.scene.lose(a, to) {
        if let Message::AntiEntropy(AntiEntropyMessage::ClockResponse { clocks, .. }) = &mut packet.message {
            for report in clocks {
                report.clock = DotSet::from_gc_watermark(1);
            }
        }
        change.scene.deliver_packet(packet);
    }
    assert_eq!(change.scene.event_count(to, NodeEvent::AntiEntropyFullSync), 2);
}
