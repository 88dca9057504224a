//! Describes the keys that are unavailable, and the remedy.

use dunlin_api::Unavailable;
use dunlin_core::control::View;
use dunlin_core::node::NodeStatus;
use dunlin_model::base::NodeId;
use dunlin_model::ring::PartitionId;

/// Returns the partitions that this node knows to be unavailable. It does not know which replicas of its peers are
/// bootstrapping.
pub(crate) fn unavailable(view: &View, node: &NodeStatus) -> Vec<Unavailable> {
    without_quorum(view, node).into_iter().chain(needing_recovery(node)).collect()
}

fn without_quorum(view: &View, node: &NodeStatus) -> Option<Unavailable> {
    let layout = view.layout();
    let down: Vec<_> = layout.nodes.iter().filter(|node| !view.is_up(node.id)).collect();
    down.first()?;
    let lacks_quorum = |partition: &PartitionId| {
        let is_usable = |owner: &&NodeId| {
            view.is_up(**owner) && (**owner != view.me || node.bootstrapping.binary_search(partition).is_err())
        };
        2 * layout.primaries(*partition).iter().filter(is_usable).count() <= layout.copies()
    };
    let partitions: Vec<u32> = layout.partitioning.all().filter(lacks_quorum).map(|partition| partition.0).collect();
    let names = down.iter().map(|node| node.name.as_str()).collect::<Vec<_>>().join(", ");
    let remedy = if down.iter().all(|node| view.layouts.declared_dead(node.id)) {
        "wait for the layout change with `dunlin cluster apply --wait`".into()
    } else {
        let force = if 2 * down.len() >= layout.nodes.len() { " --force" } else { "" };
        format!(
            "start {names}; for nodes that are lost for good, run `dunlin cluster leave NODE --dead` and then \
             `dunlin cluster apply{force}`"
        )
    };
    let problem = format!("strong, strict and conditional requests and listings lack a majority without {names}");
    (!partitions.is_empty()).then_some(Unavailable { partitions, problem, remedy })
}

fn needing_recovery(node: &NodeStatus) -> Option<Unavailable> {
    node.needs_recovery.first()?;
    Some(Unavailable {
        partitions: node.needs_recovery.iter().map(|partition| partition.0).collect(),
        problem: "strong keys have lost a write or their votes on most replicas".into(),
        remedy: "run `dunlin cluster recover`, which accepts that loss".into(),
    })
}
