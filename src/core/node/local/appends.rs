//! Appends in flight, and their effect on the replicas and hints once they succeed or fail.

use super::commit::{Change, Commit, Completion};
use super::hint_table::HintTable;
use super::replicas::Replicas;
use crate::node::context::{Context, Effect, NodeEvent};
use dunlin_model::base::Key;
use dunlin_store::{Body, Record, RecordLocation, Sequence};
use std::collections::VecDeque;

#[derive(Debug, Default)]
pub(super) struct Appends {
    /// Oldest first. The driver completes them in this order.
    in_flight: VecDeque<Append>,
}

#[derive(Debug)]
struct Append {
    id: u64,
    record: Record,
    completion: Completion,
}

impl Appends {
    pub(super) fn oldest(&self) -> Option<u64> {
        self.in_flight.front().map(|append| append.id)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = Option<&Key>> {
        self.in_flight.iter().map(|append| append.record.body.slot_key())
    }

    /// Passes a record to the driver.
    pub(super) fn start(&mut self, cx: &mut Context, hints: &mut HintTable, record: Record, completion: Completion) {
        let id = cx.next_id();
        if let Body::Hint(hint) = &record.body {
            hints.append(id, hint);
        }
        self.in_flight.push_back(Append { id, record: record.clone(), completion });
        cx.push(Effect::Append { shard: cx.me.shard, id, record });
    }

    /// Applies the oldest append to the durable state, if it has this `id`.
    pub(super) fn commit(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        hints: &mut HintTable,
        id: u64,
        location: RecordLocation,
        sequence: Sequence,
    ) -> Option<Commit> {
        if self.in_flight.front()?.id != id {
            return None;
        }
        let Append { record, completion, .. } = self.in_flight.pop_front()?;
        let partition = record.partition;
        let replica = replicas.get_or_create(partition);
        let data_hash = replica.table().hash;
        let superseded = replica.commit(cx, &record, location);
        let changes_data = replica.table().hash != data_hash;
        replicas.mark_changed(partition);
        let change = match record.body {
            Body::Object { key, object, .. } if object.versions.is_empty() && changes_data => Change::Deleted { key },
            Body::Object { key, object, .. } => Change::Stored { key, object },
            Body::Hint(hint) => {
                hints.commit(id, sequence, partition, hint, location);
                Change::HintAdded { hint: sequence }
            }
            Body::HintDone { hint, target } => {
                if hints.remove_target(hint, target) {
                    Change::HintDelivered { hint, target }
                } else {
                    Change::Metadata
                }
            }
            Body::Complete => {
                cx.emit(NodeEvent::PartitionCompleted);
                Change::Metadata
            }
            Body::Reset { .. } => {
                cx.emit(NodeEvent::PartitionReset);
                Change::Metadata
            }
            Body::Drop => {
                cx.emit(NodeEvent::PartitionDropped);
                Change::Metadata
            }
            Body::Join { .. } | Body::Abort { .. } | Body::Vote(_) => Change::Metadata,
        };
        Some(Commit { partition, change, completion, changes_data, superseded })
    }

    /// Discards the pending state, and returns the appends from `id` on (failed-append rule).
    pub(super) fn fail(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        hints: &mut HintTable,
        id: u64,
    ) -> Option<Vec<(Record, Completion)>> {
        let at = self.in_flight.iter().position(|append| append.id == id)?;
        cx.emit(NodeEvent::AppendFailed);
        for replica in replicas.values_mut().filter(|replica| !replica.is_settled()) {
            replica.roll_back(cx.me.actor);
        }
        hints.roll_back();
        // The driver completes appends in order, so none before `at` is still in flight.
        Some(self.in_flight.drain(..).skip(at).map(|append| (append.record, append.completion)).collect())
    }
}
