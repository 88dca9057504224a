//! Exchanges runs with the peers, and decides whether this node's disk may be trusted.

use super::announcer::{Announcer, AppendedRecords};
use super::history::RunHistory;
use super::removal::{ReadmissionCheck, Removal};
use crate::control::layouts::{LayoutFreshness, LiveLayouts};
use crate::replication::{DiskPosition, Run, RunReport};
use dunlin_model::base::{NodeId, Time};
use dunlin_model::policy::Policies;
use dunlin_store::{DiskSpace, Durability};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a starting node waits for the first report, and then for the reports of the other members.
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval between requests to a connected peer that does not admit this node yet.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Peers count a node as full for this long after its last report, because the report that ends the state may be lost.
const FULL_LEASE: Duration = Duration::from_secs(4);

/// Minimum interval between two saves that only advance the positions of peers.
const SAVE_INTERVAL: Duration = Duration::from_millis(500);

/// Whether peers have confirmed that this node's disk has everything that the node ever reported to them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum StoreCheck {
    /// The check is in progress. The node serves no data requests.
    #[default]
    Pending,
    /// The check is taking too long. The node exchanges no data with peers, and serves the sloppy requests that it can
    /// serve alone.
    Unconfirmed,
    /// The disk is outdated, and the shards must mark their replicas as bootstrapping. Holds the number of rollbacks
    /// that this process has detected.
    RolledBack(u32),
    /// No reachable member has recorded more than the disk has, or the replicas have started to bootstrap.
    Confirmed,
    /// A peer has reported that this node was removed. The node serves no data requests (removal rule).
    Removed,
}

impl StoreCheck {
    /// Returns the state at startup. The only member of a cluster has no report to wait for.
    pub(crate) fn initial(me: NodeId, layouts: &LiveLayouts) -> Self {
        let is_alone = layouts.active_members().iter().all(|member| *member == me);
        if is_alone { StoreCheck::Confirmed } else { StoreCheck::Pending }
    }
}

/// How a node reacts to a peer of which only one of the two keeps its data in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ModeConflict {
    /// The two nodes exchange no data.
    IgnorePeer,
    /// This node is still starting and the peer serves the cluster, so this node must exit.
    Exit,
}

/// An input to the rollback check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunInput {
    /// A report from a peer.
    Report {
        /// The sender, authenticated by the driver.
        from: NodeId,
        /// The report.
        report: RunReport,
    },
    /// The log has acknowledged these records.
    Appended(AppendedRecords),
    /// The last [`crate::control::ControlEffect::PersistRuns`] is durable.
    Persisted,
    /// All replicas of a shard are durably marked as bootstrapping.
    ResyncStarted {
        /// The reporting shard.
        shard: usize,
        /// The number in [`StoreCheck::RolledBack`].
        rollback: u32,
    },
    /// The complete set of connected peers, each with its boot id.
    Links(BTreeMap<NodeId, u64>),
    /// The space of this node has changed. Reports carry it to the peers.
    Space(DiskSpace),
    /// The layout state has been saved once more.
    LayoutsSaved,
    /// The deadline has passed, or the layouts have changed.
    Tick,
}

/// An action that the control plane must perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RunEffect {
    Send(NodeId, RunReport),
    Persist(RunHistory),
    /// The report of this peer started a recovery. The layouts must be marked as outdated.
    RolledBack(NodeId),
    /// This peer's storage mode is incompatible.
    ModeConflict(NodeId, ModeConflict),
}

/// One node's side of the rollback check.
#[derive(Debug)]
pub(crate) struct RunTracker {
    me: NodeId,
    shards: usize,
    durability: Durability,
    history: RunHistory,
    /// The connected peers.
    links: BTreeMap<NodeId, Link>,
    startup: Startup,
    rollback: Option<Rollback>,
    rollbacks: u32,
    /// Set while this node counts as removed.
    readmission: Option<ReadmissionCheck>,
    /// The position that peers may record. It is durable, so a restart finds at least this position.
    durable: DiskPosition,
    announcer: Announcer,
    /// The number of reports sent.
    serial: u64,
    next_retry: Time,
    saves: Saves,
}

/// The connection to one process of a peer.
#[derive(Debug, Clone, Copy)]
struct Link {
    boot_id: u64,
    /// The highest serial number received.
    serial: u64,
    /// Whether the peer's last report admitted this node.
    admits: bool,
    /// The peer counts as full until then.
    full_until: Time,
}

/// The progress of the check that follows a start.
#[derive(Debug, Default)]
struct Startup {
    check: StoreCheck,
    /// The peers whose record of this node has been compared with the history.
    checked_by: BTreeSet<NodeId>,
    /// The members that a confirmed peer could not reach.
    unreachable: BTreeSet<NodeId>,
    started_at: Option<Time>,
    first_report_at: Option<Time>,
}

/// A recovery in progress.
#[derive(Debug)]
struct Rollback {
    /// The highest run number that the disk is known to lack.
    lost: u64,
    /// The shards that have marked their replicas, or `None` until the layouts are durably marked as outdated.
    shards: Option<BTreeSet<usize>>,
}

/// Schedules the writes of the history. At most one is in flight.
#[derive(Debug, Default)]
struct Saves {
    /// When to write the changes that are not being written yet.
    due: Option<Time>,
    /// The count of layout saves in the write that is in flight.
    in_flight: Option<u64>,
    /// The earliest time for a write that only advances the positions of peers.
    next_routine: Time,
}

impl Saves {
    fn request(&mut self, at: Time) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }

    fn deadline(&self) -> Time {
        if self.in_flight.is_none() { self.due.unwrap_or(Time::NEVER) } else { Time::NEVER }
    }
}

impl Startup {
    /// Confirms the disk once every member has reported or is known to be unreachable, or the wait has timed out.
    fn advance(&mut self, now: Time, awaited: impl Fn(&Self) -> bool) {
        self.started_at.get_or_insert(now);
        if self.check == StoreCheck::Confirmed {
            return;
        }
        let has_expired = |since: Option<Time>| since.is_some_and(|since| now >= since + REPORT_TIMEOUT);
        if !awaited(self) || has_expired(self.first_report_at) {
            self.check = StoreCheck::Confirmed;
        } else if self.first_report_at.is_none() && has_expired(self.started_at) {
            self.check = StoreCheck::Unconfirmed;
        }
    }

    fn deadline(&self) -> Time {
        match (self.check, self.started_at, self.first_report_at) {
            (_, None, _) => Time(0),
            (StoreCheck::Confirmed, ..) | (StoreCheck::Unconfirmed, _, None) => Time::NEVER,
            (_, _, Some(since)) | (_, Some(since), None) => since + REPORT_TIMEOUT,
        }
    }
}

impl RunTracker {
    /// Creates the tracker of node `me`, which has `shards` shards. `history` is the durable result of
    /// [`RunHistory::start_run`].
    pub(crate) fn new(me: NodeId, history: RunHistory, shards: usize) -> Self {
        Self {
            me,
            shards: shards.max(1),
            durability: Durability::default(),
            links: BTreeMap::new(),
            startup: Startup::default(),
            rollback: None,
            rollbacks: 0,
            readmission: None,
            durable: history.current().position,
            announcer: Announcer::new(me),
            serial: 0,
            next_retry: Time(0),
            saves: Saves::default(),
            history,
        }
    }

    pub(crate) fn set_durability(&mut self, durability: Durability) {
        self.durability = durability;
    }

    /// Stops admitting peers. Has no effect if the reporter of an earlier removal is known.
    pub(crate) fn on_removal(&mut self, removal: Removal, policies: &Policies) {
        if self.removal().is_some_and(|earlier| earlier.reporter.is_some()) {
            return;
        }
        self.readmission.insert(ReadmissionCheck::new(self.me, removal, policies)).on_links(&self.links);
        // This makes the retry timer tell the peers.
        for link in self.links.values_mut() {
            link.admits = false;
        }
    }

    /// Ends a removal that `policies` have undone. Without a peer, this node cannot tell whether they are current.
    pub(crate) fn check_readmission(&mut self, policies: &Policies) {
        if !self.links.is_empty()
            && let Some(check) = &self.readmission
            && check.is_passed_by_policies(policies)
        {
            self.readmission = None;
        }
    }

    pub(crate) fn removal(&self) -> Option<Removal> {
        self.readmission.as_ref().map(ReadmissionCheck::removal)
    }

    pub(crate) fn connected(&self) -> BTreeSet<NodeId> {
        self.links.keys().copied().collect()
    }

    pub(crate) fn check(&self) -> StoreCheck {
        if self.readmission.is_some() {
            return StoreCheck::Removed;
        }
        match &self.rollback {
            Some(Rollback { shards: Some(_), .. }) => StoreCheck::RolledBack(self.rollbacks),
            Some(Rollback { shards: None, .. }) => StoreCheck::Pending,
            None => self.startup.check,
        }
    }

    /// Saves how far the wall clock is behind the cluster time, if that has changed.
    pub(crate) fn save_clock_lag(&mut self, now: Time, lag_ms: u64) {
        if lag_ms != self.history.clock_lag_ms() {
            self.history.set_clock_lag(lag_ms);
            self.saves.request(now);
        }
    }

    pub(crate) fn checked_by(&self) -> &BTreeSet<NodeId> {
        &self.startup.checked_by
    }

    /// Returns the boot id of a peer if it is connected and both nodes admit each other.
    pub(crate) fn admitted_boot_id(&self, peer: NodeId) -> Option<u64> {
        self.links.get(&peer).filter(|link| link.admits && self.admits(peer)).map(|link| link.boot_id)
    }

    /// Returns the nodes that refuse puts for lack of space, which may include this one.
    pub(crate) fn full_nodes(&self, now: Time) -> BTreeSet<NodeId> {
        let peers = self.links.iter().filter(|(_, link)| now < link.full_until).map(|(peer, _)| *peer);
        peers.chain(self.announcer.is_full().then_some(self.me)).collect()
    }

    fn admits(&self, peer: NodeId) -> bool {
        self.check() == StoreCheck::Confirmed && self.startup.checked_by.contains(&peer)
    }

    pub(crate) fn deadline(&self) -> Time {
        let retry = if self.links.values().all(|link| link.admits) { Time::NEVER } else { self.next_retry };
        retry.min(self.announcer.deadline()).min(self.startup.deadline()).min(self.saves.deadline())
    }

    /// Handles one input and all expired timers.
    pub(crate) fn handle(&mut self, now: Time, input: RunInput, layouts: &LiveLayouts) -> Vec<RunEffect> {
        let mut effects = Vec::new();
        if input == RunInput::Tick && self.rollback.is_none() && now < self.deadline() {
            return effects;
        }
        let was_confirmed = self.check() == StoreCheck::Confirmed;
        let mut recipients = self.apply(now, input, layouts, &mut effects);
        self.advance(now, layouts);
        if now >= self.announcer.deadline() {
            let peers = self.connected();
            recipients.extend(self.announcer.announce(now, self.me, peers, layouts));
        }
        if was_confirmed != (self.check() == StoreCheck::Confirmed) {
            recipients.extend(self.links.keys().copied());
        }
        let mut requested = BTreeSet::new();
        if now >= self.next_retry {
            requested.extend(self.links.iter().filter(|(_, link)| !link.admits).map(|(peer, _)| *peer));
            self.next_retry = now + RETRY_INTERVAL;
        }
        for peer in recipients.union(&requested) {
            let Some(report) = self.report_for(*peer, layouts) else { continue };
            effects.push(RunEffect::Send(*peer, RunReport { wants_response: requested.contains(peer), ..report }));
        }
        effects.extend(self.start_save(now, layouts));
        effects
    }

    /// Applies an input and returns the peers that need a report.
    fn apply(
        &mut self,
        now: Time,
        input: RunInput,
        layouts: &LiveLayouts,
        effects: &mut Vec<RunEffect>,
    ) -> BTreeSet<NodeId> {
        match input {
            RunInput::Report { from, report } => {
                return self.on_report(now, from, &report, layouts, effects).into_iter().collect();
            }
            RunInput::Links(links) => self.on_links(now, links),
            // A log in memory is empty after every start and bootstraps anyway, so that is no rollback.
            RunInput::Appended(_) if self.durability == Durability::Memory => {}
            RunInput::Appended(records) => {
                self.durable.log = self.durable.log.max(records.last_sequence());
                self.announcer.on_appended(records);
            }
            RunInput::Space(space) => self.announcer.on_space(space),
            RunInput::LayoutsSaved => {
                self.history.position_mut().layouts += 1;
                self.saves.request(now);
            }
            RunInput::Persisted => {
                if let Some(saves) = self.saves.in_flight.take()
                    && saves != self.durable.layouts
                {
                    self.durable.layouts = saves;
                    self.announcer.on_layouts_saved();
                }
            }
            RunInput::ResyncStarted { shard, rollback } => {
                let shards = self.rollback.as_mut().and_then(|rollback| rollback.shards.as_mut());
                if let Some(shards) = shards
                    && rollback == self.rollbacks
                {
                    shards.insert(shard);
                }
            }
            RunInput::Tick => {}
        }
        BTreeSet::new()
    }

    fn on_links(&mut self, now: Time, links: BTreeMap<NodeId, u64>) {
        self.links.retain(|peer, link| links.get(peer) == Some(&link.boot_id));
        for (peer, boot_id) in links {
            self.links.entry(peer).or_insert(Link { boot_id, serial: 0, admits: false, full_until: Time(0) });
        }
        if let Some(check) = &mut self.readmission {
            check.on_links(&self.links);
        }
        self.next_retry = now;
        // The last position of a peer that has stopped is the one that its next run is checked against.
        self.saves.due = self.saves.due.map(|_| now);
    }

    /// Compares a peer's record with the history, and records the peer's run. Returns the peer if it needs a response.
    fn on_report(
        &mut self,
        now: Time,
        from: NodeId,
        report: &RunReport,
        layouts: &LiveLayouts,
        effects: &mut Vec<RunEffect>,
    ) -> Option<NodeId> {
        // A report for an earlier process may hold an outdated record, and one from another process is no evidence.
        let is_current = report.receiver == self.history.current().boot_id;
        let link = self.links.get_mut(&from).filter(|link| is_current && link.boot_id == report.sender.boot_id)?;
        if report.serial <= link.serial {
            return None;
        }
        if self.readmission.as_ref().is_some_and(|check| check.is_passed_by_report(from, report)) {
            self.readmission = None;
        }
        if self.readmission.is_some() {
            return None;
        }
        if !self.durability.is_compatible_with(report.durability) {
            let must_exit = report.is_confirmed && self.startup.check != StoreCheck::Confirmed;
            let conflict = if must_exit { ModeConflict::Exit } else { ModeConflict::IgnorePeer };
            effects.push(RunEffect::ModeConflict(from, conflict));
            return report.wants_response.then_some(from);
        }
        link.serial = report.serial;
        link.admits = report.admits;
        link.full_until = if report.is_full { now + FULL_LEASE } else { now };
        if report.admits {
            self.record_peer(now, from, report.sender);
        }
        let lost = report.recorded.filter(|recorded| !self.history.contains(recorded));
        if lost.is_some() || self.history.is_suspect() {
            if self.rollback.is_none() {
                self.rollbacks += 1;
                effects.push(RunEffect::RolledBack(from));
            }
            let rollback = self.rollback.get_or_insert(Rollback { lost: 0, shards: None });
            rollback.lost = rollback.lost.max(lost.map_or(0, |lost| lost.number));
        }
        let startup = &mut self.startup;
        if startup.check != StoreCheck::Confirmed {
            startup.unreachable.extend(&report.unreachable);
            // If the layouts are outdated, the only reachable nodes may be members that they do not list.
            if report.admits || layouts.active_members().contains(&from) {
                startup.first_report_at.get_or_insert(now);
            }
        }
        let is_first_check = startup.checked_by.insert(from);
        (is_first_check || report.wants_response).then_some(from)
    }

    fn record_peer(&mut self, now: Time, peer: NodeId, run: Run) {
        match self.history.record_peer(peer, run) {
            Some(before) if before == run => {}
            Some(before) if before.boot_id == run.boot_id => self.saves.request(self.saves.next_routine),
            _ => self.saves.request(now),
        }
    }

    fn advance(&mut self, now: Time, layouts: &LiveLayouts) {
        if let Some(rollback) = &mut self.rollback {
            // The layouts of a single node are never marked, because no other member could confirm them.
            if layouts.freshness == LayoutFreshness::Unknown || layouts.newest().nodes.len() == 1 {
                rollback.shards.get_or_insert_default();
            }
            if rollback.shards.as_ref().is_some_and(|shards| shards.len() >= self.shards) {
                self.history.restart_after(rollback.lost);
                self.rollback = None;
                self.saves.request(now);
            }
        }
        let me = self.me;
        let links = &self.links;
        self.startup.advance(now, |startup| {
            let is_absent = |member: &NodeId| startup.unreachable.contains(member) && !links.contains_key(member);
            let is_awaited = |member: &NodeId| !startup.checked_by.contains(member) && !is_absent(member);
            layouts.active_members().iter().any(|member| *member != me && is_awaited(member))
        });
    }

    fn report_for(&mut self, peer: NodeId, layouts: &LiveLayouts) -> Option<RunReport> {
        let link = *self.links.get(&peer)?;
        // A removed node must not confirm the disk of a peer that is starting.
        if self.readmission.is_some() && link.serial == 0 {
            return None;
        }
        let mut unreachable = Vec::new();
        if !link.admits && self.check() == StoreCheck::Confirmed {
            let others = layouts.active_members().into_iter().filter(|member| *member != self.me);
            unreachable.extend(others.filter(|member| !self.links.contains_key(member)));
        }
        self.serial += 1;
        Some(RunReport {
            sender: Run { position: self.durable, ..self.history.current() },
            serial: self.serial,
            receiver: link.boot_id,
            recorded: self.history.of_peer(peer),
            admits: self.admits(peer),
            unreachable,
            is_confirmed: self.check() == StoreCheck::Confirmed,
            is_full: self.announcer.is_full(),
            durability: self.durability,
            wants_response: false,
        })
    }

    fn start_save(&mut self, now: Time, layouts: &LiveLayouts) -> Option<RunEffect> {
        if now < self.saves.deadline() {
            return None;
        }
        let members = layouts.members();
        let links = &self.links;
        self.history.retain_peers(|peer| members.contains(&peer) || links.contains_key(&peer));
        let in_flight = Some(self.history.current().position.layouts);
        self.saves = Saves { due: None, in_flight, next_routine: now + SAVE_INTERVAL };
        Some(RunEffect::Persist(self.history.clone()))
    }
}
