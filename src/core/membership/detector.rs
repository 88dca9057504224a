//! The failure detector state machine, which routes inputs, messages and timers to its components.

use super::context::{
    Change, Context, Counters, DetectorConfig, DetectorEffect, DetectorInput, Health, Phase, Schedule, Timer,
};
use super::gossip::message::{Body, Header, Message, MessageError, MessageKind};
use super::gossip::{FullSync, Gossip, MAX_DATAGRAM_BYTES, MAX_FULL_SYNC_BYTES};
use super::members::{Identity, IdentityError, MAX_INCARNATION, Member, MemberState, MemberTable, Record};
use super::probing::{Prober, Seeds};
use dunlin_model::base::{NodeId, Now, Random, Time};
use std::time::Duration;

/// One node's failure detector. Deterministic: the same inputs at the same times produce the same effects.
#[derive(Debug)]
pub struct Detector {
    config: DetectorConfig,
    random: Random,
    phase: Phase,
    schedule: Schedule,
    health: Health,
    counters: Counters,
    components: Components,
}

/// Kept apart from the fields that make up the [`Context`], so that both can be borrowed at once.
#[derive(Debug)]
struct Components {
    gossip: Gossip,
    full_sync: FullSync,
    prober: Prober,
    seeds: Seeds,
}

/// How a message was delivered. Full sync uses streams, and everything else uses datagrams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Channel {
    Datagram,
    Stream,
}

impl Channel {
    fn max_bytes(self) -> usize {
        match self {
            Channel::Datagram => MAX_DATAGRAM_BYTES,
            Channel::Stream => MAX_FULL_SYNC_BYTES,
        }
    }

    fn carries(self, kind: MessageKind) -> bool {
        let is_sync = matches!(kind, MessageKind::SyncRequest | MessageKind::SyncResponse);
        is_sync == (self == Channel::Stream)
    }
}

impl Detector {
    /// Creates the detector for the node `me`.
    ///
    /// `seeds` are the membership addresses to contact first; at most [`super::MAX_MEMBERS`] are used. After a restart,
    /// include all previously known members so that they see the node immediately.
    ///
    /// # Errors
    /// [`IdentityError::TooLong`] if a field of `me` exceeds its limit.
    pub fn new(
        config: DetectorConfig,
        me: Identity,
        seeds: Vec<String>,
        mut random: Random,
    ) -> Result<Self, IdentityError> {
        me.check()?;
        let incarnation = config.first_incarnation.min(MAX_INCARNATION - 1);
        let own = Member { identity: me.into(), incarnation, state: MemberState::Alive };
        let components = Components {
            gossip: Gossip::new(own, random.u64() >> 1),
            full_sync: FullSync::default(),
            prober: Prober::default(),
            seeds: Seeds::new(seeds),
        };
        Ok(Self {
            config: config.clamped(),
            random,
            phase: Phase::New,
            schedule: Schedule::default(),
            health: Health::default(),
            counters: Counters::default(),
            components,
        })
    }

    /// Adds previously known members without events or gossip. Call it before the first input.
    ///
    /// The table's memory is shared, and [`super::MAX_MEMBERS`] is not enforced.
    pub fn preload(&mut self, members: MemberTable) {
        self.components.gossip.states_mut().preload(members);
    }

    /// Handles one input and all expired timers, and appends the resulting effects.
    pub fn handle(&mut self, now: Now, input: DetectorInput, effects: &mut Vec<DetectorEffect>) {
        if self.phase == Phase::Stopped {
            return;
        }
        let overdue = now.time.since(self.deadline());
        let mut cx = Context {
            now: now.time,
            config: &self.config,
            random: &mut self.random,
            phase: &mut self.phase,
            schedule: &mut self.schedule,
            health: &mut self.health,
            counters: &mut self.counters,
            effects,
            events: Vec::new(),
            source: None,
            change: Change::None,
            circle_changed: false,
        };
        if *cx.phase == Phase::New {
            self.components.start(&mut cx);
        } else if overdue > cx.config.ping_timeout {
            self.components.resume(&mut cx, overdue);
        }
        self.components.dispatch(&mut cx, input);
        self.components.run_due(&mut cx);
        if !cx.events.is_empty() {
            cx.effects.push(DetectorEffect::Changed(cx.events));
        }
    }

    /// Returns the latest time at which [`Self::handle`] must be called again, or [`Time::NEVER`].
    pub fn deadline(&self) -> Time {
        match self.phase {
            Phase::New => Time(0),
            Phase::Running => self.schedule.deadline().min(self.components.prober.deadline()),
            Phase::Left | Phase::Stopped => Time::NEVER,
        }
    }

    /// Returns all known members, including this node and members that are down or have left.
    pub fn members(&self) -> &MemberTable {
        self.components.gossip.roster().members()
    }

    /// Returns the Lifeguard local health score, from 0 (healthy) to 8. Ping timeouts are multiplied by `score + 1`.
    pub fn health_score(&self) -> u32 {
        self.health.score()
    }

    /// Returns the counts of rejected input and refutations.
    pub fn counters(&self) -> Counters {
        self.counters
    }
}

impl Components {
    fn start(&self, cx: &mut Context<'_>) {
        *cx.phase = Phase::Running;
        cx.circle_changed = true;
        self.seeds.start(cx);
        FullSync::start(cx);
    }

    /// Extends all timeouts after this process was paused, because it could not receive responses in that time.
    fn resume(&mut self, cx: &mut Context<'_>, paused: Duration) {
        cx.schedule.postpone(paused);
        self.prober.postpone(paused);
        self.gossip.states_mut().postpone(paused);
        cx.health.worsen(1);
    }

    fn dispatch(&mut self, cx: &mut Context<'_>, input: DetectorInput) {
        let (channel, sender, from, bytes) = match input {
            DetectorInput::Datagram { sender, from, bytes } => (Channel::Datagram, sender, from, bytes),
            DetectorInput::FullSync { sender, from, bytes } => (Channel::Stream, sender, from, bytes),
            DetectorInput::Tick => return,
            DetectorInput::UpdateIdentity(identity) => return self.gossip.states_mut().update_identity(cx, identity),
            DetectorInput::Leave => return self.gossip.states_mut().leave(cx),
        };
        let cluster = self.gossip.roster().own().identity.cluster;
        match Message::decode(&bytes, channel.max_bytes(), cluster) {
            Err(MessageError::ForeignCluster) => cx.counters.foreign_cluster += 1,
            Err(MessageError::Malformed) => cx.counters.malformed += 1,
            Ok(message) if !channel.carries(message.header.kind) => cx.counters.malformed += 1,
            // Otherwise a peer could acknowledge pings or claim incarnations on behalf of another node.
            Ok(message) if message.header.sender != sender => cx.counters.false_sender += 1,
            Ok(message) => self.receive(cx, from, &message),
        }
    }

    fn run_due(&mut self, cx: &mut Context<'_>) {
        let Self { gossip, prober, seeds, .. } = self;
        for timer in cx.schedule.take_due(cx.now) {
            match timer {
                Timer::FullSync => FullSync::on_timer(cx, gossip),
                Timer::Suspicion(node) => gossip.states_mut().declare_down(cx, node),
                Timer::Retry(node) => Prober::retry(cx, gossip, node),
                Timer::Nack(sequence) => prober.send_nack(cx, gossip, sequence),
                Timer::Seed(index) => seeds.on_timer(cx, gossip, index),
            }
        }
        if cx.circle_changed {
            gossip.choose_neighbors();
            prober.set_neighbors(cx, gossip.neighbors());
        }
        prober.run_due(cx, gossip);
        gossip.push_changes(cx);
    }

    /// Merges the records of a valid message and then responds to it.
    fn receive(&mut self, cx: &mut Context<'_>, from: String, message: &Message) {
        let Message { header, body } = message;
        let me = self.gossip.states().me();
        let sender = header.sender;
        let was_in_contact = self.gossip.is_in_contact(sender);
        let incarnation = self.gossip.roster().own().incarnation;
        let members = self.gossip.roster().members().len();
        if let Body::Records(records) = body {
            self.merge(cx, sender, records);
        }
        // A message with this node's own id came back through a seed address, or is from a duplicate process.
        if *cx.phase == Phase::Stopped || sender == me {
            return;
        }
        self.gossip.states_mut().note_header(header);
        self.prober.on_alive(cx, me, sender);
        if let Body::Fingerprints(theirs) = body {
            return FullSync::respond(cx, &self.gossip, from, header, theirs);
        }
        // A response with new members may have been truncated.
        if header.kind == MessageKind::SyncResponse && self.gossip.roster().members().len() > members {
            FullSync::request(cx, &mut self.gossip, sender);
        }
        let has_refuted = self.gossip.roster().own().incarnation != incarnation;
        // Send a refutation back immediately. The ack to a ping already carries it.
        let refute_to = (has_refuted && header.kind != MessageKind::Ping).then(|| from.clone());
        self.respond(cx, header, from);
        if let Some(to) = refute_to {
            let sequence = self.gossip.next_sequence();
            self.gossip.send(cx, to, Some(sender), MessageKind::Ping, sequence);
        }
        if !was_in_contact && self.gossip.roster().is_reachable(sender) {
            self.full_sync.on_reconnect(cx, &mut self.gossip, sender);
        }
    }

    fn merge(&mut self, cx: &mut Context<'_>, sender: NodeId, records: &[Record]) {
        cx.source = Some(sender);
        for record in records {
            self.gossip.states_mut().receive(cx, record);
        }
        cx.source = None;
    }

    fn respond(&mut self, cx: &mut Context<'_>, header: &Header, from: String) {
        let Self { gossip, prober, .. } = self;
        let sender = header.sender;
        let sequence = header.sequence;
        match header.kind {
            MessageKind::Ping => gossip.send(cx, from, Some(sender), MessageKind::Ack, sequence),
            MessageKind::Ack => prober.on_ack(cx, gossip, sender, sequence),
            MessageKind::ForwardedAck(target) => prober.on_forwarded_ack(cx, gossip.states().me(), target, sequence),
            MessageKind::Nack(target) => prober.on_nack(target, sequence),
            MessageKind::PingRequest(target) => prober.on_ping_request(cx, gossip, header, from, target),
            MessageKind::Gossip | MessageKind::SyncRequest | MessageKind::SyncResponse => {}
        }
    }
}
