//! A simulated cluster of layout replicators, with a network that drops, duplicates and reorders messages, crashes
//! during disk writes, and slow shards. Invariants are checked after every step without relying on the trackers.

use super::first;
use crate::control::layouts::{
    ApplyError, DiskLoss, LayoutEffect, LayoutEvent, LayoutFreshness, LayoutInput, LayoutReplicator, LayoutState,
    LayoutTimings, LiveLayouts,
};
use crate::replication::LayoutMessage;
use dunlin_model::base::{NodeId, Now, Random, Time, WallTime};
use dunlin_model::ring::{Layout, LayoutNode};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

pub(super) enum Event {
    Deliver { from: NodeId, to: NodeId, message: LayoutMessage },
    Persisted { node: NodeId, boot: u64 },
    Drained { node: NodeId, boot: u64, revision: u64 },
    Complete { node: NodeId, boot: u64, revision: u64 },
    Tick { node: NodeId, boot: u64 },
    Apply,
    Crash,
    CrashOf { node: NodeId },
    Start { node: NodeId },
    Kill,
    Wipe,
    Split,
    Heal,
    Peers { node: NodeId },
}

/// Whether the network currently injects faults.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Network {
    Faulty,
    Healthy,
}

/// One node: its replicator, its disk and the state of its shards.
pub(super) struct Host {
    replicator: Option<LayoutReplicator>,
    boot: u64,
    pub(super) disk: LayoutState,
    /// Disk writes in flight, oldest first.
    queue: VecDeque<LayoutState>,
    /// Revisions that may still have requests in flight, oldest first.
    open: Vec<Arc<LiveLayouts>>,
    /// The last version for which a bootstrap was started.
    syncing: u64,
    next_tick: Time,
    /// Versions that ended in this process and whose partitions have not been dropped yet.
    undropped: BTreeSet<u64>,
    dropped: BTreeSet<u64>,
}

pub(super) struct World {
    pub(super) now: Time,
    random: Random,
    events: BTreeMap<(Time, u64), Event>,
    sequence: u64,
    pub(super) hosts: BTreeMap<NodeId, Host>,
    pub(super) network: Network,
    /// The nodes on the far side of a network partition.
    partitioned: BTreeSet<NodeId>,
    /// A permanently failed node, either stopped or isolated.
    pub(super) killed: Option<NodeId>,
    pub(super) chosen: BTreeMap<u64, Arc<Layout>>,
    /// The nodes that a chosen layout declares dead.
    declared: BTreeSet<NodeId>,
    /// Each node with the versions that it has bootstrapped.
    complete: BTreeSet<(NodeId, u64)>,
    proposals: BTreeMap<u64, Arc<Layout>>,
    pub(super) responses: BTreeMap<u64, Result<(), ApplyError>>,
    requests: u64,
    /// Maps each version that became the oldest on some node to the previous such version.
    oldest: BTreeMap<u64, u64>,
    /// Whether changes overlap. They use the reserved slot by declaring a nonexistent node dead.
    overlapping: bool,
    /// Whether network partitions and crashes during disk writes are frequent.
    crash_prone: bool,
    /// Whether disks are lost, one at a time. The node restarts with the first layout.
    wipes: bool,
    pub(super) failure: Option<String>,
}

const GATEWAYS: u64 = 3;

/// A node that does not exist.
const UNKNOWN_NODE: NodeId = NodeId(999);

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let mut random = Random::from_seed(seed);
        let members = random.between(3, 5);
        let ids: Vec<u64> = (1..=members).collect();
        let layout = first(&ids);
        let mut world = Self {
            now: Time(1),
            random,
            events: BTreeMap::new(),
            sequence: 0,
            hosts: BTreeMap::new(),
            network: Network::Faulty,
            partitioned: BTreeSet::new(),
            killed: None,
            chosen: [(1, Arc::clone(&layout))].into(),
            declared: BTreeSet::new(),
            complete: BTreeSet::new(),
            proposals: BTreeMap::new(),
            responses: BTreeMap::new(),
            requests: 0,
            oldest: [(1, 1)].into(),
            overlapping: seed.is_multiple_of(2),
            crash_prone: seed % 4 == 1,
            wipes: seed.is_multiple_of(3),
            failure: None,
        };
        for id in (1..=members + GATEWAYS).map(NodeId) {
            let host = Host {
                replicator: None,
                boot: 0,
                disk: LayoutState::new(Arc::clone(&layout)),
                queue: VecDeque::new(),
                open: Vec::new(),
                syncing: 0,
                next_tick: Time::NEVER,
                undropped: BTreeSet::new(),
                dropped: BTreeSet::new(),
            };
            world.hosts.insert(id, host);
            world.after(0, Event::Start { node: id });
        }
        world
    }

    /// Schedules the faults and operator requests of a run.
    pub(super) fn plan(&mut self, length: u64) {
        for _ in 0..self.random.between(2, 8) {
            let at = self.random.below(length);
            for _ in 0..self.random.between(1, 3) {
                let soon = self.random.below(100_000);
                self.after(at + soon, Event::Apply);
            }
        }
        for _ in 0..self.random.below(8) {
            let at = self.random.below(length);
            self.after(at, Event::Crash);
        }
        for _ in 0..self.random.below(if self.crash_prone { 20 } else { 4 }) {
            let at = self.random.below(length);
            self.after(at, Event::Split);
        }
        if !self.overlapping && self.random.chance(0.5) {
            let at = self.random.below(length);
            self.after(at, Event::Kill);
        }
        for _ in 0..if self.wipes { 6 } else { 0 } {
            let at = self.random.below(length);
            self.after(at, Event::Wipe);
        }
        self.after(length, Event::Heal);
    }

    /// Handles one event. Returns false on failure or when no events remain.
    pub(super) fn step(&mut self) -> bool {
        let Some(((at, _), event)) = self.events.pop_first() else { return false };
        self.now = at;
        match event {
            Event::Deliver { from, to, message } => self.input(to, LayoutInput::Message { from, message }),
            Event::Persisted { node, boot } => self.persisted(node, boot),
            Event::Drained { node, boot, revision } => self.drained(node, boot, revision),
            Event::Complete { node, boot, revision } => self.completed(node, boot, revision),
            Event::Tick { node, boot } => self.tick(node, boot),
            Event::Apply => self.apply(),
            Event::Crash => self.crash(),
            Event::CrashOf { node } => self.crash_of(node),
            Event::Start { node } => self.start(node),
            Event::Kill => self.kill(),
            Event::Wipe => self.wipe(),
            Event::Split => self.split(),
            Event::Heal => self.heal(),
            Event::Peers { node } => self.input(node, LayoutInput::Peers(self.reachable_from(node))),
        }
        self.failure.is_none()
    }

    fn after(&mut self, micros: u64, event: Event) {
        self.sequence += 1;
        self.events.insert((Time(self.now.0 + micros), self.sequence), event);
    }

    fn soon(&mut self, max_micros: u64, event: Event) {
        let micros = self.random.between(1, max_micros);
        self.after(micros, event);
    }

    fn fail(&mut self, what: String) {
        self.failure.get_or_insert(what);
    }

    // Nodes

    fn start(&mut self, id: NodeId) {
        if self.is_gone(id) {
            return;
        }
        let random = self.random.fork();
        let Some(host) = self.hosts.get_mut(&id) else { return };
        if host.replicator.is_some() {
            return;
        }
        if host.disk.lost.is_some() {
            // Connections close with their process, so messages in flight do not reach the new one.
            self.events.retain(|_, event| !matches!(event, Event::Deliver { to, .. } if *to == id));
        }
        host.boot += 1;
        host.disk = rmp_serde::from_slice(&rmp_serde::to_vec_named(&host.disk).unwrap()).unwrap();
        let replicator = LayoutReplicator::new(id, LayoutTimings::default(), host.disk.clone(), random);
        let live = Arc::clone(replicator.live());
        host.replicator = Some(replicator);
        host.next_tick = Time::NEVER;
        host.syncing = 0;
        host.undropped.clear();
        host.dropped.clear();
        self.take_live(id, live);
        self.update_peers();
    }

    fn input(&mut self, id: NodeId, input: LayoutInput) {
        let now = Now { time: self.now, wall: WallTime(1_000_000 + self.now.0 / 1_000) };
        let mut effects = Vec::new();
        let Some(host) = self.hosts.get_mut(&id) else { return };
        let Some(replicator) = &mut host.replicator else { return };
        replicator.handle(now, input, &mut effects);
        let (deadline, boot) = (replicator.deadline(), host.boot);
        if deadline <= now.time {
            return self.fail(format!("{id} spins"));
        }
        if deadline != host.next_tick {
            host.next_tick = deadline;
            self.after(deadline.0.saturating_sub(now.time.0).max(1), Event::Tick { node: id, boot });
        }
        for effect in effects {
            self.effect(id, boot, effect);
        }
    }

    fn tick(&mut self, id: NodeId, boot: u64) {
        let due = self.hosts.get(&id).is_some_and(|host| host.boot == boot && host.next_tick == self.now);
        if due {
            self.hosts.get_mut(&id).unwrap().next_tick = Time::NEVER;
            self.input(id, LayoutInput::Tick);
        }
    }

    fn effect(&mut self, id: NodeId, boot: u64, effect: LayoutEffect) {
        match effect {
            LayoutEffect::Send { to, message } => to.into_iter().for_each(|to| self.transmit(id, to, &message)),
            LayoutEffect::Persist(state) => {
                let host = self.hosts.get_mut(&id).unwrap();
                host.queue.push_back(state);
                if host.queue.len() > 1 {
                    self.fail(format!("{id} has two disk writes in flight"));
                }
                let slow = if self.network == Network::Faulty && self.random.chance(0.1) { 400_000 } else { 30_000 };
                self.soon(slow, Event::Persisted { node: id, boot });
                // Crashes during a write are the most likely to expose bugs.
                let crashes = if self.crash_prone { 0.2 } else { 0.02 };
                if self.network == Network::Faulty && self.random.chance(crashes) {
                    self.soon(slow, Event::CrashOf { node: id });
                }
            }
            LayoutEffect::Live(live) => self.take_live(id, live),
            LayoutEffect::Applied { request, result } => self.on_response(request, result),
            LayoutEffect::Event(LayoutEvent::Conflict { version, .. }) => {
                self.fail(format!("{id} reports a conflict for version {version}"));
            }
            LayoutEffect::Event(LayoutEvent::RolledBack) if !self.wipes => {
                self.fail(format!("{id} wrongly reports a rollback"));
            }
            LayoutEffect::TransfersSet { .. } | LayoutEffect::Event(_) => {}
        }
    }

    fn transmit(&mut self, from: NodeId, to: NodeId, message: &LayoutMessage) {
        let (copies, delay) = match self.network {
            Network::Healthy => (1, 20_000),
            Network::Faulty => match self.random.below(10) {
                0 | 1 => (0, 0),
                2 => (2, 3_000_000),
                3 => (1, 2_000_000),
                _ => (1, 50_000),
            },
        };
        if from == to {
            self.fail(format!("{from} sends a message to itself"));
        }
        if self.connected(from, to) {
            for _ in 0..copies {
                self.soon(delay, Event::Deliver { from, to, message: message.clone() });
            }
        }
    }

    fn persisted(&mut self, id: NodeId, boot: u64) {
        let host = self.hosts.get_mut(&id).unwrap();
        if host.boot != boot || host.replicator.is_none() {
            return;
        }
        if let Some(state) = host.queue.pop_front() {
            if let Some(progress) = state.progress_since(&host.disk) {
                assert_eq!(host.disk.with_progress(&progress).as_ref(), Ok(&state));
            }
            host.disk = state;
            self.input(id, LayoutInput::Persisted);
        }
    }

    // Shards

    fn take_live(&mut self, id: NodeId, live: Arc<LiveLayouts>) {
        for layout in &live.versions {
            let known = self.chosen.entry(layout.version).or_insert_with(|| Arc::clone(layout));
            if known != layout {
                return self.fail(format!("{id} has a different layout for version {}", layout.version));
            }
            self.declared.extend(&layout.dead);
        }
        let (revision, settled) = (live.revision, live.is_settled());
        let before = self.oldest.last_key_value().map_or(1, |(oldest, _)| *oldest);
        let oldest = live.oldest().version;
        if oldest > before {
            self.oldest.insert(oldest, before);
        }
        let newest = live.newest().version;
        let (boot, sync) = {
            let host = self.hosts.get_mut(&id).unwrap();
            let before = host.open.last().map_or(newest, |before| before.newest().version);
            if newest > before && !host.undropped.is_empty() {
                self.failure = Some(format!("{id} adopts a version before dropping {:?}", host.undropped));
                return;
            }
            let ending = live.ending.iter().map(|layout| layout.version);
            host.undropped.extend(ending.filter(|version| !host.dropped.contains(version)));
            host.open.push(live);
            let sync = settled && host.syncing < newest;
            if sync {
                host.syncing = newest;
            }
            (host.boot, sync)
        };
        self.soon(200_000, Event::Drained { node: id, boot, revision });
        if sync {
            self.soon(800_000, Event::Complete { node: id, boot, revision });
        }
        self.check(id);
    }

    fn drained(&mut self, id: NodeId, boot: u64, revision: u64) {
        let host = self.hosts.get_mut(&id).unwrap();
        if host.boot != boot || host.replicator.is_none() {
            return;
        }
        let ended: BTreeSet<u64> = host
            .open
            .iter()
            .filter(|live| live.revision == revision)
            .flat_map(|live| live.ending.iter().map(|layout| layout.version))
            .collect();
        host.undropped.retain(|version| !ended.contains(version));
        host.dropped.extend(ended);
        host.open.retain(|live| live.revision >= revision);
        self.input(id, LayoutInput::Drained { revision });
    }

    fn completed(&mut self, id: NodeId, boot: u64, revision: u64) {
        let host = self.hosts.get_mut(&id).unwrap();
        if host.boot != boot || host.replicator.is_none() {
            return;
        }
        let version = host.syncing;
        self.complete.insert((id, version));
        self.input(id, LayoutInput::Complete { revision, version });
    }

    // Invariants

    /// Checks one node's new revision against all other nodes, in both directions.
    fn check(&mut self, changed: NodeId) {
        let ids: Vec<NodeId> = self.hosts.keys().copied().collect();
        for id in ids {
            self.check_pair(changed, id);
            self.check_pair(id, changed);
        }
    }

    /// Checks the newest revision of `one` against all revisions that `other` may still be using.
    fn check_pair(&mut self, one: NodeId, other: NodeId) {
        let (Some(host), Some(peer)) = (self.hosts.get(&one), self.hosts.get(&other)) else { return };
        let (Some(live), Some(theirs)) = (host.open.last(), peer.open.last()) else { return };
        let counts = theirs.active_members().contains(&other) && !self.declared.contains(&other);
        // A node that has not joined yet, or whose last version has ended, is a gateway. Changes do not wait for it,
        // and replicas reject its stale requests.
        let floor = self.oldest.get(&live.oldest().version).copied().unwrap_or(1);
        let member = |view: &&Arc<LiveLayouts>| {
            let owner = |layout: &Arc<Layout>| layout.version >= floor && layout.node(other).is_some();
            // A node of unknown freshness sends no requests.
            view.freshness == LayoutFreshness::Current && view.versions.iter().any(owner)
        };
        let as_member: Vec<_> = peer.open.iter().filter(member).collect();
        let min_read_version = as_member.iter().map(|view| view.read_version).min().unwrap_or(u64::MAX);
        let routes_by = as_member.iter().map(|view| view.newest().version).min().unwrap_or(u64::MAX);
        let mut wrong = None;
        if counts && peer.replicator.is_some() && min_read_version < live.oldest().version {
            wrong = Some(format!("{other} reads from version {min_read_version}, which {one} has ended"));
        }
        let counted = live.active_members();
        // A node that lost its disk coordinates no writes until it has bootstrapped.
        if counted.contains(&other) && counts && peer.disk.lost.is_none() {
            let routes_by = if peer.replicator.is_some() { routes_by } else { peer.disk.newest().version };
            if live.is_settled() && routes_by < live.settled.min(live.newest().version) {
                wrong = Some(format!(
                    "{one} considers version {} settled, but {other} routes by version {routes_by}",
                    live.settled
                ));
            }
        }
        let version = live.read_version;
        let owner = live.versions.iter().any(|l| l.version <= version && l.node(other).is_some());
        if live.versions.len() > 1 && version > 1 && owner && counts && counted.contains(&other) {
            let taken_over = version == live.oldest().version;
            if !taken_over && !self.complete.contains(&(other, version)) {
                wrong = Some(format!("{one} reads from version {version}, which {other} has not bootstrapped"));
            }
        }
        if let Some(wrong) = wrong {
            self.fail(wrong);
        }
    }

    fn on_response(&mut self, request: u64, result: Result<(), ApplyError>) {
        if self.responses.insert(request, result).is_some() {
            self.fail(format!("request {request} got two responses"));
        }
    }

    /// Checks the responses to operators against the layouts that were chosen.
    pub(super) fn check_responses(&mut self) {
        let mut applied = BTreeSet::new();
        let mut wrong = Vec::new();
        for (request, result) in &self.responses {
            let proposal = &self.proposals[request];
            let in_force = self.chosen.get(&proposal.version).is_some_and(|layout| layout == proposal);
            let right = match result {
                Ok(()) => in_force && applied.insert(proposal.version),
                Err(ApplyError::OutcomeUnknown { .. }) => true,
                Err(ApplyError::Lost { version, winner }) => {
                    !in_force && self.chosen.get(version).is_some_and(|layout| layout.hash() == *winner)
                }
                Err(_) => !in_force,
            };
            if !right {
                wrong.push(format!(
                    "request {request} for version {} got the wrong result {result:?}",
                    proposal.version
                ));
            }
        }
        wrong.into_iter().for_each(|wrong| self.fail(wrong));
    }

    /// Returns whether all surviving nodes have converged on the newest version.
    pub(super) fn has_converged(&self) -> bool {
        let newest = self.newest();
        self.hosts.iter().filter(|(id, _)| self.killed != Some(**id)).all(|(_, host)| {
            let Some(replicator) = &host.replicator else { return false };
            let live = replicator.live();
            live.versions.len() == 1
                && live.newest() == newest
                && live.ending.is_empty()
                && live.is_settled()
                && live.read_version == newest.version
                && replicator.trackers().values().all(|t| t.sync_acknowledged == newest.version)
        })
    }

    pub(super) fn newest(&self) -> &Arc<Layout> {
        self.chosen.last_key_value().unwrap().1
    }

    /// Returns whether the killed node is in a recent layout and has not been declared dead.
    pub(super) fn needs_repair(&self) -> bool {
        self.killed.is_some_and(|killed| {
            let declared = self.declared.contains(&killed);
            let matters = self.chosen.iter().rev().take(3).any(|(_, layout)| layout.node(killed).is_some());
            matters && !declared
        })
    }

    pub(super) fn describe(&self) -> String {
        let line = |(id, host): (&NodeId, &Host)| match &host.replicator {
            None => format!("{id} down\n"),
            Some(replicator) => {
                let live = replicator.live();
                let versions: Vec<u64> = live.versions.iter().map(|layout| layout.version).collect();
                let ending: Vec<u64> = live.ending.iter().map(|layout| layout.version).collect();
                format!(
                    "{id} {versions:?} ending {ending:?} reading {} settled {} trackers {:?}\n",
                    live.read_version,
                    live.settled,
                    replicator.trackers()
                )
            }
        };
        let responses: Vec<String> =
            self.responses.iter().map(|(r, a)| format!("{r} (v{}): {a:?}\n", self.proposals[r].version)).collect();
        format!(
            "at {:?}, killed {:?}, newest {:?}, dead {:?}\n{}{}",
            self.now,
            self.killed,
            self.newest().nodes.iter().map(|n| n.id).collect::<Vec<_>>(),
            self.declared,
            self.hosts.iter().map(line).collect::<String>(),
            responses.concat(),
        )
    }

    // Operators and faults

    /// Applies a change at a random node, planned from that node's newest layout.
    pub(super) fn apply(&mut self) {
        let ids: Vec<NodeId> = self.hosts.keys().copied().filter(|id| self.hosts[id].replicator.is_some()).collect();
        let Some(&id) = self.random.pick(&ids) else { return };
        let replicator = self.hosts[&id].replicator.as_ref().unwrap();
        let live = Arc::clone(replicator.live());
        let newest = Arc::clone(live.newest());
        self.requests += 1;
        let request = self.requests;
        let Some(layout) = self.change_of(&live, request) else { return };
        let layout = Arc::new(layout);
        self.proposals.insert(request, Arc::clone(&layout));
        self.input(id, LayoutInput::Apply { request, expected: newest.version, layout });
    }

    fn change_of(&mut self, live: &LiveLayouts, request: u64) -> Option<Layout> {
        let newest = live.newest();
        let mut nodes = newest.nodes.clone();
        // This includes a node that is leaving, because its old version cannot end without it.
        let dead = self.killed.filter(|killed| live.active_members().contains(killed));
        if let Some(dead) = dead {
            nodes.retain(|node| node.id != dead);
        }
        let usable = |id: &NodeId| self.killed != Some(*id) && !self.declared.contains(id);
        let outside: Vec<NodeId> =
            self.hosts.keys().copied().filter(usable).filter(|id| newest.node(*id).is_none()).collect();
        if self.random.chance(0.6) {
            let new = self.random.pick(&outside)?;
            nodes.push(LayoutNode::numbered(new.0));
        }
        if nodes.len() > 3 && self.random.chance(0.6) {
            nodes.remove(self.random.below(nodes.len() as u64) as usize);
        }
        // Makes every proposed layout unique.
        nodes.first_mut()?.name = format!("request-{request}");
        let layout = newest.change(nodes, 2).ok()?;
        match dead {
            Some(dead) => layout.declaring_dead([dead]).ok(),
            None if self.overlapping => layout.declaring_dead([UNKNOWN_NODE]).ok(),
            None => Some(layout),
        }
    }

    fn crash(&mut self) {
        let ids: Vec<NodeId> = self.hosts.keys().copied().collect();
        if let Some(&id) = self.random.pick(&ids) {
            self.crash_of(id);
        }
    }

    /// Wipes a random node's disk, unless a voter is still recovering from an earlier wipe.
    fn wipe(&mut self) {
        let newest = Arc::clone(self.newest());
        let remembers = |(id, host): (&NodeId, &Host)| host.disk.lost.is_none() || newest.node(*id).is_none();
        let ids: Vec<NodeId> = self.hosts.keys().copied().filter(|id| self.killed != Some(*id)).collect();
        let Some(&id) = self.random.pick(&ids).filter(|_| self.hosts.iter().all(remembers)) else { return };
        self.crash_of(id);
        let first = Arc::clone(&self.chosen[&1]);
        self.hosts.get_mut(&id).unwrap().disk = LayoutState::new(first).after_loss(DiskLoss::Empty);
    }

    fn crash_of(&mut self, id: NodeId) {
        self.stop(id);
        let pause = if self.crash_prone || self.random.chance(0.5) { 500_000 } else { 15_000_000 };
        self.soon(pause, Event::Start { node: id });
    }

    fn stop(&mut self, id: NodeId) {
        let host = self.hosts.get_mut(&id).unwrap();
        host.replicator = None;
        host.open.clear();
        // A write in flight may or may not have reached the disk.
        if let Some(state) = host.queue.pop_front().filter(|_| self.random.chance(0.5)) {
            self.hosts.get_mut(&id).unwrap().disk = state;
        }
        self.hosts.get_mut(&id).unwrap().queue.clear();
        self.update_peers();
    }

    /// Fails a random node permanently, by stopping or isolating it.
    fn kill(&mut self) {
        let members: Vec<NodeId> = self.hosts.keys().copied().collect();
        let Some(&id) = self.random.pick(&members) else { return };
        self.killed = Some(id);
        if self.random.chance(0.7) {
            self.stop(id);
        }
        self.update_peers();
    }

    fn split(&mut self) {
        let ids: Vec<NodeId> = self.hosts.keys().copied().collect();
        self.partitioned = ids.into_iter().filter(|_| self.random.chance(0.4)).collect();
        if self.random.chance(0.3) {
            self.partitioned.clear();
        }
        self.update_peers();
    }

    fn heal(&mut self) {
        self.network = Network::Healthy;
        self.partitioned.clear();
        let ids: Vec<NodeId> = self.hosts.keys().copied().collect();
        ids.into_iter().for_each(|id| self.start(id));
        self.update_peers();
    }

    fn is_gone(&self, id: NodeId) -> bool {
        self.killed == Some(id)
    }

    fn connected(&self, one: NodeId, other: NodeId) -> bool {
        let cut_off = self.is_gone(one) || self.is_gone(other);
        !cut_off && self.partitioned.contains(&one) == self.partitioned.contains(&other)
    }

    fn reachable_from(&self, id: NodeId) -> BTreeSet<NodeId> {
        let up = |other: &NodeId| self.hosts[other].replicator.is_some() && self.connected(id, *other);
        self.hosts.keys().copied().filter(up).collect()
    }

    fn update_peers(&mut self) {
        let ids: Vec<NodeId> = self.hosts.keys().copied().collect();
        for node in ids {
            self.soon(1_500_000, Event::Peers { node });
        }
    }
}
