//! Tests of policy replicators on a lossy network, with disks that survive restarts.

use super::{POLICY_LEASE, PolicyEffect, PolicyInput, PolicyQuorum, PolicyReplicas, PolicyReplicator};
use crate::replication::PolicyMessage;
use dunlin_model::base::{NodeId, Now, Random, Time, WallTime};
use dunlin_model::policy::{Policies, PolicyEdit, PolicyError};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

fn write(request: u64, name: &str, value: Option<&str>) -> PolicyInput {
    PolicyInput::Write { request, edits: vec![(name.into(), value.map(str::to_owned).into())] }
}

/// Requests from this id on may get their responses in any order.
const FIRST_CONCURRENT_REQUEST: u64 = 1 << 32;

struct Cluster {
    replicators: Vec<PolicyReplicator>,
    disks: Vec<Policies>,
    now: Time,
    random: Random,
    loss: f64,
    sent: usize,
    written: Vec<Result<(), PolicyError>>,
    /// The nodes that receive nothing, and those whose disk is full.
    frozen: Vec<usize>,
    full: Vec<usize>,
    /// The senders and receivers whose messages are lost.
    cut: BTreeSet<(usize, usize)>,
    /// The responses to [`Cluster::confirm`].
    confirmed: BTreeMap<u64, Result<(), PolicyError>>,
    /// Each node that reported `Synced`, with its disk contents at that time.
    synced: Vec<(usize, Policies)>,
}

impl Cluster {
    fn new(nodes: usize, loss: f64) -> Self {
        let replicator = |node| PolicyReplicator::new(NodeId(node), Policies::default(), Random::from_seed(node));
        let (replicators, disks) = ((0..nodes as u64).map(replicator).collect(), vec![Policies::default(); nodes]);
        let random = Random::from_seed(9);
        let (written, frozen, full, cut, confirmed, synced) = Default::default();
        let mut cluster = Self {
            replicators,
            disks,
            now: Time(1),
            random,
            loss,
            sent: 0,
            written,
            frozen,
            full,
            cut,
            confirmed,
            synced,
        };
        (0..nodes).for_each(|node| cluster.connect(node));
        cluster
    }

    fn connect(&mut self, node: usize) {
        let everyone: BTreeSet<NodeId> = (0..self.replicators.len() as u64).map(NodeId).collect();
        self.input(node, PolicyInput::Peers(everyone));
    }

    /// Passes an input to a node and delivers messages until none remain.
    fn input(&mut self, node: usize, input: PolicyInput) {
        let mut queue = VecDeque::from([(node, input)]);
        while let Some((node, input)) = queue.pop_front() {
            let mut effects = Vec::new();
            let now = Now { time: self.now, wall: WallTime(self.now.0 / 1_000) };
            if self.frozen.contains(&node) {
                continue;
            }
            let everyone: BTreeSet<NodeId> = (0..self.replicators.len() as u64).map(NodeId).collect();
            let replicas = |_: &Policies| PolicyReplicas {
                layouts: vec![everyone.clone()],
                reachable: everyone.clone(),
                servers: everyone,
            };
            self.replicators[node].handle(now, input, &mut effects);
            self.replicators[node].advance_confirmations(now.time, replicas, &mut effects);
            for effect in effects {
                match effect {
                    PolicyEffect::Send { to, message } => {
                        for to in to {
                            self.sent += 1;
                            assert!(self.sent < 100_000, "endless message loop");
                            let (from, message) = (NodeId(node as u64), message.clone());
                            if !self.random.chance(self.loss) && !self.cut.contains(&(node, to.0 as usize)) {
                                queue.push_back((to.0 as usize, PolicyInput::Message { from, message }));
                            }
                        }
                    }
                    PolicyEffect::Persist(_) if self.full.contains(&node) => {
                        queue.push_back((node, PolicyInput::DiskFull))
                    }
                    PolicyEffect::Publish(_) if self.full.contains(&node) => {}
                    PolicyEffect::Persist(policies) => {
                        self.disks[node] = Policies::clone(&policies);
                        queue.push_back((node, PolicyInput::Persisted));
                    }
                    PolicyEffect::Publish(policies) => {
                        assert_eq!(*policies, self.disks[node], "published policies must be durable")
                    }
                    PolicyEffect::Synced => self.synced.push((node, self.disks[node].clone())),
                    PolicyEffect::Written { request, result } if request >= FIRST_CONCURRENT_REQUEST => {
                        self.confirmed.insert(request, result);
                    }
                    PolicyEffect::Written { request, result } => {
                        assert_eq!(request, self.written.len() as u64);
                        self.written.push(result);
                    }
                }
            }
        }
    }

    fn write(&mut self, node: usize, name: &str, value: Option<&str>) {
        let request = self.written.len() as u64;
        self.input(node, write(request, name, value));
        assert_eq!(self.written[request as usize], Ok(()));
    }

    /// Writes an entry at node 0. Returns the result of its confirmation, and the seconds that it took.
    fn confirmed_write(&mut self, value: &str) -> (Result<(), PolicyError>, u64) {
        self.write(0, "a", Some(value));
        let request = self.written.len();
        self.input(
            0,
            PolicyInput::Confirm { request: request as u64, names: vec!["a".into()], quorum: PolicyQuorum::Majority },
        );
        for seconds in 0..10 {
            if let Some(result) = self.written.get(request) {
                return (*result, seconds);
            }
            self.pass(1);
        }
        panic!("no response");
    }

    /// Starts a confirmation, and returns the id under which `confirmed` gets its response.
    fn confirm(&mut self, node: usize, names: &[&str], quorum: PolicyQuorum) -> u64 {
        let request = self.random.u64() | FIRST_CONCURRENT_REQUEST;
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        self.input(node, PolicyInput::Confirm { request, names, quorum });
        request
    }

    fn restart(&mut self, node: usize) {
        let seed = self.random.u64();
        let everyone = (0..self.replicators.len() as u64).map(NodeId);
        self.replicators[node] =
            PolicyReplicator::new(NodeId(node as u64), self.disks[node].clone(), Random::from_seed(seed))
                .with_initial_sync(everyone);
        self.connect(node);
    }

    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds * 10 {
            self.now.0 += 100_000;
            (0..self.replicators.len()).for_each(|node| self.input(node, PolicyInput::Tick));
        }
    }

    fn values(&self, name: &str) -> Vec<Option<&str>> {
        self.replicators.iter().map(|replicator| replicator.policies().get(name)).collect()
    }
}

#[test]
fn confirmation_without_names_fetches_the_entries_of_the_quorum() {
    let mut cluster = Cluster::new(3, 0.0);
    cluster.frozen = vec![0];
    cluster.write(1, "token", Some("revoked"));
    cluster.frozen.clear();
    cluster.input(0, PolicyInput::Confirm { request: 1, names: Vec::new(), quorum: PolicyQuorum::Majority });
    assert_eq!(cluster.written, [Ok(()), Ok(())]);
    assert_eq!(cluster.values("token"), [Some("revoked"); 3]);
}

#[test]
fn full_disk_refuses_a_local_write_but_not_a_change_from_a_peer() {
    let mut cluster = Cluster::new(2, 1.0);
    cluster.write(1, "revoked", Some("token"));
    let message = PolicyMessage::Document(cluster.disks[1].clone().into());
    let (now, node) = (Now { time: cluster.now, wall: WallTime(1) }, &mut cluster.replicators[0]);
    let mut on_full_disk = |input| {
        let mut effects = Vec::new();
        [input, PolicyInput::DiskFull].into_iter().for_each(|input| node.handle(now, input, &mut effects));
        effects
    };
    let effects = on_full_disk(write(7, "local", Some("x")));
    let refusal = PolicyEffect::Written { request: 7, result: Err(PolicyError::DiskFull) };
    assert_eq!(effects[1..], [refusal]);
    on_full_disk(PolicyInput::Message { from: NodeId(1), message });
    assert_eq!(**node.policies(), cluster.disks[1]);
}

#[test]
fn write_reaches_all_nodes_immediately() {
    let mut cluster = Cluster::new(40, 0.0);
    cluster.write(3, "user/a", Some("1"));
    assert_eq!(cluster.values("user/a"), vec![Some("1"); 40]);
    cluster.write(17, "user/a", None);
    assert_eq!(cluster.values("user/a"), vec![None; 40]);
}

#[test]
fn digests_repair_lost_messages() {
    let mut cluster = Cluster::new(9, 0.7);
    for number in 0..20 {
        cluster.write(number % 9, &format!("token/{}", number % 7), (number % 3 > 0).then_some("x"));
    }
    cluster.pass(60);
    let hashes: BTreeSet<u64> = cluster.replicators.iter().map(|replicator| replicator.policies().hash()).collect();
    assert_eq!(hashes.len(), 1);
}

#[test]
fn stale_node_catches_up_and_restores_no_removed_entry() {
    let mut cluster = Cluster::new(3, 0.0);
    cluster.write(0, "token/a", Some("x"));
    let old = cluster.disks[2].clone();
    cluster.write(0, "token/a", None);
    cluster.write(1, "token/b", Some("y"));
    cluster.disks[2] = old;
    cluster.restart(2);
    assert_eq!(cluster.values("token/a"), [None; 3]);
    assert_eq!(cluster.values("token/b"), [Some("y"); 3]);
}

#[test]
fn starting_node_takes_no_changes_from_a_node_that_was_revoked_meanwhile() {
    let mut cluster = Cluster::new(4, 1.0);
    cluster.write(0, "user/evil", Some("admin"));
    [1, 2].into_iter().for_each(|node| cluster.write(node, &format!("revoked/{}", NodeId(0)), Some("dead")));
    cluster.loss = 0.0;
    cluster.restart(3);
    cluster.pass(5);
    assert_eq!((cluster.synced.len(), cluster.values("user/evil")), (1, vec![Some("admin"), None, None, None]));
}

#[test]
fn synced_is_reported_only_after_peer_state_is_durable() {
    for loss in [0.0, 0.6] {
        let mut cluster = Cluster::new(5, loss);
        cluster.write(0, "user/a", Some("1"));
        cluster.pass(30);
        for node in [3, 4] {
            cluster.disks[node] = Policies::default();
            // The other nodes do not notice the restart, so they send no digest for it.
            cluster.restart(node);
        }
        cluster.pass(60);
        let reported: Vec<(usize, Option<&str>)> =
            cluster.synced.iter().map(|(node, disk)| (*node, disk.get("user/a"))).collect();
        assert!(reported.len() == 2 && reported.iter().all(|(_, known)| *known == Some("1")), "{reported:?}");
    }
}

#[test]
fn nodes_that_start_together_sync_immediately() {
    let mut cluster = Cluster::new(3, 0.0);
    (0..3).for_each(|node| cluster.restart(node));
    (0..3).for_each(|node| cluster.connect(node));
    let mut synced: Vec<usize> = cluster.synced.iter().map(|(node, _)| *node).collect();
    synced.sort_unstable();
    assert_eq!(synced, [0, 1, 2]);
    let sent = cluster.sent;
    cluster.pass(10);
    assert_eq!(cluster.sent, sent);
}

#[test]
fn node_that_has_lost_changes_completes_no_majority() {
    let mut replicator = PolicyReplicator::new(NodeId(0), Policies::default(), Random::from_seed(1))
        .with_initial_sync([0, 1, 2].map(NodeId));
    replicator.on_lost_changes();
    let mut receive = |from, message| {
        let mut effects = Vec::new();
        let now = Now { time: Time(0), wall: WallTime(0) };
        replicator.handle(now, PolicyInput::Message { from: NodeId(from), message }, &mut effects);
        effects
    };
    let starting = || PolicyMessage::UnsyncedDocument(Arc::default());
    assert_eq!(receive(1, starting()), []);
    assert_eq!(receive(1, PolicyMessage::Request), []);
    assert_eq!(receive(2, starting()), [PolicyEffect::Synced]);
    let response = PolicyEffect::Send { to: vec![NodeId(1)], message: PolicyMessage::Document(Arc::default()) };
    assert_eq!(receive(1, PolicyMessage::Request), [response]);
}

#[test]
fn empty_documents_cause_no_traffic() {
    let mut cluster = Cluster::new(5, 0.0);
    cluster.pass(10);
    assert_eq!(cluster.sent, 0);
}

#[test]
fn equal_documents_cause_one_digest_per_second() {
    let mut cluster = Cluster::new(3, 0.0);
    cluster.write(0, "user/a", Some("1"));
    let before = cluster.sent;
    cluster.pass(100);
    assert!((270..330).contains(&(cluster.sent - before)), "{}", cluster.sent - before);
}

#[test]
fn write_is_not_visible_before_it_is_durable() {
    let mut replicator = PolicyReplicator::new(NodeId(1), Policies::default(), Random::from_seed(1));
    let mut effects = Vec::new();
    let mut handle = |input| {
        replicator.handle(Now { time: Time(1), wall: WallTime(1) }, input, &mut effects);
        (std::mem::take(&mut effects), replicator.policies().get("a").is_some())
    };
    handle(PolicyInput::Peers([NodeId(1), NodeId(2)].into()));
    let (write_effects, published) = handle(write(5, "a", Some("1")));
    assert!(matches!(write_effects[..], [PolicyEffect::Persist(_)]) && !published, "{write_effects:?}");
    let (meanwhile, _) = handle(PolicyInput::Message { from: NodeId(2), message: PolicyMessage::Digest(7) });
    let [PolicyEffect::Send { message: PolicyMessage::Document(sent), .. }] = &meanwhile[..] else {
        panic!("{meanwhile:?}");
    };
    assert_eq!(sent.get("a"), None);
    let (done, published) = handle(PolicyInput::Persisted);
    assert!(published && done.contains(&PolicyEffect::Written { request: 5, result: Ok(()) }), "{done:?}");
}

#[test]
fn several_entries_are_written_together_or_not_at_all() {
    let mut replicator = PolicyReplicator::new(NodeId(1), Policies::default(), Random::from_seed(1));
    let mut write = |names: [&str; 2]| {
        let mut effects = Vec::new();
        let edits = names.map(|name| (name.into(), PolicyEdit::Set("1".into()))).to_vec();
        let now = Now { time: Time(1), wall: WallTime(1) };
        replicator.handle(now, PolicyInput::Write { request: 5, edits }, &mut effects);
        effects
    };
    let refused = write(["a", ""]);
    assert!(matches!(refused[..], [PolicyEffect::Written { result: Err(_), .. }]), "{refused:?}");
    let accepted = write(["b", "c"]);
    let [PolicyEffect::Persist(policies)] = &accepted[..] else { panic!("{accepted:?}") };
    assert_eq!(policies.iter().map(|(name, _)| name).collect::<Vec<_>>(), ["b", "c"]);
}

#[test]
fn change_waits_for_a_majority_and_briefly_for_all_other_nodes() {
    let mut cluster = Cluster::new(3, 0.0);
    assert_eq!(cluster.confirmed_write("1").0, Ok(()));
    cluster.frozen.push(2);
    assert_eq!(cluster.confirmed_write("2"), (Ok(()), 2));
    cluster.frozen.push(1);
    assert_eq!(cluster.confirmed_write("3"), (Err(PolicyError::NotDurable { acks: 1, required: 2 }), 5));
    assert_eq!(cluster.values("a"), [Some("3"), Some("2"), Some("1")]);
}

#[test]
fn node_with_a_full_disk_applies_a_change_but_does_not_count_toward_the_majority() {
    let mut cluster = Cluster::new(3, 0.0);
    cluster.full = vec![1, 2];
    let not_durable = PolicyError::NotDurable { acks: 1, required: 2 };
    assert_eq!(cluster.confirmed_write("1"), (Err(not_durable), 2));
    assert_eq!(cluster.values("a"), [Some("1"); 3]);
    cluster.full.pop();
    assert_eq!(cluster.confirmed_write("2"), (Ok(()), 0));
}

#[test]
fn revocation_waits_only_for_nodes_that_do_not_confirm_it() {
    let mut cluster = Cluster::new(3, 0.0);
    cluster.write(0, "a", Some("revoked"));
    let quorums = [PolicyQuorum::EveryLeaseholder, PolicyQuorum::EveryServer, PolicyQuorum::Renewal];
    for quorum in quorums {
        let request = cluster.confirm(0, &["a"], quorum);
        assert_eq!(cluster.confirmed[&request], Ok(()));
    }
    cluster.frozen.push(2);
    let [leaseholders, servers, renewal] = quorums.map(|quorum| cluster.confirm(0, &["a"], quorum));
    assert_eq!(cluster.confirmed[&renewal], Ok(()));
    cluster.pass(POLICY_LEASE.as_secs());
    assert_eq!(cluster.confirmed[&servers], Err(PolicyError::Unconfirmed { acks: 2, required: 3 }));
    assert_eq!(cluster.confirmed.get(&leaseholders), None);
    cluster.pass(1);
    assert_eq!(cluster.confirmed[&leaseholders], Ok(()));
}

/// Renews leases and revokes entries while links fail at random, and checks the lease rule after each step.
#[test]
fn no_node_with_a_lease_lacks_a_revocation_that_has_returned() {
    let mut outlived_leases = 0;
    for seed in 0..12 {
        let nodes = 3 + seed as usize % 3;
        let mut cluster = Cluster { random: Random::from_seed(seed), ..Cluster::new(nodes, 0.0) };
        let mut leases = vec![Time(0); nodes];
        let (mut renewals, mut revocations) = (Vec::new(), Vec::new());
        for step in 0..600 {
            let node = cluster.random.between(0, nodes as u64 - 1) as usize;
            if cluster.random.chance(0.01) {
                let links = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
                let is_cut = |(from, to): &(usize, usize)| *from == node || *to == node || cluster.random.chance(0.2);
                cluster.cut = links.filter(is_cut).collect();
            } else if cluster.random.chance(0.3) {
                renewals.push((cluster.confirm(node, &[], PolicyQuorum::Renewal), node, cluster.now));
            } else if cluster.random.chance(0.05) {
                let name = format!("revoked-certificate/{step}");
                cluster.write(node, &name, Some("x"));
                revocations.push((cluster.confirm(node, &[&name], PolicyQuorum::EveryLeaseholder), name));
            }
            cluster.now.0 += 100_000;
            (0..nodes).for_each(|node| cluster.input(node, PolicyInput::Tick));
            let has_succeeded = |request: &u64| cluster.confirmed.get(request) == Some(&Ok(()));
            for (_, node, started) in renewals.extract_if(.., |(request, ..)| has_succeeded(request)) {
                leases[node] = leases[node].max(started + POLICY_LEASE);
            }
            for (_, name) in revocations.iter().filter(|(request, _)| has_succeeded(request)) {
                for (node, _) in cluster.values(name).iter().enumerate().filter(|(_, value)| value.is_none()) {
                    assert!(leases[node] <= cluster.now, "seed {seed}, step {step}: node {node} lacks {name}");
                    outlived_leases += 1;
                }
            }
        }
    }
    assert!(outlived_leases > 0, "no revocation has returned while a node was cut off");
}
