//! Reports the unstored keys of all registers of a shard, without their heads (summary rule).

use super::acceptor::{may_vote, respond, unstored_keys};
use crate::node::context::Context;
use crate::node::local::{LocalStore, StrongCaller};
use crate::replication::{StrongResponse, UnstoredSummary};
use dunlin_model::base::Key;
use dunlin_model::causal::Actor;
use dunlin_model::register::{Register, VoterId};
use dunlin_model::ring::{Layout, PartitionId};
use std::sync::{Arc, Weak};

/// Remembers the idle registers. Every listing needs a summary, and reading all registers again would mostly wait for memory.
///
/// Registers and layouts are immutable, and a weak reference keeps an address from being reused. An equal address
/// therefore proves equal contents, and nothing has to invalidate an entry.
#[derive(Debug, Default)]
pub(crate) struct Summarizer {
    layout: Weak<Layout>,
    /// One entry for each owned partition, in order.
    idle: Vec<Option<IdleRegister>>,
}

/// A register without entries, which was handed over to `voter`.
#[derive(Debug)]
struct IdleRegister {
    partition: PartitionId,
    register: Weak<Register>,
    voter: Option<VoterId>,
    revision: u64,
}

impl Summarizer {
    pub(crate) fn serve(
        &mut self,
        cx: &mut Context,
        store: &LocalStore,
        caller: StrongCaller,
        prefix: &[u8],
        layout: u64,
    ) {
        if cx.view.layouts.versions.iter().any(|live| live.version != layout) {
            return respond(cx, caller, StrongResponse::Unavailable);
        }
        if self.layout.as_ptr() != Arc::as_ptr(cx.view.layout()) {
            *self = Summarizer { layout: Arc::downgrade(cx.view.layout()), idle: Vec::new() };
        }
        let partitions = cx.owned_partitions();
        self.idle.resize_with(partitions.len(), || None);
        let mut summary =
            UnstoredSummary { shard: cx.me.shard, shards: cx.me.shards, excluded: Vec::new(), keys: Vec::new() };
        for (partition, idle) in partitions.into_iter().zip(&mut self.idle) {
            match summarize(cx, store, partition, prefix, idle) {
                Some(keys) => summary.keys.extend(keys),
                None => summary.excluded.push(partition),
            }
        }
        respond(cx, caller, StrongResponse::Summary(summary));
    }
}

/// Returns the unstored keys of a partition, unless a summary must exclude it.
fn summarize(
    cx: &Context,
    store: &LocalStore,
    partition: PartitionId,
    prefix: &[u8],
    idle: &mut Option<IdleRegister>,
) -> Option<Vec<Key>> {
    let table = store.get(partition).filter(|replica| replica.is_healthy())?.table();
    let vote = &table.vote;
    let layout = cx.view.layout();
    let register = vote.accepted.as_ref()?;
    if !may_vote(cx, store, partition) || vote.promised.generation != layout.strong_generation() {
        return None;
    }
    let stored = table.clock.of(Actor::STRONG).map_or(0, |stored| stored.base());
    if let Some(idle) = idle
        && (idle.partition, idle.register.as_ptr(), idle.voter) == (partition, Arc::as_ptr(register), vote.voter)
        && stored >= idle.revision
    {
        return Some(Vec::new());
    }
    let revision = register.head.revision;
    let has_all = stored >= revision || register.stored_revisions().is_subset(&table.clock);
    if !has_all || !vote.is_handed_over(cx.me.node, layout, partition) {
        return None;
    }
    if register.entries() > 0 {
        return Some(unstored_keys(register, prefix));
    }
    *idle = Some(IdleRegister { partition, register: Arc::downgrade(register), voter: vote.voter, revision });
    Some(Vec::new())
}
