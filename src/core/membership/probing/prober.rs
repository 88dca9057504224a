//! Probes silent neighbors, first directly and then through other members, and relays probes for others.

use super::probe::{Next, Probe};
use super::relay::{Relay, Relays};
use super::watch::Watch;
use crate::membership::context::{Context, DetectorConfig, Timer};
use crate::membership::gossip::Gossip;
use crate::membership::gossip::message::{Header, MessageKind};
use crate::membership::members::{MemberState, Proximity};
use dunlin_model::base::{NodeId, Time};
use std::time::Duration;

/// Lifetime of a relayed ping, in ping timeouts. A requester with poor local health waits longer than one.
const RELAY_TIMEOUTS: u32 = 4;

/// Sends pings and handles their responses.
#[derive(Debug, Default)]
pub(crate) struct Prober {
    watch: Watch,
    relays: Relays,
}

impl Prober {
    pub(crate) fn deadline(&self) -> Time {
        self.watch.deadline()
    }

    pub(crate) fn postpone(&mut self, by: Duration) {
        self.watch.postpone(by);
    }

    pub(crate) fn set_neighbors(&mut self, cx: &mut Context<'_>, neighbors: &[(NodeId, Proximity)]) {
        self.watch.set(neighbors, cx.now, silence_limit(cx.config, neighbors.len()), cx.random);
    }

    /// Records that `node` is alive, which completes its probe and defers the next one.
    ///
    /// One ping and ack serve both neighbors of a pair: the lower id pings, and the other does so only if that ping is
    /// late. A node with poor local health keeps its own schedule, because only successful probes improve the score.
    pub(crate) fn on_alive(&mut self, cx: &mut Context<'_>, me: NodeId, node: NodeId) {
        let limit = silence_limit(cx.config, self.watch.len());
        let Some(neighbor) = self.watch.get_mut(node) else { return };
        let was_probed = neighbor.probe.take().is_some();
        if was_probed || cx.health.score() == 0 {
            let grace = if me < node { Duration::ZERO } else { cx.config.ping_timeout / 2 };
            neighbor.due = cx.now + limit + grace;
        }
        if was_probed {
            cx.health.improve();
        }
    }

    /// Handles a relay's report that the target of a probe has responded.
    pub(crate) fn on_forwarded_ack(&mut self, cx: &mut Context<'_>, me: NodeId, target: NodeId, sequence: u64) {
        if self.probe(target).is_some_and(|probe| probe.sequence() == sequence) {
            self.on_alive(cx, me, target);
        }
    }

    /// Handles a relay's report that the target of a probe has not responded.
    pub(crate) fn on_nack(&mut self, target: NodeId, sequence: u64) {
        if let Some(probe) = self.probe(target).filter(|probe| probe.sequence() == sequence) {
            probe.on_nack();
        }
    }

    fn probe(&mut self, target: NodeId) -> Option<&mut Probe> {
        self.watch.get_mut(target)?.probe.as_mut()
    }

    /// Starts or advances the probe of every neighbor that is due.
    pub(crate) fn run_due(&mut self, cx: &mut Context<'_>, gossip: &mut Gossip) {
        if !cx.is_running() {
            return;
        }
        let step = cx.health.scale(cx.config.ping_timeout) / 2;
        while let Some(neighbor) = self.watch.due(cx.now) {
            let node = neighbor.node;
            let proximity = neighbor.proximity;
            neighbor.due = cx.now + step;
            let (next, sequence) = match &mut neighbor.probe {
                Some(probe) => (probe.next(), probe.sequence()),
                none => (Next::Ping, none.insert(Probe::new(gossip.next_sequence())).sequence()),
            };
            if next == Next::GiveUp {
                self.fail_probe(cx, gossip, node, proximity);
                continue;
            }
            gossip.send_to_member(cx, node, MessageKind::Ping, sequence);
            if next == Next::PingIndirectly && proximity == Proximity::Near {
                self.ping_indirectly(cx, gossip, node, sequence);
            }
        }
    }

    /// Sends ping requests to members that are near neighbors of both this node and the target.
    fn ping_indirectly(&mut self, cx: &mut Context<'_>, gossip: &mut Gossip, target: NodeId, sequence: u64) {
        let circle = gossip.roster().circle();
        let own: Vec<NodeId> = circle.near(gossip.states().me()).collect();
        let mut relays: Vec<NodeId> = circle.near(target).filter(|other| own.contains(other)).collect();
        cx.random.shuffle(&mut relays);
        relays.truncate(cx.config.indirect_probes);
        if let Some(probe) = self.probe(target)
            && !relays.is_empty()
        {
            probe.set_relays(relays.len() as u32);
        }
        for relay in relays {
            gossip.send_to_member(cx, relay, MessageKind::PingRequest(target), sequence);
        }
    }

    /// Suspects a near neighbor and pings it at once so that it can refute. A far neighbor is never suspected.
    fn fail_probe(&mut self, cx: &mut Context<'_>, gossip: &mut Gossip, node: NodeId, proximity: Proximity) {
        let limit = silence_limit(cx.config, self.watch.len());
        let Some(neighbor) = self.watch.get_mut(node) else { return };
        neighbor.due = cx.now + limit;
        let penalty = neighbor.probe.take().map_or(0, |probe| probe.health_penalty());
        if proximity == Proximity::Near {
            cx.health.worsen(penalty);
            gossip.states_mut().suspect(cx, node);
            Self::retry(cx, gossip, node);
        }
    }

    /// Pings a member that is not alive and schedules the next ping. Down members are retried forever, so that network
    /// partitions of any length heal. So are members that have left, because a node that returns from an old backup may
    /// know the address of no peer.
    pub(crate) fn retry(cx: &mut Context<'_>, gossip: &mut Gossip, node: NodeId) {
        let delay = match gossip.roster().get(node).map(|member| member.state) {
            Some(MemberState::Suspect) => cx.config.ping_timeout,
            Some(MemberState::Down | MemberState::Left) => {
                let attempt = gossip.states_mut().count_retry(node);
                cx.config.retry_delay(attempt, gossip.roster().members().len(), cx.random)
            }
            Some(MemberState::Alive) | None => return,
        };
        let sequence = gossip.next_sequence();
        gossip.send_to_member(cx, node, MessageKind::Ping, sequence);
        cx.set_timer(Timer::Retry(node), cx.now + delay);
    }

    /// Pings `target` on behalf of the sender. Only known members are pinged, so a peer cannot direct traffic to an
    /// arbitrary address.
    pub(crate) fn on_ping_request(
        &mut self,
        cx: &mut Context<'_>,
        gossip: &mut Gossip,
        request: &Header,
        address: String,
        target: NodeId,
    ) {
        if target == gossip.states().me() || gossip.roster().get(target).is_none() {
            return;
        }
        let relay = Relay { requester: request.sender, address, sequence: request.sequence, target };
        let sequence = gossip.next_sequence();
        if !self.relays.insert(sequence, relay, cx.now, cx.config.ping_timeout * RELAY_TIMEOUTS) {
            return;
        }
        gossip.send_to_member(cx, target, MessageKind::Ping, sequence);
        // The nack must arrive before the requester's own ping timeout.
        cx.set_timer(Timer::Nack(sequence), cx.now + cx.config.ping_timeout * 4 / 5);
    }

    /// Forwards an ack to the requester if it responds to a relayed ping.
    pub(crate) fn on_ack(&mut self, cx: &mut Context<'_>, gossip: &mut Gossip, node: NodeId, sequence: u64) {
        if let Some(relay) = self.relays.take(sequence, node) {
            cx.schedule.cancel(Timer::Nack(sequence));
            let kind = MessageKind::ForwardedAck(relay.target);
            gossip.send(cx, relay.address, Some(relay.requester), kind, relay.sequence);
        }
    }

    /// Reports to the requester that the target of a relayed ping has not responded yet.
    pub(crate) fn send_nack(&self, cx: &mut Context<'_>, gossip: &mut Gossip, sequence: u64) {
        if let Some(relay) = self.relays.get(sequence) {
            let kind = MessageKind::Nack(relay.target);
            gossip.send(cx, relay.address.clone(), Some(relay.requester), kind, relay.sequence);
        }
    }
}

/// Returns how long a neighbor may be silent before it is probed: one probe interval, or proportionally longer if
/// there are more neighbors than one round covers.
fn silence_limit(config: &DetectorConfig, neighbors: usize) -> Duration {
    let others = neighbors.saturating_sub(1);
    let probes = config.probes_per_round.max(1);
    config.probe_interval * others.max(probes) as u32 / probes as u32
}
