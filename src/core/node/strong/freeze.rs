//! Keeps strong requests from using a key under its old schema (freeze rule).

use crate::control::LiveLayouts;
use crate::replication::{Failure, KeyOperation, KeyUpdate, RecordStep, Step};
use dunlin_model::base::{Key, NodeId};
use dunlin_model::ring::SchemaChange;
use std::sync::{Arc, Weak};

/// Admits the steps of one shard, and tracks those that it has admitted before a freeze.
#[derive(Debug, Default)]
pub(super) struct Freeze {
    /// Each step in progress that was admitted since the last freeze holds a clone.
    admitted: Arc<()>,
    /// The layout revision before each freeze, with the steps from until then.
    earlier: Vec<(u64, Weak<()>)>,
}

impl Freeze {
    /// Fails if the step uses a key that it must not. Otherwise the proposer must hold the result until the step ends.
    pub(super) fn admit(&self, layouts: &LiveLayouts, caller: NodeId, step: &Step) -> Result<Arc<()>, Failure> {
        let is_writable = |key: &Key| layouts.is_writable(key) && is_current(layouts, key);
        let is_allowed = match step {
            Step::Get(key) => may_read(layouts, caller, key),
            Step::Lock { key, writes: 0, .. } => is_current(layouts, key),
            Step::Write { key, .. } | Step::Lock { key, .. } => is_writable(key),
            Step::Execute(transaction) => transaction.keys().into_iter().all(is_writable),
            Step::Update(update) => may_update(layouts, update),
            Step::Record(_, RecordStep::Decide(decision)) => decision
                .iter()
                .all(|(key, change)| if change.is_some() { is_writable(key) } else { is_current(layouts, key) }),
            // The other steps commit no write.
            _ => true,
        };
        if is_allowed { Ok(Arc::clone(&self.admitted)) } else { Err(Failure::NotReady) }
    }

    pub(super) fn on_layout_change(&mut self, before: &LiveLayouts, after: &LiveLayouts) {
        self.earlier.retain(|(_, steps)| steps.strong_count() > 0);
        if after.newest().version != before.newest().version && SchemaChange::is_freezing(after.newest()) {
            let steps = std::mem::take(&mut self.admitted);
            self.earlier.push((before.revision, Arc::downgrade(&steps)));
        }
    }

    /// Returns the layout revision before a freeze, while a step from that time is in progress.
    pub(super) fn oldest_revision(&self) -> Option<u64> {
        self.earlier.iter().find(|(_, steps)| steps.strong_count() > 0).map(|(revision, _)| *revision)
    }
}

/// Returns whether `caller` may read `key`. A node of the layout reads a key of an old schema only to expire it. Any other
/// node may have an outdated layout, because layout changes do not wait for it.
pub(super) fn may_read(layouts: &LiveLayouts, caller: NodeId, key: &Key) -> bool {
    layouts.newest().node(caller).is_some() || is_current(layouts, key)
}

/// Returns whether the schema of its key allows `update`. The sender may have had an older layout.
pub(super) fn may_update(layouts: &LiveLayouts, KeyUpdate { key, operation, is_counted, .. }: &KeyUpdate) -> bool {
    let newest = layouts.newest();
    layouts.is_writable(key)
        && !newest.is_strong(key.as_bytes())
        && (*operation == KeyOperation::Delete || *is_counted == newest.counters.covers(key.as_bytes()))
}

/// Returns whether `key` is still strong, and still in its partition.
fn is_current(layouts: &LiveLayouts, key: &Key) -> bool {
    (layouts.newest().is_strong(key.as_bytes()) && !layouts.newest().is_misplaced(key)) || key.is_strong_record()
}
