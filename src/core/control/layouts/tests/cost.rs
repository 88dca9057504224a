//! Tests that a node's work for a layout change does not grow with the cluster.

use super::{Fixture, first, message_of, next};
use crate::control::layouts::{LayoutEffect, LayoutInput, LayoutState};
use crate::replication::LayoutMessage;
use dunlin_model::base::NodeId;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The work of one node.
#[derive(Debug, Default)]
struct Cost {
    saves: usize,
    snapshots: usize,
    revisions: usize,
    messages_received: usize,
    layouts_received: usize,
}

/// Adds the last of `count` nodes. No time passes, so the change must finish without periodic digests.
fn cost_of_join(count: u64) -> BTreeMap<u64, Cost> {
    let ids: Vec<u64> = (1..=count).collect();
    let one = first(&ids[..ids.len() - 1]);
    let mut nodes = BTreeMap::new();
    for id in &ids {
        let mut fixture = Fixture::of(*id, &one);
        fixture.settle(LayoutInput::Peers(ids.iter().copied().map(NodeId).collect()));
        nodes.insert(*id, (fixture, LayoutState::new(Arc::clone(&one))));
    }
    let mut costs = BTreeMap::<u64, Cost>::new();
    let mut queue = VecDeque::from([(1, LayoutInput::Apply { request: 1, expected: 1, layout: next(&one, &ids) })]);
    while let Some((id, input)) = queue.pop_front() {
        let (fixture, snapshot) = nodes.get_mut(&id).unwrap();
        let cost = costs.entry(id).or_default();
        if let LayoutInput::Message { message, .. } = &input {
            cost.messages_received += 1;
            cost.layouts_received += match message {
                LayoutMessage::Accept { .. } => 1,
                LayoutMessage::Update(update) => update.versions.len(),
                _ => 0,
            };
        }
        for effect in fixture.feed(input) {
            match effect {
                LayoutEffect::Send { to, message } => {
                    queue.extend(to.iter().map(|to| (to.0, message_of(id, message.clone()))));
                }
                LayoutEffect::Persist(state) => {
                    cost.saves += 1;
                    if state.progress_since(snapshot).is_none() {
                        cost.snapshots += 1;
                        *snapshot = state;
                    }
                    // A slower disk would hide saves by combining them.
                    queue.push_front((id, LayoutInput::Persisted));
                }
                LayoutEffect::Live(live) => {
                    cost.revisions += 1;
                    queue.push_back((id, LayoutInput::Drained { revision: live.revision }));
                    queue.push_back((id, LayoutInput::Complete { revision: live.revision, version: 2 }));
                }
                _ => {}
            }
        }
    }
    assert!(nodes.values().all(|(fixture, _)| fixture.versions() == [2]));
    costs
}

#[test]
fn join_costs_each_node_the_same_in_a_large_cluster() {
    for count in [4, 40] {
        let costs = cost_of_join(count);
        for cost in costs.values() {
            assert!(cost.saves <= 10 && cost.snapshots == 1, "{count} nodes: {cost:?}");
            assert!(cost.revisions <= 5 && cost.layouts_received <= 2, "{count} nodes: {cost:?}");
        }
        let messages: usize = costs.values().map(|cost| cost.messages_received).sum();
        assert!(messages <= 11 * costs.len(), "{count} nodes: {messages} messages");
    }
}
