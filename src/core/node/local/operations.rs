//! Requests and results of the store's two kinds of key operation.
//!
//! A *read* returns a key's durable state. An *update* builds on its pending state and appends a new record.

use super::commit::{Completion, PendingAck, StrongCaller};
use super::version_cache::VersionMeta;
use crate::node::context::{PageId, SessionId};
use crate::replication::{HandoffId, KnownState, ReadId, RequestId, Want, WriteId};
use dunlin_model::base::{Key, NodeId};
use dunlin_model::causal::{Dot, DotSet, Filled, Object, Outline, is_deleted};
use dunlin_model::ring::PartitionId;
use dunlin_store::{HintBody, PreviousEntry, Sequence};

/// Identifies the operation that is waiting for a read.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ReadTag {
    Peer(PeerRead),
    /// The coordinator's own contribution to a client read.
    Coordinator(ReadId),
    /// An object for a page that a peer is pulling.
    Pull(PageId),
    /// The key with this hash, which may have expired versions.
    Expiry(u64),
    /// A local key that a full sync may not have included.
    AbsentKey(SessionId),
    /// A key whose residual context must reach the other owners before actor GC.
    Residual,
    /// A strong key, which a reader or a proposer has requested.
    Strong(StrongCaller),
}

/// A read requested by a coordinator on another node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PeerRead {
    pub(crate) from: NodeId,
    pub(crate) request: RequestId,
    pub(crate) known: Option<KnownState>,
    pub(crate) want: Want,
}

/// The result of a read.
#[derive(Debug)]
pub(crate) enum Found {
    State(Key, Filled),
    /// The state without values, from the version cache. Only for a [`PeerRead`] that needs no values.
    Outline(Outline),
    /// The replica stopped counting toward read quorums during the read.
    NotReadable,
    /// The record could not be read. This must never be treated as "not found".
    Failed,
}

impl Found {
    /// Returns the key and its full state, if the read produced them.
    pub(crate) fn into_state(self) -> Option<(Key, Filled)> {
        match self {
            Found::State(key, state) => Some((key, state)),
            Found::Outline(_) | Found::NotReadable | Found::Failed => None,
        }
    }
}

/// An operation that a disk read has completed.
#[derive(Debug)]
pub(crate) enum Loaded {
    Read(PartitionId, ReadTag, Found),
    Updates(LoadedUpdates),
    Hint(HintDelivery, HintBody),
}

/// The updates that waited for a key to be read, in arrival order.
#[derive(Debug)]
pub(crate) struct LoadedUpdates {
    pub(crate) partition: PartitionId,
    pub(crate) key: Key,
    pub(crate) base: Result<Base, UpdateError>,
    pub(crate) updates: Vec<Update>,
}

/// One attempt to deliver a hint to one node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HintDelivery {
    pub(crate) id: HandoffId,
    pub(crate) sequence: Sequence,
    pub(crate) target: NodeId,
}

/// An update that is waiting for its key to be read.
#[derive(Debug)]
pub(crate) enum Update {
    Write(WriteId),
    Merge(Merge),
}

/// A state from another replica or a hint, to be merged into a key.
#[derive(Debug)]
pub(crate) struct Merge {
    pub(crate) partition: PartitionId,
    pub(crate) key: Key,
    pub(crate) state: Filled,
    /// Dots whose full effect is contained in `state`. They enter the partition clock.
    pub(crate) dots: DotSet,
    pub(crate) origin: MergeOrigin,
}

/// Identifies the operation that is waiting for a merge.
#[derive(Debug, Clone, Copy)]
pub(crate) enum MergeOrigin {
    /// Read repair of the local replica. Nothing waits for the result.
    Local,
    Peer(PendingAck),
    Handoff(HandoffId),
    Session(SessionId),
}

impl MergeOrigin {
    pub(super) fn completion(self) -> Completion {
        match self {
            MergeOrigin::Peer(ack) => Completion::Acknowledge(ack),
            MergeOrigin::Handoff(id) => Completion::HintMerged(id),
            // A session waits only for its join record, which follows its objects in the log.
            MergeOrigin::Local | MergeOrigin::Session(_) => Completion::None,
        }
    }
}

/// The result of a successful merge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Merged {
    /// A record was appended, and a [`Completion`] will follow.
    Appended,
    /// The durable state already contains the merged state. No completion follows.
    AlreadyDurable,
}

/// The reason why an update was rejected. Nothing was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UpdateError {
    /// Too many updates are waiting for the same key.
    Overloaded,
    /// This node does not own the partition.
    NotOwner,
    /// The key's record could not be read, or the partition's state cannot be trusted yet.
    Unreadable,
    /// The state has a new value, and only the reserve is free (reserve rule).
    NoSpace,
    /// The merged siblings do not fit into one record.
    TooLarge,
}

/// The pending state of a key, which an update builds on.
#[derive(Debug, Default)]
pub(crate) struct Base {
    pub(crate) object: Object,
    /// The key's only live version, if the update is known to supersede it. Its value was not read, so it is not among
    /// the versions of `object`.
    pub(crate) superseded: Option<VersionMeta>,
    /// The key's entry in the durable index.
    pub(crate) previous: PreviousEntry,
}

impl Base {
    /// Drops the residual context of a bootstrapping replica's key if `incoming` overrides the key by its GC watermark.
    ///
    /// A restored replica may hold a version that no owner had when its epoch was collected. The watermark makes that
    /// version look superseded, so it is removed. The versions that only it had superseded must survive, so its
    /// residual context is dropped too (clock-reset rule). This also forgets any newer delete in the same context,
    /// because the two cannot be told apart.
    ///
    /// The same applies to a delete that `incoming` covers by its watermark while still holding a version from a
    /// collected epoch: no owner had that delete.
    pub(super) fn yield_to_gc_watermark(&mut self, incoming: &Filled) {
        let watermark = incoming.context.gc_watermark();
        let is_collected = |dot: Dot| dot.actor.epoch() < watermark;
        let Object { versions, residual } = &self.object;
        let yields = if versions.is_empty() && self.superseded.is_none() {
            residual.gc_watermark() < watermark
                && residual.is_subset(&incoming.context)
                && incoming.versions.iter().any(|version| is_collected(version.dot))
        } else {
            let mut live = versions.iter().map(|version| version.dot).chain(self.superseded.map(|version| version.dot));
            live.any(|dot| is_collected(dot) && !incoming.has(dot))
        };
        if yields {
            self.object.residual = DotSet::EMPTY;
        }
    }
}

/// Returns whether `after` has a version that `before` lacks, other than the tombstone of a deleted counter.
pub(crate) fn adds_value(before: &Filled, after: &Filled) -> bool {
    after.versions.iter().any(|version| !before.has(version.dot) && !is_deleted(std::slice::from_ref(version)))
}

/// Returns the number of versions that can conflict. Those of a counter cannot.
pub(crate) fn sibling_count(state: &Filled) -> usize {
    state.versions.iter().filter(|version| !version.content.is_counter()).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::HybridTime;
    use dunlin_model::causal::{Actor, Content, Version, WriteMode};

    /// A delete's residual context may contain actors of any epoch.
    #[test]
    fn delete_yields_only_to_a_collected_version_whose_context_covers_it() {
        let [old, new, unseen] =
            [(1, 1), (2, 1), (2, 2)].map(|(epoch, counter)| Dot { actor: Actor::from_random(epoch, 7), counter });
        let yields = |residual: [Dot; 2], live: Dot| {
            let content = Content {
                value: "v".into(),
                content_type: String::new(),
                metadata: Vec::new(),
                written_at: HybridTime(0),
                expires_at: None,
                mode: WriteMode::WithContext,
                chunks: None,
            };
            let mut context = DotSet::from_gc_watermark(2);
            context.insert(new);
            let state = Filled { versions: [Version { dot: live, content: content.into() }].into(), context };
            let mut delete = Base::default();
            delete.object.residual = residual.into_iter().collect();
            delete.yield_to_gc_watermark(&state);
            delete.object.residual == DotSet::EMPTY
        };
        assert!(yields([old, new], old));
        assert!(!yields([old, unseen], old));
        assert!(!yields([old, new], new));
    }
}
