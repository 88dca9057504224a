//! A client that sends several attempts with one idempotency key, at once or in turn.

use super::shared::Progress;
use crate::checkers::{Attempt, Response, Violation, check_effects};
use crate::config::STRONG_PREFIX;
use crate::workload::bulk::{ClusterIo, NodeIo};
use dunlin_core::client::{NodeClient, unless_recorded, write_claimed};
use dunlin_core::replication::{
    ClientRequest, Command, Failure, Idempotency, IdempotencyKey, KeyRequest, Operation, Options, Outcome,
    StrongCommand, TransactionError,
};
use dunlin_model::base::Key;
use futures_util::future::join_all;
use std::time::Duration;

/// The prefix of the eventual keys.
pub(crate) const REPEATS_PREFIX: &str = "repeats/";

/// The key and the amount of each request, which is an increment. The values show how often each has applied.
const REQUESTS: [(&str, i64); 3] = [("a", 1), ("a", 100), ("b", 1)];

/// The probability that a quota refuses an attempt before its claim, and that of a refusal after it.
const QUOTA_REFUSALS: f64 = 0.1;

/// The refusal of a quota.
struct QuotaExceeded;

/// The use of one idempotency key.
#[derive(Clone)]
pub(super) struct Repeats {
    pub(super) epoch: usize,
    pub(super) attempts: Vec<Attempt>,
    id: u64,
    /// The start of the names of its keys, which no other client uses.
    prefix: String,
}

impl Repeats {
    /// Sends the attempts with the key `id`, for strong keys or for eventual ones.
    pub(super) async fn run(cluster: &ClusterIo, progress: &Progress, id: u64) -> Repeats {
        let prefix = format!("{}once-{id}-", cluster.pick(&[STRONG_PREFIX, REPEATS_PREFIX]));
        let repeats = Repeats { epoch: progress.epoch.get(), attempts: Vec::new(), id, prefix };
        let requests: &[usize] = cluster.pick(&[&[0][..], &[0, 1, 2], &[0, 2]]);
        // The keys that the clients generate have no claim, because no other request can have them.
        let has_claim = requests.len() > 1 || cluster.chance(0.5);
        let attempt = async |_| {
            cluster.sleep(Duration::from_millis(cluster.pick(&[0, 0, 20, 500, 3_000]))).await;
            let node = progress.connect(cluster, repeats.epoch).await?;
            let request = cluster.pick(requests);
            let start = cluster.now();
            let response = node.until_exit(repeats.send(&node, request, has_claim)).await.unwrap_or(Response::Unknown);
            Some(Attempt { request, start, end: cluster.now(), response })
        };
        let attempts = join_all((0..cluster.pick(&[2, 3, 5])).map(attempt)).await.into_iter().flatten().collect();
        Repeats { attempts, ..repeats }
    }

    /// Reads the keys, and checks which requests have taken effect.
    pub(super) async fn check_values(&self, cluster: &ClusterIo, disk_losses: usize) -> Option<Violation> {
        let mut effects = Vec::new();
        for name in ["a", "b"] {
            let read = async |node: NodeIo| node.get(&self.key(&node, name), Options::default()).await;
            for version in &cluster.until_success(read).await.versions {
                let mut value: i64 = String::from_utf8_lossy(&version.content.value).parse().expect("it is a sum");
                for (request, (_, by)) in REQUESTS.iter().enumerate().rev().filter(|(_, (key, _))| *key == name) {
                    effects.extend(std::iter::repeat_n(request, (value / by) as usize));
                    value %= by;
                }
            }
        }
        let disk_losses = if self.prefix.starts_with(STRONG_PREFIX) { 0 } else { disk_losses };
        check_effects(&self.attempts, &effects, disk_losses)
    }

    fn key(&self, node: &NodeIo, name: &str) -> Key {
        node.key(format!("{}{name}", self.prefix).as_bytes())
    }

    async fn send(&self, node: &NodeIo, request: usize, has_claim: bool) -> Response {
        let cluster = node.cluster();
        let timeout_ms = Options::default().timeout_ms;
        let mut id = [0xff; 32];
        id[..8].copy_from_slice(&self.id.to_le_bytes());
        let fingerprint = [request as u8; 32];
        let key = IdempotencyKey { id, fingerprint, claim: has_claim.then_some(fingerprint), is_automatic: !has_claim };
        let (operation, record) = self.operation(node, request, key);
        let execute = |operation| node.execute_strong(StrongCommand::new(operation, timeout_ms));
        let write = async {
            if cluster.chance(QUOTA_REFUSALS) { Err(QuotaExceeded) } else { Ok(node.submit(operation).await) }
        };
        let result = if cluster.chance(QUOTA_REFUSALS) {
            Err(QuotaExceeded)
        } else {
            write_claimed(node, Some(key), timeout_ms, write).await
        };
        let was_refused = result.is_err();
        let outcome = match unless_recorded(result, &record, |_| true, execute).await {
            Ok(Outcome::Strong(executed)) => executed.into_results().pop().expect("the request has one operation"),
            Ok(outcome) => outcome,
            Err(QuotaExceeded) => return Response::NoSpace,
        };
        match outcome {
            Outcome::Read(read) => {
                cluster.count(if was_refused {
                    "idempotency: outcome found without space"
                } else {
                    "idempotency: applied"
                });
                Response::Applied(format!("{:?}", read.state.versions))
            }
            Outcome::Failed(Failure::Transaction(TransactionError::IdempotencyKeyReused)) => {
                cluster.count("idempotency: key reused");
                Response::Reused
            }
            Outcome::Failed(Failure::DiskFull) => Response::NoSpace,
            Outcome::Failed(_) => Response::Unknown,
            other => panic!("an increment returned {other:?}"),
        }
    }

    /// Returns the write of a request, and its record.
    fn operation(
        &self,
        node: &NodeIo,
        request: usize,
        idempotency_key: IdempotencyKey,
    ) -> (ClientRequest, Idempotency) {
        let (name, by) = REQUESTS[request];
        let key = self.key(node, name);
        let partitioning = node.view().layout().partitioning;
        let record = Idempotency::of_keys(idempotency_key, &[&key], partitioning).expect("the request has a key");
        let increment =
            Command { key, operation: Operation::Increment { by, ttl_ms: None }, options: Options::default() };
        let request = KeyRequest { idempotency: Some(record.clone()), ..increment.into() };
        (ClientRequest::Command(request.into()), *record)
    }
}
