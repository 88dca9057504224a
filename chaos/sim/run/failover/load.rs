//! An open loop of every kind of request, without retries, and the checks of its results.

use crate::workload::{ClusterIo, JobError, NodeIo};
use crate::world::World;
use dunlin_core::client::NodeClient;
use dunlin_core::replication::{
    Command, Condition, CounterOperation, KeyOperation, NewContent, Operation, Options, Outcome, Quorum, StrongCommand,
    StrongOperation, Transaction,
};
use dunlin_model::base::Time;
use futures_util::FutureExt;
use futures_util::future::join_all;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// The number of rounds after which increments and uncontended transactions use the same keys again.
pub(super) const SHARED_KEYS: usize = 4;

/// A key of the contended transactions, and one of the strong increments.
pub(super) const BUSY_KEYS: [&str; 2] = ["strong/hot-a", "strong/counter-0"];

const MAX_LATENCY: Duration = Duration::from_millis(300);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Get,
    Put,
    ConditionalPut,
    Delete,
    Increment,
    Transaction,
}

/// The clients of a run. Clones share the history.
#[derive(Clone, Default)]
pub(super) struct Load {
    rounds: usize,
    history: Rc<RefCell<Vec<Response>>>,
}

struct Response {
    kind: Kind,
    keys: Vec<String>,
    node: usize,
    started: Time,
    latency: Duration,
    /// The outcome, unless it is a success.
    failure: Option<Outcome>,
}

/// Sends the requests of one round to one node.
struct Client {
    node: usize,
    io: NodeIo,
    history: Rc<RefCell<Vec<Response>>>,
}

impl Load {
    /// Starts requests of all kinds at the next of `nodes`, without waiting for earlier ones.
    pub(super) fn start_round(&mut self, world: &mut World, nodes: &[usize]) {
        let round = self.rounds;
        self.rounds += 1;
        let node = nodes[round % nodes.len()];
        let process = (node, world.nodes[node].boot());
        let history = Rc::clone(&self.history);
        world.clients.start_script(&mut world.cx, &world.nodes, |cluster| {
            Client { node, io: cluster.connect(process), history }.run_round(round).boxed_local()
        });
    }

    /// Describes the requests that started at other nodes after `victim` had failed, and that failed or took too long.
    pub(super) fn failed_or_slow_requests(&self, victim: usize, failed_at: Time) -> Vec<String> {
        let mut violations = Vec::new();
        for Response { kind, keys, node, started, latency, failure } in self.history.borrow().iter() {
            if *node != victim && *started >= failed_at && (failure.is_some() || *latency > MAX_LATENCY) {
                let start = format!("{:?} after node {victim} failed", started.since(failed_at));
                let outcome = failure.as_ref().map_or("success".to_owned(), |outcome| format!("{outcome:?}"));
                violations.push(format!("{kind:?} of {keys:?} at node {node}, {start}: {outcome} in {latency:?}"));
            }
        }
        violations
    }

    /// Describes the deleted keys that have a value, and the keys that have lost or repeated an increment.
    pub(super) async fn wrong_values(&self, cluster: &ClusterIo) -> Result<Vec<String>, JobError> {
        let mut violations = Vec::new();
        for (name, (least, most)) in self.expected_values() {
            let node = cluster.connect_to_any()?;
            let key = node.key(name.as_bytes());
            let view = node.view_of(&key, node.get(&key, Options { r: Quorum::All, ..Options::default() }).await?);
            let value = view.values.first().map(|sibling| String::from_utf8_lossy(&sibling.content.value).into_owned());
            if !value.as_deref().unwrap_or("0").parse::<u64>().is_ok_and(|number| (least..=most).contains(&number)) {
                violations.push(format!("{name} is {value:?} after {least} to {most} increments"));
            }
        }
        Ok(violations)
    }

    /// Returns the bounds of each key's number. An absent key counts as 0, and a failed increment may have been applied.
    fn expected_values(&self) -> BTreeMap<String, (u64, u64)> {
        let mut expected: BTreeMap<String, (u64, u64)> = BTreeMap::new();
        for Response { kind, keys, failure, .. } in self.history.borrow().iter() {
            for key in keys {
                if matches!(kind, Kind::Increment | Kind::Transaction) {
                    let (least, most) = expected.entry(key.clone()).or_default();
                    *least += u64::from(failure.is_none());
                    *most += 1;
                } else if *kind == Kind::Delete && failure.is_none() {
                    expected.insert(key.clone(), (0, 0));
                }
            }
        }
        expected
    }
}

impl Client {
    async fn run_round(self, round: usize) {
        let shared = round % SHARED_KEYS;
        join_all([
            self.run(&[Kind::Put, Kind::Get, Kind::Delete], vec![format!("probe/plain-{round}")]),
            self.run(&[Kind::ConditionalPut, Kind::Delete], vec![format!("probe/conditional-{round}")]),
            self.run(&[Kind::Increment], vec![format!("probe/counter-{shared}")]),
            self.run(&[Kind::Put, Kind::Get, Kind::Delete], vec![format!("strong/plain-{round}")]),
            self.run(&[Kind::Get], vec![format!("strong/b-{shared}")]),
            // A strong increment is a transaction on one key.
            self.run(&[Kind::Transaction], vec![format!("strong/counter-{shared}")]),
            self.run(&[Kind::Transaction], vec![format!("strong/a-{shared}"), format!("strong/b-{shared}")]),
            self.run(&[Kind::Transaction], vec!["strong/hot-a".into(), "strong/hot-b".into()]),
            self.run(&[Kind::Transaction], vec!["strong/hot-a".into(), "strong/hot-c".into()]),
        ])
        .await;
    }

    /// Sends one request after the other, until one fails.
    async fn run(&self, kinds: &[Kind], keys: Vec<String>) {
        for &kind in kinds {
            let started = self.io.cluster().now();
            let outcome = self.send(kind, &keys).await;
            let latency = self.io.cluster().now().since(started);
            let has_failed = matches!(outcome, Outcome::Failed(_) | Outcome::PreconditionFailed { .. });
            let failure = has_failed.then_some(outcome);
            let response = Response { kind, keys: keys.clone(), node: self.node, started, latency, failure };
            self.history.borrow_mut().push(response);
            if has_failed {
                return;
            }
        }
    }

    async fn send(&self, kind: Kind, keys: &[String]) -> Outcome {
        let options = Options::default();
        let content = Some(NewContent { value: "deleted value".into(), ..NewContent::default() });
        let operation = match kind {
            Kind::Get => Operation::Get,
            Kind::Put => Operation::Write { content, seen: None, condition: Condition::Always },
            Kind::ConditionalPut => Operation::Write { content, seen: None, condition: Condition::Absent },
            Kind::Delete => Operation::Write { content: None, seen: None, condition: Condition::Always },
            Kind::Increment => Operation::Counter(CounterOperation::Increment { by: 1, ttl_ms: None }),
            Kind::Transaction => {
                let increment = KeyOperation::Increment { by: 1, ttl_ms: None };
                let then = keys.iter().map(|name| (self.io.key(name.as_bytes()), increment.clone())).collect();
                let execute = StrongOperation::Execute(Transaction { then, ..Transaction::default() });
                return self.io.execute_strong(StrongCommand::new(execute, options.timeout_ms)).await;
            }
        };
        self.io.execute(Command { key: self.io.key(keys[0].as_bytes()), operation, options }).await
    }
}
