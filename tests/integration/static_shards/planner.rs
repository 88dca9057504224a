//! The placement of partitions on replica groups, and the changes that a layout with groups allows.

use dunlin_model::base::{ClusterId, NodeId};
use dunlin_model::ring::{
    Change, ChangeError, Departure, GroupError, Layout, LayoutError, LayoutNode, Partitioning, ReplicaGroup,
    StagedChanges, moves,
};

fn node(id: u64) -> LayoutNode {
    let (address, membership_address) = (format!("n{id}:1"), format!("n{id}:2"));
    // Zones that automatic placement would have to respect.
    let zone = (id / 3).to_string();
    LayoutNode { id: NodeId(id), name: format!("n{id}"), zone, capacity: 1, address, membership_address }
}

fn groups(members: &[&[u64]]) -> Vec<ReplicaGroup> {
    let group = |(ids, index): (&&[u64], u32)| ReplicaGroup {
        name: format!("g{index}"),
        index,
        nodes: ids.iter().copied().map(NodeId).collect(),
    };
    members.iter().zip(0..).map(group).collect()
}

fn first(members: &[&[u64]]) -> Result<Layout, LayoutError> {
    let nodes = members.concat().into_iter().map(node).collect();
    Layout::first_with_groups(ClusterId(1), Partitioning::new(64).unwrap(), groups(members), nodes)
}

fn shards(layout: &Layout, members: &[&[u64]]) -> Change {
    let joining = members.concat().into_iter().map(node).filter(|node| layout.node(node.id).is_none()).collect();
    Change::Shards { groups: groups(members), joining }
}

fn plan(layout: &Layout, changes: impl IntoIterator<Item = Change>) -> Result<Layout, ChangeError> {
    let mut staged = StagedChanges::on(layout);
    changes.into_iter().try_for_each(|change| staged.stage(layout, change))?;
    staged.plan(layout)
}

#[test]
fn partitions_are_divided_evenly_and_changes_move_only_what_they_must() {
    let three = first(&[&[1, 2], &[3, 4], &[5, 6]]).unwrap();
    let cases: [(&[&[u64]], usize); 5] = [
        (&[&[1, 2], &[3, 4], &[5, 6], &[7, 8]], 2 * 16),
        (&[&[1, 2], &[3, 4]], 2 * 21),
        (&[&[6, 5], &[1, 2], &[3, 4]], 0),
        (&[&[1, 2], &[3, 4], &[5, 9]], 21),
        (&[&[1, 2, 7], &[3, 4, 8], &[5, 6, 9]], 64),
    ];
    for (members, copies) in cases {
        let next = plan(&three, [shards(&three, members)]).unwrap();
        assert_eq!((moves(&three, &next).len(), next.replicas), (copies, members[0].len()), "{members:?}");
        for group in &next.groups {
            let own: Vec<_> =
                next.partitioning.all().filter(|partition| next.group_of(*partition) == Some(group)).collect();
            assert!(own.len().abs_diff(64 / members.len()) <= 1, "{members:?}");
            assert!(group.nodes.iter().all(|id| next.partitions_of(*id).eq(own.iter().copied())), "{members:?}");
        }
    }
}

#[test]
fn groups_outlast_other_versions_and_both_encodings() {
    let automatic =
        Layout::first(ClusterId(1), Partitioning::new(64).unwrap(), 3, (1..=4).map(node).collect()).unwrap();
    let layout = plan(&automatic, [shards(&automatic, &[&[1, 2], &[3, 4]])]).unwrap();
    assert_eq!(layout.next_for_actor_gc(vec![1; 4]).unwrap().groups, layout.groups);
    assert_eq!(rmp_serde::from_slice::<Layout>(&rmp_serde::to_vec(&layout).unwrap()).unwrap(), layout);
    assert_eq!(serde_json::from_value::<Layout>(serde_json::json!(layout)).unwrap(), layout);
    let regrouped = Layout { groups: groups(&[&[1, 3], &[2, 4]]), ..layout.clone() };
    assert!(matches!(regrouped.validate(), Err(LayoutError::SplitGroup { .. })));
    assert_ne!(regrouped.hash(), layout.hash());
}

#[test]
fn nodes_that_the_staged_groups_omit_can_be_declared_dead() {
    let layout = first(&[&[1, 2], &[3, 4]]).unwrap();
    let dead = |id| Change::Leave { node: NodeId(id), declared: Departure::Dead };
    let next = plan(&layout, [shards(&layout, &[&[1, 2]]), dead(3), dead(4)]).unwrap();
    assert_eq!(Vec::from_iter(next.dead), [NodeId(3), NodeId(4)]);
    assert_eq!(plan(&layout, [shards(&layout, &[&[1, 2]]), dead(1)]), Err(ChangeError::StaticShards));
}

#[test]
fn changes_that_contradict_the_groups_are_refused() {
    let layout = first(&[&[1, 2], &[3, 4]]).unwrap();
    let leave = Change::Leave { node: NodeId(1), declared: Departure::Alive };
    for change in
        [Change::Join { node: node(9) }, leave, Change::Weight { node: NodeId(1), capacity: 2 }, Change::Replicas(1)]
    {
        assert_eq!(plan(&layout, [change]), Err(ChangeError::StaticShards));
    }
    let invalid = |members: &[&[u64]], error: GroupError| {
        assert_eq!(plan(&layout, [shards(&layout, members)]), Err(LayoutError::from(error).into()));
    };
    invalid(&[&[1, 2], &[3]], GroupError::Size { name: "g1".into(), nodes: 1 });
    invalid(&[&[1, 2], &[2, 3]], GroupError::Membership(NodeId(2)));
    let back = [shards(&layout, &[&[1, 2]]), shards(&layout, &[&[1, 2], &[3, 4]])];
    assert_eq!(plan(&layout, back), Err(ChangeError::NothingStaged));

    let replace = Change::Replace { old: NodeId(1), new: node(9), declared: Departure::Dead };
    let replaced = plan(&layout, [replace]).unwrap();
    assert_eq!(replaced.groups, groups(&[&[2, 9], &[3, 4]]));
    assert!(moves(&layout, &replaced).iter().map(|copy| copy.node).eq([NodeId(9); 32]));
}
