//! The metrics of watches and long polls.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Counts the watchers of a node and their events.
#[derive(Debug, Default)]
pub struct WatchMetrics {
    watchers: Gauge,
    events: Counter,
    resets: Counter,
}

/// Counts as one watcher until it is dropped.
#[derive(Debug)]
pub struct ActiveWatcher(Gauge);

impl WatchMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("watchers", "Open watch streams and long polls", self.watchers.clone());
        registry.register("watch_events", "Events sent to watchers", self.events.clone());
        registry.register("watch_resets", "Watches that started over with all keys", self.resets.clone());
    }

    /// Counts a new watch stream or long poll.
    pub fn start(&self) -> ActiveWatcher {
        self.watchers.inc();
        ActiveWatcher(self.watchers.clone())
    }

    /// Counts `events` events, of which `resets` are resets.
    pub fn count(&self, events: u64, resets: u64) {
        self.events.inc_by(events);
        self.resets.inc_by(resets);
    }
}

impl Drop for ActiveWatcher {
    fn drop(&mut self) {
        self.0.dec();
    }
}
