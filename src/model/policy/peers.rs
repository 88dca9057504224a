//! The policy entries that decide which nodes may connect. See docs/internals/wire-protocol.md.

use super::Policies;
use crate::base::{NodeId, WallTime};
use crate::ring::Layout;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;
use std::sync::Arc;

/// How long a new context token secret is only accepted, so that all nodes have it before any signs with it.
const SECRET_DELAY_MS: u64 = 5_000;

/// How long a replaced secret is still accepted, because clients hold context tokens that it signed.
const SECRET_RETENTION_MS: u64 = 3_600_000;

/// Replaces the layout version of an owner that stays a member after it has left the layout.
const KEPT: u64 = u64::MAX;

/// What happens to the nodes that a layout change removes without declaring them dead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AfterRemoval {
    /// They are revoked.
    Revoke,
    /// They stay members, as gateways.
    Keep,
}

/// The name of a policy entry, and its new value or `None` to remove it.
pub type PolicyChange = (String, Option<String>);

/// The parsed entries about nodes, tickets and rotations.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct PeerRules {
    /// The keys of all nodes, including revoked ones.
    pub nodes: BTreeMap<NodeId, NodeKeys>,
    /// The nodes that may not connect.
    pub revoked: BTreeMap<NodeId, Revocation>,
    /// The tickets that running nodes have created, by id.
    pub tickets: BTreeMap<String, StoredTicket>,
    /// The nodes that this node refuses without an entry.
    refused: BTreeSet<NodeId>,
    /// For each node whose removal has been proposed, a layout version that still has it.
    owners: BTreeMap<NodeId, u64>,
    /// The nodes that are issuers without `tls.authority_key`.
    appointed: BTreeSet<NodeId>,
    /// The ids of all CA rotations.
    rotations: BTreeSet<String>,
    /// The time and salt of each rotation of the context token secret.
    salts: BTreeSet<(WallTime, String)>,
}

/// The public keys of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeKeys {
    /// The node's name.
    pub name: String,
    /// The hash of the public key in its peer certificate, in hexadecimal.
    pub key: String,
    /// Whether it has ever had the private key of a CA.
    pub had_authority_key: bool,
    /// Whether it issues its own certificate from files that all nodes share.
    pub self_issued: bool,
    /// The [`PeerRules::generation`] and the certificate (PEM) of the last CA that it generated.
    pub authority: Option<(String, String)>,
    /// The id of the ticket with which it joined.
    pub ticket: Option<String>,
    /// The start and the end of its certificate's validity, if it has reported them.
    pub validity: Option<(WallTime, WallTime)>,
    /// The number of CA rotations that it has received, if it has reported them.
    pub rotations: Option<usize>,
}

/// The reason that a node may not connect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Revocation {
    /// It has left the layout, or an admin has revoked it. It can be readmitted.
    Removed,
    /// It was declared dead.
    Dead,
}

/// A ticket without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredTicket {
    /// The node that accepts the ticket.
    pub issuer: NodeId,
    /// The name of the only node that may join, if there is one.
    pub name: Option<String>,
    /// The credential of the admin that created the ticket.
    pub creator: String,
    /// The end of the ticket's lifetime.
    pub expires_at: WallTime,
    /// The hash of the ticket's contents and secret, in hexadecimal.
    pub hash: String,
}

impl PeerRules {
    /// Parses the entries about peers, without visiting the users and tokens.
    pub fn of(policies: &Policies) -> Self {
        let kinds = ["node/", "revoked/", "ticket/", "owner/", "issuer/", "rotation/", "salt/"];
        Self::default().with(kinds.into_iter().flat_map(|kind| policies.with_prefix(kind)))
    }

    /// Returns the rules with the entries that `changes` set. Removals are ignored.
    #[must_use]
    pub fn after(&self, changes: &[PolicyChange]) -> Self {
        self.clone().with(changes.iter().filter_map(|(name, value)| Some((name.as_str(), value.as_deref()?))))
    }

    /// Adds policy entries, given as names and values. Ignores entries of other kinds and invalid ones.
    fn with<'a>(mut self, entries: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        for (name, value) in entries {
            match name.split_once('/') {
                Some(("node", id)) => self.nodes.extend(parse(id, value)),
                Some(("revoked", id)) => self.revoked.extend(parse::<NodeId, Revocation>(id, value)),
                Some(("ticket", id)) => self.tickets.extend(parse(id, value)),
                Some(("owner", id)) => self.owners.extend(parse::<NodeId, u64>(id, value)),
                Some(("issuer", id)) => self.appointed.extend(id.parse::<NodeId>().ok()),
                Some(("rotation", id)) => self.rotations.extend([id.to_owned()]),
                Some(("salt", _)) => self.salts.extend(serde_json::from_str::<(WallTime, String)>(value).ok()),
                _ => {}
            }
        }
        self
    }

    /// Returns the number of CA rotations.
    pub fn rotations(&self) -> usize {
        self.rotations.len()
    }

    /// Returns whether these rules have the result of [`Self::prepare_removals`] for `node`.
    pub fn expects_removal(&self, node: NodeId) -> bool {
        self.owners.contains_key(&node)
    }

    /// Returns whether `node` is revoked, or is about to be.
    pub fn refuses(&self, node: NodeId) -> bool {
        self.revoked.contains_key(&node) || self.refused.contains(&node)
    }

    /// Refuses `node` before its revocation is written. Its CA stays accepted, because only the rotation that follows
    /// comes with the keys of the members that it has certified.
    pub fn refuse(&mut self, node: NodeId) {
        self.refused.insert(node);
    }

    /// Returns a value that changes with every CA rotation, or `None` before the first one.
    pub fn generation(&self) -> Option<String> {
        let ids: Vec<&str> = self.rotations.iter().map(String::as_str).collect();
        (!ids.is_empty()).then(|| blake3::hash(ids.join(" ").as_bytes()).to_string())
    }

    /// Returns the certificates (PEM) of the CAs that members have generated since the last rotation.
    pub fn authorities(&self) -> BTreeMap<NodeId, &str> {
        let current = self.generation();
        let members = self.nodes.iter().filter(|(id, _)| !self.revoked.contains_key(id));
        let generated = members.filter_map(|(id, keys)| Some((*id, keys.authority.as_ref()?)));
        generated
            .filter(|(_, (generation, _))| Some(generation) == current.as_ref())
            .map(|(id, (_, pem))| (id, pem.as_str()))
            .collect()
    }

    /// Returns whether `node` has become an issuer because the cluster had lost its configured issuers.
    pub fn is_appointed(&self, node: NodeId) -> bool {
        self.appointed.contains(&node) && !self.revoked.contains_key(&node)
    }

    /// Returns the change that makes `node` an issuer.
    pub fn appoint(node: NodeId) -> PolicyChange {
        change("issuer", node, Some(()))
    }

    /// Returns whether the cluster can rotate its CA. Nodes with shared files need the CA in those files at every start.
    pub fn can_rotate_authority(&self) -> bool {
        !self.nodes.iter().any(|(id, keys)| keys.self_issued && !self.revoked.contains_key(id))
    }

    /// Returns the changes to make before `next` is proposed as the successor of `current`. A node of a reverted change
    /// gets no such entry, so it stays a member.
    pub fn prepare_removals(current: &Layout, next: &Layout, after: AfterRemoval) -> Vec<PolicyChange> {
        let version = if after == AfterRemoval::Keep { KEPT } else { current.version };
        let leaving = current.nodes.iter().map(|node| node.id).filter(|id| next.node(*id).is_none());
        leaving.map(|id| change("owner", id, Some(version))).collect()
    }

    /// Returns the nodes that the `live` layouts have removed or declared dead, and that are not revoked yet.
    pub fn due_revocations(&self, live: &[Arc<Layout>]) -> BTreeMap<NodeId, Revocation> {
        let has_left =
            |id: NodeId, version| live.iter().all(|layout| layout.version > version && layout.node(id).is_none());
        let left = self.owners.iter().filter(|(id, version)| has_left(**id, **version));
        let mut due: BTreeMap<_, _> = left.map(|(id, _)| (*id, Revocation::Removed)).collect();
        due.extend(
            live.iter().flat_map(|layout| layout.dead.iter().chain(&layout.fenced)).map(|id| (*id, Revocation::Dead)),
        );
        due.retain(|id, _| !self.revoked.contains_key(id));
        due
    }

    /// Returns the changes that revoke a node, and that rotate the CA if it is known to have had a CA key.
    pub fn revoke(&self, node: NodeId, reason: Revocation) -> Vec<PolicyChange> {
        let mut changes = vec![change("revoked", node, Some(reason)), change("owner", node, None::<u64>)];
        let keys = self.nodes.get(&node);
        // The ticket may still be in the command that starts the node.
        changes.extend(keys.and_then(|keys| keys.ticket.as_ref()).map(|id| Self::set_ticket(id, None)));
        if keys.is_some_and(|keys| keys.had_authority_key) && self.can_rotate_authority() {
            // All nodes choose the same id, so that one removal causes one rotation.
            let earlier = self.rotations_for(node);
            changes.push(change("rotation", format!("{node}-{earlier}"), Some(())));
        }
        changes
    }

    /// Returns the number of CA rotations that revocations of `node` have caused.
    pub fn rotations_for(&self, node: NodeId) -> usize {
        self.rotations.iter().filter(|id| id.starts_with(&format!("{node}-"))).count()
    }

    /// Returns the CA rotations that were impossible, or not known to be necessary, at the time of their revocations.
    /// `holders` have had a CA key, even if they have never connected.
    pub fn deferred_rotations(&self, holders: &BTreeSet<NodeId>) -> Vec<PolicyChange> {
        let is_due = |node: &&NodeId| {
            (holders.contains(node) || self.nodes.get(node).is_some_and(|keys| keys.had_authority_key))
                && self.rotations_for(**node) == 0
                && self.can_rotate_authority()
        };
        self.revoked.keys().filter(is_due).map(|node| change("rotation", format!("{node}-0"), Some(()))).collect()
    }

    /// Returns the name of the entry that revokes a node.
    pub fn revocation_name(node: NodeId) -> String {
        Self::readmit(node).0
    }

    /// Returns the changes that rotate the CA and the context token secret and end all tickets. `salt` must be random.
    pub fn rotate(&self, now: WallTime, salt: [u8; 32]) -> Vec<PolicyChange> {
        let id = blake3::hash(&salt);
        let mut changes = vec![change("salt", id, Some((now, blake3::Hash::from(salt).to_string())))];
        if self.can_rotate_authority() {
            changes.push(change("rotation", id, Some(())));
        }
        changes.extend(self.tickets.keys().map(|id| Self::set_ticket(id, None)));
        changes
    }

    /// Returns the salt of the secret that signs context tokens at `now`, and those of all accepted secrets. `None`
    /// stands for the configured secret.
    pub fn salts(&self, now: WallTime) -> (Option<&str>, Vec<Option<&str>>) {
        let mut signing = None;
        let mut accepted = vec![None];
        for (time, salt) in &self.salts {
            let age_ms = now.0.saturating_sub(time.0);
            if age_ms >= SECRET_DELAY_MS {
                signing = Some(salt.as_str());
            }
            if age_ms >= SECRET_RETENTION_MS {
                accepted.clear();
            }
            accepted.push(Some(salt.as_str()));
        }
        (signing, accepted)
    }

    /// Returns the salt of the key that signs scoped tokens. It changes with every rotation, and after every revocation.
    pub fn signing_salt(policies: &Policies) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new();
        for (_, salt) in policies.with_prefix("salt/").chain(policies.with_prefix("revocation-salt/")) {
            hasher.update(salt.as_bytes());
        }
        hasher.finalize().into()
    }

    /// Returns the revoked nodes whose disks may still have the current [`Self::signing_salt`].
    pub fn unsalted_revocations(&self, policies: &Policies) -> Vec<NodeId> {
        let is_unsalted = |node: &NodeId| {
            policies.version(&format!("revocation-salt/{node}")) < policies.version(&Self::revocation_name(*node))
        };
        self.revoked.keys().copied().filter(is_unsalted).collect()
    }

    /// Returns the change that replaces [`Self::signing_salt`] after the revocation of `node`. `salt` must be random.
    pub fn salt_revocation(node: NodeId, salt: [u8; 32]) -> PolicyChange {
        change("revocation-salt", node, Some(blake3::Hash::from(salt).to_string()))
    }

    /// Returns whether `node` has recorded its key, which it does when it first runs as a member.
    pub fn has_run(policies: &Policies, node: NodeId) -> bool {
        policies.get(&format!("node/{node}")).is_some()
    }

    /// Returns the change that lets a revoked node connect again.
    pub fn readmit(node: NodeId) -> PolicyChange {
        change("revoked", node, None::<Revocation>)
    }

    /// Returns the change that records a node's keys.
    pub fn set_keys(node: NodeId, keys: &NodeKeys) -> PolicyChange {
        change("node", node, Some(keys))
    }

    /// Returns the change that stores or removes a ticket.
    pub fn set_ticket(id: &str, ticket: Option<&StoredTicket>) -> PolicyChange {
        change("ticket", id, ticket)
    }
}

fn parse<K: FromStr, V: DeserializeOwned>(id: &str, value: &str) -> Option<(K, V)> {
    Some((id.parse().ok()?, serde_json::from_str(value).ok()?))
}

fn change(kind: &str, id: impl std::fmt::Display, value: Option<impl Serialize>) -> PolicyChange {
    (format!("{kind}/{id}"), value.map(|value| serde_json::to_string(&value).expect("the entries serialize to JSON")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_secret_is_accepted_before_it_signs_and_the_old_one_ends() {
        let rules = PeerRules::default();
        let rules = rules.after(&rules.rotate(WallTime(0), [0; 32]));
        let salt = "0".repeat(64);
        let new = Some(salt.as_str());
        assert_eq!(rules.salts(WallTime(0)), (None, vec![None, new]));
        assert_eq!(rules.salts(WallTime(SECRET_DELAY_MS)), (new, vec![None, new]));
        assert_eq!(rules.salts(WallTime(SECRET_RETENTION_MS)), (new, vec![new]));
    }

    #[test]
    fn rotation_follows_once_the_last_self_issued_node_is_revoked() {
        let keys =
            NodeKeys { had_authority_key: true, self_issued: true, ticket: Some("t".into()), ..NodeKeys::default() };
        let mut rules = PeerRules::default().after(&[1, 2].map(|node| PeerRules::set_keys(NodeId(node), &keys)));
        for node in [1, 2] {
            let changes = rules.revoke(NodeId(node), Revocation::Removed);
            assert!(changes.contains(&PeerRules::set_ticket("t", None)));
            rules = rules.after(&changes);
            rules = rules.after(&rules.deferred_rotations(&BTreeSet::new()));
            assert_eq!(rules.generation().is_some(), node == 2);
        }
        assert_eq!(rules.deferred_rotations(&BTreeSet::new()), []);
    }

    #[test]
    fn only_the_revocation_of_a_key_holder_rotates_the_authority() {
        let holder = NodeKeys { had_authority_key: true, ..NodeKeys::default() };
        let keys = [PeerRules::set_keys(NodeId(1), &holder), PeerRules::set_keys(NodeId(2), &NodeKeys::default())];
        let rules = PeerRules::default().after(&keys);
        let without = |rules: &PeerRules, node| rules.after(&rules.revoke(NodeId(node), Revocation::Removed));
        assert_eq!(without(&rules, 2).generation(), None);
        let once = without(&rules, 1);
        assert!(once.generation().is_some());
        assert_ne!(without(&once, 1).generation(), once.generation(), "a readmitted node is removed again");
    }

    #[test]
    fn node_without_an_entry_rotates_the_authority_only_if_it_is_a_holder() {
        let rules = PeerRules::default().after(&PeerRules::default().revoke(NodeId(1), Revocation::Dead));
        assert_eq!(rules.deferred_rotations(&[NodeId(2)].into()), []);
        assert_eq!(rules.after(&rules.deferred_rotations(&[NodeId(1)].into())).rotations(), 1);
    }
}
