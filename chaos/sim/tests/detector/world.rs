//! The main loop of the failure detector simulation.

use super::case::{BETWEEN_STALLS, Case, DEAD_FOR, LIVES_FOR, SHORTEST_STALL, WARM_UP};
use super::detection_log::{DetectionLog, Results};
use super::host::{Host, Packet, Process};
use super::links::{Peer, Route, Sender};
use super::wire::{delay, handshake, stream_delay};
use dunlin_core::membership::{
    Detector, DetectorConfig, DetectorEffect, DetectorInput, Identity, Member, MemberEvent, MemberState, MemberTable,
};
use dunlin_model::base::{ClusterId, NodeId, Now, Random, Time, VersionRange, WallTime};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A realistic wall-clock incarnation, so that its encoding has a realistic size.
const FIRST_INCARNATION: u64 = 1_700_000_000_000;

/// A simulated cluster of failure detectors.
#[derive(Debug)]
pub(super) struct World {
    case: Case,
    now: Time,
    random: Random,
    hosts: Vec<Host>,
    /// The member table with which every process starts. All detectors share it until they modify it.
    known: MemberTable,
    /// Pending events, ordered by time and then by insertion.
    queue: BTreeMap<(Time, u64), Event>,
    scheduled: u64,
    /// The nodes that have crashed or are stalled.
    absent: BTreeSet<u32>,
    /// The side of the partition that each node is on.
    side: Vec<Side>,
    detections: DetectionLog,
}

/// A side of a network partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    One,
    Other,
}

#[derive(Debug)]
enum Event {
    Tick { node: u32 },
    Arrive { from: u32, to: u32, packet: Packet },
    Stall { node: u32 },
    Resume { node: u32 },
    Death,
    Restart { node: u32 },
}

impl World {
    /// Creates a cluster in which all nodes have each other as members, and runs the warm-up.
    pub(super) fn new(case: Case) -> Self {
        let nodes = case.nodes as usize;
        let mut world = World {
            now: Time(1_000_000),
            random: Random::from_seed(case.seed),
            hosts: Vec::new(),
            known: (0..case.nodes).map(member).collect(),
            queue: BTreeMap::new(),
            scheduled: 0,
            absent: BTreeSet::new(),
            side: vec![Side::One; nodes],
            detections: DetectionLog::default(),
            case,
        };
        for node in 0..world.case.nodes {
            let host = world.boot(node, FIRST_INCARNATION, 0);
            world.hosts.push(host);
            world.plan_tick(node);
        }
        for node in 0..world.case.stalling_nodes() {
            world.plan_stall(node);
        }
        world.run(WARM_UP);
        world.detections.results = Results::default();
        world.after(world.case.death_every, Event::Death);
        world
    }

    /// Runs the simulation for `duration` of virtual time.
    pub(super) fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        while let Some(next) = self.queue.first_entry().filter(|next| next.key().0 <= end) {
            let ((at, _), event) = next.remove_entry();
            self.now = self.now.max(at);
            self.dispatch(event);
        }
        self.now = end;
    }

    /// Returns the results since the end of the warm-up.
    pub(super) fn results(self) -> Results {
        self.detections.results
    }

    /// Partitions the network between the first `one` nodes and the rest.
    pub(super) fn partition(&mut self, one: u32) {
        for (node, side) in self.side.iter_mut().enumerate() {
            *side = if node < one as usize { Side::One } else { Side::Other };
        }
    }

    /// Ends the partition.
    pub(super) fn heal(&mut self) {
        self.side.fill(Side::One);
    }

    /// Returns whether every running node considers every running node alive.
    pub(super) fn has_converged(&self) -> bool {
        let running: Vec<usize> =
            (0..self.hosts.len()).filter(|node| self.hosts[*node].process == Process::Running).collect();
        running.iter().all(|viewer| {
            let members = self.hosts[*viewer].detector.members();
            let holds = |node: &usize| members.get(&id(*node as u32)).map(|member| member.state);
            running.iter().all(|node| holds(node) == Some(MemberState::Alive))
        })
    }

    /// Returns whether any running node considers a live node down.
    pub(super) fn has_false_positive(&self) -> bool {
        self.hosts.iter().filter(|host| host.process == Process::Running).any(|host| {
            let down = host.detector.members().values().filter(|member| member.state == MemberState::Down);
            down.map(|member| number(member.node())).any(|node| self.hosts[node as usize].is_alive())
        })
    }

    fn boot(&mut self, node: u32, incarnation: u64, generation: u32) -> Host {
        let config = DetectorConfig { first_incarnation: incarnation, ..DetectorConfig::default() };
        let me = Identity::clone(&member(node).identity);
        let mut detector =
            Detector::new(config, me, Vec::new(), self.random.fork()).expect("simulated names are short");
        detector.preload(self.known.clone());
        Host::new(detector, address(node), incarnation, generation, self.now)
    }

    fn dispatch(&mut self, event: Event) {
        match event {
            Event::Tick { node } => self.tick(node),
            Event::Arrive { from, to, packet } => self.arrive(from, to, packet),
            Event::Stall { node } => self.stall(node),
            Event::Resume { node } => self.resume(node),
            Event::Death => self.kill_random_node(),
            Event::Restart { node } => self.restart(node),
        }
    }

    fn tick(&mut self, node: u32) {
        let host = &mut self.hosts[node as usize];
        if host.tick != self.now {
            return;
        }
        host.tick = Time::NEVER;
        if host.process != Process::Running {
            return;
        }
        if host.detector.deadline() <= self.now {
            self.handle(node, DetectorInput::Tick);
        } else {
            self.plan_tick(node);
        }
    }

    fn plan_tick(&mut self, node: u32) {
        let host = &mut self.hosts[node as usize];
        let at = host.detector.deadline().max(self.now + Duration::from_micros(1));
        if at < host.tick && at != Time::NEVER {
            host.tick = at;
            self.at(at, Event::Tick { node });
        }
    }

    fn arrive(&mut self, from: u32, to: u32, packet: Packet) {
        if self.side[from as usize] != self.side[to as usize] {
            return;
        }
        match self.hosts[to as usize].process {
            Process::Running => self.handle(to, packet.input(id(from), self.hosts[from as usize].address.clone())),
            Process::Stalled => self.hosts[to as usize].enqueue(from, packet),
            Process::Dead => {}
        }
    }

    fn handle(&mut self, node: u32, input: DetectorInput) {
        let now = Now { time: self.now, wall: WallTime(0) };
        let mut effects = Vec::new();
        self.hosts[node as usize].detector.handle(now, input, &mut effects);
        for effect in effects {
            match effect {
                DetectorEffect::SendDatagram { to, bytes } => {
                    self.send(node, node_at(&to), Packet::Datagram(bytes));
                }
                DetectorEffect::SendFullSync { to, bytes } => {
                    self.send(node, node_at(&to), Packet::FullSync(bytes));
                }
                DetectorEffect::Changed(events) => events.iter().for_each(|event| self.record(node, event)),
                DetectorEffect::UpdateRefused(_) => {}
            }
        }
        self.plan_tick(node);
    }

    fn send(&mut self, from: u32, to: u32, packet: Packet) {
        let Some(ready) = self.connect(from, to) else { return };
        let way = match &packet {
            Packet::Datagram(_) if self.random.chance(self.case.loss) => return,
            Packet::Datagram(_) => delay(&mut self.random),
            Packet::FullSync(_) => stream_delay(&mut self.random, self.case.loss),
        };
        self.at(ready.max(self.now) + way, Event::Arrive { from, to, packet });
    }

    /// Returns the time at which a message can be sent, or `None` if it is lost.
    fn connect(&mut self, from: u32, to: u32) -> Option<Time> {
        let (low, high) = (from.min(to), from.max(to));
        let sender = if from == low { Sender::Lower } else { Sender::Higher };
        let generations = (self.hosts[low as usize].generation, self.hosts[high as usize].generation);
        let is_reachable = self.side[from as usize] == self.side[to as usize] && self.hosts[to as usize].is_alive();
        let receiver = if is_reachable { Peer::Reachable } else { Peer::Unreachable };
        match self.hosts[low as usize].links.find(high, generations, sender, receiver, self.now) {
            Route::From(ready) => return Some(ready),
            Route::Lost => return None,
            Route::None => {}
        }
        let took = handshake(&mut self.random, self.case.loss).filter(|_| is_reachable);
        let ready = took.map_or(Time::NEVER, |took| self.now + took);
        self.hosts[low as usize].links.dial(high, generations, self.now, ready);
        took.map(|_| ready)
    }

    fn record(&mut self, observer: u32, event: &MemberEvent) {
        let (MemberEvent::Suspect(of) | MemberEvent::Down(of)) = event else { return };
        let node = number(*of);
        let incarnation =
            self.hosts[observer as usize].detector.members().get(of).map_or(0, |member| member.incarnation);
        let host = &self.hosts[node as usize];
        if host.is_alive() && incarnation < host.incarnation {
            // The event refers to an earlier process of the node, which did crash.
            return;
        }
        match event {
            MemberEvent::Down(_) => self.detections.down(observer, node, incarnation, self.now, &self.absent),
            _ => self.detections.suspected(node, incarnation),
        }
    }

    fn plan_stall(&mut self, node: u32) {
        let (shortest, longest) = BETWEEN_STALLS;
        let pause = shortest + self.up_to(longest - shortest);
        self.after(pause, Event::Stall { node });
    }

    fn stall(&mut self, node: u32) {
        let longest = self.case.longest_stall;
        let shortest = SHORTEST_STALL.min(longest);
        self.hosts[node as usize].process = Process::Stalled;
        self.absent.insert(node);
        self.detections.recheck(self.now, &self.absent);
        let length = shortest + self.up_to(longest - shortest);
        self.after(length, Event::Resume { node });
    }

    /// Resumes a stalled process. It handles its overdue timers before or after its queued messages, at random.
    fn resume(&mut self, node: u32) {
        let host = &mut self.hosts[node as usize];
        host.process = Process::Running;
        let waiting = host.take_waiting();
        self.absent.remove(&node);
        if self.random.chance(0.5) {
            self.handle(node, DetectorInput::Tick);
        }
        for (from, packet) in waiting {
            self.handle(node, packet.input(id(from), self.hosts[from as usize].address.clone()));
        }
        self.hosts[node as usize].tick = Time::NEVER;
        self.plan_tick(node);
        self.plan_stall(node);
    }

    /// Crashes a random node that never stalls, and schedules the next crash.
    fn kill_random_node(&mut self) {
        self.after(self.case.death_every, Event::Death);
        let settled = |node: &u32| {
            let host = &self.hosts[*node as usize];
            host.is_alive() && self.now.since(host.since) > LIVES_FOR
        };
        let healthy: Vec<u32> = (self.case.stalling_nodes()..self.case.nodes).filter(settled).collect();
        let Some(victim) = self.random.pick(&healthy).copied().filter(|_| healthy.len() > 1) else { return };
        self.hosts[victim as usize].process = Process::Dead;
        self.absent.insert(victim);
        let living = (0..self.case.nodes).filter(|node| self.hosts[*node as usize].is_alive());
        self.detections.died(victim, self.now, living.collect());
        self.detections.recheck(self.now, &self.absent);
        self.after(DEAD_FOR, Event::Restart { node: victim });
    }

    fn restart(&mut self, node: u32) {
        let (generation, incarnation) =
            (self.hosts[node as usize].generation + 1, self.hosts[node as usize].incarnation);
        // Like a wall-clock incarnation, this exceeds any number that the old process used to refute suspicions.
        let host = self.boot(node, incarnation + 1_000_000, generation);
        self.hosts[node as usize] = host;
        self.absent.remove(&node);
        self.detections.restarted(node);
        self.plan_tick(node);
    }

    fn after(&mut self, pause: Duration, event: Event) {
        self.at(self.now + pause, event);
    }

    fn at(&mut self, at: Time, event: Event) {
        self.scheduled += 1;
        self.queue.insert((at, self.scheduled), event);
    }

    fn up_to(&mut self, duration: Duration) -> Duration {
        Duration::from_micros(self.random.between(0, duration.as_micros() as u64))
    }
}

/// Returns an id whose encoding is as long as that of a random id.
fn id(node: u32) -> NodeId {
    NodeId((0xd0d0_0000_0000 + u64::from(node)) << 16 | u64::from(node))
}

fn number(id: NodeId) -> u32 {
    (id.0 & 0xffff) as u32
}

fn address(node: u32) -> String {
    format!("10.20.{}.{}:7401", node >> 8, node & 0xff)
}

/// Returns the node index of an address from [`address`].
fn node_at(address: &str) -> u32 {
    let host = address.split(':').next().unwrap_or_default();
    host.split('.').skip(2).filter_map(|part| part.parse::<u32>().ok()).fold(0, |index, part| index << 8 | part)
}

fn member(node: u32) -> Member {
    let host = format!("10.20.{}.{}", node >> 8, node & 0xff);
    let identity = Identity {
        node: id(node),
        cluster: ClusterId(0xfeed_beef_dead_cafe_feed_beef_dead_cafe),
        name: format!("node-{node}"),
        peer_address: format!("{host}:7400"),
        membership_address: address(node),
        http_address: format!("{host}:8400"),
        zone: format!("zone-{}", node % 3),
        capacity: 100,
        version: "0.1.0".into(),
        actor: id(node).0 ^ 0xffff_ffff,
        layout_version: 1,
        layout_hash: 0x1234_5678_9abc_def0,
        cluster_versions: VersionRange::SUPPORTED,
    };
    Member { identity: identity.into(), incarnation: FIRST_INCARNATION, state: MemberState::Alive }
}
