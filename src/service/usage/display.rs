//! Limits the time that a client waits for the usage of all namespaces, and the work that clients can cause.

use dunlin_runtime::usage::Usage;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout_at};

/// Once a measurement has taken this long, clients get the previous one.
const MAX_WAIT: Duration = Duration::from_millis(500);

/// A measurement is reused for [`REUSE_FACTOR`] times as long as its duration exceeded this.
const SLOW_MEASUREMENT: Duration = Duration::from_secs(1);
const REUSE_FACTOR: u32 = 20;

/// The last measurement for display. Concurrent clients share the next one.
#[derive(Debug, Default)]
pub(super) struct DisplayedUsage(watch::Sender<State>);

#[derive(Debug, Default)]
struct State {
    usage: Arc<Usage>,
    reused_until: Option<Instant>,
    measuring_since: Option<Instant>,
}

impl DisplayedUsage {
    /// Returns the result of `measure`, or an earlier one. Calls it only if no measurement is in progress.
    pub(super) async fn get(&self, measure: impl FnOnce() -> oneshot::Receiver<Usage>) -> Arc<Usage> {
        let now = Instant::now();
        let is_due = self.0.send_if_modified(|state| {
            let is_due = state.measuring_since.is_none() && state.reused_until <= Some(now);
            if is_due {
                state.measuring_since = Some(now);
            }
            is_due
        });
        if is_due {
            tokio::spawn(publish(self.0.clone(), now, measure()));
        }
        let mut state = self.0.subscribe();
        let measuring_since = state.borrow_and_update().measuring_since;
        if let Some(started) = measuring_since {
            let _ = timeout_at(started + MAX_WAIT, state.changed()).await;
        }
        Arc::clone(&state.borrow().usage)
    }
}

async fn publish(state: watch::Sender<State>, started: Instant, measurement: oneshot::Receiver<Usage>) {
    let result = measurement.await;
    state.send_modify(|state| {
        state.measuring_since = None;
        if let Ok(usage) = result {
            state.usage = Arc::new(usage);
            state.reused_until =
                Some(Instant::now() + started.elapsed().saturating_sub(SLOW_MEASUREMENT) * REUSE_FACTOR);
        }
    });
}
