//! Describes the keys that are unavailable, and the remedy.

use dunlin_api::Unavailable;
use dunlin_core::control::View;
use dunlin_core::node::NodeStatus;
use dunlin_model::base::{NodeId, majority};
use dunlin_model::ring::PartitionId;

/// Returns the partitions that this node knows to be unavailable. It does not know which replicas of its peers are
/// bootstrapping.
pub(crate) fn unavailable(view: &View, node: &NodeStatus) -> Vec<Unavailable> {
    without_quorum(view, node)
        .or_else(|| without_write_quorum(view))
        .into_iter()
        .chain(needing_recovery(node))
        .collect()
}

/// Finds the partitions whose new owners are down during a layout change. Writes need them too.
fn without_write_quorum(view: &View) -> Option<Unavailable> {
    let layout = Some(view.layouts.newest()).filter(|newest| newest.version > view.layout().version)?;
    let up = |partition| layout.primaries(partition).iter().filter(|owner| view.is_up(**owner)).count();
    let partitions: Vec<u32> =
        layout.partitioning.all().filter(|p| up(*p) < majority(layout.copies())).map(|p| p.0).collect();
    let down: Vec<_> = layout.nodes.iter().filter(|node| !view.is_up(node.id)).map(|node| node.name.as_str()).collect();
    let names = down.join(", ");
    let force = if 2 * down.len() >= layout.nodes.len() { " --force" } else { "" };
    let problem = format!("writes lack a majority of the new owners without {names}");
    let remedy = format!("start {names}, or run `dunlin cluster revert{force}`");
    (!partitions.is_empty()).then_some(Unavailable { partitions, problem, remedy })
}

fn without_quorum(view: &View, node: &NodeStatus) -> Option<Unavailable> {
    let layout = view.layout();
    let down: Vec<_> = layout.nodes.iter().filter(|node| !view.is_up(node.id)).collect();
    down.first()?;
    let lacks_quorum = |partition: &PartitionId| {
        let is_usable = |owner: &&NodeId| {
            view.is_up(**owner) && (**owner != view.me || node.bootstrapping.binary_search(partition).is_err())
        };
        let owners = view.owners(*partition);
        owners.primaries().iter().filter(is_usable).count() < owners.majority_size(owners.primaries()).max(1)
    };
    let partitions: Vec<u32> = layout.partitioning.all().filter(lacks_quorum).map(|partition| partition.0).collect();
    let names = down.iter().map(|node| node.name.as_str()).collect::<Vec<_>>().join(", ");
    let remedy = if down.iter().all(|node| view.layouts.declared_dead(node.id)) {
        "wait for the layout change with `dunlin cluster apply --wait`".into()
    } else {
        let force =
            if 2 * down.len() >= layout.nodes.len() { " --force`, but not if they are only cut off" } else { "`" };
        format!(
            "start {names}; for nodes that are lost for good, run `dunlin cluster leave NODE --dead` and then \
             `dunlin cluster apply{force}"
        )
    };
    let problem = format!("strong, strict and conditional requests and listings lack a majority without {names}");
    (!partitions.is_empty()).then_some(Unavailable { partitions, problem, remedy })
}

fn needing_recovery(node: &NodeStatus) -> Option<Unavailable> {
    node.needs_recovery.first()?;
    Some(Unavailable {
        partitions: node.needs_recovery.iter().map(|partition| partition.0).collect(),
        problem:
            "strong keys have lost a write or their votes on most replicas, which also stops all conditional writes"
                .into(),
        remedy: "run `dunlin cluster recover`, which accepts that loss".into(),
    })
}
