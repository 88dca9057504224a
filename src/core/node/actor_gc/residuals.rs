//! Pushes keys with old residual contexts to the other owners before the GC watermark is raised.
//!
//! A residual dot may be the only evidence of a delete, and raising the watermark erases it.

use crate::node::context::Context;
use crate::node::local::{Found, LocalStore, ReadTag};
use crate::replication::{Message, RequestId};
use dunlin_model::base::{Key, NodeId, Nodes};
use dunlin_model::causal::DotSet;
use dunlin_model::ring::PartitionId;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of keys of one partition that are sent at once.
const MAX_KEYS_AT_ONCE: usize = 64;

#[derive(Debug, Default)]
pub(super) struct ResidualPush {
    keys: BTreeMap<(PartitionId, Key), Residual>,
    /// The keys that were sent in the current round, by request id.
    requests: BTreeMap<u64, (PartitionId, Key)>,
}

#[derive(Debug, Default)]
struct Residual {
    /// The key's dots from older epochs that the partition clock lacks.
    dots: DotSet,
    /// The owners that have not acknowledged the key.
    missing: BTreeSet<NodeId>,
}

impl ResidualPush {
    /// Returns whether all other owners have the partition's residual dots from before `epoch`. If not, sends them some
    /// of the keys.
    pub(super) fn push(
        &mut self,
        cx: &mut Context,
        store: &mut LocalStore,
        partition: PartitionId,
        epoch: u64,
    ) -> bool {
        let others: BTreeSet<NodeId> = cx.view.owners(partition).living().filter(|node| *node != cx.me.node).collect();
        let table = store.replica(partition).table();
        let mut unsent = Vec::new();
        for (key, context) in &table.residuals {
            let dots = context.dots.older_than(epoch).difference(&table.clock);
            if dots.is_empty() {
                continue;
            }
            let residual = self.keys.entry((partition, key.clone())).or_default();
            if residual.dots != dots {
                *residual = Residual { dots, missing: others.clone() };
            }
            residual.missing.retain(|node| others.contains(node));
            if !residual.missing.is_empty() {
                unsent.push(key.clone());
            }
            if unsent.len() == MAX_KEYS_AT_ONCE {
                break;
            }
        }
        for key in &unsent {
            if let Some(found) = store.read(cx, partition, key, ReadTag::Residual) {
                self.send(cx, partition, found);
            }
        }
        unsent.is_empty()
    }

    /// Sends a key that has been read to the owners that have not acknowledged it.
    pub(super) fn send(&mut self, cx: &mut Context, partition: PartitionId, found: Found) {
        let Some((key, state)) = found.into_state() else { return };
        let id = cx.next_id();
        let Some(residual) = self.keys.get(&(partition, key.clone())) else { return };
        let to: Nodes = residual.missing.iter().copied().collect();
        self.requests.insert(id, (partition, key.clone()));
        let request = Some(RequestId::ActorGc(id));
        let layout = cx.view.layouts.newest().version;
        cx.send(&to, Message::replicate_state(request, key, state, layout));
    }

    pub(super) fn on_acknowledged(&mut self, from: NodeId, request: u64) {
        if let Some(residual) = self.requests.get(&request).and_then(|key| self.keys.get_mut(key)) {
            residual.missing.remove(&from);
        }
    }

    /// Ignores further responses to earlier requests. Unacknowledged keys are sent again.
    pub(super) fn forget_requests(&mut self) {
        self.requests.clear();
    }

    pub(super) fn forget_partition(&mut self, partition: PartitionId) {
        self.keys.retain(|(of, _), _| *of != partition);
    }
}
