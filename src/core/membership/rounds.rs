//! What a detector does by the clock: judge, retry, sync.

use super::detector::{Detector, Neighbours, News, Phase, Turn};
use super::member::{Member, MemberState};
use super::message::MessageKind;
use super::schedule::Timer;
use crate::base::NodeId;
use std::time::Duration;

/// A member that came back is asked at once for all it knows, but no more than one per this time: a
/// healed partition brings back many, and one of them knows what all know.
const REUNION_PAUSE: Duration = Duration::from_secs(1);

impl Detector {
    /// Begins, or forgives: if this process slept well beyond its deadline, the silence of the others
    /// proves nothing, so all timers get that time back; and this node has reason to doubt itself.
    pub(super) fn wake(&mut self, turn: &mut Turn<'_>) {
        if self.phase == Phase::New {
            return self.start(turn);
        }
        let slept = turn.now.since(self.deadline());
        if slept > self.config.ping_timeout {
            self.schedule.postpone(slept);
            self.watch.postpone(slept);
            self.suspicions.values_mut().for_each(|suspicion| suspicion.postpone(slept));
            self.worsen_health(1);
        }
    }

    fn start(&mut self, turn: &mut Turn<'_>) {
        self.phase = Phase::Running;
        turn.neighbours = Neighbours::Moved;
        for place in 0..self.seeds.len() {
            self.arm(Timer::Seed(place), turn.now);
        }
        let sync = self.up_to(self.config.full_sync_interval);
        self.arm(Timer::FullSync, turn.now + sync);
    }

    /// Does everything due by now.
    pub(super) fn run_due(&mut self, turn: &mut Turn<'_>) {
        for timer in self.schedule.take_due(turn.now) {
            match timer {
                Timer::FullSync => self.sync_with_someone(turn),
                Timer::Suspicion(node) => self.condemn(node, turn),
                Timer::Retry(node) => self.retry(node, turn),
                Timer::Nack(sequence) => self.nack(sequence, turn),
                Timer::Seed(place) => self.try_seed(place, turn),
            }
        }
    }

    /// Suspects a member, or confirms that it is suspect.
    pub(super) fn accuse(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        let Some(held) = self.roster.get(node).filter(|member| member.state.is_reachable()) else { return };
        let (was, verdict) = (held.state, held.with_state(MemberState::Suspect));
        self.learn(&verdict, Some(self.roster.own().node()), turn);
        if was == MemberState::Alive {
            turn.news = News::Own;
        }
    }

    /// Tells who asked for a relayed ping that it had no answer so far.
    fn nack(&mut self, sequence: u64, turn: &mut Turn<'_>) {
        if let Some(relay) = self.relays.get(sequence).cloned() {
            let kind = MessageKind::Nack(relay.target);
            self.send(relay.address, Some(relay.requester), kind, relay.sequence, turn);
        }
    }

    /// A suspect's time is over.
    fn condemn(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        let held = self.roster.get(node).filter(|member| member.state == MemberState::Suspect);
        if let Some(verdict) = held.map(|member| member.with_state(MemberState::Down)) {
            self.learn(&verdict, None, turn);
            turn.news = News::Own;
        }
    }

    /// Pings a suspect quickly, so that it can refute, and a down member for ever, so that any partition
    /// heals. Others need none.
    pub(super) fn retry(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        let pause = match self.roster.get(node).map(|member| member.state) {
            Some(MemberState::Suspect) => self.config.ping_timeout,
            Some(MemberState::Down) => self.next_pause(node),
            Some(MemberState::Alive | MemberState::Left) | None => return,
        };
        self.ping(node, turn);
        self.arm(Timer::Retry(node), turn.now + pause);
    }

    fn next_pause(&mut self, node: NodeId) -> Duration {
        let attempt = self.roster.contact(node).map_or(0, |contact| {
            contact.attempts = contact.attempts.saturating_add(1);
            contact.attempts
        });
        self.config.retry_delay(attempt, self.roster.members().len(), &mut self.random)
    }

    /// Pings a seed unless a reachable member lives there; for ever, so that clusters find each other
    /// even if all that either knows of the other is a seed.
    fn try_seed(&mut self, place: usize, turn: &mut Turn<'_>) {
        let Some(seed) = self.seeds.get_mut(place) else { return };
        let lives_there =
            |member: &Member| member.state.is_reachable() && member.identity.membership_address == seed.address;
        let found = self.roster.members().values().any(lives_there);
        let attempt = seed.attempts;
        seed.attempts = if found { 0 } else { attempt.saturating_add(1) };
        // A member that is lost is called by itself; this is for who may take its address.
        let pause = self.config.retry_delay(if found { u32::MAX } else { attempt }, 1, &mut self.random);
        let address = seed.address.clone();
        self.arm(Timer::Seed(place), turn.now + pause);
        if !found {
            let sequence = self.next_sequence();
            self.send(address, None, MessageKind::Ping, sequence, turn);
        }
    }

    fn sync_with_someone(&mut self, turn: &mut Turn<'_>) {
        self.arm(Timer::FullSync, turn.now + self.config.full_sync_interval);
        // With a neighbour: there is a connection, and what one has missed another one knows.
        if let Some(neighbour) = self.random.pick(self.watch.neighbours()).copied() {
            self.request_full_sync(neighbour.node, turn);
        }
    }

    /// A member came back, or the first one was found: learn at once what it knows.
    pub(super) fn reunite(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        if self.phase == Phase::Running && self.reunion.is_none_or(|last| turn.now >= last + REUNION_PAUSE) {
            self.reunion = Some(turn.now);
            self.request_full_sync(node, turn);
        }
    }

    fn up_to(&mut self, duration: Duration) -> Duration {
        Duration::from_micros(self.random.between(0, u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)))
    }
}
