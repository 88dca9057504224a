//! The operator's intentions, and the properties that follow from them once the cluster has settled.

use super::certificate::Certificate;
use super::node::Node;
use super::world::World;
use dunlin_model::base::NodeId;
use dunlin_model::policy::PeerRules;
use std::collections::BTreeSet;

#[derive(Default)]
pub(super) struct Oracle {
    removed: BTreeSet<NodeId>,
    dead: BTreeSet<NodeId>,
    /// All removals, including those that a readmission has undone.
    removals: Vec<NodeId>,
    rotations: usize,
    /// The keys of the members that ran at a check. The whole cluster has had time to record them.
    established: BTreeSet<u64>,
    /// The salt of scoped tokens at the last check, unless a later command may change it.
    signing_salt: Option<[u8; 32]>,
}

impl Oracle {
    pub(super) fn on_removal(&mut self, node: NodeId) {
        self.removed.insert(node);
        self.removals.push(node);
        self.signing_salt = None;
    }

    pub(super) fn on_death(&mut self, node: NodeId) {
        self.dead.insert(node);
        self.on_removal(node);
    }

    pub(super) fn is_dead(&self, node: NodeId) -> bool {
        self.dead.contains(&node)
    }

    pub(super) fn on_readmission(&mut self, node: NodeId) {
        self.removed.remove(&node);
        // The node may bring a salt that it wrote just before it was refused.
        self.signing_salt = None;
    }

    pub(super) fn on_rotation(&mut self) {
        self.rotations += 1;
        self.signing_salt = None;
    }

    pub(super) fn allow_new_salt(&mut self) {
        self.signing_salt = None;
    }

    pub(super) fn is_member(&self, node: NodeId) -> bool {
        !self.removed.contains(&node)
    }

    pub(super) fn is_established(&self, certificate: &Certificate) -> bool {
        self.established.contains(&certificate.key)
    }

    pub(super) fn running_members<'a>(&self, world: &'a World) -> Vec<&'a Node> {
        world.nodes.values().filter(|node| node.process.is_some() && self.is_member(node.id)).collect()
    }

    pub(super) fn check(&mut self, world: &World) {
        let members = self.running_members(world);
        for verifier in &members {
            for peer in &members {
                let result = verifier.admit(&peer.certificate);
                assert!(result.is_ok(), "a member is locked out: {} by {}, {result:?}", peer.id, verifier.id);
            }
            for removed in &self.removed {
                check_refused(verifier, &world.nodes[removed], members[0].id);
            }
            assert!(verifier.disk.policies == members[0].disk.policies, "the policies have not converged");
            self.established.insert(verifier.certificate.key);
        }
        let rules = &members[0].running().rules;
        let was_issuer = |node: &&NodeId| {
            !world.nodes[*node].held.is_empty() || members[0].disk.policies.get(&format!("issuer/{node}")).is_some()
        };
        let causes = self.rotations + self.removals.iter().filter(was_issuer).count();
        assert!(rules.rotations() <= causes, "the CA was rotated without a cause");

        let salt = PeerRules::signing_salt(&members[0].disk.policies);
        assert!(self.signing_salt.replace(salt).is_none_or(|last| last == salt), "scoped tokens ended without a cause");
        assert_eq!(rules.unsalted_revocations(&members[0].disk.policies), [], "a removed node can sign scoped tokens");

        // The cluster waits for an issuer in the layout, and for one that the operator has configured.
        let is_awaited = |node: &Node| {
            let is_placed = world.layouts.newest().node(node.id).is_some();
            node.process.is_none() && self.is_member(node.id) && (is_placed || node.configured.is_some())
        };
        let has_issuer = members.iter().any(|node| node.signer().is_some());
        assert!(has_issuer || world.nodes.values().any(is_awaited), "the cluster has no issuer");
    }
}

/// Tries the certificate of a removed node, and those that its CA keys can forge for a new id and for `member`.
fn check_refused(verifier: &Node, removed: &Node, member: NodeId) {
    let mut certificates = vec![removed.certificate];
    for signer in &removed.held {
        certificates.extend([NodeId(u64::MAX), member].map(|node| Certificate { node, key: 0, signer: *signer }));
    }
    for certificate in certificates {
        let is_refused = verifier.admit(&certificate).is_err();
        assert!(is_refused, "a removed node is admitted: {} by {} with {certificate:?}", removed.id, verifier.id);
    }
}
