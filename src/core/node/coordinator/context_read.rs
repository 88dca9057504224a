//! The first phase of a write: reading the key's context from other replicas (plain-write rule).
//!
//! A write without a client context must supersede every version that was acknowledged before it started. Reading the
//! contexts of a majority achieves that, because write quorums intersect it. A client can give that up, with
//! `r=1`, a local or sloppy quorum, or a `w` below a majority.

use super::quorum::take_last;
use crate::node::context::{Context, CoordinatorTimer, NodeEvent, Work};
use crate::node::local::LocalStore;
use crate::replication::{
    CounterOperation, Forwarding, Message, Operation, Options, Quorum, ReadReply, ReadRequest, ReadTally, RequestId,
    Sloppiness, Want, WriteId,
};
use dunlin_model::base::{Key, NodeId, NodeMap, Nodes, Time};
use dunlin_model::ring::PartitionId;
use std::time::Duration;

#[derive(Debug)]
pub(super) struct ContextRead {
    write: WriteId,
    dependency: Dependency,
    want: Want,
    tally: ReadTally,
    /// The number of responses that make a majority together with this node's own context.
    majority: usize,
    /// The number of responses without which the write fails.
    minimum: usize,
    /// The primaries not queried yet, in reverse order of preference.
    candidates: Nodes,
    /// The primaries that have not responded yet, with the time of the request.
    in_flight: NodeMap<Time>,
    /// The layout version that reads used when the write started.
    layout: u64,
    timeout_ms: u64,
    /// When the write continues without further contexts: halfway to its deadline.
    give_up_at: Time,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ContextProgress {
    Waiting,
    /// Enough contexts have arrived, or no more can be expected in time.
    Done,
}

/// The part of the key's state on which a write depends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dependency {
    /// At most the context.
    Context,
    /// The versions of a majority, for their expiry times or values.
    Versions,
    /// The versions that have raced with those in the client's context (race rule).
    Rivals,
    /// The versions of a counter on this quorum.
    Counter(Quorum),
    /// The live dots of all owners (purge rule).
    AllOwners,
}

impl Dependency {
    pub(super) fn of(operation: &Operation, options: &Options) -> Dependency {
        match operation {
            Operation::Write { content: Some(content), .. } if content.keeps_expiry() => Dependency::Versions,
            Operation::Counter(CounterOperation::Purge { .. }) => Dependency::AllOwners,
            Operation::Counter(CounterOperation::Expire) => Dependency::Counter(Quorum::Count(1)),
            // An increment counts whatever it has read, so it waits for no more distant nodes than its copies need.
            Operation::Counter(CounterOperation::Increment { .. })
                if matches!(options.w, Quorum::Count(1) | Quorum::LocalMajority) && options.r != Quorum::Count(1) =>
            {
                Dependency::Counter(options.w)
            }
            // Increments that an assignment has not read are added to it, although a restored value may include them.
            Operation::Counter(CounterOperation::Set { .. })
                if !matches!(options.r, Quorum::Count(1) | Quorum::LocalMajority) =>
            {
                Dependency::Versions
            }
            // With `w=1`, an acknowledged increment can be on any one replica.
            Operation::Counter(CounterOperation::Delete { .. }) if options.w == Quorum::Count(1) => {
                Dependency::Counter(Quorum::All)
            }
            Operation::Counter(_) => Dependency::Counter(options.r),
            _ => Dependency::Context,
        }
    }

    fn needs_majority(self) -> bool {
        !matches!(self, Dependency::Context | Dependency::Rivals | Dependency::Counter(_))
    }

    pub(super) fn want(self) -> Want {
        match self {
            Dependency::Versions | Dependency::Rivals | Dependency::Counter(_) => Want::Values,
            Dependency::Context | Dependency::AllOwners => Want::Outline,
        }
    }
}

impl ContextRead {
    /// Prepares to read the contexts that a write needs.
    pub(super) fn new(
        cx: &Context,
        store: &mut LocalStore,
        (write, partition): (WriteId, PartitionId),
        (options, dependency): (&Options, Dependency),
        forwarding: &Forwarding,
    ) -> Self {
        let owners = cx.view.owners(partition);
        let layout = owners.layout();
        let want = dependency.want();
        let r = match (dependency, options.r) {
            (Dependency::Context, Quorum::Count(1) | Quorum::LocalMajority) => options.r,
            (Dependency::Counter(r @ (Quorum::Count(1) | Quorum::LocalMajority | Quorum::All)), _) => r,
            (Dependency::AllOwners, _) => Quorum::All,
            _ => options.r.at_least_majority(layout.copies()),
        };
        let members = owners.quorum_members(r, forwarding.zone_or(cx.view.zone()));
        let own = usize::from(members.contains(&cx.me.node) && store.replica(partition).is_readable());
        let from_peers = |quorum| owners.quorum_size(&members, quorum).unwrap_or(members.len()).saturating_sub(own);
        let tally = ReadTally::new(from_peers(r));
        let mut candidates = if tally.is_enough() { Nodes::new() } else { cx.nearest_peers(&members, Work::Read) };
        if !cx.view.slow.is_empty() {
            candidates.sort_by_key(|node| cx.view.is_slow(*node));
        }
        candidates.reverse();
        let is_majority = |quorum: Quorum| quorum.at_least_majority(layout.copies()) == quorum;
        let minimum = if dependency.needs_majority() {
            from_peers(Quorum::Majority)
        } else if options.sloppiness == Sloppiness::Strict && is_majority(r) && is_majority(options.w) {
            owners.overlap_size(&members).saturating_sub(own)
        } else {
            0
        };
        let timeout_ms = options.timeout_ms;
        Self {
            write,
            dependency,
            want,
            tally,
            majority: from_peers(Quorum::Majority),
            minimum,
            candidates,
            in_flight: NodeMap::default(),
            layout: layout.version,
            timeout_ms,
            give_up_at: cx.now.time + Duration::from_millis(timeout_ms - timeout_ms / 2),
        }
    }

    pub(super) fn start(&mut self, cx: &mut Context, key: &Key) -> ContextProgress {
        self.query(cx, key, self.tally.required())
    }

    /// Ends the read of a write that depends only on its client's context.
    pub(super) fn skip(&mut self) -> ContextProgress {
        self.minimum = 0;
        ContextProgress::Done
    }

    /// Queries up to `count` more primaries.
    fn query(&mut self, cx: &mut Context, key: &Key, count: usize) -> ContextProgress {
        let to = take_last(&mut self.candidates, count);
        if to.is_empty() {
            return if self.in_flight.is_empty() { ContextProgress::Done } else { ContextProgress::Waiting };
        }
        for node in &to {
            self.in_flight.insert(*node, cx.now.time);
            cx.peers.on_timed_request(*node, Work::Read, self.write.0, cx.now.time);
        }
        let request = RequestId::Write(self.write);
        let layout = self.layout;
        cx.send(&to, Message::Read(ReadRequest { request, key: key.clone(), known: None, want: self.want, layout }));
        let hedge_at = cx.hedge_time(to.first(), self.candidates.last(), self.want, self.timeout_ms);
        cx.timers.set(hedge_at.min(self.give_up_at), CoordinatorTimer::WriteContexts(self.write));
        ContextProgress::Waiting
    }

    pub(super) fn on_response(
        &mut self,
        cx: &mut Context,
        key: &Key,
        from: NodeId,
        reply: ReadReply,
    ) -> ContextProgress {
        // A late response to the write's earlier read of outlines.
        if self.want == Want::Values && matches!(reply, ReadReply::Outline(_)) {
            return ContextProgress::Waiting;
        }
        let Some(sent_at) = self.in_flight.remove(&from) else { return ContextProgress::Waiting };
        cx.peers.record_read_latency(from, self.want, sent_at, cx.now.time);
        let counted = self.tally.add_response(from, reply);
        if self.tally.is_enough() {
            return ContextProgress::Done;
        }
        // With no request left in flight, decide now. Otherwise a replica that is down would cost half of the timeout.
        if !counted || self.in_flight.is_empty() { self.query(cx, key, 1) } else { ContextProgress::Waiting }
    }

    /// Sends a hedged request, or gives up if half of the timeout has passed. Beyond a majority, a write that can do
    /// without contexts does not wait for failed peers.
    pub(super) fn on_timer(&mut self, cx: &mut Context, key: &Key) -> ContextProgress {
        if cx.now.time >= self.give_up_at {
            return ContextProgress::Done;
        }
        if self.candidates.is_empty() {
            let mut check_at = Time::NEVER;
            if self.tally.required() > self.majority && !self.dependency.needs_majority() {
                let awaited: Nodes = self.in_flight.keys().copied().collect();
                let next_probe = awaited.iter().filter_map(|node| cx.probe(*node)).min();
                if next_probe.is_none() && self.tally.responses() >= self.majority {
                    return ContextProgress::Done;
                }
                check_at = next_probe.unwrap_or_else(|| cx.first_probe_at(&awaited));
            }
            cx.timers.set(check_at.min(self.give_up_at), CoordinatorTimer::WriteContexts(self.write));
            return ContextProgress::Waiting;
        }
        cx.emit(NodeEvent::ReadHedged);
        self.query(cx, key, 1)
    }

    pub(super) fn responses(&self) -> usize {
        self.tally.responses()
    }

    /// Returns how many more responses the write would need to continue.
    pub(super) fn missing(&self) -> usize {
        self.minimum.saturating_sub(self.tally.responses())
    }

    pub(super) fn take_tally(&mut self) -> ReadTally {
        std::mem::replace(&mut self.tally, ReadTally::new(0))
    }

    pub(super) fn awaited(&self) -> Vec<NodeId> {
        self.in_flight.keys().copied().collect()
    }
}
