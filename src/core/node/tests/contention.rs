//! Clients that keep sending contended transactions to nodes whose syncs take 50 ms.

use super::forced_recovery::propose;
use super::scene::Scene;
use super::transactions::strong_scene_with_shards;
use crate::node::NodeEvent;
use crate::replication::{Failure, KeyOperation, Outcome, Step, StrongCommand, StrongOperation, Transaction};
use dunlin_model::base::{Key, NodeId, Random};
use dunlin_model::register::Attempt;
use std::collections::BTreeMap;

const SYNC_MS: u64 = 50;
const TIMEOUT_MS: u64 = 2_000;
const INCREMENT: KeyOperation = KeyOperation::Increment { by: 1, ttl_ms: None };

struct Cluster {
    scene: Scene,
    nodes: [NodeId; 3],
    /// The number of appends in the current sync of each node. Later ones need the next sync.
    syncing: [usize; 3],
    /// The request of each client, and its timeout.
    in_flight: BTreeMap<usize, (u64, u64)>,
    /// The failures of requests with the default timeout.
    failures: Vec<Failure>,
}

/// The counts of one period.
#[derive(Debug)]
struct Counts {
    committed: usize,
    aborted: usize,
    /// By node, in ascending order.
    queued: [usize; 3],
}

impl Cluster {
    fn new() -> Cluster {
        let (scene, nodes) = strong_scene_with_shards(32, [1, 2, 3]);
        Cluster { scene, nodes, syncing: [0; 3], in_flight: BTreeMap::new(), failures: Vec::new() }
    }

    /// Runs `clients` for `seconds`. `next` returns the next request of a client.
    fn run(&mut self, clients: usize, seconds: u64, mut next: impl FnMut(usize) -> StrongCommand) -> Counts {
        let before = self.events();
        for _ in 0..seconds * 1_000 / SYNC_MS {
            for client in 0..clients {
                if let Some(&(request, timeout_ms)) = self.in_flight.get(&client) {
                    match self.scene.outcome(request) {
                        None => continue,
                        Some(Outcome::Failed(failure)) if timeout_ms == TIMEOUT_MS => self.failures.push(failure),
                        Some(_) => {}
                    }
                }
                let command = next(client);
                let timeout_ms = command.timeout_ms;
                self.in_flight.insert(client, (self.scene.start_strong(self.nodes[client % 3], command), timeout_ms));
            }
            self.sync();
        }
        let after = self.events();
        let [committed, aborted, mut queued] =
            [0, 1, 2].map(|event| [0, 1, 2].map(|at| after[event][at] - before[event][at]));
        queued.sort_unstable();
        Counts { committed: committed.iter().sum(), aborted: aborted.iter().sum(), queued }
    }

    fn events(&mut self) -> [[usize; 3]; 3] {
        [NodeEvent::TransactionCommitted, NodeEvent::TransactionAborted, NodeEvent::TransactionQueued]
            .map(|event| self.nodes.map(|node| self.scene.event_count(node, event)))
    }

    fn sync(&mut self) {
        self.deliver_all();
        for (node, syncing) in self.nodes.into_iter().zip(&mut self.syncing) {
            if *syncing == 0 {
                *syncing = self.scene.appended(node).len();
            }
        }
        self.scene.wait(SYNC_MS);
        self.deliver_all();
        for (node, syncing) in self.nodes.into_iter().zip(&mut self.syncing) {
            (0..*syncing).for_each(|_| self.scene.flush_one(node));
            *syncing = self.scene.appended(node).len();
        }
        self.deliver_all();
    }

    fn deliver_all(&mut self) {
        while self.nodes.iter().any(|node| !self.scene.recipients(*node).is_empty()) {
            for from in self.nodes {
                self.nodes.into_iter().for_each(|to| self.scene.deliver(from, to));
            }
        }
    }
}

fn on_keys(numbers: impl IntoIterator<Item = u64>, operation: &KeyOperation) -> StrongCommand {
    let then =
        numbers.into_iter().map(|number| (Key::new(format!("s/{number}")).unwrap(), operation.clone())).collect();
    StrongCommand::new(StrongOperation::Execute(Transaction { then, ..Transaction::default() }), TIMEOUT_MS)
}

fn transfer(random: &mut Random, accounts: u64) -> StrongCommand {
    let from = random.u64() % accounts;
    on_keys([from, (from + 1 + random.u64() % (accounts - 1)) % accounts], &INCREMENT)
}

#[test]
#[ignore = "slow tier"]
fn unrelated_keys_have_separate_queues_except_after_a_transaction_on_all() {
    let mut cluster = Cluster::new();
    let pair = |client: usize| on_keys([client as u64 / 3, 12 + client as u64 / 3], &INCREMENT);
    let counts = cluster.run(36, 3, pair);
    assert!(counts.queued[0] > 0, "{counts:?}");
    cluster.scene.start_strong(cluster.nodes[0], on_keys(0..24, &INCREMENT));
    cluster.run(36, 20, pair);
    let counts = cluster.run(36, 2, pair);
    assert!(counts.queued[0] > 0, "{counts:?}");
    assert_eq!(cluster.failures, []);
}

#[test]
fn transfers_among_few_accounts_meet_in_one_queue_and_none_fails() {
    for accounts in [4, 10, 20] {
        let (mut cluster, mut random) = (Cluster::new(), Random::from_seed(accounts));
        let first = cluster.run(24, 4, |_| transfer(&mut random, accounts));
        let counts = cluster.run(24, 4, |_| transfer(&mut random, accounts));
        assert_eq!(cluster.failures, [], "{accounts} accounts: {first:?}, then {counts:?}");
        assert!(counts.queued[1] == 0 && counts.aborted * 20 < counts.committed, "{accounts} accounts: {counts:?}");
    }
}

#[test]
fn new_keys_do_not_move_the_queue_of_a_contended_key() {
    let (mut cluster, mut random) = (Cluster::new(), Random::from_seed(1));
    let mut append = |_| on_keys([0, random.u64()], &INCREMENT);
    // The first root may be a key that is used only once. Its group must expire first.
    cluster.run(9, 8, &mut append);
    let counts = cluster.run(9, 6, &mut append);
    assert_eq!((counts.queued[1], counts.aborted, cluster.failures), (0, 0, Vec::new()));
}

#[test]
fn readers_do_not_fail_beside_writers_that_time_out() {
    for timeout_ms in [40, 150, 400, TIMEOUT_MS] {
        let (mut cluster, mut random) = (Cluster::new(), Random::from_seed(timeout_ms));
        cluster.run(9, 6, |client| match client % 3 {
            0 => on_keys(0..6, &KeyOperation::Get),
            _ => StrongCommand { timeout_ms, ..transfer(&mut random, 6) },
        });
        assert_eq!(cluster.failures, [], "{timeout_ms} ms");
    }
}

#[test]
fn oldest_attempt_of_a_round_gets_a_released_key() {
    let (mut scene, [node, ..]) = strong_scene_with_shards(1, [1; 3]);
    let key = Key::new("s/key").unwrap();
    let [holder, older, younger] = [1, 2, 3].map(|started| Attempt { started, id: 1 });
    let lock = |attempt| Step::Lock { key: key.clone(), attempt, writes: 0, opens_record: None };
    let release = |attempt| Step::Release(key.clone(), attempt, None);
    // The first step starts a round, and the others share the next one.
    for step in [lock(holder), lock(younger), lock(older), release(holder)] {
        propose(&mut scene, node, step);
    }
    scene.settle();
    assert_eq!(scene.report(node).register_entries, 1);
    propose(&mut scene, node, release(older));
    scene.settle();
    assert_eq!(scene.report(node).register_entries, 0);
}
