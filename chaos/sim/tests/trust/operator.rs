//! Runs rounds of commands and faults. After each round, it heals the cluster and applies the remedies that nodes report.

use super::certificate::{Authority, Certificate};
use super::node::{Disk, Node, salt};
use super::oracle::Oracle;
use super::world::World;
use dunlin_core::control::{AuthorityOrigin, LayoutFreshness, LiveLayouts, Rejection};
use dunlin_model::base::{ClusterId, NodeId, Random, majority};
use dunlin_model::policy::{AfterRemoval, NodeKeys, PeerRules, PolicyChange};
use dunlin_model::ring::{Layout, LayoutNode, Partitioning};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const ROUNDS: usize = 8;
const MAX_NODES: usize = 9;
const MAX_REMEDIES: usize = 16;
const SETTLE_MS: u64 = 12_000;

/// The time in which a command reaches the connected nodes.
const COMMAND_MS: u64 = 600;

pub(super) struct Operator {
    world: World,
    oracle: Oracle,
    /// Whether all nodes have a CA key, as after `dunlin serve`.
    shares_key: bool,
    /// The data directories from which each node can be restored.
    backups: BTreeMap<NodeId, Vec<Disk>>,
    /// The certificates that renewals have replaced.
    previous: Vec<Certificate>,
    /// A member that stays down for whole rounds.
    absent: Option<NodeId>,
    events: BTreeSet<&'static str>,
}

fn layout_node(id: NodeId) -> LayoutNode {
    let (address, membership_address) = (format!("n{}:1", id.0), format!("n{}:2", id.0));
    LayoutNode { id, name: format!("n{}", id.0), zone: String::new(), capacity: 1, address, membership_address }
}

impl Operator {
    pub(super) fn new(seed: u64) -> Operator {
        let mut random = Random::from_seed(seed);
        let count = random.between(3, 6);
        let shares_key = random.chance(0.25);
        let absent = (!shares_key && random.chance(0.3)).then(|| NodeId(random.between(1, 2)));
        Operator { absent, ..Operator::with_nodes(random, count, shares_key) }
    }

    fn with_nodes(mut random: Random, count: u64, shares_key: bool) -> Operator {
        let ids: Vec<NodeId> = (1..=count).map(NodeId).collect();
        let nodes = ids.iter().copied().map(layout_node).collect();
        let layout = Layout::first(ClusterId(1), Partitioning::new(8).unwrap(), 1, nodes).unwrap();
        let layouts = LiveLayouts::single(Arc::new(layout));
        let origin = (!shares_key).then_some(AuthorityOrigin { holder: ids[0], rotations: 0 });
        let signer = Authority { key: random.u64(), origin };
        let mut world = World::new(random, layouts.clone());
        let mut backups = BTreeMap::new();
        for &node in &ids {
            let certificate = Certificate { node, key: world.random.u64(), signer };
            let configured = (shares_key || node == ids[0]).then_some(signer);
            let disk = Disk { policies: Arc::default(), layouts: layouts.clone(), authority: None };
            backups.insert(node, vec![disk.clone()]);
            world.nodes.insert(node, Node::new(certificate, vec![signer], configured, disk));
        }
        let oracle = Oracle::default();
        Operator { world, oracle, shares_key, backups, previous: Vec::new(), absent: None, events: BTreeSet::new() }
    }

    /// Returns the kinds of events that have occurred. Panics if a property is violated.
    pub(super) fn run(mut self) -> BTreeSet<&'static str> {
        self.settle();
        for _ in 0..ROUNDS {
            match self.world.random.below(10) {
                0 if self.placed().len() > 2 => self.take_over(),
                1..=3 => self.lose_disks(),
                _ => self.run_commands(),
            }
            if self.world.random.chance(0.25) {
                self.absent = None;
            }
            self.settle();
        }
        self.events
    }

    fn note(&mut self, event: &'static str, node: NodeId) {
        println!("{} ms: {event} {}", self.world.now().wall.0, node.0);
        self.events.insert(event);
    }

    fn pick(&mut self, accepts: impl Fn(&Operator, &Node) -> bool) -> Option<NodeId> {
        let ids: Vec<NodeId> =
            self.world.nodes.values().filter(|node| accepts(self, node)).map(|node| node.id).collect();
        self.world.random.pick(&ids).copied()
    }

    fn is_placed(&self, node: NodeId) -> bool {
        self.world.layouts.newest().node(node).is_some()
    }

    fn placed(&self) -> Vec<NodeId> {
        self.world.layouts.newest().nodes.iter().map(|node| node.id).collect()
    }

    fn rules(&self, node: NodeId) -> &PeerRules {
        &self.world.nodes[&node].running().rules
    }

    /// Picks a node that can handle commands.
    fn pick_ready(&mut self) -> Option<NodeId> {
        self.pick(|this, node| {
            this.is_placed(node.id) && node.is_synchronized() && node.disk.layouts == this.world.layouts
        })
    }

    /// Returns a majority of the layout that is connected to `via`.
    fn quorum(&self, via: NodeId) -> Option<Vec<NodeId>> {
        let peers = self.world.nodes[&via].running().links.keys().copied();
        let peers = peers.filter(|peer| self.is_placed(*peer) && self.world.nodes[peer].is_synchronized());
        let connected: Vec<NodeId> = [via].into_iter().chain(peers).collect();
        connected.get(..majority(self.placed().len())).map(<[NodeId]>::to_vec)
    }

    fn write(&mut self, via: NodeId, changes: Vec<PolicyChange>) {
        let now = self.world.now();
        self.world.node(via).write(now, changes);
        self.world.run(COMMAND_MS);
    }

    fn run_commands(&mut self) {
        if self.absent.is_none() && self.world.random.chance(0.4) {
            let gateway = self.pick(|this, node| node.signer().is_some() && !this.is_placed(node.id));
            let node = gateway.or(self.pick(|this, node| this.oracle.is_member(node.id))).unwrap();
            self.note("absence", node);
            self.absent = Some(node);
            self.world.stop(node);
        }
        for _ in 0..self.world.random.between(1, 8) {
            self.inject_fault();
            if let Some(via) = self.pick_ready() {
                self.command(via);
            }
        }
        self.inject_fault();
    }

    /// Removed nodes also run, and ignore the removal rule.
    fn inject_fault(&mut self) {
        let Some(node) = self.pick(|this, node| this.absent != Some(node.id)) else { return };
        match self.world.random.below(8) {
            0 => {
                self.note("crash", node);
                self.world.stop(node);
            }
            1 | 2 => {
                self.note("restart", node);
                self.world.stop(node);
                self.world.start(node);
            }
            3 | 4 => {
                self.note("partition", node);
                self.world.separated.insert(node);
            }
            5 => {
                self.note("heal", node);
                self.world.separated.clear();
            }
            _ => {}
        }
        let longest_ms = *self.world.random.pick(&[300, 2_000, 6_000]).unwrap();
        let pause_ms = self.world.random.between(1, longest_ms);
        self.world.run(pause_ms);
    }

    /// Runs a random command. Returns `None` if it is not possible. Commands that change the members need a majority,
    /// without which their outcome is unknown.
    fn command(&mut self, via: NodeId) -> Option<()> {
        match self.world.random.below(12) {
            0 => self.rotate(via),
            1 | 2 => self.renew(),
            _ if self.quorum(via).is_none() => None,
            3 | 4 => self.join(via),
            5 | 6 => self.readmit(via),
            _ if self.world.layouts.versions.len() > 1 => None,
            7 => self.revoke(via),
            8 => self.add(via),
            _ => self.remove(via),
        }
    }

    fn rotate(&mut self, via: NodeId) -> Option<()> {
        let salt = salt(&mut self.world.random);
        let changes = self.world.nodes[&via].members().rotate(self.rules(via), self.world.now().wall, salt).ok()?;
        self.note("rotation", via);
        self.oracle.on_rotation();
        self.write(via, changes);
        Some(())
    }

    /// Gives some running members new certificates.
    fn renew(&mut self) -> Option<()> {
        let issuer = self.pick(|this, node| this.oracle.is_member(node.id) && node.signer().is_some())?;
        let signer = self.world.nodes[&issuer].signer()?;
        for node in self.placed() {
            let accepts =
                |own: &Node| own.process.is_some() && own.admit(&Certificate { node, key: 0, signer }).is_ok();
            if accepts(&self.world.nodes[&node]) && self.world.random.chance(0.8) {
                self.note("renewal", node);
                self.issue(issuer, node);
            }
        }
        Some(())
    }

    fn issue(&mut self, issuer: NodeId, node: NodeId) {
        let signer = self.world.nodes[&issuer].signer().unwrap();
        let certificate = Certificate { node, key: self.world.random.u64(), signer };
        self.previous.push(std::mem::replace(&mut self.world.node(node).certificate, certificate));
        self.world.node(node).trusted.push(signer);
    }

    fn join(&mut self, via: NodeId) -> Option<()> {
        if !self.rules(via).is_appointed(via) && self.world.nodes[&via].members().may_appoint(self.rules(via)) {
            self.write(via, vec![PeerRules::appoint(via)]);
        }
        let signer = self.world.nodes[&via].signer().filter(|_| self.world.nodes.len() < MAX_NODES)?;
        let node = NodeId(self.world.nodes.len() as u64 + 1);
        self.note("join", node);
        let key = self.world.random.u64();
        let keys = NodeKeys { key: key.to_string(), had_authority_key: self.shares_key, ..NodeKeys::default() };
        self.write(via, vec![PeerRules::set_keys(node, &keys)]);
        let issuer = &self.world.nodes[&via];
        let disk = Disk { authority: None, ..issuer.disk.clone() };
        let trusted = [&[signer], &issuer.trusted[..]].concat();
        let configured = self.shares_key.then_some(signer);
        self.world.nodes.insert(node, Node::new(Certificate { node, key, signer }, trusted, configured, disk));
        self.world.start(node);
        Some(())
    }

    fn readmit(&mut self, via: NodeId) -> Option<()> {
        let node =
            self.pick(|this, node| this.rules(via).revoked.contains_key(&node.id) && !this.oracle.is_dead(node.id))?;
        let changes = self.world.nodes[&via].members().readmit(self.rules(via), node).ok()?;
        self.note("readmission", node);
        self.oracle.on_readmission(node);
        self.write(via, changes);
        Some(())
    }

    fn revoke(&mut self, via: NodeId) -> Option<()> {
        let node = self.pick(|this, node| this.oracle.is_member(node.id) && !this.is_placed(node.id))?;
        let changes = self.world.nodes[&via].members().revoke(self.rules(via), node).ok()?;
        changes.first()?;
        self.note("revocation", node);
        self.oracle.on_removal(node);
        self.write(via, changes);
        Some(())
    }

    fn layout_of(&self, nodes: impl Iterator<Item = NodeId>) -> Layout {
        self.world.layouts.newest().change(nodes.map(layout_node).collect(), 1).unwrap()
    }

    /// Adds the connected gateways to the layout. Without any, the change only ends the list of dead nodes.
    fn add(&mut self, via: NodeId) -> Option<()> {
        let peers = self.world.nodes[&via].running().links.keys().copied();
        let gateways = peers.filter(|node| self.oracle.is_member(*node) && !self.is_placed(*node));
        let next = self.layout_of(gateways.chain(self.placed()));
        let voters = self.quorum(via)?;
        self.note("addition", via);
        self.world.decide(next, &voters);
        Some(())
    }

    fn remove(&mut self, via: NodeId) -> Option<()> {
        let node = self.pick(|this, node| this.is_placed(node.id) && node.id != via && this.placed().len() > 2)?;
        let issuer = self.pick(|this, node| this.is_placed(node.id) && node.id != via && node.signer().is_some());
        let node = issuer.filter(|_| self.world.random.chance(0.5)).unwrap_or(node);
        let is_dead = !self.world.nodes[&via].running().links.contains_key(&node) || self.world.random.chance(0.2);
        let after = if !is_dead && self.world.random.chance(0.4) { AfterRemoval::Keep } else { AfterRemoval::Revoke };
        self.remove_node(via, node, after, is_dead)
    }

    fn remove_node(&mut self, via: NodeId, node: NodeId, after: AfterRemoval, is_dead: bool) -> Option<()> {
        let mut next = self.layout_of(self.placed().into_iter().filter(|id| *id != node));
        self.write(via, PeerRules::prepare_removals(self.world.layouts.newest(), &next, after));
        let voters = self.quorum(via)?;
        if is_dead {
            self.note("death", node);
            self.oracle.on_death(node);
            next = next.declaring_dead([node]).unwrap();
        } else if after == AfterRemoval::Revoke {
            self.note("removal", node);
            self.oracle.on_removal(node);
        } else {
            self.note("removal to a gateway", node);
        }
        self.world.decide(next, &voters);
        Some(())
    }

    /// Loses half of the layout or more.
    fn take_over(&mut self) {
        let via = self.pick_ready().unwrap();
        let mut lost = self.placed();
        let count = lost.len().div_ceil(2);
        lost.retain(|node| *node != via);
        lost.sort_by_key(|node| Some(*node) != self.absent);
        lost.truncate(count);
        for node in &lost {
            self.note("takeover", *node);
            self.oracle.on_death(*node);
            self.world.stop(*node);
        }
        let survivors: Vec<NodeId> = self.placed().into_iter().filter(|node| !lost.contains(node)).collect();
        let next = self.layout_of(survivors.iter().copied()).declaring_dead(lost).unwrap().forced();
        self.write(via, PeerRules::prepare_removals(self.world.layouts.newest(), &next, AfterRemoval::Revoke));
        self.world.decide(next, &survivors);
        for _ in 0..3 {
            self.inject_fault();
        }
    }

    /// Wipes, rebuilds or restores any nodes of the layout but one, which may be unreachable at first.
    fn lose_disks(&mut self) {
        let survivor = self.pick_ready().unwrap();
        let mut lost = BTreeSet::new();
        for node in self.placed() {
            if node == survivor || self.absent == Some(node) || self.world.random.chance(0.3) {
                continue;
            }
            let empty = |layouts| Disk { policies: Arc::default(), layouts, authority: None };
            let (event, mut disk) = match self.world.random.below(3) {
                0 => ("wipe", empty(self.backups[&node][0].layouts.clone())),
                1 => ("rebuild", empty(self.world.layouts.clone())),
                _ => ("restore", self.world.random.pick(&self.backups[&node]).unwrap().clone()),
            };
            self.note(event, node);
            disk.layouts.freshness = LayoutFreshness::Unknown;
            self.world.stop(node);
            self.world.node(node).disk = disk;
            self.world.start(node);
            lost.insert(node);
        }
        // If all nodes of an outdated layout have lost their disks, none of them knows that a survivor exists.
        for node in &lost {
            if self.world.nodes[node].disk.layouts.newest().nodes.iter().all(|member| lost.contains(&member.id)) {
                self.oracle.allow_new_salt();
            }
        }
        if self.world.random.chance(0.5) {
            self.note("partition", survivor);
            self.world.separated.insert(survivor);
            self.world.run(SETTLE_MS);
        }
        for _ in 0..3 {
            self.inject_fault();
            // A node without its disk accepts a removed node until it reaches a member.
            if self.world.nodes.values().any(|node| node.process.is_some() && !self.oracle.is_member(node.id)) {
                self.oracle.allow_new_salt();
            }
        }
    }

    fn settle(&mut self) {
        let is_needed = |node| {
            let layouts = &self.world.layouts;
            layouts.active_members().contains(&node) && (layouts.versions.len() > 1 || self.placed().len() < 3)
        };
        if self.absent.is_some_and(is_needed) {
            self.absent = None;
        }
        println!("{} ms: settling without {:?}", self.world.now().wall.0, self.absent);
        self.world.separated.clear();
        let leaving = self.world.layouts.active_members();
        for node in self.world.nodes.keys().copied().collect::<Vec<_>>() {
            if (self.oracle.is_member(node) || leaving.contains(&node)) && self.absent != Some(node) {
                self.world.start(node);
            }
        }
        for _ in 0..MAX_REMEDIES {
            self.world.run(SETTLE_MS);
            if !self.apply_remedy() {
                break;
            }
        }
        self.oracle.check(&self.world);
        for node in self.world.nodes.keys().copied().collect::<Vec<_>>() {
            self.backups.entry(node).or_default().push(self.world.nodes[&node].disk.clone());
            if !self.oracle.is_member(node) {
                self.world.stop(node);
            }
        }
    }

    /// Applies the remedy for one refusal of a documented kind. Returns whether there was one.
    fn apply_remedy(&mut self) -> bool {
        let leaving = self.world.layouts.active_members();
        let is_needed =
            |node: &&Node| node.process.is_some() && (self.oracle.is_member(node.id) || leaving.contains(&node.id));
        let nodes: Vec<NodeId> = self.world.nodes.values().filter(is_needed).map(|node| node.id).collect();
        for (&verifier, &peer) in nodes.iter().flat_map(|one| nodes.iter().map(move |other| (one, other))) {
            let certificate = self.world.nodes[&peer].certificate;
            match self.world.nodes[&verifier].admit(&certificate) {
                Err(Rejection::MissedRotation) => {
                    self.note("remedy: append a CA", verifier);
                    let trusted = self.world.nodes[&peer].trusted.clone();
                    self.world.node(verifier).trusted.extend(trusted);
                    return true;
                }
                Err(Rejection::ReplacedAuthority)
                    if !self.oracle.is_established(&certificate) && self.replace_certificate(verifier, peer) =>
                {
                    return true;
                }
                _ => {}
            }
        }
        false
    }

    /// Replaces a key that was new at a rotation. Returns `false` if no certificate that `verifier` accepts is available.
    fn replace_certificate(&mut self, verifier: NodeId, node: NodeId) -> bool {
        let accepts =
            |this: &Operator, certificate: &Certificate| this.world.nodes[&verifier].admit(certificate).is_ok();
        let can_issue = |this: &Operator, issuer: &Node| {
            issuer.signer().is_some_and(|signer| accepts(this, &Certificate { node, key: 0, signer }))
        };
        if let Some(issuer) = self.pick(can_issue) {
            self.note("remedy: issue a certificate", node);
            self.issue(issuer, node);
        } else if let Some(&previous) = self.previous.iter().find(|old| old.node == node && accepts(self, old)) {
            self.note("remedy: restore a certificate", node);
            self.world.stop(node);
            self.world.node(node).certificate = previous;
            self.world.start(node);
        } else if let Some(absent) = self.absent.take() {
            self.world.start(absent);
        } else {
            return false;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::policy::Policies;

    const NODES: [NodeId; 4] = [NodeId(1), NodeId(2), NodeId(3), NodeId(4)];

    /// Returns a settled cluster whose first node has the CA key.
    fn four_nodes() -> Operator {
        let mut cluster = Operator::with_nodes(Random::from_seed(1), 4, false);
        cluster.settle();
        cluster
    }

    fn declare_dead(cluster: &mut Operator, via: NodeId, node: NodeId) {
        cluster.world.stop(node);
        cluster.remove_node(via, node, AfterRemoval::Revoke, true).unwrap();
    }

    /// Restarts `nodes` with `policies`, and runs them without the other nodes for a while.
    fn run_apart(cluster: &mut Operator, nodes: &[NodeId], policies: &Arc<Policies>) {
        for node in nodes {
            cluster.world.stop(*node);
            cluster.world.node(*node).disk.policies = Arc::clone(policies);
            cluster.world.separated.insert(*node);
            cluster.world.start(*node);
        }
        cluster.world.run(SETTLE_MS);
    }

    #[test]
    fn appointed_issuer_that_cannot_generate_an_authority_is_replaced() {
        let (mut cluster, [a, b, c, _]) = (four_nodes(), NODES);
        declare_dead(&mut cluster, c, a);
        cluster.settle();
        assert!(cluster.rules(c).is_appointed(b));
        cluster.remove_node(c, b, AfterRemoval::Keep, false).unwrap();
        cluster.settle();
        cluster.absent = Some(b);
        cluster.world.stop(b);
        cluster.rotate(c).unwrap();
        cluster.settle();
    }

    #[test]
    fn rebuilt_or_restored_majority_does_not_repeat_a_revocation() {
        let (mut cluster, [a, b, c, d]) = (four_nodes(), NODES);
        let backup = Arc::clone(&cluster.world.nodes[&b].disk.policies);
        declare_dead(&mut cluster, a, d);
        cluster.settle();
        for policies in [Arc::default(), backup] {
            run_apart(&mut cluster, &[b, c], &policies);
            assert!(cluster.world.nodes[&b].is_synchronized());
            cluster.settle();
        }
    }

    #[test]
    fn unsynchronized_node_refuses_a_dead_node_without_repeating_its_revocation() {
        let (mut cluster, [a, b, _, d]) = (four_nodes(), NODES);
        declare_dead(&mut cluster, a, d);
        let outdated = Arc::clone(&cluster.world.nodes[&b].disk.policies);
        cluster.settle();
        run_apart(&mut cluster, &[b], &outdated);
        assert_eq!(cluster.world.nodes[&b].admit(&cluster.world.nodes[&d].certificate), Err(Rejection::Revoked));
        cluster.settle();
    }

    #[test]
    fn node_with_outdated_policies_admits_the_members_that_a_dead_issuer_has_certified() {
        let (mut cluster, [a, b, c, _]) = (four_nodes(), NODES);
        cluster.rotate(a).unwrap();
        cluster.settle();
        let outdated = Arc::clone(&cluster.world.nodes[&b].disk.policies);
        cluster.issue(a, c);
        cluster.settle();
        declare_dead(&mut cluster, b, a);
        cluster.settle();
        run_apart(&mut cluster, &[b], &outdated);
        assert_eq!(cluster.world.nodes[&b].admit(&cluster.world.nodes[&c].certificate), Ok(()));
    }

    #[test]
    fn minority_does_not_undo_a_readmission() {
        let (mut cluster, [a, b, _, d]) = (four_nodes(), NODES);
        cluster.remove_node(a, d, AfterRemoval::Revoke, false).unwrap();
        cluster.world.separated.insert(b);
        cluster.world.run(SETTLE_MS);
        // The model may let the separated node notice the end of the change first.
        let ended = cluster.world.layouts.clone();
        cluster.world.node(a).set_layouts(ended.clone());
        cluster.world.run(SETTLE_MS);
        cluster.readmit(a).unwrap();
        cluster.world.node(b).set_layouts(ended);
        cluster.world.run(SETTLE_MS);
        assert!(cluster.rules(b).revoked.is_empty());
        cluster.settle();
    }
}
