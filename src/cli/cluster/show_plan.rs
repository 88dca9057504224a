//! Text output for staged layout changes and for `dunlin cluster plan`.

use crate::process::table::columns;
use bytesize::ByteSize;
use dunlin_api::Blocked;
use dunlin_model::base::NodeId;
use dunlin_model::ring::{
    BeforeAfter, Change, ChangePlan, Departure, FailureImpact, Impact, Layout, NodePlan, Ownership, PartitionId,
    StagedChanges,
};
use dunlin_runtime::telemetry::progress::rounded_time;
use std::fmt::{Display, Write};

/// Maximum number of partition ids printed in one list.
const NAMED_PARTITIONS: usize = 16;

/// Formats the staged changes in order. `layout` is the layout they are based on and supplies the node names.
pub(super) fn staged_table(staged: &StagedChanges, layout: &Layout) -> String {
    if staged.changes.is_empty() {
        return format!("no changes staged on layout {}\n", staged.base);
    }
    let count = counted(staged.changes.len(), "change");
    let rows = staged.changes.iter().zip(1_usize..).map(|(change, number)| {
        let [what, node, details] = change_cells(change, &name_in(staged, layout));
        [number.to_string(), what, node, details]
    });
    format!("{count} staged on layout {}:\n{}", staged.base, columns(&["", "CHANGE", "NODE", "DETAILS"], rows))
}

/// Returns a function that looks up the name of a current or joining node.
fn name_in<'a>(staged: &'a StagedChanges, layout: &'a Layout) -> impl Fn(NodeId) -> String + 'a {
    let newcomer = |change: &'a Change| match change {
        Change::Join { node } | Change::Replace { new: node, .. } => std::slice::from_ref(node),
        Change::Shards { joining, .. } => joining.as_slice(),
        _ => &[],
    };
    move |id| {
        let joins = || staged.changes.iter().flat_map(newcomer).find(|node| node.id == id);
        layout.node(id).or_else(joins).map_or_else(|| id.to_string(), |node| node.name.clone())
    }
}

fn change_cells(change: &Change, name: &impl Fn(NodeId) -> String) -> [String; 3] {
    let declared = |departure: &Departure| match departure {
        Departure::Alive => "",
        Departure::Dead => ", declared dead",
    };
    match change {
        Change::Join { node } => {
            let details =
                format!("{}, capacity {}, {}, id {}", in_zone(&node.zone), node.capacity, node.address, node.id);
            ["join".into(), node.name.clone(), details]
        }
        Change::Leave { node, declared: departure } => {
            ["leave".into(), name(*node), format!("id {node}{}", declared(departure))]
        }
        Change::Replace { old, new, declared: departure } => {
            let by = format!("by {} ({}), {}, capacity {}", new.name, new.id, in_zone(&new.zone), new.capacity);
            ["replace".into(), name(*old), format!("{by}, {}{}", new.address, declared(departure))]
        }
        Change::Weight { node, capacity } => ["weight".into(), name(*node), format!("capacity {capacity}")],
        Change::Zone { node, zone } => ["zone".into(), name(*node), in_zone(zone)],
        Change::Replicas(replicas) => ["replicas".into(), String::new(), format!("replication factor {replicas}")],
        Change::Shards { groups, .. } => {
            let shards = groups.iter().map(|group| {
                format!("{} ({})", group.name, group.nodes.iter().map(|id| name(*id)).collect::<Vec<_>>().join(" "))
            });
            ["shards".into(), String::new(), shards.collect::<Vec<_>>().join(", ")]
        }
    }
}

fn in_zone(zone: &str) -> String {
    if zone.is_empty() { "no zone".into() } else { format!("zone {zone}") }
}

/// Formats a change plan: data movement, balance before and after, fault tolerance, and possible data loss.
pub(super) fn plan_table(plan: &ChangePlan) -> String {
    let mut out = String::new();
    let _ = writeln!(out, "layout {}, {} partitions", arrow(plan.version), plan.partitions);
    let _ = writeln!(out, "replicas per partition: {} (configured: {})", arrow(plan.copies), arrow(plan.replicas));
    let _ = writeln!(out, "minimum zones per partition: {}", arrow(plan.spread));
    if plan.copies.after < plan.replicas.after {
        let nodes = counted(plan.copies.after, "node");
        let wanted = plan.replicas.after;
        let _ = writeln!(out, "WARNING: {nodes} cannot hold {wanted} replicas");
    }
    if let Some(Blocked { nodes, remedy }) = Blocked::by(&plan.blocked_by) {
        let _ = writeln!(out, "WARNING: unreachable: {}; to let the change finish, {remedy}", nodes.join(", "));
    }
    let _ = writeln!(out, "\n{}", moved(plan));
    out.push('\n');
    out.push_str(&node_rows(plan));
    out.push('\n');
    out.push_str(&zone_rows(plan));
    if !plan.links.is_empty() {
        out.push('\n');
        out.push_str(&link_rows(plan));
    }
    out.push('\n');
    out.push_str(&losses(plan));
    out.push_str(&risk(plan));
    out
}

fn moved(plan: &ChangePlan) -> String {
    if plan.moves == 0 {
        return "no data to transfer".into();
    }
    let mut text = format!("{} to transfer", counted(plan.moves, "partition replica"));
    let Some(bytes) = plan.bytes else {
        return text + "; for size and time estimates, stage the change on a node that stores data";
    };
    let _ = write!(text, ", {}", size(bytes));
    if let Some(seconds) = plan.seconds {
        let _ = write!(text, ", about {} for the busiest node", rounded_time(seconds));
    }
    text
}

fn node_rows(plan: &ChangePlan) -> String {
    let header = ["NODE", "ZONE", "CAPACITY", "PARTITIONS", "FAIR SHARE", "RECEIVES", "SENDS", "DROPS", ""];
    let rows = plan.nodes.iter().map(|node| {
        let partitions = |ownership: Option<Ownership>| {
            ownership.map_or_else(|| "-".into(), |ownership| ownership.partitions.to_string())
        };
        let share = |ownership: Option<Ownership>| {
            ownership.map_or_else(|| "-".into(), |ownership| format!("{:.1}", ownership.share))
        };
        [
            node.name.clone(),
            node.zone.clone(),
            node.capacity.to_string(),
            format!("{} -> {}", partitions(node.ownership.before), partitions(node.ownership.after)),
            format!("{} -> {}", share(node.ownership.before), share(node.ownership.after)),
            with_size(node.receives, node.bytes_in),
            with_size(node.sends, node.bytes_out),
            node.drops.to_string(),
            node_change(node).into(),
        ]
    });
    columns(&header, rows)
}

fn node_change(node: &NodePlan) -> &'static str {
    match (node.ownership.before, node.ownership.after) {
        (None, Some(_)) => "joins",
        (Some(_), None) if node.dead => "leaves, declared dead",
        (Some(_), None) => "leaves",
        _ => "",
    }
}

fn zone_rows(plan: &ChangePlan) -> String {
    let rows = plan.zones.iter().map(|zone| {
        let name = if zone.name.is_empty() { "(none)".into() } else { zone.name.clone() };
        [name, arrow(zone.nodes), arrow(zone.copies), arrow(zone.max_copies_per_partition)]
    });
    columns(&["ZONE", "NODES", "REPLICAS", "MAX PER PARTITION"], rows)
}

fn link_rows(plan: &ChangePlan) -> String {
    let name = |id: NodeId| {
        let node = plan.nodes.iter().find(|node| node.id == id);
        node.map_or_else(|| id.to_string(), |node| node.name.clone())
    };
    let rows = plan.links.iter().map(|link| [name(link.from), name(link.to), with_size(link.partitions, link.bytes)]);
    columns(&["FROM", "TO", "PARTITIONS"], rows)
}

/// Formats the node and zone failures that would make partitions unavailable, and summarizes the harmless ones.
fn losses(plan: &ChangePlan) -> String {
    let nodes = plan.nodes.iter().filter_map(|node| Some((format!("node {}", node.name), node.loss.as_ref()?)));
    // The failure of the only zone is the failure of the cluster.
    let zones = plan.zones.iter().filter(|_| plan.zones.len() > 1).map(|zone| (in_zone(&zone.name), &zone.loss));
    let (harmless, harmful): (Vec<_>, Vec<_>) = nodes.chain(zones).partition(|(_, loss)| loss.is_harmless());
    let anyway = if plan.unavailable.is_harmless() {
        String::new()
    } else {
        let FailureImpact { before, during, after } = &plan.unavailable;
        let before = harm(before);
        let during = harm(during);
        let after = harm(after);
        format!(
            "partitions affected without a further failure: now {before}; during the change {during}; after it \
         {after}\n"
        )
    };
    if harmful.is_empty() {
        return format!(
            "{anyway}no single node or zone failure makes more partitions unavailable before, during or after the \
         change\n"
        );
    }
    let rows =
        harmful.into_iter().map(|(name, loss)| [name, harm(&loss.before), harm(&loss.during), harm(&loss.after)]);
    let others = if harmless.is_empty() { "" } else { "no other node or zone failure has an impact\n" };
    let table = columns(&["FAILURE OF", "BEFORE", "DURING", "AFTER"], rows);
    format!("{anyway}partitions affected by one more failure:\n{table}{others}")
}

fn harm(harm: &Impact) -> String {
    let parts = [(harm.reads, "unreadable"), (harm.writes, "unwritable")];
    let mut result: Vec<String> =
        parts.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{count} {what}")).collect();
    if harm.copies > 0 {
        result.push(format!("{} without a complete replica ({})", harm.copies, first_of(&harm.lost)));
    }
    if result.is_empty() { "-".into() } else { result.join(", ") }
}

fn risk(plan: &ChangePlan) -> String {
    let mut text = String::new();
    if !plan.risk.below_quorum.is_empty() {
        let partitions = named(&plan.risk.below_quorum);
        let _ = writeln!(
            text,
            "\nAT RISK: too few complete replicas of {partitions} are reachable; recent writes may be lost \
             unless more return"
        );
    }
    if !plan.risk.no_copy.is_empty() {
        let _ = writeln!(
            text,
            "\nLOST: no complete replica of {} survives; all data in them is lost",
            named(&plan.risk.no_copy)
        );
    }
    if text.is_empty() && plan.nodes.iter().any(|node| node.dead) {
        text.push_str(
            "\naccording to this node, every partition has enough complete replicas without the dead nodes\n",
        );
    }
    for node in plan.nodes.iter().filter(|node| node.dead && node.up) {
        let _ = writeln!(
            text,
            "\nSTILL UP: {} is declared dead, so it hands over no data and can never return; to remove it safely, run \
             `dunlin cluster abort` and stage the change without --dead",
            node.name
        );
    }
    text
}

pub(super) fn named(partitions: &[PartitionId]) -> String {
    format!("{} ({})", counted(partitions.len(), "partition"), first_of(partitions))
}

fn first_of(partitions: &[PartitionId]) -> String {
    let first: Vec<String> = partitions.iter().take(NAMED_PARTITIONS).map(PartitionId::to_string).collect();
    let rest = if partitions.len() > NAMED_PARTITIONS { ", ..." } else { "" };
    format!("{}{rest}", first.join(", "))
}

fn arrow<T: Copy + Display + PartialEq>(step: BeforeAfter<T>) -> String {
    if step.before == step.after { step.after.to_string() } else { format!("{} -> {}", step.before, step.after) }
}

fn counted(count: usize, what: &str) -> String {
    if count == 1 { format!("1 {what}") } else { format!("{count} {what}s") }
}

fn with_size(count: usize, bytes: Option<u64>) -> String {
    match bytes {
        Some(bytes) if count > 0 => format!("{count} ({})", size(bytes)),
        _ => count.to_string(),
    }
}

fn size(bytes: u64) -> String {
    ByteSize(bytes).display().iec().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::ClusterId;
    use dunlin_model::ring::{Estimates, LayoutNode, Partitioning};

    fn node(id: u64, name: &str, zone: &str) -> LayoutNode {
        LayoutNode {
            id: NodeId(id),
            name: name.into(),
            zone: zone.into(),
            capacity: 1,
            address: format!("{name}:7400"),
            membership_address: format!("{name}:7401"),
        }
    }

    fn layout() -> Layout {
        let nodes = vec![node(1, "a", "x"), node(2, "b", "y"), node(3, "c", "y")];
        Layout::first(ClusterId(1), Partitioning::new(16).unwrap(), 2, nodes).unwrap()
    }

    fn assert_names(text: &str, parts: &[&str]) {
        for part in parts {
            assert!(text.contains(part), "{part:?} in\n{text}");
        }
    }

    #[test]
    fn staged_changes_are_listed_in_order_with_node_names() {
        let layout = layout();
        let mut staged = StagedChanges::on(&layout);
        assert_eq!(staged_table(&staged, &layout), "no changes staged on layout 1\n");
        let changes = [
            Change::Join { node: node(9, "d", "z") },
            Change::Replace { old: NodeId(2), new: node(8, "b2", "y"), declared: Departure::Dead },
            Change::Weight { node: NodeId(9), capacity: 4 },
        ];
        changes.into_iter().for_each(|change| staged.stage(&layout, change).unwrap());
        let text = staged_table(&staged, &layout);
        assert_names(&text, &["3 changes staged on layout 1", "1  join", "zone z, capacity 1, d:7400"]);
        assert_names(&text, &["replace  b", "by b2 (0000000000000008)", "declared dead", "weight   d     capacity 4"]);
    }

    #[test]
    fn plan_shows_transfers_and_failure_impact() {
        let layout = layout();
        let mut staged = StagedChanges::on(&layout);
        staged.stage(&layout, Change::Join { node: node(9, "d", "z") }).unwrap();
        let next = staged.plan(&layout).unwrap();
        let bytes = vec![1 << 20; 16];
        let estimates = Estimates { bytes: Some(&bytes), rate: Some(1 << 20), ..Estimates::default() };
        let plan = ChangePlan::of(&layout, &next, &estimates);
        let text = plan_table(&plan);
        assert_names(&text, &["layout 1 -> 2, 16 partitions", "replicas per partition: 2 (configured: 2)", "joins"]);
        assert_names(
            &text,
            &["partition replicas to transfer, ", "MiB, about ", "FROM", "16 unreadable, 16 unwritable"],
        );
        assert!(!text.contains("AT RISK"), "{text}");
        let again: ChangePlan = serde_json::from_value(serde_json::to_value(&plan).unwrap()).unwrap();
        assert_eq!(again, plan);
        let plan = ChangePlan::of(&layout, &next, &Estimates { down: &[NodeId(3)], ..estimates });
        assert_names(&plan_table(&plan), &["WARNING: unreachable: c; "]);
        let plan = ChangePlan::of(&layout, &next, &Estimates::default());
        assert_names(&plan_table(&plan), &["to transfer; for size and time estimates"]);
    }

    #[test]
    fn plan_warns_about_data_lost_with_dead_nodes() {
        let layout = layout();
        let mut staged = StagedChanges::on(&layout);
        for id in [1, 2] {
            staged.stage(&layout, Change::Leave { node: NodeId(id), declared: Departure::Dead }).unwrap();
        }
        let one_disk = Estimates { writes: Some(1), ..Estimates::default() };
        let plan = ChangePlan::of(&layout, &staged.plan(&layout).unwrap(), &one_disk);
        let text = plan_table(&plan);
        assert_names(
            &text,
            &[
                "without a further failure: now 16 unreadable",
                "AT RISK",
                "LOST",
                "leaves, declared dead",
                "WARNING: 1 node cannot hold 2 replicas",
            ],
        );
        let plan =
            ChangePlan::of(&layout, &staged.plan(&layout).unwrap(), &Estimates { down: &[NodeId(1)], ..one_disk });
        let text = plan_table(&plan);
        assert!(text.contains("STILL UP: b is declared dead") && !text.contains("STILL UP: a"), "{text}");
    }

    #[test]
    fn sizes_and_times_use_readable_units() {
        assert_eq!([size(0), size(1023), size(1536), size(5 << 40)], ["0 B", "1023 B", "1.5 KiB", "5.0 TiB"]);
        assert_eq!([rounded_time(7), rounded_time(121), rounded_time(9_000)], ["7 s", "3 min", "2.5 h"]);
    }
}
