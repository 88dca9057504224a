//! Tests of when a version is settled, read from and ended.

use super::{Fixture, first, next, tracker};
use crate::control::layouts::trackers::Trackers;
use crate::control::layouts::{LayoutEffect, LayoutEvent, LayoutInput, LayoutState};
use crate::replication::{Ballot, LayoutTracker};
use dunlin_model::base::NodeId;
use dunlin_model::ring::Layout;
use std::sync::Arc;

/// Returns node 1 with versions 1 and 2 live and the given trackers.
fn changing(two: &Arc<Layout>, one: &Arc<Layout>, others: &[(u64, LayoutTracker)]) -> Fixture {
    let mut state = LayoutState::new(Arc::clone(one));
    state.adopt(Arc::clone(two));
    state.trackers = Trackers::default();
    for (node, tracker) in others {
        state.trackers.raise(NodeId(*node), *tracker);
    }
    Fixture::new(1, state)
}

fn own(fixture: &Fixture) -> LayoutTracker {
    fixture.replicator.trackers()[&NodeId(1)]
}

#[test]
fn drained_revision_is_acknowledged() {
    let one = first(&[1, 2, 3]);
    let mut fixture = changing(&next(&one, &[1, 2, 3, 4]), &one, &[]);
    fixture.settle(LayoutInput::Drained { revision: 1 });
    assert_eq!(own(&fixture), LayoutTracker { acknowledged: 2, ..tracker(1) });
    assert!(!fixture.live().is_settled());
}

#[test]
fn completion_counts_only_for_a_settled_version() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 3]);
    let acknowledged = LayoutTracker { acknowledged: 2, ..tracker(1) };
    let mut fixture = changing(&two, &one, &[(2, acknowledged), (3, acknowledged)]);
    fixture.settle(LayoutInput::Complete { revision: 1, version: 2 });
    assert_eq!(own(&fixture).synced, 1);
    fixture.settle(LayoutInput::Drained { revision: 1 });
    let live = fixture.live();
    assert!(live.is_settled());
    fixture.settle(LayoutInput::Complete { revision: live.revision, version: 1 });
    assert_eq!(own(&fixture).synced, 1);
    fixture.settle(LayoutInput::Complete { revision: live.revision, version: 2 });
    assert_eq!(own(&fixture).synced, 2);
}

#[test]
fn reads_switch_only_after_all_active_members_are_synced() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 4]);
    let complete = LayoutTracker { sync_acknowledged: 1, closed: 1, ..tracker(2) };
    let all = [(1, complete), (2, complete), (3, complete), (4, complete)];
    for missing in 0..4 {
        let some: Vec<_> = all.iter().enumerate().filter(|(at, _)| *at != missing).map(|(_, it)| *it).collect();
        let mut fixture = changing(&two, &one, &some);
        fixture.settle(LayoutInput::Tick);
        assert_eq!(fixture.live().read_version, 1);
    }
    let mut fixture = changing(&two, &one, &all);
    assert!(fixture.live().is_settled());
    let effects = fixture.settle(LayoutInput::Persisted);
    assert!(effects.contains(&LayoutEffect::Event(LayoutEvent::ReadsSwitched { version: 2 })));
    assert_eq!((fixture.live().read_version, fixture.versions()), (2, vec![1, 2]));
}

#[test]
fn change_does_not_wait_for_dead_nodes() {
    let one = first(&[1, 2, 3]);
    let two = Arc::new(Layout::clone(&next(&one, &[1, 2])).declaring_dead([NodeId(3)]).unwrap());
    let mut fixture = changing(&two, &one, &[(1, tracker(2)), (2, tracker(2))]);
    fixture.settle(LayoutInput::Persisted);
    assert_eq!(fixture.versions(), [2]);
}

#[test]
fn dead_node_that_is_added_again_is_active() {
    let one = first(&[1, 2, 3]);
    let two = Arc::new(Layout::clone(&next(&one, &[1, 2])).declaring_dead([NodeId(3)]).unwrap());
    let three = next(&two, &[1, 2, 3]);
    let mut state = LayoutState::new(one);
    state.adopt(Arc::clone(&two));
    let fixture = Fixture::new(1, state.clone());
    assert!(fixture.live().declared_dead(NodeId(3)));
    state.adopt(three);
    let fixture = Fixture::new(1, state);
    assert!(!fixture.live().declared_dead(NodeId(3)));
    assert!(fixture.live().active_members().contains(&NodeId(3)));
}

#[test]
fn ended_version_is_removed_after_its_partitions_are_dropped() {
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[2, 3]);
    let mut fixture = changing(&two, &one, &[(1, tracker(2)), (2, tracker(2)), (3, tracker(2))]);
    let effects = fixture.settle(LayoutInput::Persisted);
    assert!(effects.contains(&LayoutEffect::Event(LayoutEvent::Ended { version: 1 })));
    let live = fixture.live();
    assert_eq!((fixture.versions(), &live.ending[..]), (vec![2], &[Arc::clone(&one)][..]));

    fixture.settle(LayoutInput::Drained { revision: live.revision });
    assert!(fixture.live().ending.is_empty());
    assert!(fixture.live().revision > live.revision);
}

#[test]
fn reads_do_not_switch_while_a_next_layout_is_accepted() {
    use crate::replication::LayoutMessage;
    let one = first(&[1, 2, 3]);
    let two = next(&one, &[1, 2, 3]);
    let complete = LayoutTracker { sync_acknowledged: 1, closed: 1, ..tracker(2) };
    let mut fixture = changing(&two, &one, &[(2, complete)]);
    let three = Arc::new(Layout::clone(&next(&two, &[1, 2])).declaring_dead([NodeId(3)]).unwrap());
    let ballot = Ballot { round: 1, proposer: NodeId(2) };
    fixture.receive(2, LayoutMessage::Accept { version: 3, ballot, layout: three });
    for node in [1, 3] {
        fixture.replicator.durable().current_mut().trackers.raise(NodeId(node), complete);
    }
    fixture.settle(LayoutInput::Tick);
    assert_eq!(fixture.live().read_version, 1);
}
