//! Clients that use the Rust client with its default settings, as an application does, and that must see no errors.

use crate::live::workload::strong::STRONG_PREFIX;
use crate::live::workload::watchers::{random_key, random_write};
use dunlin_client::{Cluster, Method, Request, RequestError, Transaction, TransactionOptions};
use dunlin_model::base::Random;
use futures_util::future::{join, join_all};
use serde_json::json;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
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

/// The outcomes of the operations of one role.
#[derive(Debug, Clone, Copy, Default)]
struct Counts {
    succeeded: i64,
    /// Writes with an unknown outcome.
    unknown: i64,
    /// Those of the unknown outcomes that a kill explains.
    excused: i64,
}

/// The clients and their results.
pub(super) struct Application {
    cluster: Cluster,
    last_kill: Cell<Option<Instant>>,
    counts: RefCell<BTreeMap<Role, Counts>>,
    violations: RefCell<Vec<String>>,
}

impl Role {
    fn accounts(self) -> [String; 2] {
        ["from", "to"].map(|side| format!("{STRONG_PREFIX}{self:?}/{side}"))
    }
}

impl Application {
    pub(super) fn new(cluster: Cluster) -> Application {
        Application { cluster, last_kill: Cell::default(), counts: RefCell::default(), violations: RefCell::default() }
    }

    /// Runs the clients until `work` has ended and their last operations have finished.
    pub(super) async fn run_during<T>(&self, mut random: Random, work: impl Future<Output = T>) -> T {
        let is_done = Cell::new(false);
        let client = async |role, mut random| {
            while !is_done.get() {
                let begun = Instant::now();
                self.record(role, begun, self.perform(role, &mut random).await);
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

    /// Records that a node has just been killed.
    pub(super) fn note_kill(&self) {
        self.last_kill.set(Some(Instant::now()));
    }

    /// Returns the errors since the last call that no kill explains.
    pub(super) fn take_violations(&self) -> Vec<String> {
        self.violations.take()
    }

    pub(super) fn summary(&self) -> String {
        let describe = |(role, counts): (&Role, &Counts)| format!("{role:?} {}/{}", counts.succeeded, counts.excused);
        let roles = Vec::from_iter(self.counts.borrow().iter().map(describe));
        format!("successes/excused unknown outcomes of the Rust client: {}", roles.join(", "))
    }

    /// Checks that every successful transfer was applied once and completely, and that no refused one was applied.
    pub(super) async fn check_and_delete_accounts(&self) -> Result<(), String> {
        let take = async |key: String| {
            let balance = self.cluster.increment(key.as_bytes(), 0, None).await.map_err(|error| error.to_string())?;
            self.cluster.delete(key.as_bytes()).await.map(|()| balance).map_err(|error| error.to_string())
        };
        for role in [Role::OneShotTransfer, Role::InteractiveTransfer] {
            let ([from, to], counts) = (role.accounts(), self.counts.borrow().get(&role).copied().unwrap_or_default());
            let (from, to) = (take(from).await?, take(to).await?);
            if from + to != 0 || !(counts.succeeded..=counts.succeeded + counts.unknown).contains(&to) {
                return Err(format!("the accounts of {role:?} hold {from} and {to} after {counts:?}"));
            }
        }
        Ok(())
    }

    async fn perform(&self, role: Role, random: &mut Random) -> Result<(), RequestError> {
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
                return Transaction::run(&self.cluster, &TransactionOptions::default(), transfer).await;
            }
        };
        self.cluster.send(request).await.map(drop)
    }

    fn record(&self, role: Role, begun: Instant, result: Result<(), RequestError>) {
        let mut counts = self.counts.borrow_mut();
        let counts = counts.entry(role).or_default();
        let Err(error) = result else { return counts.succeeded += 1 };
        let is_unknown =
            matches!(error, RequestError::OutcomeUnknown(_)) && !matches!(role, Role::Read | Role::StrongRead);
        counts.unknown += i64::from(is_unknown);
        let since_kill = self.last_kill.get().map(|kill| begun.saturating_duration_since(kill));
        if is_unknown && since_kill.is_some_and(|time| time.is_zero()) {
            counts.excused += 1;
        } else {
            let when = since_kill.map_or("before any kill".into(), |time| format!("{time:.0?} after a kill"));
            self.violations.borrow_mut().push(format!("the Rust client failed a {role:?} that began {when}: {error}"));
        }
    }
}
