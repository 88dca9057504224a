//! Starts the clients, and collects what they observe.

use super::locks::Contender;
use super::repeats::Repeats;
use super::shared::Progress;
use crate::checkers::{Holder, Violation, check_locks, check_repeats};
use crate::config::RunConfig;
use crate::workload::bulk::{ClusterIo, JobError};
use dunlin_model::base::limits::IDEMPOTENCY_RECORD_TTL_MS;
use futures_util::future::{join, join_all};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// The number of locks that a client tries to take, and of idempotency keys that a client uses.
const ROUNDS: usize = 5;

/// The number of clients that must get a lock after the faults have ended.
const FINAL_CONTENDERS: usize = 3;

/// A lock or a queue entry can outlast its TTL by as much as the cluster time has varied. Beyond this, the final clients
/// do not wait for it.
const MAX_AWAITED_SPREAD: Duration = Duration::from_secs(30);

/// If the cluster time has varied by this much, an idempotency record may have expired before the last attempt.
const RECORD_EXPIRY_SPREAD: Duration = Duration::from_millis(IDEMPOTENCY_RECORD_TTL_MS * 4 / 5);

/// The clients of locks and of idempotency keys. Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct ServiceClients(Rc<State>);

#[derive(Default)]
struct State {
    progress: Progress,
    is_running: Cell<bool>,
    holders: RefCell<Vec<Holder>>,
    repeats: RefCell<Vec<Repeats>>,
}

impl ServiceClients {
    /// Returns the script of all clients in `config`.
    pub(crate) fn run(self, cluster: ClusterIo, config: &RunConfig) -> impl Future<Output = ()> + use<> {
        let RunConfig { lock_clients, repeating_clients, .. } = *config;
        self.0.is_running.set(true);
        async move {
            let State { progress, holders, repeats, is_running } = &*self.0;
            let rounds = |client: usize| (client * ROUNDS..).take(ROUNDS).take_while(|_| !progress.is_stopped.get());
            let contend = async |client| {
                for round in rounds(client) {
                    cluster.think().await;
                    let holder = Contender::new(&cluster, progress, format!("holder-{round}")).run().await;
                    holders.borrow_mut().push(holder);
                }
            };
            let repeat = async |client| {
                for round in rounds(client) {
                    let used = Repeats::run(&cluster, progress, round as u64).await;
                    repeats.borrow_mut().push(used);
                }
            };
            join(join_all((0..lock_clients).map(contend)), join_all((0..repeating_clients).map(repeat))).await;
            is_running.set(false);
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        self.0.is_running.get()
    }

    /// Lets each client finish its current round.
    pub(crate) fn stop(&self) {
        self.0.progress.is_stopped.set(true);
    }

    /// Makes the clients continue with other keys.
    pub(crate) fn change_keys(&self) {
        self.0.progress.epoch.update(|epoch| epoch + 1);
    }

    /// Checks the responses so far. The cluster time has varied by `spread`.
    pub(crate) fn check(&self, spread: Duration) -> Option<Violation> {
        let repeats = self.0.repeats.borrow();
        let mut checked = repeats.iter().filter(|_| spread < RECORD_EXPIRY_SPREAD);
        check_locks(&self.0.holders.borrow(), spread).or(checked.find_map(|used| check_repeats(&used.attempts)))
    }

    /// Checks the effects of the requests with idempotency keys, and lets a few clients take the locks in turn.
    pub(crate) async fn finish(self, cluster: ClusterIo, spread: Duration, disk_losses: usize) -> Result<(), JobError> {
        let State { progress, holders, repeats, .. } = &*self.0;
        let repeats = repeats.borrow().clone();
        for used in repeats.iter().filter(|used| used.epoch == progress.epoch.get() && spread < RECORD_EXPIRY_SPREAD) {
            if let Some(violation) = used.check_values(&cluster, disk_losses).await {
                return Err(violation.into());
            }
        }
        if holders.borrow().is_empty() {
            return Ok(());
        }
        if spread > MAX_AWAITED_SPREAD {
            self.change_keys();
        }
        let contend = |client| Contender::new(&cluster, progress, format!("final-{client}")).run_until_granted();
        let last = join_all((0..FINAL_CONTENDERS).map(contend)).await;
        holders.borrow_mut().extend(last);
        Ok(())
    }
}
