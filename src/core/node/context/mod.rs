//! The [`Context`] that every component of a shard borrows, and the types that the components share.

mod client_activity;
mod client_latency;
mod config;
mod disk_monitor;
mod effect;
mod hedge_delay;
mod ids;
mod input;
mod node_limit;
mod peers;
mod rate_limiter;
mod request_trace;
mod timers;
mod transfer_windows;

pub use client_activity::{ClientActivity, Clients};
pub use config::NodeConfig;
pub(crate) use config::transfer_time;
pub use effect::{Effect, NodeEvent, ReadKind};
pub(crate) use ids::{ForwardId, Origin, PageId, PullId, QueryId, SessionId};
pub use input::{Input, StoreResponse};
pub(crate) use node_limit::{NodeLimit, Permit};
pub(crate) use peers::{Awaited, Liveness, Peers, Work};
pub use rate_limiter::transfer_cost;
pub(crate) use rate_limiter::{IDLE_AFTER, MAX_PAGE_COST, MIN_RATE, UNLIMITED_RATE};
pub(crate) use timers::{AntiEntropyTimer, CoordinatorTimer, Timer};
pub(crate) use transfer_windows::{Reservation, TransferWindows};

use crate::control::View;
use crate::replication::{Failure, Message, Outcome, StrongMessage, StrongResponse, Want};
use client_latency::ClientLatency;
use disk_monitor::DiskMonitor;
use dunlin_model::base::{Key, NodeId, Nodes, Now, Random, Time, WallTime};
use dunlin_model::causal::Actor;
use dunlin_model::ring::PartitionId;
use rate_limiter::RateLimiter;
use request_trace::RequestTraces;
use smallvec::smallvec;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use timers::Timers;

/// Identifies a shard within the cluster.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Identity {
    pub(crate) node: NodeId,
    /// The actor under which this node allocates dots.
    pub(crate) actor: Actor,
    /// A random number that identifies this process.
    pub(crate) boot_id: u64,
    pub(crate) shard: usize,
    pub(crate) shards: usize,
}

/// A shard's environment: the current time and cluster view, timers, randomness and the effect buffer.
#[derive(Debug)]
pub(crate) struct Context {
    /// The monotonic time and the cluster time.
    pub(crate) now: Now,
    pub(crate) me: Identity,
    pub(crate) config: NodeConfig,
    pub(crate) view: Arc<View>,
    pub(crate) timers: Timers,
    pub(crate) random: Random,
    pub(crate) peers: Peers,
    pub(crate) disk: DiskMonitor,
    pub(crate) client_latency: ClientLatency,
    /// Shared by bootstrap, anti-entropy and hinted handoff.
    pub(crate) limiter: RateLimiter,
    pub(crate) traces: RequestTraces,
    /// The driver's effect buffer, held between [`Context::enter`] and [`Context::exit`].
    effects: Vec<Effect>,
    /// Index in `effects` of the first effect of the current input.
    first_effect: usize,
    last_id: u64,
    /// Messages that this node has sent to itself, which the shard has not routed yet.
    loopback: VecDeque<Message>,
}

impl Context {
    pub(crate) fn new(me: Identity, config: NodeConfig, view: Arc<View>, mut random: Random) -> Self {
        // Start at a random id, so that a late response to a previous process matches no request of this one.
        let last_id = random.u64() >> 16;
        Self {
            now: Now { time: Time::default(), wall: WallTime(0) },
            me,
            config,
            view,
            timers: Timers::default(),
            random,
            peers: Peers::default(),
            disk: DiskMonitor::default(),
            client_latency: ClientLatency::default(),
            limiter: RateLimiter::new(config.max_transfer_rate.map_or(UNLIMITED_RATE, |rate| rate / me.shards as u64)),
            traces: RequestTraces::default(),
            effects: Vec::new(),
            first_effect: 0,
            last_id,
            loopback: VecDeque::new(),
        }
    }

    /// Starts handling an input: sets the time and takes over the driver's effect buffer.
    pub(crate) fn enter(&mut self, now: Now, effects: &mut Vec<Effect>) {
        self.now = self.view.time.correct(now);
        self.first_effect = effects.len();
        std::mem::swap(&mut self.effects, effects);
    }

    /// Records the ids of the oldest disk operations in flight, and reports the start and the end of a stall.
    pub(crate) fn observe_disk(&mut self, append: Option<u64>, read: Option<u64>) {
        if self.disk.update(self.now.time, append, read) {
            self.emit(if self.disk.is_stalled() { NodeEvent::DiskStalled } else { NodeEvent::DiskRecovered });
        }
    }

    /// Finishes handling an input and returns the effect buffer to the driver.
    pub(crate) fn exit(&mut self, effects: &mut Vec<Effect>) {
        std::mem::swap(&mut self.effects, effects);
        if !self.traces.is_empty() {
            self.traces.on_effects(effects.get_mut(self.first_effect..).unwrap_or_default(), self.now.time);
        }
    }

    /// Returns a new id for a request, session or storage operation. Ids increase, and `id % shards` is this shard,
    /// which is how responses are routed.
    pub(crate) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id * self.me.shards as u64 + self.me.shard as u64
    }

    #[inline]
    pub(crate) fn push(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    pub(crate) fn emit(&mut self, event: NodeEvent) {
        self.push(Effect::Event(event));
    }

    /// Sends a message to each node in `to`, which may be empty and may include this node.
    #[inline]
    pub(crate) fn send(&mut self, to: &[NodeId], message: impl Into<Message>) {
        match *to {
            // The message is built in its effect, which saves two copies.
            [peer] if peer != self.me.node => self.push(Effect::Send { to: smallvec![peer], message: message.into() }),
            _ => self.send_to_each(to, message.into()),
        }
    }

    fn send_to_each(&mut self, to: &[NodeId], message: Message) {
        let mut peers = Nodes::from_slice(to);
        if to.contains(&self.me.node) {
            peers.retain(|node| *node != self.me.node);
            if peers.is_empty() {
                return self.loopback.push_back(message);
            }
            self.loopback.push_back(message.clone());
        }
        if !peers.is_empty() {
            self.effects.push(Effect::Send { to: peers, message });
        }
    }

    pub(crate) fn has_loopback(&self) -> bool {
        !self.loopback.is_empty()
    }

    /// Removes and returns the oldest message that this node has sent to itself.
    pub(crate) fn next_loopback(&mut self) -> Option<Message> {
        self.loopback.pop_front()
    }

    /// Sends the outcome of a command to its origin.
    pub(crate) fn respond(&mut self, origin: Origin, outcome: Outcome) {
        match origin {
            Origin::Client { request } => {
                self.client_latency.on_finish(request, self.now.time);
                self.push(Effect::Respond { request, outcome });
            }
            Origin::Peer { node, request } => self.send(&[node], Message::ForwardResponse { request, outcome }),
            Origin::Task { call } => self.send(
                &[self.me.node],
                Message::Strong(StrongMessage::Response(call, StrongResponse::Outcome(outcome))),
            ),
            Origin::Internal => {}
        }
    }

    pub(crate) fn fail(&mut self, origin: Origin, failure: Failure) {
        self.respond(origin, Outcome::Failed(failure));
    }

    /// Returns whether the rate limit allows a page or a batch of hints now. If not, [`Timer::Transfers`] fires when it
    /// does. No transfer overtakes those that wait for that timer.
    pub(crate) fn may_transfer(&mut self) -> bool {
        if let Some(free_at) = self.limiter.busy_until(self.now.time) {
            self.timers.set_if_unset(free_at, Timer::Transfers);
        }
        self.timers.deadline(Timer::Transfers) == Time::NEVER
    }

    /// Charges a transfer to the rate limit, and activates rate control once the transfers are large enough.
    pub(crate) fn charge_transfer(&mut self, cost: u64) {
        self.limiter.spend(self.now.time, cost);
        if self.limiter.spent() > self.config.max_unmeasured_cost
            && self.timers.deadline(Timer::RateControl) == Time::NEVER
        {
            // At full speed, the first latency queries would wait behind the transfers that they are meant to limit.
            self.limiter.set_rate(self.now.time, MIN_RATE);
            self.timers.set(self.now.time, Timer::RateControl);
        }
    }

    pub(crate) fn partition_of(&self, key: &Key) -> PartitionId {
        self.view.layout().partitioning.of(key)
    }

    /// Returns whether the newest layout makes the key strong. Internal keys never are.
    pub(crate) fn is_strong(&self, key: &Key) -> bool {
        !key.is_internal() && self.view.layouts.newest().is_strong(key.as_bytes())
    }

    /// Returns the partition's owners in the layout version that reads use.
    pub(crate) fn primaries(&self, partition: PartitionId) -> &[NodeId] {
        self.view.owners(partition).primaries()
    }

    /// Returns whether this node owns the partition in the layout version that reads use.
    pub(crate) fn is_primary(&self, partition: PartitionId) -> bool {
        self.primaries(partition).contains(&self.me.node)
    }

    /// Returns the partition's owners in all live layout versions.
    pub(crate) fn replicas(&self, partition: PartitionId) -> Nodes {
        Nodes::from_slice(self.view.owners(partition).all())
    }

    /// Returns the same nodes as [`Context::replicas`], without this node.
    pub(crate) fn other_replicas(&self, partition: PartitionId) -> Nodes {
        let mut replicas = self.replicas(partition);
        replicas.retain(|node| *node != self.me.node);
        replicas
    }

    /// Returns whether this node owns the partition in any live layout version.
    pub(crate) fn is_replica(&self, partition: PartitionId) -> bool {
        self.view.owners(partition).all().contains(&self.me.node)
    }

    /// Returns all partitions that map to this shard, owned or not.
    pub(crate) fn shard_partitions(&self) -> Vec<PartitionId> {
        let count = self.view.layout().partitioning.count();
        (self.me.shard as u32..count).step_by(self.me.shards).map(PartitionId).collect()
    }

    /// Returns this shard's partitions that the node owns in any live layout version.
    pub(crate) fn owned_partitions(&self) -> Vec<PartitionId> {
        let mut partitions = self.shard_partitions();
        partitions.retain(|partition| self.is_replica(*partition));
        partitions
    }

    /// See [`Peers::timeout`].
    pub(crate) fn peer_timeout(&self, node: NodeId) -> Duration {
        self.peers.timeout(node, self.now.time, self.view.round_trip(node))
    }

    /// Returns the peers in `nodes` that are up. Slow and unresponsive peers come last; the order is otherwise kept.
    pub(crate) fn rank_peers(&self, nodes: &[NodeId], work: Work) -> Nodes {
        self.rank_peers_by(nodes, work, |_| 0)
    }

    /// Like [`Self::rank_peers`], but puts the nearest of the responsive peers first.
    pub(crate) fn nearest_peers(&self, nodes: &[NodeId], work: Work) -> Nodes {
        self.rank_peers_by(nodes, work, |node| {
            let joins_batch = work == Work::Read && self.peers.was_queried_at(node, self.now.time);
            (self.view.distance(node), !joins_batch)
        })
    }

    /// Like [`Self::rank_peers`], but sorts equally responsive peers by `key`.
    fn rank_peers_by<K: Ord>(&self, nodes: &[NodeId], work: Work, key: impl Fn(NodeId) -> K) -> Nodes {
        let mut up = Nodes::new();
        let mut farthest = Duration::ZERO;
        for node in nodes.iter().copied().filter(|node| *node != self.me.node) {
            farthest = farthest.max(self.view.round_trip(node));
            if self.view.is_up(node) {
                up.push(node);
            }
        }
        if up.len() > 1 {
            up.sort_by_key(|node| key(*node));
            self.peers.rank(&mut up, work, self.now.time, self.config.unresponsive_after, farthest);
        }
        up
    }

    /// Returns when to call [`Self::probe`] first for a request that is sent to `peers` now.
    pub(crate) fn first_probe_at(&self, peers: &[NodeId]) -> Time {
        peers.iter().map(|peer| self.now.time + self.peer_timeout(*peer) / 2).min().unwrap_or(Time::NEVER)
    }

    /// Runs [`Peers::check`]. Returns `None` if the peer is unresponsive, and otherwise the time for the next call.
    pub(crate) fn probe(&mut self, peer: NodeId) -> Option<Time> {
        match self.peers.check(peer, self.now.time, self.view.round_trip(peer)) {
            Liveness::Unresponsive => None,
            Liveness::Wait(at) => Some(at),
            Liveness::Probe(at) => {
                // Every version responds to this query from memory.
                let request = self.next_id();
                self.send(&[peer], Message::LatencyQuery { request, period_ms: 0 });
                Some(at)
            }
        }
    }

    /// Returns until when to wait for `peer` before sending a hedged read to `next`: its usual latency, but at least the
    /// configured minimum and the round-trip time to `next`, and at most a tenth of the timeout beyond that to `peer`.
    #[inline]
    pub(crate) fn hedge_time(&self, peer: Option<&NodeId>, next: Option<&NodeId>, want: Want, timeout_ms: u64) -> Time {
        let micros = |duration: Duration| duration.as_micros() as u64;
        let round_trip = |node: Option<&NodeId>| node.map_or(0, |node| micros(self.view.round_trip(*node)));
        let shortest = micros(self.config.min_hedge_delay);
        let longest = round_trip(peer).saturating_add((timeout_ms / 10).saturating_mul(1_000).max(shortest));
        let usual = peer.map(|node| self.peers.hedge_delay(*node, want).unwrap_or_else(|| self.peer_timeout(*node)));
        let delay = usual.map_or(longest, |usual| micros(usual).max(round_trip(next)).clamp(shortest, longest));
        Time(self.now.time.0.saturating_add(delay))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each request moves these types dozens of times, and on x86-64 `memcpy` costs twice as much above 256 bytes.
    #[test]
    fn inputs_effects_and_messages_stay_small() {
        for (name, size, limit) in [
            ("Message", size_of::<Message>(), 208),
            ("Input", size_of::<Input>(), 216),
            ("Effect", size_of::<Effect>(), 248),
        ] {
            assert!(size <= limit, "{name} has {size} bytes; box the variant that has grown");
        }
    }
}
