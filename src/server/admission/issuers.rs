//! Finds the issuers of a cluster, and chooses a successor when the last one is removed.

use dunlin_model::base::NodeId;
use dunlin_model::policy::PeerRules;
use dunlin_runtime::cluster::snapshot::ClusterSnapshot;

/// Returns the sorted names of the issuers. A gateway counts only while it is up.
pub(super) fn issuers(rules: &PeerRules, cluster: &ClusterSnapshot) -> Vec<String> {
    let mut names = Vec::new();
    for (id, name) in cluster.current_nodes() {
        if rules.is_appointed(id) || is_configured(rules, cluster, id) {
            names.push(name.to_owned());
        }
    }
    names.sort();
    names
}

/// Returns whether a node may become an issuer without `tls.authority_key`: the first CA has been replaced, and no CA
/// that the operator has configured succeeds it.
pub(super) fn may_appoint(rules: &PeerRules, cluster: &ClusterSnapshot) -> bool {
    rules.generation().is_some()
        && rules.authorities().keys().all(|id| rules.is_appointed(*id))
        && !cluster.current_nodes().keys().any(|id| is_configured(rules, cluster, *id))
}

/// Returns the node that must become an issuer, if the cluster has none. Nodes with different views may choose
/// different successors, which is safe because each issuer has its own CA.
pub(super) fn successor(rules: &PeerRules, cluster: &ClusterSnapshot) -> Option<NodeId> {
    if !may_appoint(rules, cluster) || !issuers(rules, cluster).is_empty() {
        return None;
    }
    let nodes = cluster.view.layouts.newest().nodes.iter();
    let candidates = nodes.filter(|node| cluster.view.is_up(node.id));
    candidates.min_by_key(|node| &node.name).map(|node| node.id)
}

fn is_configured(rules: &PeerRules, cluster: &ClusterSnapshot, node: NodeId) -> bool {
    if rules.revoked.contains_key(&node) {
        return false;
    }
    match cluster.settings_of(node) {
        Some(settings) => settings.is_issuer(),
        None => !rules.is_appointed(node) && rules.nodes.get(&node).is_some_and(|keys| keys.had_authority_key),
    }
}
