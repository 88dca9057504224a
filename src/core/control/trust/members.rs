//! The decisions that follow from the current members: issuers, operator commands, and certificates at risk.

use crate::control::layouts::{LayoutFreshness, LiveLayouts};
use dunlin_model::base::{NodeId, WallTime, majority};
use dunlin_model::policy::{PeerRules, PolicyChange, Revocation};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How long before its expiry a certificate is reported: 21 days, as in the alerting rules.
const EXPIRY_NOTICE_MS: u64 = 21 * 24 * 3_600_000;

/// One node's view of the members.
#[derive(Debug, Clone)]
pub struct Members {
    /// This node.
    pub me: NodeId,
    /// The live layouts.
    pub layouts: Arc<LiveLayouts>,
    /// The boot id of each peer that is up.
    pub up: BTreeMap<NodeId, u64>,
    /// Whether `tls.authority_key` is set, for each node whose settings are known.
    pub has_authority_key: BTreeMap<NodeId, bool>,
}

/// The reason that an operator's command was refused. The variants have the name of the node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TrustError {
    /// The node to revoke is in a live layout.
    #[error("{0:?} is in the layout; remove it with `dunlin cluster leave`, which also revokes it")]
    InLayout(String),
    /// A node cannot revoke itself.
    #[error("{0:?} is handling this request; send it to another node")]
    OwnNode(String),
    /// The node to readmit was declared dead.
    #[error("{0:?} was declared dead, so it can join only as a new node")]
    Dead(String),
    /// The key of a node in the layout is not recorded.
    #[error("{0:?} has never connected, so a rotation would lock it out; start it or remove it first")]
    UnknownKey(String),
    /// The cluster has no issuer, and may not appoint one.
    #[error(
        "no node has the CA key, so no node could generate the next CA; first copy ca-key.pem to a node, set its \
         tls.authority_key and restart it"
    )]
    NoIssuer,
}

/// A reason that a member may be unable to connect, now or later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CertificateRisk {
    /// Its certificate is valid only from this time on.
    NotYetValid(WallTime),
    /// Its certificate expires soon, at this time.
    Expiring(WallTime),
    /// Its certificate has expired at this time.
    Expired(WallTime),
    /// It is down, and has missed this number of rotations.
    MissedRotations(usize),
    /// The CA was rotated before its key was recorded.
    UnrecordedKey,
}

impl Members {
    /// Returns the issuers. A gateway counts only while it is up.
    pub fn issuers(&self, rules: &PeerRules) -> BTreeSet<NodeId> {
        let mut issuers = self.current();
        issuers.retain(|node| rules.is_appointed(*node) || self.is_configured(rules, *node));
        issuers
    }

    /// Returns whether a node may become an issuer without `tls.authority_key`: the first CA has been replaced, and no CA
    /// that the operator has configured succeeds it.
    pub fn may_appoint(&self, rules: &PeerRules) -> bool {
        rules.rotations() > 0
            && rules.authorities().keys().all(|node| rules.is_appointed(*node))
            && !self.current().into_iter().any(|node| self.is_configured(rules, node))
    }

    /// Returns the node that must become an issuer, if the cluster has none. Nodes with different views may choose
    /// different successors, which is safe because each issuer has its own CA.
    pub(super) fn successor(&self, rules: &PeerRules) -> Option<NodeId> {
        if !self.may_appoint(rules) || !self.issuers(rules).is_empty() {
            return None;
        }
        let candidates = self.layouts.newest().nodes.iter().filter(|node| self.is_up(node.id));
        candidates.min_by_key(|node| &node.name).map(|node| node.id)
    }

    /// Returns the changes that revoke a node outside the layouts, which are none if it is revoked already.
    pub fn revoke(&self, rules: &PeerRules, node: NodeId) -> Result<Vec<PolicyChange>, TrustError> {
        if rules.revoked.contains_key(&node) {
            Ok(Vec::new())
        } else if self.layouts.members().contains(&node) {
            Err(TrustError::InLayout(self.name_of(rules, node)))
        } else if node == self.me {
            Err(TrustError::OwnNode(self.name_of(rules, node)))
        } else {
            Ok(rules.revoke(node, Revocation::Removed))
        }
    }

    /// Returns the changes that let a removed node connect again.
    pub fn readmit(&self, rules: &PeerRules, node: NodeId) -> Result<Vec<PolicyChange>, TrustError> {
        if rules.revoked.get(&node) == Some(&Revocation::Dead) {
            return Err(TrustError::Dead(self.name_of(rules, node)));
        }
        Ok(vec![PeerRules::readmit(node)])
    }

    /// Returns the changes that rotate the CA and the context token secret, and end all tickets. `salt` must be random.
    pub fn rotate(&self, rules: &PeerRules, now: WallTime, salt: [u8; 32]) -> Result<Vec<PolicyChange>, TrustError> {
        if let Some(node) = self.layouts.newest().nodes.iter().find(|node| !rules.nodes.contains_key(&node.id)) {
            return Err(TrustError::UnknownKey(node.name.clone()));
        }
        if self.issuers(rules).is_empty() && !self.may_appoint(rules) {
            return Err(TrustError::NoIssuer);
        }
        Ok(rules.rotate(now, salt))
    }

    /// Returns the risks of the nodes in the newest layout, and of the other members that are up. Of a stopped gateway,
    /// it returns only the missed rotations.
    pub fn risks(&self, rules: &PeerRules, now: WallTime) -> Vec<(NodeId, CertificateRisk)> {
        let mut risks = Vec::new();
        for node in self.current() {
            let Some(keys) = rules.nodes.get(&node) else {
                if rules.rotations() > 0 && !self.is_up(node) {
                    risks.push((node, CertificateRisk::UnrecordedKey));
                }
                continue;
            };
            match keys.validity {
                Some((start, _)) if now < start => risks.push((node, CertificateRisk::NotYetValid(start))),
                Some((_, end)) if now > end => risks.push((node, CertificateRisk::Expired(end))),
                Some((_, end)) if end.0 - now.0 < EXPIRY_NOTICE_MS => {
                    risks.push((node, CertificateRisk::Expiring(end)))
                }
                _ => {}
            }
        }
        for (node, keys) in &rules.nodes {
            let missed = keys.rotations.map_or(0, |known| rules.rotations().saturating_sub(known));
            if missed > 0 && !self.is_up(*node) && !rules.revoked.contains_key(node) {
                risks.push((*node, CertificateRisk::MissedRotations(missed)));
            }
        }
        risks
    }

    /// Returns the name of a node, or its id if the name is unknown.
    pub fn name_of(&self, rules: &PeerRules, node: NodeId) -> String {
        let placed = self.layouts.newest().node(node).map(|node| &node.name);
        placed.or(rules.nodes.get(&node).map(|keys| &keys.name)).cloned().unwrap_or_else(|| node.to_string())
    }

    pub(super) fn has_current_layouts(&self) -> bool {
        self.layouts.freshness == LayoutFreshness::Current
    }

    pub(super) fn reaches_majority(&self) -> bool {
        let nodes = &self.layouts.newest().nodes;
        nodes.iter().filter(|node| self.is_up(node.id)).count() >= majority(nodes.len())
    }

    pub(super) fn reaches_all(&self) -> bool {
        self.layouts.newest().nodes.iter().all(|node| self.is_up(node.id))
    }

    fn is_up(&self, node: NodeId) -> bool {
        node == self.me || self.up.contains_key(&node)
    }

    /// Returns the nodes of the newest layout, and the other members that are up.
    fn current(&self) -> BTreeSet<NodeId> {
        let placed = self.layouts.newest().nodes.iter().map(|node| node.id);
        placed.chain(self.up.keys().copied()).chain([self.me]).collect()
    }

    fn is_configured(&self, rules: &PeerRules, node: NodeId) -> bool {
        if rules.revoked.contains_key(&node) {
            return false;
        }
        match self.has_authority_key.get(&node) {
            Some(has_key) => *has_key,
            None => !rules.is_appointed(node) && rules.nodes.get(&node).is_some_and(|keys| keys.had_authority_key),
        }
    }
}
