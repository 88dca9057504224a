//! Decides whether the cluster version can be raised. See docs/internals/versions.md.

use super::layouts::LiveLayouts;
use crate::membership::MemberTable;
use dunlin_model::base::{ClusterVersion, NodeId};

/// The reason that the cluster version cannot be raised now. Node names are separated by commas.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UpgradeError {
    /// The binaries of these nodes are unknown.
    #[error(
        "all nodes must be up, but there is no response from {0}; nothing was changed. Start them with the new binary, \
         or remove them with `dunlin cluster leave NODE --dead` and then `dunlin cluster apply --wait`"
    )]
    NodesDown(String),
    /// These nodes support no higher version, although others do.
    #[error("an older binary still runs on {0}; nothing was changed. Restart those nodes with the new binary first")]
    OldBinaries(String),
}

/// Returns the highest cluster version that all nodes support, or `None` if no node supports more than the current one.
///
/// All nodes of the layouts must be up, because a stopped node may return with any binary. Other members, such as
/// gateways, count only while they are reachable.
pub fn upgrade_target(
    layouts: &LiveLayouts,
    members: &MemberTable,
    is_up: impl Fn(NodeId) -> bool,
) -> Result<Option<ClusterVersion>, UpgradeError> {
    let current = layouts.newest().cluster_version;
    let mut nodes = layouts.active_members();
    nodes.extend(members.values().filter(|member| member.state.is_reachable()).map(|member| member.identity.node));
    let newest = |node: NodeId| members.get(&node).map_or(current, |member| member.identity.cluster_versions.newest);
    let names = |is_included: &dyn Fn(NodeId) -> bool| {
        let name = |node: NodeId| {
            let in_layout = layouts.versions.iter().find_map(|layout| layout.node(node)).map(|node| node.name.as_str());
            in_layout.or_else(|| Some(&members.get(&node)?.identity.name))
        };
        let mut names: Vec<&str> = nodes.iter().copied().filter(|node| is_included(*node)).filter_map(name).collect();
        names.sort_unstable();
        (!names.is_empty()).then(|| names.join(", "))
    };
    if nodes.iter().all(|node| newest(*node) <= current) {
        return Ok(None);
    }
    if let Some(down) = names(&|node| !is_up(node)) {
        return Err(UpgradeError::NodesDown(down));
    }
    if let Some(old) = names(&|node| newest(node) <= current) {
        return Err(UpgradeError::OldBinaries(old));
    }
    Ok(nodes.iter().copied().map(newest).min())
}
