//! Stores a chosen write on the owners as an ordinary object (chosen-write rule), and responds to the updates that wait for it.

use super::executor::{Call, Io};
use super::proposal::Proposal;
use crate::control::View;
use crate::node::context::{NodeConfig, transfer_time};
use crate::replication::{
    CopyKind, Message, Outcome, Quorum, ReplicateRequest, RequestId, Sloppiness, Step, StepResult, StoreReply,
    StrongResponse, UnconfirmedCopy, WriteTally,
};
use dunlin_model::base::{Key, NodeId, Nodes};
use dunlin_model::causal::{Actor, Filled};
use dunlin_model::register::{KeyChange, PendingWrite, Stamp};
use dunlin_model::ring::PartitionId;
use futures_util::future::{Either, select};
use std::pin::pin;
use std::time::Duration;

/// Time limit for each attempt.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The second attempt confirms copies on nodes that peers have reported as rebuilt. After that, the next round of the
/// register starts over, unless an update is waiting.
const ATTEMPTS: usize = 2;

/// The first pause between two series of attempts. It doubles each time. Most nodes learn a new layout within milliseconds.
const MIN_PAUSE: Duration = Duration::from_millis(20);

/// A chosen update, whose caller does not know its outcome yet.
#[derive(Debug)]
pub(super) struct Waiter {
    pub(super) proposal: Proposal,
    pub(super) outcome: Outcome,
}

/// A pending write of the register that was chosen under `stamp`.
pub(super) struct Replication {
    io: Io,
    partition: PartitionId,
    stamp: Stamp,
    key: Key,
    write: PendingWrite,
    /// Whether the write gets an additional first attempt, in which the owners take it from their registers.
    is_large: bool,
    hint_delay: Duration,
}

/// Counts the copies toward one quorum in every live layout version.
struct Tally {
    copies: WriteTally,
    /// The copies that were in doubt when the current attempt started.
    unconfirmed: Vec<UnconfirmedCopy>,
}

/// The owners that have not acknowledged the write, and the call that they may still respond to.
struct Stragglers(Nodes, Call);

impl Waiter {
    pub(super) fn reply(self, io: &Io, acks: usize, replicas: usize) {
        self.proposal.reply(io, Ok(StepResult::Written(self.outcome.with_copies(acks, replicas))));
    }

    fn tally(&self, view: &View, partition: PartitionId) -> Tally {
        match &self.proposal.step {
            Step::Update(update) => Tally::new(view, partition, update.w, &update.zone),
            _ => Tally::new(view, partition, Quorum::Majority, ""),
        }
    }
}

impl Tally {
    /// A quorum that exceeds the owners of a layout needs all of them.
    fn new(view: &View, partition: PartitionId, quorum: Quorum, zone: &str) -> Tally {
        let owners = view.owners(partition);
        let rows = view.layouts.versions.iter().filter_map(|layout| {
            owners.write_quorum(layout, quorum, zone).or_else(|_| owners.write_quorum(layout, Quorum::All, zone)).ok()
        });
        Tally { copies: WriteTally::new(rows.collect(), Sloppiness::Strict), unconfirmed: Vec::new() }
    }

    fn begin_attempt(&mut self) {
        self.unconfirmed = self.copies.unconfirmed().collect();
    }

    fn count(&mut self, node: NodeId, actor: Actor, rebuilt: &[(NodeId, Actor)]) {
        match self.unconfirmed.iter().find(|copy| copy.node == node) {
            Some(copy) => self.copies.reconfirm(copy, actor, rebuilt),
            None => self.copies.acknowledge(node, actor, CopyKind::Primary, rebuilt),
        }
    }
}

impl Replication {
    pub(super) fn new(
        io: &Io,
        config: &NodeConfig,
        (partition, stamp): (PartitionId, Stamp),
        key: &Key,
        write: &PendingWrite,
    ) -> Replication {
        Replication {
            io: io.clone(),
            partition,
            stamp,
            key: key.clone(),
            write: write.clone(),
            is_large: write.change.as_ref().map_or(0, KeyChange::bytes) >= config.store_from_vote_bytes,
            hint_delay: config.hint_delay,
        }
    }

    /// Stores the write, and tells `report` whether a majority of the owners in every live layout version has it (pending-write
    /// rule). Each of the `waiters` also needs its own quorum.
    pub(super) async fn run(self, mut waiters: Vec<Waiter>, report: impl FnOnce(bool)) {
        let mut report = Some(report);
        let mut pause = MIN_PAUSE;
        loop {
            let on_majority = || report.take().into_iter().for_each(|report| report(true));
            if let Some(stragglers) = self.store(&mut waiters, on_majority).await {
                return self.hint(stragglers).await;
            }
            let resume_at = self.io.after(pause);
            waiters.retain(|waiter| waiter.proposal.deadline > resume_at);
            // A recovery may have given up the revision, and the owners would then acknowledge it without storing it.
            if waiters.is_empty() || self.io.view().layouts.newest().strong_generation() != self.stamp.ballot.generation
            {
                return report.into_iter().for_each(|report| report(false));
            }
            self.io.sleep_until(resume_at).await;
            pause *= 2;
        }
    }

    /// Makes one series of attempts under the current layouts. Returns `None` unless all quorums were reached.
    async fn store(&self, waiters: &mut Vec<Waiter>, mut on_majority: impl FnMut()) -> Option<Stragglers> {
        let view = self.io.view();
        let owners = view.owners(self.partition).all();
        let layout = view.layouts.newest().version;
        let mut majority = Tally::new(&view, self.partition, Quorum::Majority, "");
        let mut tallies: Vec<Tally> = waiters.iter().map(|waiter| waiter.tally(&view, self.partition)).collect();
        let mut missing = Nodes::from_slice(owners);
        for attempt in 0..ATTEMPTS + usize::from(self.is_large) {
            tallies.iter_mut().chain([&mut majority]).for_each(Tally::begin_attempt);
            let deadline = self.io.after(TIMEOUT + transfer_time(self.bytes() * owners.len()));
            let mut call = self.io.call_with(owners, |id| self.message(&view, attempt, id), deadline);
            while let Some((node, response)) = call.next().await {
                let StrongResponse::Stored(StoreReply::Durable { actor, rebuilt }) = response else { continue };
                missing.retain(|owner| *owner != node);
                tallies.iter_mut().chain([&mut majority]).for_each(|tally| tally.count(node, actor, &rebuilt));
                if !majority.copies.is_enough() {
                    continue;
                }
                // This node may have acknowledged a newer version meanwhile, whose owners may be bootstrapping already.
                if self.io.view().layouts.newest().version != layout {
                    return None;
                }
                on_majority();
                while let Some(done) = tallies.iter().rposition(|tally| tally.copies.is_enough()) {
                    let copies = tallies.remove(done).copies;
                    waiters.remove(done).reply(&self.io, copies.acks(), copies.replicas());
                }
                if waiters.is_empty() {
                    return Some(Stragglers(missing, call));
                }
            }
        }
        None
    }

    fn bytes(&self) -> usize {
        self.write.change.as_ref().map_or(0, KeyChange::bytes)
    }

    fn request(&self, view: &View, request: Option<RequestId>, hint_for: Vec<NodeId>) -> ReplicateRequest {
        let layout = view.layouts.newest().version;
        let dots = self.write.dots.clone();
        ReplicateRequest { request, key: self.key.clone(), state: self.write.state(), dots, hint_for, layout }
    }

    fn message(&self, view: &View, attempt: usize, id: u64) -> Message {
        let id = if self.write.supersedes_all() && !self.key.is_internal() {
            RequestId::StrongChange(id)
        } else {
            RequestId::Strong(id)
        };
        let write = self.request(view, Some(id), Vec::new());
        if self.is_large && attempt == 0 {
            Message::ReplicateChosen(self.stamp, Box::new(ReplicateRequest { state: Filled::default(), ..write }))
        } else {
            Message::Replicate(write)
        }
    }

    /// Stores a hint of an eventual write for the owners that do not acknowledge it in time. Large values get none.
    async fn hint(&self, Stragglers(mut missing, mut call): Stragglers) {
        let content = self.write.change.as_ref().and_then(|change| change.content.as_ref());
        if self.write.context.is_empty() || content.is_some_and(|content| content.is_chunked()) {
            return;
        }
        let delay = self.hint_delay + transfer_time(self.bytes()) + 2 * self.io.view().farthest_site();
        let mut late = pin!(self.io.sleep_until(self.io.after(delay)));
        while let Either::Left((Some((node, response)), _)) = select(pin!(call.next()), &mut late).await {
            if matches!(response, StrongResponse::Stored(StoreReply::Durable { .. })) {
                missing.retain(|owner| *owner != node);
            }
        }
        let view = self.io.view();
        missing.retain(|owner| *owner != view.me);
        if !missing.is_empty() {
            let owners = view.owners(self.partition).all();
            let is_usable =
                |node: &&NodeId| view.is_up(**node) && view.may_hold_hints(**node) && !owners.contains(node);
            let holder = view.layout().fallbacks(self.partition).iter().find(is_usable).unwrap_or(&view.me);
            self.io.send(*holder, Message::Replicate(self.request(&view, None, missing.to_vec())));
        }
    }
}
