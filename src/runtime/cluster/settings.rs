//! Compares the settings that the nodes have published in the policies.

use super::node_settings::{MEMORY_LIMIT, NodeSettings};
use dunlin_api::{SettingDifference, SettingValue};
use dunlin_model::base::NodeId;
use dunlin_model::policy::{PeerRules, Policies, PolicyChange};
use std::collections::BTreeMap;

/// Precedes the node's id in the name of a policy entry.
const ENTRY_PREFIX: &str = "settings/";

/// The last published settings of the nodes that are not revoked.
#[derive(Debug, Clone, Default)]
pub struct ClusterSettings {
    nodes: BTreeMap<NodeId, NodeSettings>,
    /// The revoked nodes that still have an entry.
    revoked: Vec<NodeId>,
}

/// Whether a node's data directory has been used in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DirectoryUse {
    /// The directory has never received data from a peer.
    New,
    /// The directory may have data.
    Used,
}

/// A setting with which a node must not serve.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SettingConflict {
    /// The node would store the data of an encrypted cluster unencrypted.
    #[error(
        "the cluster uses encryption at rest, but this node has no key; set storage.encryption_key_file or \
         DUNLIN_STORAGE_ENCRYPTION_KEY, and start it again with the same data directory. To store the data \
         unencrypted on this node, set storage.allow_unencrypted = true"
    )]
    NoKey,
    /// The node has no secret in common with these nodes, separated by commas.
    #[error(
        "cluster.secret_file differs from that of {0}, so this node would refuse their ETags and context tokens; copy \
         their secret to this node. To change the secret, list the new and the old file, or run `dunlin cluster rotate`"
    )]
    OtherSecret(String),
}

impl ClusterSettings {
    /// Parses the policies. Ignores invalid entries.
    pub fn of(policies: &Policies) -> Self {
        let mut parsed = Self::default();
        for (name, value) in policies.with_prefix(ENTRY_PREFIX) {
            let Some(Ok(node)) = name.strip_prefix(ENTRY_PREFIX).map(str::parse) else { continue };
            if policies.get(&PeerRules::revocation_name(node)).is_some() {
                parsed.revoked.push(node);
            } else if let Ok(settings) = serde_json::from_str(value) {
                parsed.nodes.insert(node, settings);
            }
        }
        parsed
    }

    /// Returns the settings that `node` has published.
    pub fn get(&self, node: NodeId) -> Option<&NodeSettings> {
        self.nodes.get(&node)
    }

    /// Returns whether any node encrypts its data at rest.
    pub fn is_encrypted(&self) -> bool {
        self.nodes.values().any(NodeSettings::is_encrypted)
    }

    /// Returns the changes that publish the settings of node `me`, and that remove the entries of revoked nodes.
    pub fn changes(&self, me: NodeId, own: &NodeSettings, incarnation: u64) -> Vec<PolicyChange> {
        let own = &own.with_secret_since(self.secret_since(me, own).unwrap_or(incarnation));
        let mut changes: Vec<_> = self.revoked.iter().map(|node| (format!("{ENTRY_PREFIX}{node}"), None)).collect();
        if self.get(me) != Some(own) {
            changes.push((format!("{ENTRY_PREFIX}{me}"), Some(serde_json::json!(own).to_string())));
        }
        changes
    }

    /// Returns since when `node` has had a secret of its `current` settings, or `None` if it has not published one yet.
    pub(super) fn secret_since(&self, node: NodeId, current: &NodeSettings) -> Option<u64> {
        let published = self.get(node)?;
        (published.shares_secret_with(current) || current.secrets().is_empty()).then(|| published.secret_since())
    }

    /// Checks that node `me` may store data with its `own` settings. A node that already has unencrypted data may
    /// continue, so that encryption can be enabled one node at a time.
    pub fn check_key(&self, me: NodeId, own: &NodeSettings, directory: DirectoryUse) -> Result<(), SettingConflict> {
        let had_key = self.get(me).is_some_and(NodeSettings::is_encrypted);
        let needs_key = had_key || (directory == DirectoryUse::New && self.is_encrypted());
        if needs_key && own.lacks_key() { Err(SettingConflict::NoKey) } else { Ok(()) }
    }
}

/// A node whose settings are compared.
#[derive(Debug)]
pub(super) struct ComparedNode<'a> {
    pub(super) name: &'a str,
    pub(super) capacity: u32,
    /// The incarnation number, which derives from the start time, or `None` if the node is down.
    pub(super) running_since: Option<u64>,
    /// The incarnation since which the node has had its secret.
    pub(super) secret_since: u64,
    pub(super) settings: &'a NodeSettings,
}

/// Returns the settings that differ between `nodes`, sorted by name.
pub(super) fn differences(nodes: &[ComparedNode<'_>]) -> Vec<SettingDifference> {
    let mut settings: BTreeMap<&str, BTreeMap<String, Vec<String>>> = BTreeMap::new();
    // Clients see a number in place of a secret's hash.
    let mut numbers = BTreeMap::new();
    for node in nodes {
        let mut add = |name, value| settings.entry(name).or_default().entry(value).or_default().push(node.name.into());
        for (name, value) in node.settings.values() {
            add(name.as_str(), value.clone());
        }
        let mut secrets = Vec::new();
        for hash in node.settings.secrets() {
            let next = numbers.len() + 1;
            secrets.push(format!("secret {}", numbers.entry(hash).or_insert(next)));
        }
        add("cluster.secret_file", secrets.join(" and "));
    }
    if nodes.iter().zip(nodes.iter().skip(1)).any(|(one, next)| one.capacity != next.capacity) {
        settings.remove(MEMORY_LIMIT);
    }
    let mut differences = Vec::new();
    for (setting, values) in settings.into_iter().filter(|(_, values)| values.len() > 1) {
        let values = values.into_iter().map(|(value, nodes)| SettingValue { value, nodes }).collect();
        differences.push(SettingDifference { setting: setting.into(), values });
    }
    differences
}

/// Fails if a majority of all `total` nodes is among `nodes` and has none of the secrets in `own`, and one of them is running.
/// If exactly half have another secret, the older secret is right, so that a damaged file stops only its own node. If
/// their age is unknown, the node that started first decides.
pub(super) fn check_secret(
    own: &NodeSettings,
    nodes: &[ComparedNode<'_>],
    total: usize,
) -> Result<(), SettingConflict> {
    let (same, other): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| node.settings.shares_secret_with(own));
    let first_start = |group: &[&ComparedNode<'_>]| group.iter().filter_map(|node| node.running_since).min();
    if first_start(&other).is_none() {
        return Ok(());
    }
    let rank = |group: &[&ComparedNode<'_>]| (group.iter().map(|node| node.secret_since).min(), first_start(group));
    if 2 * other.len() > total || (2 * other.len() == total && rank(&other) < rank(&same)) {
        let names: Vec<&str> = other.iter().map(|node| node.name).collect();
        return Err(SettingConflict::OtherSecret(names.join(", ")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_host::settings::Sources;
    use serde_json::json;

    fn with_flag(name: &str, value: &str) -> NodeSettings {
        let sources = Sources { flags: vec![(name.into(), value.into())], ..Sources::default() };
        NodeSettings::without_secrets(&sources.read().unwrap())
    }

    #[test]
    fn only_a_node_with_unencrypted_data_may_lack_the_key() {
        let plain = with_flag("storage-allow-unencrypted", "false");
        let nodes = [(NodeId(1), with_flag("storage-encryption-key-file", "k")), (NodeId(2), plain.clone())].into();
        let cluster = ClusterSettings { nodes, revoked: Vec::new() };
        let passes = |own, directory| [1, 2, 3].map(|node| cluster.check_key(NodeId(node), own, directory).is_ok());
        assert_eq!(passes(&plain, DirectoryUse::New), [false; 3]);
        assert_eq!(passes(&plain, DirectoryUse::Used), [false, true, true]);
        assert_eq!(passes(&with_flag("storage-allow-unencrypted", "true"), DirectoryUse::New), [true; 3]);
    }

    #[test]
    fn minority_or_later_node_has_the_wrong_secret() {
        let [x, y] = ["x", "y"].map(|hash| serde_json::from_value::<NodeSettings>(json!({"secrets": [hash]})).unwrap());
        let node =
            |settings, running_since| ComparedNode { name: "n", capacity: 1, running_since, secret_since: 0, settings };
        let passes = |nodes: &[ComparedNode<'_>], total| [&x, &y].map(|own| check_secret(own, nodes, total).is_ok());
        for third in [Some(3), None] {
            assert_eq!(passes(&[node(&x, Some(1)), node(&y, Some(2)), node(&y, third)], 3), [false, true]);
        }
        let two = [node(&x, Some(1)), node(&y, Some(2))];
        assert_eq!(passes(&two, 2), [true, false]);
        assert_eq!(passes(&two, 3), [true, true], "the secret of the third node is unknown");
        let [first, second] = two;
        assert_eq!(passes(&[ComparedNode { secret_since: 1, ..first }, second], 2), [false, true]);
    }
}
