//! Polls the nodes' hint counts while the load runs, and prints progress.

use super::load::Load;
use super::stats::LoadStats;
use crate::live::cluster::probe::Probe;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Matches the interval at which a node refreshes its status.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Time between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Hint counts, summed over all nodes that are up.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Hints {
    /// The count at the last poll. `None` if a node did not respond.
    pub(crate) now: Option<u64>,
    /// The highest count since the last reset.
    pub(crate) max: u64,
    /// Run time since which the count has been zero. `None` if there are hints.
    pub(crate) none_since_ms: Option<u64>,
}

impl Hints {
    /// Adds the result of a poll. A failed poll changes neither the maximum nor `none_since_ms`.
    fn after(self, now: Option<u64>, at_ms: u64) -> Hints {
        let none_since_ms = match now {
            None => self.none_since_ms,
            Some(0) => self.none_since_ms.or(Some(at_ms)),
            Some(_) => None,
        };
        Hints { now, max: self.max.max(now.unwrap_or(0)), none_since_ms }
    }
}

/// Polls in the background until it is dropped.
#[derive(Debug)]
pub(crate) struct HintMonitor {
    hints: Arc<watch::Sender<Hints>>,
    _task: JoinSet<()>,
}

impl HintMonitor {
    /// Starts polling. Without a probe, the monitor only prints progress.
    pub(crate) fn start(load: Arc<Load>, probe: Option<Arc<Probe>>) -> HintMonitor {
        let hints = Arc::new(watch::Sender::new(Hints::default()));
        let mut task = JoinSet::new();
        task.spawn(poll_hints(load, probe, Arc::clone(&hints)));
        HintMonitor { hints, _task: task }
    }

    /// Returns a receiver for the results of future polls.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Hints> {
        self.hints.subscribe()
    }

    /// Resets the highest count to zero.
    pub(crate) fn reset_max(&self) {
        self.hints.send_modify(|hints| hints.max = 0);
    }

    /// Returns the first future poll result that satisfies `wanted`, or `None` after `limit`.
    pub(crate) async fn wait_for(&self, limit: Duration, wanted: impl Fn(&Hints) -> bool) -> Option<Hints> {
        let mut polls = self.hints.subscribe();
        let seen = async {
            loop {
                // Skip the current value, which may be stale. This cannot fail, because `self` owns the sender.
                let _ = polls.changed().await;
                let hints = *polls.borrow_and_update();
                if wanted(&hints) {
                    return hints;
                }
            }
        };
        tokio::time::timeout(limit, seen).await.ok()
    }
}

async fn poll_hints(load: Arc<Load>, probe: Option<Arc<Probe>>, hints: Arc<watch::Sender<Hints>>) {
    let mut progress = Progress::default();
    loop {
        let now = match &probe {
            Some(probe) => total_hints(&load, probe).await,
            None => None,
        };
        hints.send_modify(|hints| *hints = hints.after(now, load.tracker.now_ms()));
        if progress.logged_at.is_none_or(|at| at.elapsed() >= PROGRESS_INTERVAL) {
            load.with_stats(|stats| progress.log(stats, load.tracker.now_ms(), now));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the total number of hints. Returns `None` if no node is up, a query fails or the set of nodes changes
/// meanwhile.
async fn total_hints(load: &Load, probe: &Probe) -> Option<u64> {
    let up = load.tracker.up();
    let mut total = 0;
    for node in &up {
        total += probe.cluster(*node).await.ok()?.hints();
    }
    (!up.is_empty() && load.tracker.up() == up).then_some(total)
}

/// The state at the last progress line.
#[derive(Debug, Default)]
struct Progress {
    logged_at: Option<Instant>,
    acknowledged: u64,
    quiet: u32,
}

impl Progress {
    fn log(&mut self, stats: &LoadStats, at_ms: u64, hints: Option<u64>) {
        let seconds = self.logged_at.map_or(0.0, |at| at.elapsed().as_secs_f64());
        let done = stats.acknowledged - self.acknowledged;
        let rate = if seconds > 0.0 { done as f64 / seconds } else { 0.0 };
        // Stay silent during phases without writes, which print their own progress.
        self.quiet = if done == 0 { self.quiet + 1 } else { 0 };
        if self.quiet <= 1 {
            let hints = hints.map_or_else(|| "?".into(), |hints| hints.to_string());
            eprintln!(
                "chaos: {:6.1} s  {} acknowledged, {rate:.0}/s, {} retried, {} failed at running nodes, {hints} \
                 hints",
                at_ms as f64 / 1e3,
                stats.acknowledged,
                stats.retried,
                stats.unexcused_failures(),
            );
        }
        self.logged_at = Some(Instant::now());
        self.acknowledged = stats.acknowledged;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_hints_reset_the_time_without_hints() {
        let polls = [(Some(0), 10), (Some(4), 20), (Some(0), 30), (None, 40), (Some(0), 50)];
        let seen =
            |count| polls[..count].iter().fold(Hints::default(), |hints, (now, at_ms)| hints.after(*now, *at_ms));
        assert_eq!(seen(1), Hints { now: Some(0), max: 0, none_since_ms: Some(10) });
        assert_eq!(seen(2), Hints { now: Some(4), max: 4, none_since_ms: None });
        assert_eq!(seen(5), Hints { now: Some(0), max: 4, none_since_ms: Some(30) });
    }
}
