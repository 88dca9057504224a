//! Counts the operations of each caller. Each operation has its own ranking, so readers cannot displace a caller that
//! deletes.

use crate::fairness::lock;
use dunlin_api::BusyCaller;
use rustc_hash::FxHashMap;
use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use thread_local::ThreadLocal;

/// Maximum number of operation names in a tally. The API has fewer.
const MAX_OPERATIONS: usize = 32;

/// Maximum number of callers of one operation in a tally. At the limit, the less busy half is dropped.
const MAX_COUNTED: usize = 256;

/// The number of callers of each operation that a node sends to its peers.
const MAX_SENT: usize = 16;

/// The number of callers of each operation in the status.
const MAX_SHOWN: usize = 5;

/// The status covers this time, in steps of [`BUCKET`].
const WINDOW: Duration = Duration::from_secs(15 * 60);
const BUCKET: Duration = Duration::from_secs(60);

/// Counts by operation and caller.
#[derive(Debug, Default)]
struct Tally(FxHashMap<String, FxHashMap<String, u64>>);

impl Tally {
    /// Allocates only for a new pair of operation and caller.
    fn add(&mut self, operation: &str, caller: &str, count: u64) {
        if let Some(total) = self.0.get_mut(operation).and_then(|callers| callers.get_mut(caller)) {
            *total = total.saturating_add(count);
        } else if self.0.len() < MAX_OPERATIONS || self.0.contains_key(operation) {
            let callers = self.0.entry(operation.to_owned()).or_default();
            if callers.len() >= MAX_COUNTED {
                *callers = highest(std::mem::take(callers), MAX_COUNTED / 2).collect();
            }
            callers.insert(caller.to_owned(), count);
        }
    }

    fn merge(&mut self, other: &Tally) {
        for (operation, callers) in &other.0 {
            for (caller, count) in callers {
                self.add(operation, caller, *count);
            }
        }
    }

    /// Returns up to `limit` callers of each operation, by operation and then the busiest first.
    fn into_busiest(self, limit: usize) -> Vec<BusyCaller> {
        let mut busiest = Vec::new();
        for (operation, callers) in self.0 {
            for (caller, count) in highest(callers, limit) {
                busiest.push(BusyCaller { operation: operation.clone(), caller, note: None, count });
            }
        }
        busiest.sort_by(|a, b| a.operation.cmp(&b.operation));
        busiest
    }
}

fn highest(callers: FxHashMap<String, u64>, limit: usize) -> impl Iterator<Item = (String, u64)> {
    let mut callers = Vec::from_iter(callers);
    callers.sort_by(|(a, count_a), (b, count_b)| (count_b, a).cmp(&(count_a, b)));
    callers.into_iter().take(limit)
}

/// The operations that this node has received since it last reported them. Each thread has its own lock.
#[derive(Debug, Default)]
pub struct CallerCounter(ThreadLocal<Mutex<Tally>>);

impl CallerCounter {
    /// Counts operations of the caller with this name. For a scoped token, pass the name of its creator, which can create
    /// any number of them.
    pub fn add(&self, caller: &str, operation: &str, count: u64) {
        lock(self.0.get_or_default()).add(operation, caller, count);
    }

    /// Returns the busiest callers since the last call.
    pub(crate) fn take(&self) -> Vec<BusyCaller> {
        let mut total = Tally::default();
        for thread in &self.0 {
            let tally = std::mem::take(&mut *lock(thread));
            total.merge(&tally);
        }
        total.into_busiest(MAX_SENT)
    }
}

/// The reports of all nodes in the last [`WINDOW`], in buckets with their start times, oldest first.
#[derive(Debug, Default)]
pub(crate) struct CallerWindow(VecDeque<(Instant, Tally)>);

impl CallerWindow {
    /// Adds one node's report, which may be empty, and drops the expired ones.
    pub(crate) fn insert(&mut self, report: &[BusyCaller], now: Instant) {
        self.0.retain(|(start, _)| now < *start + BUCKET + WINDOW);
        if self.0.back().is_none_or(|(start, _)| now >= *start + BUCKET) {
            self.0.push_back((now, Tally::default()));
        }
        if let Some((_, tally)) = self.0.back_mut() {
            for busy in report {
                tally.add(&busy.operation, &busy.caller, busy.count);
            }
        }
    }

    pub(crate) fn busiest(&self) -> Vec<BusyCaller> {
        let mut total = Tally::default();
        for (_, tally) in &self.0 {
            total.merge(tally);
        }
        total.into_busiest(MAX_SHOWN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn busy(operation: &str, caller: &str, count: u64) -> BusyCaller {
        BusyCaller { operation: operation.into(), caller: caller.into(), note: None, count }
    }

    #[test]
    fn deletes_stay_visible_next_to_busier_readers_until_they_expire() {
        let (mut window, start) = (CallerWindow::default(), Instant::now());
        window.insert(&[busy("delete", "token a", 200)], start);
        window.insert(&[busy("delete", "token a", 300)], start + BUCKET);
        let readers = Vec::from_iter((0..1_000).map(|user| busy("get", &format!("user {user}"), 9_000 - user)));
        window.insert(&readers, start + WINDOW);
        assert!(window.0.back().unwrap().1.0["get"].len() <= MAX_COUNTED);
        assert_eq!(window.busiest()[0], busy("delete", "token a", 500));
        window.insert(&[], start + WINDOW + 2 * BUCKET);
        assert_eq!(window.busiest(), readers[..MAX_SHOWN]);
    }

    #[test]
    fn counts_of_all_threads_are_reported_once() {
        let counter = CallerCounter::default();
        counter.add("anonymous", "put", 1);
        std::thread::scope(|scope| scope.spawn(|| counter.add("anonymous", "put", 2)).join().unwrap());
        assert_eq!(counter.take(), [busy("put", "anonymous", 3)]);
        assert!(counter.take().is_empty());
    }
}
