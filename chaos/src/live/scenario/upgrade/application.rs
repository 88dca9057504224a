//! Clients that use the Rust client as an application does, and that must see no errors.

use crate::live::workload::strong::STRONG_PREFIX;
use crate::live::workload::tracker::NodeTracker;
use crate::live::workload::watchers::{random_key, random_write};
use dunlin_client::{Cluster, InDoubt, Method, Request, RequestError, RetryPolicy, Transaction, TransactionOptions};
use dunlin_model::base::Random;
use futures_util::future::{join, join_all};
use serde_json::json;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The role of each client. The one-shot transfers contend for their accounts. A second interactive client could make
/// the first lose every conflict, with or without a restart.
const ROLES: [Role; 7] = [
    Role::Read,
    Role::Write,
    Role::Write,
    Role::StrongRead,
    Role::OneShotTransfer,
    Role::OneShotTransfer,
    Role::InteractiveTransfer,
];

/// Pause between two operations of a client.
const INTERVAL: Duration = Duration::from_millis(40);

/// The operation that a client repeats. A transfer moves one unit between the two accounts of its role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Read,
    Write,
    StrongRead,
    OneShotTransfer,
    InteractiveTransfer,
}

/// The clients and their results.
pub(super) struct Application {
    cluster: Cluster,
    tracker: Arc<NodeTracker>,
    successes: RefCell<BTreeMap<Role, i64>>,
    violations: RefCell<Vec<String>>,
}

impl Role {
    fn accounts(self) -> [String; 2] {
        ["from", "to"].map(|side| format!("{STRONG_PREFIX}{self:?}/{side}"))
    }
}

impl Application {
    pub(super) fn new(cluster: Cluster, tracker: Arc<NodeTracker>) -> Application {
        Application { cluster, tracker, successes: RefCell::default(), violations: RefCell::default() }
    }

    /// Runs the clients until `work` has ended and their last operations have finished.
    pub(super) async fn run_during<T>(
        &self,
        in_doubt: InDoubt,
        mut random: Random,
        work: impl Future<Output = T>,
    ) -> T {
        let is_done = Cell::new(false);
        let client = async |role, mut random| {
            while !is_done.get() {
                let began_ms = self.tracker.now_ms();
                match self.perform(role, in_doubt, &mut random).await {
                    Ok(()) => *self.successes.borrow_mut().entry(role).or_default() += 1,
                    Err(error) => {
                        let period = format!("from {began_ms} to {} ms", self.tracker.now_ms());
                        self.violations
                            .borrow_mut()
                            .push(format!("{period}, the Rust client failed a {role:?}: {error}"));
                    }
                }
                sleep(INTERVAL).await;
            }
        };
        let clients = join_all(ROLES.map(|role| client(role, random.fork())));
        let work = async {
            let result = work.await;
            is_done.set(true);
            result
        };
        join(work, clients).await.0
    }

    /// Returns the errors since the last call.
    pub(super) fn take_violations(&self) -> Vec<String> {
        self.violations.take()
    }

    pub(super) fn summary(&self) -> String {
        format!("successes of the Rust client: {:?}", self.successes.borrow())
    }

    /// Checks that every successful transfer was applied once and completely, and that no other one was applied.
    pub(super) async fn check_and_delete_accounts(&self) -> Result<(), String> {
        let take = async |key: String| {
            let balance = self.cluster.increment(key.as_bytes(), 0, None).await.map_err(|error| error.to_string())?;
            self.cluster.delete(key.as_bytes()).await.map(|()| balance).map_err(|error| error.to_string())
        };
        for role in [Role::OneShotTransfer, Role::InteractiveTransfer] {
            let [from, to] = role.accounts();
            let count = self.successes.borrow().get(&role).copied().unwrap_or_default();
            let from = take(from).await?;
            let to = take(to).await?;
            if (from, to) != (-count, count) {
                return Err(format!("the accounts of {role:?} hold {from} and {to} after {count} transfers"));
            }
        }
        Ok(())
    }

    async fn perform(&self, role: Role, in_doubt: InDoubt, random: &mut Random) -> Result<(), RequestError> {
        let [from, to] = role.accounts();
        let request = match role {
            Role::Read => Request::get(&random_key(random)),
            Role::Write => random_write(random),
            Role::StrongRead => Request::get(Role::OneShotTransfer.accounts()[0].as_bytes()),
            Role::OneShotTransfer => {
                let then = [(from, -1), (to, 1)].map(|(key, by)| json!({"op": "increment", "key": key, "by": by}));
                Request::raw(Method::POST, "/txn").json(&json!({"then": then}))
            }
            Role::InteractiveTransfer => {
                let transfer = async |transaction: &Transaction| {
                    transaction.increment(from.as_bytes(), -1, None).await?;
                    transaction.increment(to.as_bytes(), 1, None).await.map(drop)
                };
                return Transaction::run(&self.cluster, &TransactionOptions::default(), &transfer).await;
            }
        };
        self.cluster.with_retry_policy(RetryPolicy { in_doubt, ..RetryPolicy::default() }).send(request).await.map(drop)
    }
}
