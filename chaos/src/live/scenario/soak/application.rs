//! Clients that use documents, TTLs, large values, watched keys and a lock through the proxy.

use super::deployment::{DOCUMENTS, EXPIRING, LARGE, LOCKS, STRONG_DOCUMENTS, large_value};
use super::documents::{Documents, StepError};
use super::polling::eventually;
use crate::live::workload::watchers::random_write;
use dunlin_client::{Cluster, Lock, Request};
use dunlin_model::base::Random;
use futures_util::stream::{FuturesUnordered, TryStreamExt};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// Pause between two large values. It does not depend on the rate, so that the limit on disk space need not either.
const LARGE_INTERVAL: Duration = Duration::from_secs(8);

const LOCK_TTL: Duration = Duration::from_secs(5);

/// The application clients of one round.
pub(super) struct Application {
    client: Cluster,
    /// Pause between two operations of a client.
    interval: Duration,
    is_halted: watch::Sender<bool>,
    progress: RefCell<BTreeMap<&'static str, Progress>>,
    /// The highest fencing token so far.
    fencing_token: Cell<u64>,
    /// The deadline of each current holder of the lock, by fencing token.
    holders: RefCell<BTreeMap<u64, watch::Receiver<Instant>>>,
}

#[derive(Debug, Clone, Default)]
struct Progress {
    successes: u64,
    last_error: String,
}

impl Application {
    pub(super) fn new(client: Cluster, interval: Duration) -> Application {
        Application {
            client,
            interval,
            is_halted: watch::Sender::new(false),
            progress: RefCell::default(),
            fencing_token: Cell::new(0),
            holders: RefCell::default(),
        }
    }

    /// Runs the clients until [`Application::halt`] is called. Fails at the first violation.
    pub(super) async fn run(&self, mut random: Random) -> Result<(), String> {
        let client = &self.client;
        let mut eventual = Documents::new(DOCUMENTS, random.fork());
        let mut strong = Documents::new(STRONG_DOCUMENTS, random.fork());
        let mut expiring_random = random.fork();
        let mut large_random = random.fork();
        let mut large_key = None;
        // In a `FuturesUnordered`, they count as two tasks, which may wait for each other's lock.
        let lockers =
            ["first lock", "second lock"].map(|name| self.repeat(name, self.interval, async || self.hold_lock().await));
        tokio::try_join!(
            self.repeat("documents", self.interval, async || eventual.step(client).await),
            self.repeat("strong documents", self.interval, async || strong.step(client).await),
            self.repeat("watched keys", self.interval, async || self.write(random_write(&mut random)).await),
            self.repeat("TTLs", self.interval, async || self.write_expiring(expiring_random.u64()).await),
            self.repeat("large values", LARGE_INTERVAL, async || {
                self.replace_large(&mut large_key, large_random.u64()).await
            }),
            FuturesUnordered::from_iter(lockers).try_collect::<Vec<()>>(),
        )?;
        Ok(())
    }

    /// Makes the clients stop after their current operation.
    pub(super) fn halt(&self) {
        self.is_halted.send_replace(true);
    }

    /// Waits until each client has completed another operation.
    pub(super) async fn wait_for_progress(&self) -> Result<(), String> {
        let before = self.progress.borrow().clone();
        eventually(async || {
            for (name, Progress { successes, last_error }) in self.progress.borrow().iter() {
                if *successes == before.get(name).map_or(0, |before| before.successes) {
                    return Err(format!("progress: the client `{name}` has stalled; its last error: {last_error}"));
                }
            }
            Ok(())
        })
        .await
    }

    pub(super) fn summary(&self) -> String {
        let progress = self.progress.borrow();
        let counts = Vec::from_iter(progress.iter().map(|(name, progress)| format!("{name} {}", progress.successes)));
        format!("successful operations: {}", counts.join(", "))
    }

    async fn repeat(
        &self,
        name: &'static str,
        interval: Duration,
        mut step: impl AsyncFnMut() -> Result<(), StepError>,
    ) -> Result<(), String> {
        let mut is_halted = self.is_halted.subscribe();
        let mut progress = Progress::default();
        self.progress.borrow_mut().insert(name, progress.clone());
        loop {
            match step().await {
                Ok(()) => progress.successes += 1,
                Err(StepError::Unavailable(why)) => progress.last_error = why,
                Err(StepError::Violation(why)) => return Err(format!("the client `{name}`: {why}")),
            }
            self.progress.borrow_mut().insert(name, progress.clone());
            if timeout(interval, is_halted.wait_for(|is_halted| *is_halted)).await.is_ok() {
                return Ok(());
            }
        }
    }

    async fn write(&self, request: Request) -> Result<(), StepError> {
        self.client.send(request).await?;
        Ok(())
    }

    async fn write_expiring(&self, id: u64) -> Result<(), StepError> {
        self.write(Request::put(format!("{EXPIRING}{id:x}").as_bytes(), "x")).await
    }

    /// Checks the large value under the key `current`, writes one under a new key, and deletes the first.
    async fn replace_large(&self, current: &mut Option<String>, id: u64) -> Result<(), StepError> {
        if let Some(key) = current {
            let response = self.client.send(Request::get(key.as_bytes())).await?;
            if response.body != large_value(key) {
                return Err(StepError::Violation(format!(
                    "whole values: {key} returned {} with {} other bytes",
                    response.status,
                    response.body.len()
                )));
            }
        }
        let key = format!("{LARGE}{id:x}");
        self.client.put(key.as_bytes(), large_value(&key)).await?;
        if let Some(previous) = current.replace(key) {
            self.client.delete(previous.as_bytes()).await?;
        }
        Ok(())
    }

    /// Holds the lock for longer than the other client pauses, so that the two contend.
    async fn hold_lock(&self) -> Result<(), StepError> {
        let lock = Lock::acquire(&self.client, format!("{LOCKS}lock").as_bytes(), LOCK_TTL).await?;
        let token = lock.revision();
        let now = Instant::now();
        if *lock.deadline().borrow() <= now {
            return Err(StepError::Unavailable("the lock expired while it was acquired".into()));
        }
        if self.holders.borrow().values().any(|deadline| *deadline.borrow() > now) {
            return Err(StepError::Violation("two clients hold the lock".into()));
        }
        let previous = self.fencing_token.replace(token);
        if token <= previous {
            return Err(StepError::Violation(format!("the fencing token {token} follows {previous}")));
        }
        self.holders.borrow_mut().insert(token, lock.deadline());
        sleep(2 * self.interval).await;
        self.holders.borrow_mut().remove(&token);
        Ok(lock.release().await?)
    }
}
