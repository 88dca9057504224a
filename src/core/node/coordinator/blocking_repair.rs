//! Blocking read repair: a read responds only when a majority has its result (monotonic-read rule).
//!
//! This is the write-back phase of Attiya, Bar-Noy and Dolev, "Sharing Memory Robustly in Message-Passing Systems", 1995.

use crate::node::context::Context;
use crate::replication::{Message, ReadId, ReadReply, ReadResult, ReadTally, RequestId};
use dunlin_model::base::{Key, NodeId, Nodes};
use dunlin_model::causal::Filled;
use dunlin_model::ring::PartitionId;
use std::time::Duration;

/// How long a read waits for replicas beyond its quorum. A watch reads a key as soon as one replica has stored a write.
/// Without that replica's response, it would report the previous state first.
pub(super) const ALL_REPLICAS_TIMEOUT: Duration = Duration::from_millis(100);

/// The additional state of a read with [`crate::replication::ReadRepair::Blocking`].
#[derive(Debug, Default)]
pub(super) struct BlockingRepair {
    /// Whether [`ALL_REPLICAS_TIMEOUT`] has passed.
    is_late: bool,
    /// Whether two responses differed. Contexts count too: a replica that never saw a deleted version would accept it
    /// from a third replica.
    is_needed: bool,
    /// The result that is being stored, and the replicas that have acknowledged it.
    storing: Option<(ReadResult, Nodes)>,
}

impl BlockingRepair {
    /// Compares a peer's response with the earlier ones. Must be called before the response is counted.
    pub(super) fn on_reply(&mut self, tally: &ReadTally, reply: &ReadReply) {
        match reply {
            ReadReply::State(state) => self.on_state(tally, state),
            ReadReply::SameVersions { .. } | ReadReply::Outline(_) => self.is_needed = true,
            ReadReply::Same | ReadReply::NotReady | ReadReply::Failed => {}
        }
    }

    /// Like [`Self::on_reply`], for the state of any replica.
    pub(super) fn on_state(&mut self, tally: &ReadTally, state: &Filled) {
        let merged = tally.merged();
        let is_same = state.live_hash() == merged.live_hash() && state.context == merged.context;
        if tally.responses() > 0 && !is_same {
            self.is_needed = true;
        }
    }

    pub(super) fn on_late(&mut self) {
        self.is_late = true;
    }

    /// Returns whether the read must keep waiting although it may have a quorum of responses.
    pub(super) fn is_waiting(&self, responses_in_flight: usize) -> bool {
        self.storing.is_some() || (responses_in_flight > 0 && !self.is_late)
    }

    /// Returns whether the result must be stored. During a layout change, the new owners may lack it.
    pub(super) fn is_needed(&self, cx: &Context) -> bool {
        self.is_needed || cx.view.layouts.versions.len() > 1
    }

    /// Sends the result of the read `id` to all owners. `layout` is the layout version that the read used.
    pub(super) fn store(&mut self, cx: &mut Context, id: ReadId, key: Key, result: ReadResult, layout: u64) {
        let owners = cx.replicas(cx.partition_of(&key));
        // Only the state's live dots enter the receiver's clock. Its context must not (unchanged-response rule).
        cx.send(&owners, Message::replicate_state(Some(RequestId::Read(id)), key, result.state.clone(), layout));
        self.storing = Some((result, Nodes::new()));
    }

    /// Counts an acknowledgement. Returns the result of the read once a majority of the owners in every live layout
    /// version has stored it.
    pub(super) fn on_stored(&mut self, cx: &Context, partition: PartitionId, owner: NodeId) -> Option<ReadResult> {
        let (result, acknowledged) = self.storing.as_mut()?;
        if !acknowledged.contains(&owner) {
            acknowledged.push(owner);
        }
        let has_majority = |owners: &[NodeId]| {
            owners.iter().filter(|owner| acknowledged.contains(owner)).count()
                >= cx.view.owners(partition).majority_size(owners)
        };
        cx.view.layouts.versions.iter().all(|layout| has_majority(layout.primaries(partition))).then(|| result.clone())
    }
}
