//! Tests of two control planes connected by a network without delay.

use crate::control::{
    Control, ControlEffect, ControlInput, LayoutReplicator, LayoutState, LayoutTimings, LiveLayouts, PeerState,
    PolicyInput, PolicyReplicator, RunHistory, RunInput, UpgradeError, upgrade_target,
};
use crate::membership::{Detector, DetectorConfig, DetectorInput, Identity, Member, MemberEvent, MemberState};
use crate::replication::{Run, RunReport};
use dunlin_model::base::{ClusterId, ClusterVersion, NodeId, Now, Random, Time, VersionRange, WallTime};
use dunlin_model::policy::Policies;
use dunlin_model::ring::{Layout, LayoutNode, Partitioning};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

const CLUSTER: ClusterId = ClusterId(7);

struct Pair {
    controls: BTreeMap<String, Control>,
    now: Time,
    views: usize,
    events: Vec<MemberEvent>,
}

fn address(node: u64) -> String {
    format!("n{node}:2")
}

fn control(layout: &Arc<Layout>, node: u64) -> Control {
    let identity = Identity {
        node: NodeId(node),
        cluster: CLUSTER,
        name: format!("n{node}"),
        peer_address: format!("n{node}:1"),
        membership_address: address(node),
        http_address: format!("n{node}:3"),
        zone: String::new(),
        capacity: 1,
        version: String::new(),
        actor: node,
        layout_version: 1,
        layout_hash: layout.hash(),
        cluster_versions: VersionRange::SUPPORTED,
    };
    let seeds = vec![address(1), address(2)];
    let detector = Detector::new(DetectorConfig::default(), identity, seeds, Random::from_seed(node)).unwrap();
    let state = LayoutState::new(layout.clone());
    let layouts = LayoutReplicator::new(NodeId(node), LayoutTimings::default(), state, Random::from_seed(node));
    let policies = PolicyReplicator::new(NodeId(node), Policies::default(), Random::from_seed(node));
    Control::new(NodeId(node), layouts, policies, detector, RunHistory::default().start_run(node, 0), 1)
}

impl Pair {
    fn new() -> Self {
        let node = |id| LayoutNode { membership_address: address(id), ..LayoutNode::numbered(id) };
        let nodes = vec![node(1), node(2)];
        let layout = Arc::new(Layout::first(CLUSTER, Partitioning::new(4).unwrap(), 2, nodes).unwrap());
        let controls = [1, 2].map(|node| (address(node), control(&layout, node))).into();
        Self { controls, now: Time(1), views: 0, events: Vec::new() }
    }

    fn one(&mut self) -> &mut Control {
        self.controls.get_mut(&address(1)).unwrap()
    }

    /// Passes an input to node 1 and delivers messages until none remain.
    fn input(&mut self, input: ControlInput) {
        self.input_at(1, input);
    }

    fn input_at(&mut self, node: u64, input: ControlInput) {
        let mut queue = VecDeque::from([(address(node), input)]);
        while let Some((to, input)) = queue.pop_front() {
            let now = Now { time: self.now, wall: WallTime(1) };
            let mut effects = Vec::new();
            let Some(control) = self.controls.get_mut(&to) else { continue };
            control.handle(now, input, &mut effects);
            for effect in effects {
                let (sender, from) = (control.view().me, to.clone());
                let (to, input) = match effect {
                    ControlEffect::SendDatagram { to, bytes } => (to, DetectorInput::Datagram { sender, from, bytes }),
                    ControlEffect::SendFullSync { to, bytes } => (to, DetectorInput::FullSync { sender, from, bytes }),
                    ControlEffect::View(_) if from == address(1) => {
                        self.views += 1;
                        continue;
                    }
                    ControlEffect::Members(events) if from == address(1) => {
                        self.events.extend(events);
                        continue;
                    }
                    _ => continue,
                };
                queue.push_back((to, ControlInput::Detector(input)));
            }
        }
    }

    /// Advances the clock, ticking node 1.
    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds * 20 {
            self.now.0 += 50_000;
            self.input(ControlInput::Detector(DetectorInput::Tick));
        }
    }

    /// Connects node 1 to a process of node 2 that admits it, or disconnects it.
    fn link(&mut self, boot_id: Option<u64>) {
        self.input(ControlInput::Links(boot_id.map(|boot_id| (NodeId(2), boot_id)).into_iter().collect()));
        if let Some(boot_id) = boot_id {
            let sender = Run { boot_id, ..Run::default() };
            let report = RunReport { sender, serial: 1, receiver: 1, admits: true, ..RunReport::default() };
            self.input(ControlInput::Runs(RunInput::Report { from: NodeId(2), report }));
        }
    }

    fn peer(&mut self) -> Option<PeerState> {
        self.one().view().peers.get(&NodeId(2)).copied()
    }
}

#[test]
fn peer_is_up_only_if_alive_and_connected() {
    let mut pair = Pair::new();
    pair.link(Some(9));
    assert!(pair.peer().is_none_or(|state| state == PeerState::Up { boot_id: 9 }));
    // Long enough for the wait for clock measurements to end, which also publishes a view.
    pair.pass(4);
    assert_eq!(pair.events, [MemberEvent::Joined(NodeId(2))]);
    assert_eq!(pair.peer(), Some(PeerState::Up { boot_id: 9 }));
    pair.link(None);
    assert_eq!(pair.peer(), Some(PeerState::Down));
    let before = pair.views;
    pair.pass(2);
    assert_eq!((pair.views, pair.peer()), (before, Some(PeerState::Down)), "gossip alone must not mark a peer up");
}

#[test]
fn dead_peer_is_down_even_while_connected() {
    let mut pair = Pair::new();
    pair.link(Some(9));
    pair.pass(2);
    pair.controls.remove(&address(2));
    pair.pass(10);
    assert!(pair.events.contains(&MemberEvent::Down(NodeId(2))), "{:?}", pair.events);
    assert_eq!(pair.peer(), Some(PeerState::Down));
}

#[test]
fn leaving_peer_can_finish_requests_in_flight() {
    let mut pair = Pair::new();
    pair.link(Some(9));
    pair.pass(2);
    pair.input_at(2, ControlInput::Detector(DetectorInput::Leave));
    assert_eq!(pair.peer(), Some(PeerState::Leaving { boot_id: 9 }));
    let view = Arc::clone(pair.one().view());
    assert!(!view.is_up(NodeId(2)) && view.boot_id_of(NodeId(2)) == Some(9));
    pair.link(None);
    assert_eq!(pair.peer(), Some(PeerState::Down));
}

#[test]
fn new_boot_id_of_peer_publishes_new_view() {
    let mut pair = Pair::new();
    pair.link(Some(9));
    pair.pass(2);
    let before = pair.views;
    pair.link(Some(10));
    // The new process is down until its report arrives.
    assert_eq!((pair.views, pair.peer()), (before + 2, Some(PeerState::Up { boot_id: 10 })));
    pair.link(Some(10));
    assert_eq!(pair.views, before + 2, "an unchanged view must not be published again");
}

#[test]
fn only_namespace_changes_publish_a_view_and_only_once_durable() {
    let mut pair = Pair::new();
    pair.pass(2);
    for (name, new_views) in [("user/a", 0), ("namespace/logs/", 1)] {
        let (before, value) = (pair.views, Some(r#"{"ttl_ms":5}"#.to_owned()));
        pair.input(ControlInput::Policies(PolicyInput::Write { request: 1, edits: vec![(name.into(), value.into())] }));
        assert_eq!(pair.views, before, "{name}");
        pair.input(ControlInput::Policies(PolicyInput::Persisted));
        assert_eq!(pair.views, before + new_views, "{name}");
    }
    assert_eq!(pair.one().view().namespaces.effective(b"logs/a").unwrap().default_ttl_ms(), Some(5));
}

#[test]
fn upgrade_needs_all_nodes_of_the_layout_and_all_reachable_gateways() {
    let layout =
        Layout::first(CLUSTER, Partitioning::new(1).unwrap(), 2, [1, 2].map(LayoutNode::numbered).into()).unwrap();
    let layout = Arc::new(Layout { cluster_version: ClusterVersion::FIRST, ..layout });
    let target = |binaries: [u8; 3], down: u64| {
        let member = |(node, newest)| {
            let mut identity = Identity::clone(&control(&layout, node).members().get(&NodeId(node)).unwrap().identity);
            identity.cluster_versions.newest = ClusterVersion(newest);
            Member {
                identity: identity.into(),
                incarnation: 1,
                state: if node == down { MemberState::Down } else { MemberState::Alive },
            }
        };
        upgrade_target(&LiveLayouts::single(layout.clone()), &(1..).zip(binaries).map(member).collect(), |node| {
            node.0 != down
        })
    };
    assert_eq!(target([1, 1, 1], 0), Ok(None));
    assert_eq!(target([3, 2, 3], 0), Ok(Some(ClusterVersion(2))));
    assert_eq!(target([2, 1, 1], 0), Err(UpgradeError::OldBinaries("n2, n3".into())));
    assert_eq!(target([2, 2, 2], 2), Err(UpgradeError::NodesDown("n2".into())));
    assert_eq!(target([2, 2, 1], 3), Ok(Some(ClusterVersion(2))));
}

#[test]
fn later_layouts_keep_the_cluster_version() {
    let first = Layout::first(CLUSTER, Partitioning::new(1).unwrap(), 1, vec![LayoutNode::numbered(1)]).unwrap();
    let upgraded = first.upgraded(ClusterVersion(9)).unwrap();
    for next in [upgraded.returning_to(&first), upgraded.change(first.nodes.clone(), 2)] {
        let decoded: Layout = rmp_serde::from_slice(&rmp_serde::to_vec(&next.unwrap()).unwrap()).unwrap();
        assert_eq!(decoded.cluster_version, ClusterVersion(9));
    }
}
