//! Starts and stops the clients of strong keys, and reads the final values.

use super::check::{StrongReport, check};
use super::history::{Group, History};
use super::session::{Failure, Session, lock};
use super::{bank, counter, register};
use dunlin_client::Client;
use dunlin_model::base::Random;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Numbers of clients of the register and of the bank. They are spread over all nodes. With more clients in the bank,
/// few interactive transactions would commit.
const REGISTER_CLIENTS: usize = 8;
const BANK_CLIENTS: usize = 5;

/// Number of clients of the counter, and of the nodes that they use.
const COUNTER_CLIENTS: usize = 6;
const COUNTER_NODES: usize = 3;

/// Time within which a healthy cluster must serve a final read.
const FINAL_READ_TIMEOUT: Duration = Duration::from_secs(30);

/// The operations that clients perform on strong keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StrongWorkload {
    /// Reads, writes, deletes and compare-and-sets of a register, and increments of a counter.
    Register,
    /// Transfers and audits in transactions.
    Bank,
}

#[derive(Debug, Clone, Copy)]
enum Role {
    Register,
    Counter,
    Bank,
}

/// The running clients of one workload. Dropping it stops them.
#[derive(Debug)]
pub(crate) struct StrongClients {
    client: Arc<Client>,
    history: Arc<Mutex<History>>,
    random: Random,
    interval: Duration,
    is_halted: Arc<AtomicBool>,
    tasks: JoinSet<()>,
}

impl StrongClients {
    /// Starts clients that pause for `interval` after each operation. The strong namespace must exist.
    pub(crate) fn start(workload: StrongWorkload, client: Client, interval: Duration, random: Random) -> StrongClients {
        let client = Arc::new(client);
        let history = Arc::new(Mutex::new(History::new()));
        let mut clients =
            StrongClients { client, history, random, interval, is_halted: Arc::default(), tasks: JoinSet::new() };
        match workload {
            StrongWorkload::Bank => (0..BANK_CLIENTS).for_each(|index| clients.spawn(Role::Bank, index)),
            StrongWorkload::Register => {
                (0..REGISTER_CLIENTS).for_each(|index| clients.spawn(Role::Register, index));
                (0..COUNTER_CLIENTS).for_each(|index| clients.spawn(Role::Counter, index % COUNTER_NODES));
            }
        }
        clients
    }

    fn session(&mut self, index: usize) -> Session {
        let node = index % self.client.nodes();
        Session::new(Arc::clone(&self.client), Arc::clone(&self.history), node, self.random.fork())
    }

    fn spawn(&mut self, role: Role, index: usize) {
        let mut session = self.session(index);
        let is_halted = Arc::clone(&self.is_halted);
        let interval = self.interval;
        self.tasks.spawn(async move {
            while !is_halted.load(Ordering::Relaxed) {
                let result = match role {
                    Role::Register => register::step(&mut session).await,
                    Role::Counter => counter::increment(&session).await,
                    Role::Bank => bank::step(&mut session).await,
                };
                if let Err(failure) = result {
                    sleep(failure.pause()).await;
                }
                if !interval.is_zero() {
                    sleep(interval).await;
                }
            }
        });
    }

    /// Returns whether enough writes were acknowledged for the checks to be meaningful.
    pub(crate) fn is_conclusive(&self) -> bool {
        lock(&self.history).is_conclusive()
    }

    /// Returns the number of acknowledged writes so far.
    pub(crate) fn writes(&self) -> u64 {
        lock(&self.history).acknowledged_writes().count() as u64
    }

    /// Lets each client finish its current operation, and stops it.
    pub(crate) async fn stop(&mut self) -> Result<(), String> {
        self.is_halted.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended.map_err(|error| format!("a client of strong keys failed: {error}"))?;
        }
        Ok(())
    }

    /// Reads every key that the clients have used. Returns how many of them have a value.
    pub(crate) async fn read_back(&mut self) -> Result<u64, String> {
        let groups: Vec<Group> = lock(&self.history).groups.keys().copied().collect();
        let mut live_keys = 0;
        for (index, group) in groups.into_iter().enumerate() {
            let session = self.session(index);
            let begun = Instant::now();
            live_keys += loop {
                match count_values(&session, group).await {
                    Ok(count) => break count as u64,
                    Err(failure) if begun.elapsed() < FINAL_READ_TIMEOUT => sleep(failure.pause()).await,
                    Err(_) => return Err(format!("{group} cannot be read although all faults have ended")),
                }
            };
        }
        Ok(live_keys)
    }

    /// Writes the history to `path`, one JSON object per operation.
    pub(crate) fn save(&self, path: &Path) -> Result<(), String> {
        let lines = lock(&self.history).to_json_lines().map_err(|error| error.to_string())?;
        std::fs::write(path, lines).map_err(|error| format!("{}: {error}", path.display()))
    }

    /// Returns the counts and the violations. Call it after [`Self::read_back`].
    pub(crate) fn check(&self) -> (StrongReport, Vec<String>) {
        check(&lock(&self.history))
    }
}

async fn count_values(session: &Session, group: Group) -> Result<usize, Failure> {
    match group {
        Group::Bank(_) => bank::audit(session, group).await,
        Group::Register(_) | Group::Counter => Ok(usize::from(session.read(group, 0).await?.value.is_some())),
    }
}
