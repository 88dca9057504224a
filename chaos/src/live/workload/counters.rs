//! Clients that increment convergent counters, and the check of the final sums.

use super::outcome::Observed;
use dunlin_client::{Client, Method, Request};
use dunlin_model::base::Random;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// The namespace of the counters.
pub(crate) const COUNTER_PREFIX: &str = "counters/";

/// The number of counters. Each has few increments with an unknown outcome, so they can hide little.
pub(crate) const COUNTERS: u64 = 16;

/// Amounts are random up to this limit, so that a lost or doubled increment is unlikely to equal a sum of others.
const MAX_AMOUNT: u64 = 1_000_000;

/// Time within which a running node must acknowledge increments, also during a fault.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The write quorum of the increments.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Copies {
    /// An increment survives a lost disk.
    #[default]
    Majority,
    /// An increment succeeds on an isolated node.
    One,
}

/// One running client per node, which stays with its node during faults. Dropping it stops the clients.
pub(crate) struct CounterClients {
    shared: Arc<Shared>,
    tasks: JoinSet<Result<(), String>>,
}

struct Shared {
    client: Client,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    is_halted: bool,
    copies: Copies,
    /// The number of acknowledged increments.
    acknowledged: u64,
    /// Their number through each node, since the last wait for progress began.
    by_node: BTreeMap<usize, u64>,
    sums: BTreeMap<u64, ExpectedSum>,
}

/// The values that a counter may have.
#[derive(Debug, Clone, Default)]
struct ExpectedSum {
    acknowledged: i64,
    /// The amounts of the increments with an unknown outcome.
    unknown: Vec<i64>,
}

impl CounterClients {
    /// Starts clients that pause for `interval` after each increment. The namespace must exist.
    pub(crate) fn start(client: Client, interval: Duration, random: &mut Random) -> CounterClients {
        let shared = Arc::new(Shared { client, state: Mutex::default() });
        let mut tasks = JoinSet::new();
        for node in 0..shared.client.nodes() {
            tasks.spawn(Arc::clone(&shared).run_client(node, interval, random.fork()));
        }
        CounterClients { shared, tasks }
    }

    pub(crate) fn set_copies(&self, copies: Copies) {
        self.shared.state().copies = copies;
    }

    /// Waits until each of `nodes` has acknowledged as many further increments as there are counters.
    pub(crate) async fn wait_for_progress(&mut self, nodes: &[usize]) -> Result<(), String> {
        self.shared.state().by_node.clear();
        let begun = Instant::now();
        for node in nodes {
            while self.shared.state().by_node.get(node).is_none_or(|count| *count < COUNTERS) {
                if begun.elapsed() >= PROGRESS_TIMEOUT {
                    self.stop().await?;
                    return Err(format!("node{} does not acknowledge increments", node + 1));
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Stops the clients after their current requests. Fails if one got a response that no fault justifies.
    pub(crate) async fn stop(&mut self) -> Result<(), String> {
        self.shared.state().is_halted = true;
        while let Some(ended) = self.tasks.join_next().await {
            ended.map_err(|error| error.to_string())??;
        }
        Ok(())
    }

    /// Reads every counter of a converged cluster through every node. Returns a summary, or the first wrong value.
    pub(crate) async fn read_back(&self) -> Result<String, String> {
        let client = &self.shared.client;
        let sums = self.shared.state().sums.clone();
        for (counter, expected) in &sums {
            let key = format!("{COUNTER_PREFIX}{counter}");
            let mut values = BTreeSet::new();
            for node in 0..client.nodes() {
                let request = Request::get(key.as_bytes()).query("r", "1").at(node);
                let response = client.send(request).await.map_err(|error| error.to_string())?;
                values.insert(String::from_utf8_lossy(&response.body).into_owned());
            }
            let value = values.first().and_then(|value| value.parse().ok());
            if values.len() > 1 || !value.is_some_and(|value| expected.allows(value)) {
                return Err(format!("the counter {key} is {values:?}, but its increments are {expected:?}"));
            }
        }
        let unknown: usize = sums.values().map(|sum| sum.unknown.len()).sum();
        let acknowledged = self.shared.state().acknowledged;
        Ok(format!("all counters match {acknowledged} acknowledged increments and {unknown} with an unknown outcome"))
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no code panics while holding this lock")
    }

    async fn run_client(self: Arc<Self>, node: usize, interval: Duration, mut random: Random) -> Result<(), String> {
        let mut counter = 0;
        while !self.state().is_halted {
            self.increment(node, counter, random.between(1, MAX_AMOUNT) as i64).await?;
            counter = (counter + 1) % COUNTERS;
            sleep(interval).await;
        }
        Ok(())
    }

    async fn increment(&self, node: usize, counter: u64, by: i64) -> Result<(), String> {
        let w = if self.state().copies == Copies::One { "1" } else { "quorum" };
        let body = json!({"then": [{"op": "increment", "key": format!("{COUNTER_PREFIX}{counter}"), "by": by}]});
        let result = self.client.send(Request::raw(Method::POST, "/txn").query("w", w).json(&body).at(node)).await;
        let mut state = self.state();
        let sum = state.sums.entry(counter).or_default();
        match Observed::of(&result) {
            Observed::Status(200) => {
                sum.acknowledged += by;
                state.acknowledged += 1;
                *state.by_node.entry(node).or_default() += 1;
            }
            Observed::Status(504) | Observed::NoResponse => sum.unknown.push(by),
            Observed::Status(429 | 503) | Observed::Unreachable => {}
            Observed::Status(_) => return Err(format!("an increment at node{} returned {result:?}", node + 1)),
        }
        Ok(())
    }
}

impl ExpectedSum {
    /// Returns whether `value` is the sum of all acknowledged increments and some of the unknown ones.
    fn allows(&self, value: i64) -> bool {
        // Meeting in the middle takes only the square root of the time.
        let (first, second) = self.unknown.split_at(self.unknown.len() / 2);
        let second = subset_sums(second);
        subset_sums(first).iter().any(|sum| second.contains(&value.saturating_sub(self.acknowledged + sum)))
    }
}

fn subset_sums(amounts: &[i64]) -> BTreeSet<i64> {
    let mut sums = BTreeSet::from([0]);
    for amount in amounts {
        let larger: Vec<i64> = sums.iter().map(|sum| sum + amount).collect();
        sums.extend(larger);
    }
    sums
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sums_with_each_unknown_increment_at_most_once_are_allowed() {
        let expected = ExpectedSum { acknowledged: 100, unknown: vec![1, 10, 30] };
        let allowed: Vec<i64> = (0..300).filter(|value| expected.allows(*value)).collect();
        assert_eq!(allowed, [100, 101, 110, 111, 130, 131, 140, 141]);
    }
}
