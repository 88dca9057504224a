//! Benchmarks of key placement and layout planning.

use super::samples::{key, partition_of};
use super::{Case, Operation, operation};
use dunlin::base::{ClusterId, NodeId};
use dunlin::ring::{Layout, LayoutNode, Partitioning, preference};
use std::hint::black_box;

/// The cases of this group.
pub const CASES: &[Case] = &[
    case("partition of a key", 1000, partition),
    case("primaries of a partition", 1000, primaries),
    case("preference list, all up", 1000, || prefer(None)),
    case("preference list, one down", 1000, || prefer(Some(NodeId(3)))),
    case("plan a first layout, 3 nodes", 2, || plan(3)),
    case("plan a first layout, 30 nodes", 2, || plan(30)),
    case("plan a first layout, 300 nodes", 1, || plan(300)),
];

const fn case(name: &'static str, rounds: u32, prepare: fn() -> Operation) -> Case {
    Case { group: "placement", name, rounds, prepare }
}

/// Returns a layout with 1,024 partitions, three replicas and three zones.
pub(crate) fn layout(nodes: u64) -> Layout {
    Layout::first(ClusterId(1), Partitioning::default(), 3, (1..=nodes).map(layout_node).collect())
        .expect("the nodes are distinct")
}

fn layout_node(number: u64) -> LayoutNode {
    LayoutNode {
        id: NodeId(number),
        name: format!("n{number}"),
        zone: format!("z{}", number % 3),
        capacity: 100,
        address: format!("n{number}:7401"),
        membership_address: format!("n{number}:7402"),
    }
}

fn partition() -> Operation {
    let key = key(1);
    operation(move || partition_of(black_box(&key)))
}

fn primaries() -> Operation {
    let (layout, partition) = (layout(30), partition_of(&key(1)));
    operation(move || black_box(&layout).primaries(black_box(partition)).len())
}

/// Computes the preference list in a five-node cluster for a partition whose second primary is node 3, which may be
/// down.
fn prefer(down: Option<NodeId>) -> Operation {
    let layout = layout(5);
    let second = |partition| layout.primaries(partition).get(1) == Some(&NodeId(3));
    let partition = layout
        .partitioning
        .all()
        .find(|partition| second(*partition))
        .expect("every node is the second primary of some partition");
    operation(move || preference(black_box(&layout), black_box(partition), |node| Some(node) != down))
}

fn plan(nodes: u64) -> Operation {
    operation(move || layout(black_box(nodes)))
}
