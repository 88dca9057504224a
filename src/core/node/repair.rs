//! How fast complete replicas are repaired: clients come first. Sessions that have begun go on; others begin once what those
//! took is paid for.

use super::exchange::Batch;
use super::pace::transfer_cost;
use super::shard::Shard;
use crate::base::Time;
use crate::causal::{DotSet, bytes_of_all};

impl Shard {
    /// May one more session begin that repairs? What is under way has to be paid for before the next round.
    pub(super) fn may_repair(&self, now: Time) -> bool {
        self.exchange.repair.busy_until(now + self.timings.anti_entropy_interval).is_none()
    }

    /// A page is asked for: of these dots, or of a listing if there are none. Several dots may be one object's.
    pub(super) fn repair_asked(&mut self, now: Time, dots: &DotSet) {
        let page = self.timings.page_objects as u64;
        let objects = if dots.is_empty() { page } else { dots.len().min(page) };
        self.exchange.repair.spend(now, transfer_cost(objects, 0));
    }

    /// The page came.
    pub(super) fn repair_came(&mut self, now: Time, batch: &Batch) {
        let bytes = batch.objects.iter().map(|object| bytes_of_all(&object.state.versions)).sum::<usize>();
        self.exchange.repair.source_serves(now, batch.clients);
        self.exchange.repair.spend(now, bytes as u64);
    }
}
