//! Tests of trackers connected by a network without delay.

use super::announcer::MIN_RECIPIENTS;
use super::history::MAX_ENDED_RUNS;
use super::tracker::REPORT_TIMEOUT;
use super::{AppendedRecords, Removal, RunEffect, RunHistory, RunInput, RunTracker, StoreCheck};
use crate::control::{LayoutFreshness, LiveLayouts};
use crate::replication::{Run, RunReport};
use dunlin_model::base::{ClusterId, NodeId, Time, WallTime};
use dunlin_model::policy::{PeerRules, Policies};
use dunlin_model::ring::{Layout, LayoutNode, PartitionId, Partitioning};
use dunlin_store::{DiskSpace, Sequence};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);
const PARTITION: PartitionId = PartitionId(0);
const STEP: Duration = Duration::from_millis(50);

#[derive(Clone, Default)]
struct Disk {
    history: RunHistory,
    log: u64,
}

struct Cluster {
    layouts: LiveLayouts,
    disks: BTreeMap<NodeId, Disk>,
    running: BTreeMap<NodeId, (u64, RunTracker)>,
    now: Time,
    boots: u64,
    /// The nodes that have detected a rollback, once per detection.
    detected: Vec<NodeId>,
}

impl Cluster {
    /// Creates a cluster in which no node has run yet.
    fn stopped() -> Self {
        Self::stopped_of(3)
    }

    fn stopped_of(size: u64) -> Self {
        let nodes = (1..=size).map(LayoutNode::numbered).collect();
        let layout = Layout::first(ClusterId(1), Partitioning::new(4).unwrap(), 3, nodes);
        let single = LiveLayouts::single(Arc::new(layout.unwrap()));
        // The tracker waits for this mark after a rollback, and ignores it otherwise.
        let layouts = LiveLayouts { freshness: LayoutFreshness::Unknown, ..single };
        let disks = (1..=size).map(|node| (NodeId(node), Disk::default())).collect();
        Self { layouts, disks, running: BTreeMap::new(), now: Time(1), boots: 0, detected: Vec::new() }
    }

    fn new() -> Self {
        Self::of(3)
    }

    fn of(size: u64) -> Self {
        let mut cluster = Self::stopped_of(size);
        (1..=size).map(NodeId).for_each(|node| cluster.start(node));
        cluster
    }

    fn start(&mut self, node: NodeId) {
        self.boots += 1;
        let disk = self.disks.get_mut(&node).unwrap();
        disk.history = disk.history.clone().start_run(self.boots, disk.log);
        self.running.insert(node, (self.boots, RunTracker::new(node, disk.history.clone(), 1)));
        self.connect();
    }

    fn kill(&mut self, node: NodeId) {
        self.running.remove(&node);
        self.connect();
    }

    fn connect(&mut self) {
        let all: BTreeMap<NodeId, u64> = self.running.iter().map(|(node, (boot_id, _))| (*node, *boot_id)).collect();
        for node in all.keys() {
            let mut links = all.clone();
            links.remove(node);
            self.input(*node, RunInput::Links(links));
        }
    }

    fn input(&mut self, node: NodeId, input: RunInput) {
        let mut queue = VecDeque::from([(node, input)]);
        while let Some((node, input)) = queue.pop_front() {
            let Some((_, tracker)) = self.running.get_mut(&node) else { continue };
            for effect in tracker.handle(self.now, input, &self.layouts) {
                match effect {
                    RunEffect::Send(to, report) => queue.push_back((to, RunInput::Report { from: node, report })),
                    RunEffect::Persist(history) => {
                        self.disks.get_mut(&node).unwrap().history = history;
                        queue.push_back((node, RunInput::Persisted));
                    }
                    RunEffect::RolledBack(_) => self.detected.push(node),
                    RunEffect::ModeConflict(..) => panic!("all nodes have the same mode"),
                }
            }
        }
    }

    fn pass(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            self.now = self.now + STEP;
            (1..=self.disks.len() as u64).for_each(|node| self.input(NodeId(node), RunInput::Tick));
        }
    }

    fn append(&mut self, node: NodeId) {
        self.disks.get_mut(&node).unwrap().log += 1;
        let mut records = AppendedRecords::default();
        records.add(PARTITION, Sequence(self.disks[&node].log));
        self.input(node, RunInput::Appended(records));
        self.pass(Duration::from_secs(1));
    }

    fn roll_back(&mut self, node: NodeId, snapshot: Disk) {
        self.kill(node);
        self.disks.insert(node, snapshot);
        self.start(node);
    }

    fn primaries(&self) -> [NodeId; 3] {
        self.layouts.newest().primaries(PARTITION).try_into().unwrap()
    }

    /// Returns the number of peers that have saved a position of `node` after its first.
    fn informed_peers(&self, node: NodeId) -> usize {
        let records = self.disks.values().filter_map(|disk| disk.history.of_peer(node));
        records.filter(|run| run.position != Run::default().position).count()
    }

    fn check(&self, node: NodeId) -> StoreCheck {
        self.running[&node].1.check()
    }

    fn exchange_data(&self, node: NodeId, peer: NodeId) -> bool {
        [(node, peer), (peer, node)].iter().all(|(at, of)| self.running[at].1.admitted_boot_id(*of).is_some())
    }
}

#[test]
fn new_cluster_and_ordinary_restarts_are_confirmed_without_waiting() {
    let mut cluster = Cluster::new();
    for node in [A, B, C, A] {
        assert!(cluster.exchange_data(A, B) && cluster.exchange_data(B, C) && cluster.exchange_data(A, C));
        cluster.append(node);
        cluster.kill(node);
        cluster.start(node);
    }
    assert_eq!(cluster.detected, []);
    cluster.pass(Duration::from_secs(1));
    assert!(cluster.running.values().all(|(_, tracker)| tracker.deadline() == Time::NEVER), "an idle node must sleep");
}

#[test]
fn rollback_within_one_run_is_detected_after_all_peers_have_restarted() {
    let mut cluster = Cluster::new();
    let snapshot = cluster.disks[&A].clone();
    cluster.append(A);
    [A, B, C].into_iter().for_each(|node| cluster.kill(node));
    [B, C].into_iter().for_each(|node| cluster.start(node));
    cluster.roll_back(A, snapshot);
    assert_eq!((cluster.check(A), &cluster.detected[..]), (StoreCheck::RolledBack(1), &[A][..]));
    assert!(!cluster.exchange_data(A, B));

    // A crash before the replicas are marked must not hide the rollback.
    cluster.kill(A);
    cluster.start(A);
    assert_eq!(cluster.check(A), StoreCheck::RolledBack(1));
    cluster.input(A, RunInput::ResyncStarted { shard: 0, rollback: 1 });
    assert!(cluster.exchange_data(A, B) && cluster.exchange_data(A, C));
    cluster.kill(A);
    cluster.start(A);
    assert_eq!((cluster.check(A), &cluster.detected[..]), (StoreCheck::Confirmed, &[A, A][..]));
}

#[test]
fn lost_layout_state_is_detected_although_the_log_is_unchanged() {
    let mut cluster = Cluster::new();
    let snapshot = cluster.disks[&A].clone();
    cluster.input(A, RunInput::LayoutsSaved);
    cluster.roll_back(A, snapshot);
    assert_eq!(cluster.detected, [A]);
}

#[test]
fn one_write_is_announced_to_few_peers_and_later_writes_reach_the_others() {
    let mut cluster = Cluster::of(12);
    let [writer, ..] = cluster.primaries();
    cluster.append(writer);
    assert_eq!(cluster.informed_peers(writer), MIN_RECIPIENTS);
    (0..4).for_each(|_| cluster.append(writer));
    assert_eq!(cluster.informed_peers(writer), 11);
}

#[test]
fn layout_state_and_full_disk_are_announced_to_all_peers() {
    let mut cluster = Cluster::of(12);
    cluster.input(A, RunInput::LayoutsSaved);
    cluster.input(B, RunInput::Space(DiskSpace::ReserveOnly));
    (0..6).for_each(|_| cluster.append(B));
    assert_eq!(cluster.informed_peers(A), 11);
    assert!(cluster.running.values().all(|(_, tracker)| tracker.full_nodes(cluster.now).contains(&B)));
}

#[test]
fn any_node_with_a_copy_of_the_lost_write_reveals_the_rollback() {
    // Earlier writes change which other peers get the announcement.
    for (holder, earlier_writes) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let mut cluster = Cluster::of(12);
        let [writer, replica, down] = cluster.primaries();
        let survivor = [replica, cluster.layouts.newest().fallbacks(PARTITION)[0]][holder];
        cluster.kill(down);
        (0..earlier_writes).for_each(|_| cluster.append(writer));
        let snapshot = cluster.disks[&writer].clone();
        cluster.append(writer);
        (1..=12).map(NodeId).filter(|node| *node != survivor).for_each(|node| cluster.kill(node));
        cluster.roll_back(writer, snapshot);
        assert_eq!(cluster.detected, [writer]);
    }
}

#[test]
fn rollback_is_detected_while_the_other_replicas_are_down() {
    let mut cluster = Cluster::of(12);
    let [writer, second, third] = cluster.primaries();
    let snapshot = cluster.disks[&writer].clone();
    cluster.append(writer);
    [second, third].into_iter().for_each(|node| cluster.kill(node));
    cluster.roll_back(writer, snapshot);
    assert_eq!(cluster.detected, [writer]);
}

#[test]
fn writes_of_an_isolated_node_do_not_hide_its_rollback() {
    let mut cluster = Cluster::new();
    let snapshot = cluster.disks[&A].clone();
    cluster.append(A);
    [B, C].into_iter().for_each(|node| cluster.kill(node));
    cluster.roll_back(A, snapshot);
    assert_eq!(cluster.check(A), StoreCheck::Pending);
    cluster.pass(REPORT_TIMEOUT);
    assert_eq!(cluster.check(A), StoreCheck::Unconfirmed);
    (0..3).for_each(|_| cluster.append(A));
    cluster.kill(A);
    cluster.start(A);
    cluster.start(B);
    assert_eq!(cluster.detected, [A]);
}

#[test]
fn node_waits_for_the_only_peer_that_saw_its_last_run() {
    let mut cluster = Cluster::stopped();
    [A, C].into_iter().for_each(|node| cluster.start(node));
    cluster.pass(REPORT_TIMEOUT);
    cluster.kill(C);
    cluster.roll_back(A, Disk::default());
    cluster.pass(2 * REPORT_TIMEOUT);
    cluster.start(B);
    cluster.pass(REPORT_TIMEOUT / 2);
    assert_eq!([A, B].map(|node| cluster.check(node)), [StoreCheck::Unconfirmed, StoreCheck::Pending]);
    cluster.start(C);
    assert_eq!((cluster.check(A), &cluster.detected[..]), (StoreCheck::RolledBack(1), &[A][..]));
}

#[test]
fn peer_that_returns_late_still_reveals_the_rollback() {
    let mut cluster = Cluster::new();
    cluster.kill(B);
    let snapshot = cluster.disks[&A].clone();
    cluster.append(A);
    cluster.kill(C);
    cluster.roll_back(A, snapshot);
    cluster.start(B);
    cluster.pass(REPORT_TIMEOUT);
    assert!(cluster.exchange_data(A, B));
    cluster.start(C);
    assert_eq!(cluster.check(A), StoreCheck::RolledBack(1));
    assert!(!cluster.exchange_data(A, B) && !cluster.exchange_data(A, C));
}

#[test]
fn restarts_do_not_wait_for_a_member_that_is_known_to_be_down() {
    let mut cluster = Cluster::new();
    cluster.kill(C);
    for _ in 0..MAX_ENDED_RUNS + 2 {
        cluster.kill(A);
        cluster.start(A);
        assert!(cluster.exchange_data(A, B));
    }
    cluster.start(C);
    assert!(cluster.exchange_data(A, C) && cluster.detected.is_empty());
}

#[test]
fn outdated_peer_does_not_make_a_healthy_node_resynchronize() {
    let mut cluster = Cluster::new();
    let snapshot = cluster.disks[&B].clone();
    cluster.kill(A);
    cluster.start(A);
    cluster.roll_back(A, Disk::default());
    cluster.input(A, RunInput::ResyncStarted { shard: 0, rollback: 1 });
    cluster.append(B);
    cluster.roll_back(B, snapshot);
    assert_eq!((cluster.check(A), &cluster.detected[..]), (StoreCheck::Confirmed, &[A, B][..]));
}

#[test]
fn reports_from_or_for_another_process_are_ignored() {
    let mut cluster = Cluster::new();
    let (a, b) = (cluster.running[&A].0, cluster.running[&B].0);
    let lost = Some(Run { number: 9, boot_id: 99, ..Run::default() });
    for (boot_id, receiver, expected) in [(77, a, 0), (b, 77, 0), (b, a, 1)] {
        let sender = Run { boot_id, ..Run::default() };
        let report = RunReport { sender, receiver, serial: 1000, recorded: lost, ..RunReport::default() };
        cluster.input(A, RunInput::Report { from: B, report });
        assert_eq!(cluster.detected.len(), expected);
    }
}

#[test]
fn suspect_disk_resynchronizes_once_it_reaches_a_peer() {
    let mut cluster = Cluster::new();
    [B, C].into_iter().for_each(|node| cluster.kill(node));
    let disk = cluster.disks[&A].clone();
    cluster.roll_back(A, Disk { history: disk.history.assume_lost_records(), ..disk });
    assert_eq!(cluster.detected, []);
    cluster.start(B);
    assert_eq!(cluster.detected, [A]);
}

fn tracker_of(cluster: &mut Cluster, node: NodeId) -> &mut RunTracker {
    &mut cluster.running.get_mut(&node).unwrap().1
}

#[test]
fn removed_node_admits_no_peer_until_the_reporter_accepts_it_again() {
    let mut cluster = Cluster::new();
    tracker_of(&mut cluster, C).on_removal(Removal { reporter: Some(A) }, &Policies::default());
    // These reports arrive on the connection from before the removal.
    cluster.append(A);
    assert_eq!(cluster.check(C), StoreCheck::Removed);
    assert_eq!(tracker_of(&mut cluster, B).admitted_boot_id(C), None);
    cluster.kill(B);
    cluster.roll_back(A, Disk::default());
    cluster.pass(3 * REPORT_TIMEOUT);
    assert_eq!([A, C].map(|node| cluster.check(node)), [StoreCheck::Unconfirmed, StoreCheck::Removed]);
    cluster.disks.insert(B, Disk::default());
    cluster.start(B);
    cluster.pass(2 * REPORT_TIMEOUT);
    assert_eq!(cluster.check(C), StoreCheck::Confirmed);
}

#[test]
fn removal_ends_with_a_new_readmission_or_the_revocation_of_the_reporter() {
    let with = |policies: &Policies, time, node, value: Option<&str>| {
        let mut policies = policies.clone();
        policies.write(WallTime(time), B, &PeerRules::revocation_name(node), value.map(Into::into)).unwrap();
        policies
    };
    let revoke = |policies: &Policies, time, node| with(policies, time, node, Some(r#""removed""#));
    let readmitted_earlier = with(&revoke(&Policies::default(), 1, C), 2, C, None);
    let revoked = revoke(&readmitted_earlier, 3, C);
    for (policies, serves) in [
        (readmitted_earlier.clone(), false),
        (revoke(&revoked, 4, A), false),
        (with(&revoked, 4, C, None), true),
        (revoke(&readmitted_earlier, 3, A), true),
    ] {
        let mut cluster = Cluster::new();
        cluster.kill(A);
        tracker_of(&mut cluster, C).on_removal(Removal { reporter: Some(A) }, &readmitted_earlier);
        cluster.append(B);
        tracker_of(&mut cluster, C).check_readmission(&policies);
        cluster.pass(Duration::from_secs(1));
        assert_eq!(cluster.exchange_data(B, C), serves, "{policies:?}");
    }
}
