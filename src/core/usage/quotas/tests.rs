//! Runs the protocol on an instant network. All data is in the only partition.

use super::QuotaDecision::{Accepted, Refused};
use super::context::Context;
use super::*;
use crate::control::{LayoutReplicator, LayoutState, PeerState, View};
use dunlin_model::base::{ClusterId, KeyPrefix, NodeId, Random, Time};
use dunlin_model::policy::{Namespace, Namespaces};
use dunlin_model::ring::{Layout, LayoutNode, PartitionId, Partitioning};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

const LIMIT: u64 = 10_000_000;

struct Cluster {
    layout: Arc<Layout>,
    namespaces: Arc<Namespaces>,
    nodes: Vec<QuotaNode>,
    now: Time,
    /// The node whose messages are lost.
    isolated: Option<u64>,
    stored: BTreeMap<KeyPrefix, u64>,
    hint_targets: Vec<NodeId>,
    limit: u64,
    messages: u64,
    decisions: BTreeMap<u64, QuotaDecision>,
    listed: BTreeMap<KeyPrefix, u64>,
}

fn prefix(number: u64) -> KeyPrefix {
    KeyPrefix::new(format!("{number}/"))
}

impl Cluster {
    fn new(nodes: u64, namespaces: u64) -> Cluster {
        let members = (0..nodes).map(LayoutNode::numbered).collect();
        let layout = Layout::first(ClusterId(7), Partitioning::new(1).unwrap(), 3, members).unwrap();
        let namespace = |number| (prefix(number), Namespace { max_bytes: Some(LIMIT), ..Namespace::default() });
        let mut cluster = Cluster {
            layout: Arc::new(layout),
            namespaces: Arc::new(Namespaces::new((0..namespaces).map(namespace))),
            nodes: Vec::new(),
            now: Time(0),
            isolated: None,
            stored: BTreeMap::new(),
            hint_targets: Vec::new(),
            limit: LIMIT,
            messages: 0,
            decisions: BTreeMap::new(),
            listed: BTreeMap::new(),
        };
        cluster.nodes = (0..nodes).map(|node| QuotaNode::new(cluster.view(node), node)).collect();
        cluster.wait(2000);
        cluster.messages = 0;
        cluster
    }

    fn is_linked(&self, a: u64, b: u64) -> bool {
        self.isolated != Some(a) && self.isolated != Some(b)
    }

    fn view(&self, me: u64) -> Arc<View> {
        let state = LayoutState::new(Arc::clone(&self.layout));
        let layouts = LayoutReplicator::new(NodeId(me), Default::default(), state, Random::from_seed(0));
        let peers = self.layout.nodes.iter().filter(|node| node.id.0 != me && self.is_linked(me, node.id.0));
        let peers = peers.map(|node| (node.id, PeerState::Up { boot_id: 0 })).collect();
        Arc::new(View { peers, namespaces: Arc::clone(&self.namespaces), ..View::initial(NodeId(me), &layouts) })
    }

    fn coordinator(&self) -> u64 {
        Context::new(self.view(0), 0).coordinator(&prefix(0)).0
    }

    /// Isolates a node or ends its isolation, and lets all nodes detect that.
    fn isolate(&mut self, node: Option<u64>) {
        self.isolated = node;
        for node in 0..self.nodes.len() as u64 {
            self.handle(node, QuotaInput::View(self.view(node)));
        }
    }

    fn handle(&mut self, node: u64, input: QuotaInput) {
        let mut inputs = VecDeque::from([(node, input)]);
        while let Some((node, input)) = inputs.pop_front() {
            self.now.0 += 1;
            for effect in self.nodes[node as usize].handle(self.now, input) {
                match effect {
                    QuotaEffect::Send(to, message) => {
                        self.messages += to.len() as u64;
                        for to in to.iter().filter(|to| self.is_linked(node, to.0)) {
                            inputs.push_back((to.0, QuotaInput::Message(NodeId(node), message.clone())));
                        }
                    }
                    QuotaEffect::Scan(id, prefixes) => {
                        let is_primary = self.layout.is_primary(PartitionId(0), NodeId(node));
                        let size = |prefix| self.stored.get(prefix).copied().filter(|_| is_primary).unwrap_or(0);
                        let bytes = prefixes.iter().map(|prefix| [(PartitionId(0), size(prefix))].into()).collect();
                        let hint_targets = self.hint_targets.clone();
                        inputs.push_back((node, QuotaInput::Scanned { id, bytes, hint_targets }));
                    }
                    QuotaEffect::Decided(charge, decision) => assert_eq!(self.decisions.insert(charge, decision), None),
                    QuotaEffect::Listed(usage) => self.listed = usage,
                }
            }
        }
    }

    fn wait(&mut self, milliseconds: u64) {
        let end = self.now + Duration::from_millis(milliseconds);
        while let Some((at, node)) =
            self.nodes.iter().map(QuotaNode::deadline).zip(0..).min().filter(|(at, _)| *at <= end)
        {
            self.now = self.now.max(at);
            self.handle(node, QuotaInput::Tick);
        }
        self.now = self.now.max(end);
    }

    fn charge(&mut self, node: u64, namespace: u64, bytes: u64) -> u64 {
        let charge = self.now.0;
        self.handle(node, QuotaInput::Charge { charge, prefix: prefix(namespace), limit: self.limit, bytes });
        charge
    }

    fn write(&mut self, node: u64, namespace: u64, bytes: u64) -> QuotaDecision {
        let charge = self.charge(node, namespace, bytes);
        while !self.decisions.contains_key(&charge) {
            assert!(self.now.since(Time(charge)) < Duration::from_secs(1), "the write is still waiting");
            self.wait(5);
        }
        if self.decisions[&charge] == Accepted {
            *self.stored.entry(prefix(namespace)).or_default() += bytes;
        }
        self.handle(node, QuotaInput::Release(prefix(namespace), charge));
        self.decisions[&charge]
    }

    fn assert_all_decide(&mut self, decision: QuotaDecision) {
        for node in 0..self.nodes.len() as u64 {
            assert_eq!(self.write(node, 0, 1), decision, "node {node}");
        }
    }
}

#[test]
fn write_costs_at_most_one_round_trip_at_any_rate_and_cluster_size() {
    for (nodes, namespaces) in [(12, 1), (100, 1), (30, 200)] {
        let mut cluster = Cluster::new(nodes, namespaces);
        for interval_ms in [1, 33, 5000] {
            for number in 0..200 {
                assert_eq!(cluster.write(number % nodes, number % namespaces, 100), Accepted);
                cluster.wait(interval_ms);
            }
            assert!(std::mem::take(&mut cluster.messages) <= 400, "{nodes} nodes, every {interval_ms} ms");
        }
        assert!(cluster.nodes.iter().all(|node| node.deadline() == Time::NEVER), "an idle quota has no timer");
    }
}

#[test]
fn steady_writer_rarely_renews_its_allowance() {
    let mut cluster = Cluster::new(12, 1);
    let node = (cluster.coordinator() + 1) % 12;
    for _ in 0..2000 {
        cluster.write(node, 0, 100);
        cluster.wait(1);
    }
    assert!(cluster.messages < 40, "{}", cluster.messages);
}

#[test]
fn refusals_share_measurements_and_end_after_a_delete() {
    for nodes in [12, 100] {
        let mut cluster = Cluster::new(nodes, 1);
        cluster.write(0, 0, LIMIT);
        for number in 0..300 {
            assert_eq!(cluster.write(number % nodes, 0, 1), Refused);
            cluster.wait(33);
        }
        assert!(cluster.messages < 5 * 300, "{nodes} nodes: {}", cluster.messages);
        cluster.stored.clear();
        cluster.handle(1, QuotaInput::Deleted(prefix(0)));
        assert_eq!(cluster.write(1, 0, LIMIT), Accepted);
        cluster.assert_all_decide(Refused);
        cluster.stored.clear();
        cluster.wait(5000);
        cluster.assert_all_decide(Accepted);
    }
}

#[test]
fn allowances_of_idle_nodes_expire() {
    let mut cluster = Cluster::new(5, 1);
    cluster.assert_all_decide(Accepted);
    cluster.assert_all_decide(Accepted);
    cluster.write(0, 0, LIMIT);
    cluster.wait(1100);
    cluster.assert_all_decide(Refused);
}

#[test]
fn changed_quota_applies_at_once() {
    let mut cluster = Cluster::new(5, 1);
    for number in 0..50 {
        cluster.write(number % 5, 0, 100);
    }
    cluster.limit = 5000;
    cluster.assert_all_decide(Refused);
    cluster.limit = 6000;
    cluster.assert_all_decide(Accepted);
}

#[test]
fn writes_that_no_measurement_sees_are_limited_to_an_eighth_of_the_quota() {
    let mut cluster = Cluster::new(5, 1);
    for number in 0..200 {
        cluster.charge(number % 5, 0, LIMIT / 200);
    }
    cluster.wait(5000);
    assert!((25..=25 + 5).contains(&cluster.decisions.len()), "{}", cluster.decisions.len());
}

#[test]
fn coordinator_measures_again_after_other_nodes_have_granted_allowances() {
    // Every node has a replica, so that the measurements of an isolated node lack no partition.
    let mut cluster = Cluster::new(3, 1);
    let coordinator = cluster.coordinator();
    let other = (coordinator + 1) % 3;
    cluster.isolated = Some(coordinator);
    assert_eq!(cluster.write(other, 0, 1), Accepted, "before the failure is detected");
    cluster.isolate(Some(coordinator));
    assert_eq!(cluster.write(other, 0, LIMIT), Accepted);
    cluster.wait(1000);
    cluster.isolate(None);
    cluster.assert_all_decide(Refused);
}

#[test]
fn isolated_node_remembers_that_the_namespace_is_full() {
    let mut cluster = Cluster::new(5, 1);
    cluster.write(0, 0, LIMIT);
    cluster.assert_all_decide(Refused);
    for node in 0..5 {
        cluster.isolate(Some(node));
        cluster.wait(3000);
        cluster.assert_all_decide(Refused);
    }
}

#[test]
fn hints_count_once_they_are_handed_off() {
    let mut cluster = Cluster::new(5, 1);
    cluster.hint_targets.push(NodeId(1));
    cluster.isolate(Some(1));
    cluster.isolate(None);
    cluster.wait(60_000);
    cluster.stored.insert(prefix(0), LIMIT);
    cluster.assert_all_decide(Refused);
}

#[test]
fn listing_sends_one_request_to_each_node() {
    let mut cluster = Cluster::new(12, 0);
    cluster.stored = (0..1000).map(|number| (prefix(number), number)).collect();
    cluster.handle(0, QuotaInput::List(cluster.stored.keys().cloned().collect()));
    assert_eq!((cluster.messages, cluster.listed), (22, cluster.stored));
}

#[test]
fn request_times_out_early_only_if_the_coordinator_is_silent() {
    for has_failed in [true, false] {
        let mut cluster = Cluster::new(5, 1);
        let coordinator = cluster.coordinator();
        cluster.isolated = Some(coordinator);
        let charge = cluster.charge((coordinator + 1) % 5, 0, 1);
        if !has_failed {
            cluster.isolated = None;
        }
        cluster.wait(110);
        assert_eq!(cluster.decisions.contains_key(&charge), has_failed);
        cluster.wait(500);
        assert_eq!(cluster.decisions[&charge], Accepted);
    }
}
