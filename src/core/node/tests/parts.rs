//! A node that is split into one part per shard, each driven separately.

use crate::control::{ClusterTime, Confirmation, LiveLayouts, OwnerTable, StoreCheck, View};
use crate::node::{Effect, Input, Node, NodeConfig, NodeOptions, Route, Sharding};
use crate::replication::{ListMessage, Message};
use dunlin_model::base::{ClusterId, NodeId, Now, Time, WallTime};
use dunlin_model::causal::Actor;
use dunlin_model::ring::{Layout, LayoutNode, PartitionId, Partitioning};
use dunlin_store::{KeyQuery, Recovered};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const SHARDS: usize = 2;

fn parts() -> Vec<Node> {
    let layout = Layout::first(ClusterId(1), Partitioning::new(4).unwrap(), 1, vec![LayoutNode::numbered(1)]).unwrap();
    let layouts = Arc::new(LiveLayouts::single(Arc::new(layout)));
    let view = Arc::new(View {
        lacks_policies: false,
        configured_zone: Default::default(),
        round_trips: Default::default(),
        slow: Default::default(),
        full: Default::default(),
        me: NodeId(1),
        namespaces: Arc::default(),
        confirmation: Confirmation::Confirmed,
        time: ClusterTime::default(),
        owner_table: Arc::new(OwnerTable::new(NodeId(1), &layouts)),
        layouts,
        peers: BTreeMap::new(),
        store_check: StoreCheck::Confirmed,
        checked_by: [1, 2].map(NodeId).into(),
    });
    let recovered = Recovered::empty(Actor(1));
    let options = NodeOptions { node: NodeId(1), boot_id: 1, shards: SHARDS, seed: 1, config: NodeConfig::default() };
    let parts = Node::new(options, view, recovered).into_parts();
    assert_eq!(parts.len(), SHARDS);
    parts
}

fn feed(part: &mut Node, input: Input) -> Vec<Effect> {
    let mut effects = Vec::new();
    part.handle(Now { time: Time(1), wall: WallTime(1) }, input, &mut effects);
    effects
}

fn list_request(partitions: &[u32]) -> Input {
    let query = KeyQuery { prefix: Default::default(), from: Default::default(), limit: 10, ..KeyQuery::default() };
    let partitions = partitions.iter().copied().map(PartitionId).collect();
    Input::Message {
        from: NodeId(2),
        message: Message::List(ListMessage::Request {
            request: 5,
            query: Box::new(query),
            partitions,
            layout: 1,
            known: None,
        }),
    }
}

fn listed(effects: &[Effect]) -> Vec<(u64, Vec<u32>)> {
    let of = |effect: &Effect| match effect {
        Effect::List { id, partitions, .. } => Some((*id, partitions.iter().map(|partition| partition.0).collect())),
        _ => None,
    };
    effects.iter().filter_map(of).collect()
}

#[test]
fn only_the_first_part_requests_an_actor_rotation() {
    let mut parts = parts();
    let corrupt = Input::Corrupted(BTreeSet::from([PartitionId(1)]));
    let rotations: Vec<usize> = parts
        .iter_mut()
        .rev()
        .map(|part| {
            let effects = feed(part, corrupt.clone());
            effects.iter().filter(|effect| matches!(effect, Effect::RotateActor { .. })).count()
        })
        .collect();
    assert_eq!(rotations, [0, 1]);
}

#[test]
fn parts_list_with_their_own_ids_and_share_one_limit() {
    let mut parts = parts();
    let mut ids = BTreeSet::new();
    for shard in (0..SHARDS).cycle().take(400) {
        for (id, _) in listed(&feed(&mut parts[shard], list_request(&[0]))) {
            assert_eq!(id as usize % SHARDS, shard);
            assert!(ids.insert(id));
        }
    }
    assert_eq!(ids.len(), 256);
}

#[test]
fn equal_list_requests_of_a_peer_reach_all_shards() {
    let sharding = Sharding::new(Partitioning::default(), 16);
    let mut counts = [0; 16];
    for request in (0..).step_by(16).take(1_600) {
        let message =
            ListMessage::Request { request, query: Box::default(), partitions: Vec::new(), layout: 1, known: None };
        let Route::One(shard) = sharding.route_message(&Message::List(message)) else { panic!() };
        counts[shard] += 1;
    }
    assert!(counts.iter().all(|count| *count < 160), "{counts:?}");
}

/// Any part serves listings, but corruption is reported only to the shard that owns the partition.
#[test]
fn listing_refuses_a_partition_that_is_corrupt_on_another_shard() {
    let mut parts = parts();
    let begun = listed(&feed(&mut parts[0], list_request(&[0, 1, 2, 3])));
    assert_eq!(begun.iter().map(|(_, partitions)| partitions.as_slice()).collect::<Vec<_>>(), [[0, 1, 2, 3]]);
    feed(&mut parts[1], Input::Corrupted(BTreeSet::from([PartitionId(3)])));
    assert_eq!(listed(&feed(&mut parts[0], list_request(&[2, 3])))[0].1, [2]);
    let effects = feed(&mut parts[0], Input::Listed { id: begun[0].0, page: None });
    let refused = effects.iter().find_map(|effect| match effect {
        Effect::Send { message: Message::List(ListMessage::Response { request: 5, refused, .. }), .. } => {
            Some(refused.clone())
        }
        _ => None,
    });
    assert_eq!(refused, Some(vec![PartitionId(3)]));
}
