//! Deterministic tests of whole clusters in virtual time, with delay, packet loss, network partitions, and processes
//! that crash, pause and restart.

use super::gossip::message::{FORMAT, Header, MessageKind, MessageWriter, tests::ping};
use super::members::Record;
use super::*;
use bytes::Bytes;
use dunlin_model::base::{ClusterId, NodeId, Now, Random, Time, VersionRange, WallTime};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(super) const CLUSTER: ClusterId = ClusterId(0xfeed_beef_dead_cafe_feed_beef_dead_cafe);

/// Returns a valid identity.
pub(super) fn identity(node: u64) -> Identity {
    Identity {
        node: NodeId(node),
        cluster: CLUSTER,
        name: format!("node{node}"),
        peer_address: format!("10.0.0.{node}:7000"),
        membership_address: address(node),
        http_address: format!("10.0.0.{node}:8000"),
        zone: "a".into(),
        capacity: 1,
        version: "0.1.0".into(),
        actor: node,
        layout_version: 1,
        layout_hash: 1,
        cluster_versions: VersionRange::SUPPORTED,
    }
}

fn address(number: u64) -> String {
    format!("10.0.0.{number}:7001")
}

fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}

fn milliseconds(n: u64) -> Duration {
    Duration::from_millis(n)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Process {
    Up,
    Killed,
    Paused,
}

/// A process at a network address. Usually address n runs node n.
struct Host {
    identity: Identity,
    detector: Detector,
    process: Process,
    events: Vec<(Time, MemberEvent)>,
}

struct World {
    time: Time,
    random: Random,
    hosts: BTreeMap<String, Host>,
    in_flight: BTreeMap<(Time, u64), (String, DetectorInput)>,
    serial: u64,
    loss: f64,
    /// Directed links that drop all messages.
    cut: BTreeSet<(String, String)>,
    seeds: Vec<String>,
    largest_datagram: usize,
    /// A log of all effects, if enabled.
    trace: Option<Vec<String>>,
}

impl World {
    /// Starts `count` nodes whose only seeds are nodes 0 and 1.
    fn new(seed: u64, count: u64) -> Self {
        let mut world = World {
            time: Time(1_000_000),
            random: Random::from_seed(seed),
            hosts: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            serial: 0,
            loss: 0.0,
            cut: BTreeSet::new(),
            seeds: vec![address(0), address(1)],
            largest_datagram: 0,
            trace: None,
        };
        for node in 0..count {
            world.boot(identity(node), 1);
        }
        world
    }

    /// Starts `count` nodes and runs until they have converged.
    fn settled(seed: u64, count: u64) -> Self {
        let mut world = World::new(seed, count);
        world.run(seconds(20));
        world.assert_agreed();
        for host in world.hosts.values_mut() {
            host.events.clear();
        }
        world
    }

    fn boot(&mut self, identity: Identity, first_incarnation: u64) {
        let config = DetectorConfig { first_incarnation, ..DetectorConfig::default() };
        let seeds = self.seeds.clone();
        let detector = Detector::new(config, identity.clone(), seeds, self.random.fork()).unwrap();
        let host = Host { identity: identity.clone(), detector, process: Process::Up, events: Vec::new() };
        self.hosts.insert(identity.membership_address, host);
    }

    fn host(&self, node: u64) -> &Host {
        &self.hosts[&address(node)]
    }

    fn set(&mut self, node: u64, process: Process) {
        self.hosts.get_mut(&address(node)).unwrap().process = process;
    }

    fn kill(&mut self, node: u64) {
        self.set(node, Process::Killed);
    }

    fn restart(&mut self, node: u64, first_incarnation: u64) {
        self.boot(self.host(node).identity.clone(), first_incarnation);
    }

    /// Separates `side` from all other nodes.
    fn partition(&mut self, side: &[u64]) {
        let side: BTreeSet<String> = side.iter().map(|node| address(*node)).collect();
        let all: Vec<String> = self.hosts.keys().cloned().collect();
        for a in &all {
            for b in &all {
                if side.contains(a) != side.contains(b) {
                    self.cut.insert((a.clone(), b.clone()));
                }
            }
        }
    }

    fn input(&mut self, to: &str, input: DetectorInput) {
        let mut effects = Vec::new();
        let now = Now { time: self.time, wall: WallTime(0) };
        let Some(host) = self.hosts.get_mut(to).filter(|host| host.process == Process::Up) else { return };
        host.detector.handle(now, input, &mut effects);
        for effect in effects {
            self.perform(to, effect);
        }
    }

    fn perform(&mut self, from: &str, effect: DetectorEffect) {
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{} {from} {effect:?}", self.time.0));
        }
        let from_address = from.to_string();
        let sender = self.hosts[from].identity.node;
        match effect {
            DetectorEffect::SendDatagram { to, bytes } => {
                self.largest_datagram = self.largest_datagram.max(bytes.len());
                if !self.random.chance(self.loss) {
                    self.transmit(to, DetectorInput::Datagram { sender, from: from_address, bytes });
                }
            }
            DetectorEffect::SendFullSync { to, bytes } => {
                assert!(bytes.len() <= MAX_FULL_SYNC_BYTES);
                self.transmit(to, DetectorInput::FullSync { sender, from: from_address, bytes });
            }
            DetectorEffect::Changed(events) => {
                let time = self.time;
                let host = self.hosts.get_mut(from).unwrap();
                host.events.extend(events.into_iter().map(|event| (time, event)));
            }
            DetectorEffect::UpdateRefused(_) => {}
        }
    }

    /// Injects a false record about node `of` into `receiver`.
    fn inject_record(&mut self, receiver: u64, of: u64, state: MemberState) {
        let false_record = self.host(receiver).detector.members().get(&NodeId(of)).unwrap().with_state(state);
        let mut writer = MessageWriter::new(&ping(), MAX_DATAGRAM_BYTES);
        assert!(writer.push(&Record::full(&false_record, None)));
        let bytes = writer.finish();
        self.input(&address(receiver), DetectorInput::Datagram { sender: NodeId(1), from: address(1), bytes });
    }

    fn transmit(&mut self, to: String, input: DetectorInput) {
        let arrival = self.time + Duration::from_micros(self.random.between(200, 10_000));
        self.serial += 1;
        self.in_flight.insert((arrival, self.serial), (to, input));
    }

    /// Advances time by `duration`.
    fn run(&mut self, duration: Duration) {
        let end = self.time + duration;
        loop {
            let up = self.hosts.iter().filter(|(_, host)| host.process == Process::Up);
            let tick = up.map(|(host_address, host)| (host.detector.deadline(), host_address)).min();
            let arrival = self.in_flight.first_key_value().map_or(Time::NEVER, |((at, _), _)| *at);
            let (due, host_address) =
                tick.map_or((Time::NEVER, None), |(at, host_address)| (at, Some(host_address.clone())));
            if due.min(arrival) > end {
                break;
            }
            if arrival <= due {
                let ((at, _), (to, input)) = self.in_flight.pop_first().unwrap();
                self.time = self.time.max(at);
                self.arrive(&to, input);
            } else if let Some(host_address) = host_address {
                self.time = self.time.max(due);
                self.input(&host_address, DetectorInput::Tick);
            }
        }
        self.time = end;
    }

    fn arrive(&mut self, to: &str, input: DetectorInput) {
        let from = match &input {
            DetectorInput::Datagram { from, .. } | DetectorInput::FullSync { from, .. } => from.clone(),
            _ => String::new(),
        };
        if !self.cut.contains(&(from, to.to_string())) {
            self.input(to, input);
        }
    }

    /// Runs until `done` and returns the elapsed time. Panics after `limit`.
    fn run_until(&mut self, limit: Duration, done: impl Fn(&World) -> bool) -> Duration {
        let start = self.time;
        while !done(self) {
            assert!(self.time.since(start) < limit, "not done after {limit:?}: {:#?}", self.describe());
            self.run(milliseconds(10));
        }
        self.time.since(start)
    }

    fn state(&self, viewer: u64, of: u64) -> Option<MemberState> {
        self.host(viewer).detector.members().get(&NodeId(of)).map(|member| member.state)
    }

    /// Returns whether all running nodes have the same, correct member table.
    fn agreed(&self) -> bool {
        let viewers: Vec<&Host> = self.hosts.values().filter(|host| host.process == Process::Up).collect();
        viewers.iter().all(|viewer| {
            let members = viewer.detector.members();
            members.len() == self.hosts.len()
                && self.hosts.values().all(|host| {
                    let expected = if host.process == Process::Up { MemberState::Alive } else { MemberState::Down };
                    members.get(&host.identity.node).is_some_and(|member| member.state == expected)
                })
                && viewers.iter().all(|other| other.detector.members() == members)
        })
    }

    fn assert_agreed(&self) {
        assert!(self.agreed(), "{:#?}", self.describe());
    }

    fn describe(&self) -> Vec<String> {
        let row = |(host_address, host): (&String, &Host)| {
            let states = host.detector.members().values();
            let states = states.map(|member| format!("{}:{:?}@{}", member.node().0, member.state, member.incarnation));
            format!("{host_address} {:?}: {}", host.process, states.collect::<Vec<_>>().join(" "))
        };
        self.hosts.iter().map(row).collect()
    }

    fn events(&self) -> impl Iterator<Item = &(Time, MemberEvent)> {
        self.hosts.values().flat_map(|host| &host.events)
    }
}

#[test]
fn clusters_of_any_size_converge_from_seeds() {
    for (seed, count) in [(1, 2), (2, 3), (3, 5), (4, 20), (5, 50)] {
        let mut world = World::new(seed, count);
        let took = world.run_until(seconds(15), World::agreed);
        assert!(took <= seconds(12), "{count} nodes: {took:?}");
    }
}

/// The gossip about existing members has expired, so the new node depends on a full sync.
#[test]
fn new_node_gets_all_members_immediately() {
    let mut world = World::settled(19, 10);
    world.run(seconds(60));
    world.boot(identity(10), 1);
    let knows_all = |world: &World| world.host(10).detector.members().len() == 11;
    let took = world.run_until(seconds(10), knows_all);
    assert!(took <= milliseconds(100), "{took:?}");
}

#[test]
fn no_node_is_suspected_without_message_loss() {
    for (seed, count) in [(1, 2), (2, 3), (3, 5), (4, 10), (5, 50)] {
        let mut world = World::settled(seed, count);
        world.run(seconds(60));
        assert_eq!(world.events().count(), 0, "{count} nodes");
        world.assert_agreed();
    }
}

/// A probe fails after two ping timeouts, and a suspicion lasts two probe intervals.
#[test]
#[ignore = "slow tier"]
fn killed_node_is_detected_within_about_two_seconds() {
    for count in 3..=5 {
        let (mut suspects, mut downs) = (Vec::new(), Vec::new());
        for seed in 0..100 {
            let mut world = World::settled(seed, count);
            world.run(milliseconds(seed * 7));
            world.kill(2);
            let suspected = |world: &World| world.state(0, 2) != Some(MemberState::Alive);
            let suspect = world.run_until(seconds(4), suspected);
            suspects.push(suspect);
            downs.push(suspect + world.run_until(seconds(4), World::agreed));
        }
        suspects.sort_unstable();
        downs.sort_unstable();
        let figures = format!(
            "{count} nodes: suspect median {:?} worst {:?}, down median {:?} worst {:?}",
            suspects[50], suspects[99], downs[50], downs[99]
        );
        assert!(suspects[90] <= milliseconds(1000) && downs[90] <= milliseconds(2000), "{figures}");
        assert!(suspects[99] <= milliseconds(1300) && downs[99] <= milliseconds(2300), "{figures}");
    }
}

#[test]
fn false_record_is_refuted_on_all_nodes() {
    for state in [MemberState::Suspect, MemberState::Down, MemberState::Left] {
        let mut world = World::settled(7, 5);
        let incarnation = world.host(0).detector.members().get(&NodeId(3)).unwrap().incarnation;
        world.inject_record(0, 3, state);
        assert_eq!(world.state(0, 3), Some(if state == MemberState::Down { MemberState::Suspect } else { state }));
        world.run_until(seconds(8), World::agreed);
        assert!(world.host(0).detector.members().get(&NodeId(3)).unwrap().incarnation > incarnation);
        assert!(world.host(3).detector.counters().refutations >= 1);
    }
}

/// Down members are retried forever, at least every five seconds.
#[test]
fn partition_of_any_length_heals() {
    for (seed, length) in [(1, 3), (2, 30), (3, 600), (4, 3600)] {
        let mut world = World::settled(seed, 5);
        world.partition(&[0, 3]);
        world.run(seconds(length));
        if length > 3 {
            assert_eq!(world.state(0, 1), Some(MemberState::Down));
            assert_eq!(world.state(1, 0), Some(MemberState::Down));
            assert_eq!(world.state(0, 3), Some(MemberState::Alive));
        }
        world.cut.clear();
        let took = world.run_until(seconds(10), World::agreed);
        assert!(took <= seconds(7), "after {length} s: {took:?}");
    }
}

/// Each side has declared the other down, and those records must not affect reachable members.
#[test]
fn healing_a_partition_marks_no_node_down() {
    for (seed, count) in (0..20).zip([5, 12].into_iter().cycle()) {
        let mut world = World::settled(seed, count);
        world.partition(&[0, 3]);
        world.run(seconds(60));
        world.hosts.values_mut().for_each(|host| host.events.clear());
        world.cut.clear();
        world.run(seconds(15));
        world.assert_agreed();
        assert_eq!(world.events().find(|(_, event)| matches!(event, MemberEvent::Down(_))), None, "seed {seed}");
    }
}

/// After a short partition, the records that the minority has declared are still being gossiped.
#[test]
fn healing_a_short_partition_marks_no_node_down_on_its_own_side() {
    let minority = [0, 3];
    for seed in 0..40 {
        let mut world = World::settled(seed, 5);
        world.partition(&minority);
        world.run(milliseconds(2_000 + seed * 100));
        world.cut.clear();
        world.run(seconds(15));
        world.assert_agreed();
        for viewer in [1, 2, 4] {
            for (_, event) in &world.host(viewer).events {
                let is_false = matches!(event, MemberEvent::Down(node) if !minority.contains(&node.0));
                assert!(!is_false, "seed {seed}: node {viewer} reported {event:?}");
            }
        }
    }
}

#[test]
fn partition_heals_when_all_seeds_are_dead() {
    let mut world = World::settled(18, 6);
    world.kill(0);
    world.kill(1);
    world.partition(&[2, 3]);
    world.run(seconds(60));
    assert_eq!(world.state(2, 4), Some(MemberState::Down));
    world.cut.clear();
    let took = world.run_until(seconds(10), World::agreed);
    assert!(took <= seconds(7), "{took:?}");
}

/// All nodes restart during the partition and lose their member tables.
#[test]
fn separate_halves_merge_through_seeds() {
    let mut world = World::settled(11, 4);
    world.partition(&[0, 2]);
    for node in 0..4 {
        world.restart(node, 100);
    }
    world.run(seconds(60));
    assert_eq!(world.host(0).detector.members().len(), 2);
    world.cut.clear();
    world.run_until(seconds(10), World::agreed);
}

#[test]
fn new_node_at_a_former_seed_address_is_found() {
    let mut world = World::settled(12, 3);
    // The member moves instead of dying, so that no retries go to its old address.
    world.hosts.remove(&address(0));
    world.seeds = vec![address(1)];
    world.boot(Identity { membership_address: address(77), ..identity(0) }, 1000);
    world.run(seconds(20));
    world.seeds.clear();
    world.boot(Identity { membership_address: address(0), ..identity(9) }, 1);
    world.run_until(seconds(10), |world| world.state(1, 9) == Some(MemberState::Alive));
}

#[test]
fn indirect_pings_cover_a_broken_link() {
    let mut world = World::settled(5, 5);
    world.cut.insert((address(0), address(1)));
    world.cut.insert((address(1), address(0)));
    world.run(seconds(60));
    assert_eq!(world.events().count(), 0, "{:?}", world.events().collect::<Vec<_>>());
}

/// A restarted node pings its seeds, so detection does not depend on the others' retry delay.
#[test]
fn restarted_node_is_found_immediately() {
    let mut world = World::settled(6, 5);
    world.kill(4);
    world.run(seconds(120));
    assert_eq!(world.state(0, 4), Some(MemberState::Down));
    world.restart(4, 1000);
    let took = world.run_until(seconds(5), World::agreed);
    assert!(took <= seconds(1), "{took:?}");
}

/// This happens when the wall clock goes backwards.
#[test]
fn restart_with_a_lower_incarnation_recovers() {
    let mut world = World::settled(8, 4);
    world.kill(3);
    world.restart(3, 500);
    world.run(seconds(5));
    world.kill(3);
    world.run(seconds(20));
    world.restart(3, 2);
    world.run_until(seconds(8), World::agreed);
    assert!(world.host(0).detector.members().get(&NodeId(3)).unwrap().incarnation > 500);
}

#[test]
fn member_can_change_addresses_without_a_conflict() {
    let mut world = World::settled(9, 4);
    world.hosts.remove(&address(3));
    let moved = Identity { membership_address: address(77), peer_address: "10.0.0.77:7000".into(), ..identity(3) };
    world.boot(moved, 1000);
    world.run_until(seconds(5), World::agreed);
    assert!(world.events().all(|(_, event)| !matches!(event, MemberEvent::Conflict { .. })));
    assert!(world.host(0).events.iter().any(|(_, event)| *event == MemberEvent::IdentityChanged(NodeId(3))));
}

#[test]
fn one_of_two_processes_with_the_same_id_stops() {
    for (seed, first_incarnation) in [(1, 1), (2, 1), (3, 1), (4, 2), (5, 900)] {
        let mut world = World::settled(seed, 4);
        let duplicate = Identity {
            membership_address: address(77),
            peer_address: "10.0.0.77:7000".into(),
            http_address: "10.0.0.77:8000".into(),
            ..identity(3)
        };
        world.boot(duplicate, first_incarnation);
        world.run(seconds(120));
        let lost = world.events().filter(|(_, event)| *event == MemberEvent::IdentityLost).count();
        let reported = world.events().filter(|(_, event)| matches!(event, MemberEvent::Conflict { .. })).count();
        assert_eq!(lost, 1, "incarnation {first_incarnation}: {:#?}", world.describe());
        assert!((1..50).contains(&reported), "{reported}");
        let before = world.events().count();
        world.run(seconds(120));
        assert_eq!(world.events().count(), before, "still flapping");
        assert_eq!(world.state(0, 3), Some(MemberState::Alive));
    }
}

#[test]
fn member_that_leaves_is_not_suspected_and_can_return() {
    let mut world = World::settled(10, 5);
    world.input(&address(4), DetectorInput::Leave);
    world.run(seconds(2));
    world.kill(4);
    world.run(seconds(30));
    for viewer in 0..4 {
        assert_eq!(world.state(viewer, 4), Some(MemberState::Left));
    }
    let is_failure = |event: &MemberEvent| matches!(event, MemberEvent::Suspect(_) | MemberEvent::Down(_));
    assert!(!world.events().any(|(_, event)| is_failure(event)));
    world.restart(4, 1000);
    world.run_until(seconds(5), World::agreed);
}

#[test]
fn member_that_has_left_is_found_if_it_returns_without_seeds() {
    let mut world = World::settled(10, 5);
    world.input(&address(4), DetectorInput::Leave);
    world.run(seconds(2));
    world.kill(4);
    world.run(seconds(30));
    world.seeds.clear();
    world.restart(4, 1000);
    world.run(seconds(30));
    world.assert_agreed();
    assert_eq!(world.state(0, 4), Some(MemberState::Alive));
}

/// Nacks from the relays show that the prober itself is healthy.
#[test]
fn failure_of_a_peer_does_not_worsen_local_health() {
    let mut world = World::settled(21, 5);
    world.kill(4);
    world.run(seconds(20));
    for node in 0..4 {
        assert_eq!(world.host(node).detector.health_score(), 0, "node {node}");
    }
}

#[test]
fn isolated_node_has_poor_health_until_reconnected() {
    let mut world = World::settled(22, 10);
    world.partition(&[3]);
    world.run(seconds(10));
    assert!(world.host(3).detector.health_score() >= 4, "{}", world.host(3).detector.health_score());
    world.cut.clear();
    world.run(seconds(30));
    assert_eq!(world.host(3).detector.health_score(), 0);
}

#[test]
fn pause_worsens_local_health_temporarily() {
    let mut world = World::settled(23, 5);
    world.set(2, Process::Paused);
    world.run(milliseconds(900));
    world.set(2, Process::Up);
    world.run(milliseconds(1));
    assert!(world.host(2).detector.health_score() > 0);
    world.run(seconds(20));
    assert_eq!(world.host(2).detector.health_score(), 0);
}

#[test]
fn full_sync_continues_until_all_members_are_received() {
    let mut world = World::new(24, 1);
    let absent = |node| Member { identity: identity(node).into(), incarnation: 1, state: MemberState::Down };
    world.hosts.get_mut(&address(0)).unwrap().detector.preload((10..3000).map(absent).collect());
    world.boot(identity(1), 1);
    let knows_all = |world: &World| world.host(1).detector.members().len() == 2992;
    let took = world.run_until(seconds(3), knows_all);
    assert!(took <= seconds(2), "{took:?}");
}

/// The other nodes declare the paused node down, and it refutes that when it resumes.
#[test]
fn paused_node_declares_no_peer_down_when_it_resumes() {
    let mut world = World::settled(12, 5);
    world.inject_record(2, 3, MemberState::Suspect);
    world.set(2, Process::Paused);
    world.run(seconds(60));
    assert_eq!(world.state(0, 2), Some(MemberState::Down));
    world.set(2, Process::Up);
    world.run_until(seconds(10), World::agreed);
    let condemned = |event: &MemberEvent| matches!(event, MemberEvent::Down(node) if *node != NodeId(2));
    assert!(!world.events().any(|(_, event)| condemned(event)));
}

#[test]
fn identity_update_reaches_all_nodes() {
    let mut world = World::settled(13, 5);
    let next = Identity { layout_version: 9, layout_hash: 77, ..identity(1) };
    world.input(&address(1), DetectorInput::UpdateIdentity(next.clone()));
    let known = |world: &World| {
        world.hosts.values().all(|host| *host.detector.members().get(&NodeId(1)).unwrap().identity == next)
    };
    let took = world.run_until(seconds(5), known);
    assert!(took <= seconds(3), "{took:?}");
    let reported = world.events().filter(|(_, event)| *event == MemberEvent::IdentityChanged(NodeId(1))).count();
    assert_eq!(reported, 5);
}

/// At 20% packet loss false positives occur, but the affected node refutes them at the next retry.
#[test]
fn false_positives_under_heavy_loss_are_temporary() {
    for (seed, count) in [(1, 3), (2, 5), (3, 20)] {
        let mut world = World::settled(seed, count);
        world.loss = 0.2;
        let mut false_since: BTreeMap<(u64, u64), Time> = BTreeMap::new();
        for _ in 0..600 {
            world.run(milliseconds(500));
            for viewer in 0..count {
                for of in 0..count {
                    if world.state(viewer, of) != Some(MemberState::Down) {
                        false_since.remove(&(viewer, of));
                        continue;
                    }
                    let since = *false_since.entry((viewer, of)).or_insert(world.time);
                    assert!(world.time.since(since) < seconds(30), "{count} nodes: {viewer} still considers {of} down");
                }
            }
        }
        world.loss = 0.0;
        world.run_until(seconds(20), World::agreed);
    }
}

#[test]
#[ignore = "slow tier"]
fn datagrams_stay_within_the_limit_with_a_hundred_members() {
    let mut world = World::new(14, 100);
    world.run_until(seconds(30), World::agreed);
    for node in 0..50 {
        let identity =
            Identity { zone: "z".repeat(MAX_ZONE_BYTES), name: "n".repeat(MAX_NAME_BYTES), ..identity(node) };
        world.input(&address(node), DetectorInput::UpdateIdentity(identity));
    }
    world.run_until(seconds(30), World::agreed);
    assert!(world.largest_datagram <= MAX_DATAGRAM_BYTES);
    assert!(world.largest_datagram > MAX_DATAGRAM_BYTES / 2, "the limit was never approached");
}

#[test]
fn same_seed_gives_same_trace() {
    let trace = |seed| {
        let mut world = World::new(seed, 6);
        world.trace = Some(Vec::new());
        world.loss = 0.1;
        world.run(seconds(10));
        world.kill(3);
        world.run(seconds(10));
        world.restart(3, 50);
        world.run(seconds(5));
        world.trace.unwrap()
    };
    let first = trace(15);
    assert!(first.len() > 100);
    assert_eq!(first, trace(15));
    assert_ne!(first, trace(16));
}

#[test]
fn foreign_and_malformed_messages_are_counted_and_ignored() {
    let mut world = World::settled(16, 3);
    let foreign = Identity { cluster: ClusterId(1), membership_address: address(50), ..identity(50) };
    world.boot(foreign, 1);
    world.run(seconds(10));
    assert!(world.host(0).detector.counters().foreign_cluster > 0);
    assert_eq!(world.host(0).detector.members().len(), 3);
    assert_eq!(world.host(50).detector.members().len(), 1);
    let bytes = Bytes::from_static(b"\x01garbage");
    let garbage = DetectorInput::Datagram { sender: NodeId(1), from: address(1), bytes };
    world.input(&address(0), garbage);
    assert_eq!(world.host(0).detector.counters().malformed, 1);
}

#[test]
fn message_with_a_forged_sender_is_dropped() {
    let mut world = World::settled(18, 3);
    let false_record = world.host(0).detector.members().get(&NodeId(2)).unwrap().with_state(MemberState::Down);
    for (kind, stream) in [(MessageKind::Ping, false), (MessageKind::SyncResponse, true)] {
        let mut writer = MessageWriter::new(&Header { kind, ..ping() }, MAX_DATAGRAM_BYTES);
        assert!(writer.push(&Record::full(&false_record, None)));
        let (sender, from, bytes) = (NodeId(2), address(2), writer.finish());
        let input = match stream {
            true => DetectorInput::FullSync { sender, from, bytes },
            false => DetectorInput::Datagram { sender, from, bytes },
        };
        let in_flight = world.in_flight.len();
        world.input(&address(0), input);
        assert_eq!(world.in_flight.len(), in_flight, "responded to {kind:?}");
    }
    assert_eq!(world.host(0).detector.counters().false_sender, 2);
    assert_eq!(world.state(0, 2), Some(MemberState::Alive));
}

#[test]
fn deadline_is_immediate_at_start_and_never_after_leaving() {
    let mut world = World::new(17, 2);
    assert_eq!(world.host(0).detector.deadline(), Time(0));
    world.run(seconds(2));
    let deadline = world.host(0).detector.deadline();
    assert!(deadline >= world.time && deadline <= world.time + milliseconds(500));
    world.input(&address(0), DetectorInput::Leave);
    assert_eq!(world.host(0).detector.deadline(), Time::NEVER);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn arbitrary_bytes_change_neither_members_nor_deadline(
        messages in proptest::collection::vec((any::<bool>(), proptest::collection::vec(any::<u8>(), 0..200)), 1..20),
    ) {
        let mut world = World::new(1, 2);
        world.run(seconds(1));
        let members = world.host(0).detector.members().clone();
        for (stream, mut bytes) in messages {
            if let Some(first) = bytes.first_mut() {
                *first = FORMAT;
            }
            let (sender, from, bytes) = (NodeId(1), address(9), Bytes::from(bytes));
            let input = match stream {
                true => DetectorInput::FullSync { sender, from, bytes },
                false => DetectorInput::Datagram { sender, from, bytes },
            };
            world.input(&address(0), input);
        }
        prop_assert_eq!(world.host(0).detector.members(), &members);
        prop_assert!(world.host(0).detector.deadline() >= world.time);
    }
}
