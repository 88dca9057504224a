//! Makes the stored changes of a history expire early if it was shortened or turned off (retention rule).

use crate::control::View;
use crate::node::context::Context;
use crate::node::local::{LocalStore, ReadTag, Replica};
use dunlin_model::base::{Key, WallTime};
use dunlin_model::causal::Version;
use dunlin_model::register::{Change, HistoryLogs};
use dunlin_model::ring::{History, PartitionId};

/// A setting reaches all nodes within this many milliseconds, or else its request fails.
const SPREAD_MS: u64 = 5_000;

/// The check reads further changes only while expiry has fewer reads and deletes in flight. A change can have 2 MiB.
const MAX_IN_FLIGHT: usize = 32;

/// Passes the stored changes to expiry again, at startup and whenever the histories have changed.
#[derive(Debug, Default)]
pub(super) struct RetentionCheck {
    /// The histories with which the last check began.
    histories: Option<Vec<History>>,
    /// The partitions that it has not finished, each with the key hash at which it continues.
    unchecked: Vec<(PartitionId, u64)>,
}

impl RetentionCheck {
    /// Starts the next reads. Returns whether further ones remain.
    pub(super) fn advance(&mut self, cx: &mut Context, store: &mut LocalStore, in_flight: usize) -> bool {
        let histories = || cx.view.namespaces.histories().map(|(_, history)| history);
        if !cx.view.lacks_policies && self.histories.as_ref().is_none_or(|known| known.iter().ne(histories())) {
            let has_changed = self.histories.replace(histories().copied().collect()).is_some();
            // No log describes the changes from before a recovery. Reading them at each start would cost too much.
            let needs_check =
                |logs: &HistoryLogs| logs.may_outlive(|id| find(&cx.view, id)) || (has_changed && logs.is_recovered());
            self.unchecked.clear();
            for (partition, replica) in store.replicas() {
                let register = replica.table().vote.accepted.as_ref();
                if cx.is_replica(partition) && register.is_some_and(|register| needs_check(&register.history)) {
                    self.unchecked.push((partition, 0));
                }
            }
            // In the same order, all replicas would delete each change at the same time.
            cx.random.shuffle(&mut self.unchecked);
        }
        let mut slots = Vec::new();
        while in_flight + slots.len() < MAX_IN_FLIGHT
            && let Some((partition, from)) = self.unchecked.pop()
        {
            let Some(table) = store.get(partition).filter(|replica| replica.is_readable()).map(Replica::table) else {
                continue;
            };
            let mut hashes = table.internal.changes.hashes_from(from);
            let Some(hash) = hashes.next() else { continue };
            slots.extend(table.index.candidates(hash).map(|location| (partition, (hash, location))));
            self.unchecked.extend(hashes.next().map(|next| (partition, next)));
        }
        for (partition, slot) in slots {
            store.read_slot(cx, partition, slot, ReadTag::Expiry(slot.0));
        }
        !self.unchecked.is_empty()
    }
}

/// Returns when a `version` of `key` expires.
pub(super) fn expiry_of(view: &View, key: &Key, version: &Version) -> Option<WallTime> {
    let stored = version.content.expires_at?;
    let Some(id) = History::id_in(key) else { return Some(stored) };
    let history = find(view, id);
    // The delay lets a setting arrive that the proposer of the change already had.
    let limit =
        |time: WallTime| WallTime(history.map_or(time, |on| on.expiry_of(time)).0.saturating_add(2 * SPREAD_MS));
    let written_at = version.content.written_at.wall();
    // Settings that are older than the change may be outdated.
    let is_judged = !view.lacks_policies && written_at.0 < view.namespaces.last_change().0.saturating_add(SPREAD_MS);
    if !is_judged || limit(written_at) >= stored {
        return Some(stored);
    }
    // After a clock has moved back, the time that readers see is later.
    Some(rmp_serde::from_slice(&version.content.value).map_or(stored, |change: Change| limit(change.time).min(stored)))
}

fn find(view: &View, id: u64) -> Option<History> {
    view.namespaces.histories().map(|(_, history)| *history).find(|history| history.id == id)
}
