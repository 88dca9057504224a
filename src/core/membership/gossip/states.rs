//! The SWIM state machine: merges records, runs suspicions, and refutes false records about this node.

use super::message::{Header, MessageWriter};
use super::queue::{GossipQueue, SendLimits};
use super::suspicion::Suspicion;
use crate::membership::context::{Change, Context, DetectorEffect, Phase, Timer};
use crate::membership::members::{
    Identity, MAX_INCARNATION, Member, MemberEvent, MemberState, MemberTable, Merged, Record, Roster, conflict_event,
    events,
};
use dunlin_model::base::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;

/// Number of times this node overrides another process with its id before it stops. A stale record from an earlier run
/// is overridden in one or two rounds; only a live duplicate keeps raising the incarnation.
const MAX_ID_CONFLICTS: u32 = 4;

/// The state of every member, and the changes that are still being gossiped.
#[derive(Debug)]
pub(crate) struct MemberStates {
    roster: Roster,
    queue: GossipQueue,
    suspicions: BTreeMap<NodeId, Suspicion>,
    /// This node's incarnation when its identity last changed.
    identity_since: u64,
    /// Number of times another process with this node's id has superseded this node's record.
    id_conflicts: u32,
}

impl MemberStates {
    pub(super) fn new(own: Member) -> Self {
        Self {
            identity_since: own.incarnation,
            roster: Roster::new(own),
            queue: GossipQueue::default(),
            suspicions: BTreeMap::new(),
            id_conflicts: 0,
        }
    }

    pub(crate) fn roster(&self) -> &Roster {
        &self.roster
    }

    pub(crate) fn me(&self) -> NodeId {
        self.roster.own().node()
    }

    pub(crate) fn preload(&mut self, members: MemberTable) {
        self.roster.extend(members);
    }

    /// Extends all suspicion timeouts.
    pub(crate) fn postpone(&mut self, by: Duration) {
        for suspicion in self.suspicions.values_mut() {
            suspicion.postpone(by);
        }
    }

    /// Records the incarnations that the sender of a message reports for itself and for this node.
    pub(crate) fn note_header(&mut self, header: &Header) {
        let me = self.me();
        if let Some(contact) = self.roster.contact(header.sender) {
            contact.known_incarnation = if header.addressee == Some(me) { header.known_incarnation } else { None };
            contact.claimed_incarnation = Some(header.incarnation.min(MAX_INCARNATION));
        }
    }

    /// Counts another retry of an unreachable member and returns the total.
    pub(crate) fn count_retry(&mut self, node: NodeId) -> u32 {
        self.roster.contact(node).map_or(0, |contact| {
            contact.attempts = contact.attempts.saturating_add(1);
            contact.attempts
        })
    }

    /// Merges a received record. A brief record with an unknown identity causes the full record to be requested.
    pub(crate) fn receive(&mut self, cx: &mut Context<'_>, record: &Record) {
        let node = record.node();
        let stored = self.roster.get(node);
        // The common case, because gossip delivers each record many times.
        if stored.is_some_and(|stored| record.repeats(stored)) {
            if let Some(source) = cx.source {
                self.queue.received_from(source, record);
            }
            return self.confirm_suspicion(cx, node, record.incarnation, record.accuser);
        }
        match record.resolve(stored) {
            Some(member) if member.state == MemberState::Down && self.may_still_refute(cx, node) => {
                self.merge(cx, &member.with_state(MemberState::Suspect), None);
            }
            Some(member) => self.merge(cx, &member, record.accuser),
            None => {
                if let Some(contact) = self.roster.contact(node) {
                    contact.lacks_identity = true;
                }
            }
        }
    }

    /// Returns whether a reachable member has had less than one probe interval to refute a suspicion on this node.
    ///
    /// The other side of a network partition declares all of this side down, and gossips that after the partition heals.
    /// Such a record only starts a suspicion, as in memberlist's `mergeState`.
    fn may_still_refute(&self, cx: &Context<'_>, node: NodeId) -> bool {
        let is_recent = |suspicion: &Suspicion| suspicion.age(cx.now) < cx.config.probe_interval;
        self.roster.is_reachable(node) && self.suspicions.get(&node).is_none_or(is_recent)
    }

    /// Suspects a member after a failed probe, or confirms the existing suspicion.
    pub(crate) fn suspect(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let Some(stored) = self.roster.get(node).filter(|member| member.state.is_reachable()) else { return };
        let was = stored.state;
        let suspect = stored.with_state(MemberState::Suspect);
        self.merge(cx, &suspect, Some(self.me()));
        if was == MemberState::Alive {
            cx.change = Change::Originated;
        }
    }

    /// Declares a member down whose suspicion has timed out.
    pub(crate) fn declare_down(&mut self, cx: &mut Context<'_>, node: NodeId) {
        let stored = self.roster.get(node).filter(|member| member.state == MemberState::Suspect);
        if let Some(down) = stored.map(|member| member.with_state(MemberState::Down)) {
            self.merge(cx, &down, None);
            cx.change = Change::Originated;
        }
    }

    fn merge(&mut self, cx: &mut Context<'_>, member: &Member, accuser: Option<NodeId>) {
        if member.node() == self.me() {
            return self.refute(cx, member);
        }
        cx.events.extend(self.roster.conflict(member));
        match self.roster.merge(member) {
            Merged::Known => self.confirm_suspicion(cx, member.node(), member.incarnation, accuser),
            Merged::Full => {}
            Merged::Changed(before) => {
                cx.events.extend(events(before.as_deref(), member));
                cx.change = cx.change.max(Change::Received);
                let was_reachable = before.as_ref().is_some_and(|before| before.state.is_reachable());
                if was_reachable != member.state.is_reachable() {
                    cx.circle_changed = true;
                }
                if let Some(contact) = self.roster.existing_contact(member.node()) {
                    contact.lacks_identity = false;
                }
                self.enqueue(cx, before.as_deref(), member, accuser);
                self.update_timers(cx, before.as_deref(), member, accuser);
            }
        }
    }

    /// Queues a record for gossip, in brief form if peers should already have the identity.
    fn enqueue(&mut self, cx: &Context<'_>, before: Option<&Member>, after: &Member, accuser: Option<NodeId>) {
        let same_identity = before.is_some_and(|before| before.identity == after.identity);
        let record = match same_identity && !self.queue.has_full_record(after.node()) {
            true => Record::brief(after, accuser),
            false => Record::full(after, accuser),
        };
        self.queue.insert(&record, cx.source, cx.now);
    }

    /// Counts an independent accuser of a suspect, which shortens the suspicion timeout.
    fn confirm_suspicion(&mut self, cx: &mut Context<'_>, node: NodeId, incarnation: u64, accuser: Option<NodeId>) {
        let (Some(accuser), Some(suspicion)) = (accuser, self.suspicions.get_mut(&node)) else { return };
        let Some(stored) = self.roster.get(node).filter(|stored| stored.incarnation == incarnation) else { return };
        if accuser != node && suspicion.confirm(accuser) {
            let stored = stored.clone();
            // A deadline in the past would be mistaken for a process pause.
            cx.set_timer(Timer::Suspicion(node), suspicion.deadline().max(cx.now));
            self.enqueue(cx, Some(&stored), &stored, Some(accuser));
        }
    }

    fn update_timers(
        &mut self,
        cx: &mut Context<'_>,
        before: Option<&Member>,
        after: &Member,
        accuser: Option<NodeId>,
    ) {
        let node = after.node();
        let was = before.map(|member| (member.incarnation, member.state));
        match after.state {
            MemberState::Suspect if was != Some((after.incarnation, after.state)) => {
                let suspicion = Suspicion::new(cx.config, self.roster.circle().len(), accuser, cx.now);
                cx.set_timer(Timer::Suspicion(node), suspicion.deadline());
                self.suspicions.insert(node, suspicion);
            }
            MemberState::Suspect => {}
            MemberState::Down | MemberState::Left => {
                self.clear_suspicion(cx, node);
                if let Some(contact) = self.roster.existing_contact(node) {
                    contact.attempts = 0;
                }
                let delay = cx.config.retry_delay(0, self.roster.members().len(), cx.random);
                cx.set_timer(Timer::Retry(node), cx.now + delay);
            }
            MemberState::Alive => {
                self.clear_suspicion(cx, node);
                cx.schedule.cancel(Timer::Retry(node));
            }
        }
    }

    fn clear_suspicion(&mut self, cx: &mut Context<'_>, node: NodeId) {
        self.suspicions.remove(&node);
        cx.schedule.cancel(Timer::Suspicion(node));
    }

    /// Refutes a record that supersedes this node's own. A higher incarnation, or another identity at the same one,
    /// comes from an earlier run of this node or from a process with a copy of its data directory.
    fn refute(&mut self, cx: &mut Context<'_>, record: &Member) {
        let own = self.roster.own();
        if !record.supersedes(own) {
            return;
        }
        let is_accusation = record.incarnation == own.incarnation && record.state != MemberState::Left;
        let is_other_process = record.incarnation > own.incarnation || record.identity > own.identity;
        if is_other_process && !record.identity.same_addresses(&own.identity) && !self.on_id_conflict(cx, record) {
            return;
        }
        cx.counters.refutations += 1;
        if is_accusation && !is_other_process {
            // A peer's probe timed out, so this node may be slow.
            cx.health.worsen(1);
        }
        let own = self.roster.own();
        let own = Member { incarnation: record.incarnation.max(own.incarnation), ..own.clone() };
        self.announce(cx, own);
    }

    /// Returns whether to override another process with this node's id. One of them must stop, or both would flap.
    fn on_id_conflict(&mut self, cx: &mut Context<'_>, record: &Member) -> bool {
        let own = self.roster.own();
        self.id_conflicts += 1;
        if self.id_conflicts > 1 || record.incarnation == own.incarnation {
            cx.events.push(conflict_event(own, record));
        }
        let continues = self.id_conflicts <= MAX_ID_CONFLICTS;
        if !continues {
            *cx.phase = Phase::Stopped;
            cx.schedule.clear();
            cx.events.push(MemberEvent::IdentityLost);
        }
        continues
    }

    pub(crate) fn update_identity(&mut self, cx: &mut Context<'_>, identity: Identity) {
        let own = self.roster.own().clone();
        if identity == *own.identity {
            return;
        }
        match own.identity.check_update(&identity) {
            Err(error) => cx.effects.push(DetectorEffect::UpdateRefused(error)),
            Ok(()) => {
                cx.events.push(MemberEvent::IdentityChanged(own.node()));
                self.announce(cx, Member { identity: identity.into(), ..own });
            }
        }
    }

    pub(crate) fn leave(&mut self, cx: &mut Context<'_>) {
        if *cx.phase == Phase::Left {
            return;
        }
        let own = self.roster.own().with_state(MemberState::Left);
        cx.events.push(MemberEvent::Left(own.node()));
        self.announce(cx, own);
        *cx.phase = Phase::Left;
        cx.schedule.clear();
    }

    /// Makes `own` this node's record, with the next incarnation, and queues it for gossip.
    fn announce(&mut self, cx: &mut Context<'_>, own: Member) {
        let own = Member { incarnation: (own.incarnation + 1).min(MAX_INCARNATION - 1), ..own };
        if own.identity != self.roster.own().identity {
            self.identity_since = own.incarnation;
        }
        let is_known = self.identity_since < own.incarnation && !self.queue.has_full_record(own.node());
        let record = if is_known { Record::brief(&own, None) } else { Record::full(&own, None) };
        self.queue.insert(&record, None, cx.now);
        self.roster.set_own(own);
        cx.change = Change::Originated;
    }

    /// Returns one accuser of `node`, if it is suspected.
    pub(super) fn accuser(&self, node: NodeId) -> Option<NodeId> {
        self.suspicions.get(&node).and_then(Suspicion::accuser)
    }

    /// Fills a datagram, first with the records that the addressee needs and then with queued gossip.
    pub(super) fn fill(&mut self, writer: &mut MessageWriter, addressee: Option<NodeId>, limits: SendLimits) {
        let mut attached = Vec::new();
        for record in self.required_records(addressee) {
            if writer.push(&record) {
                attached.push(record.node());
            }
        }
        self.queue.fill(writer, addressee, &attached, limits);
    }

    /// Returns the addressee's own record if the addressee must refute it, and this node's record unless the addressee
    /// has reported having it.
    fn required_records(&mut self, addressee: Option<NodeId>) -> Vec<Record> {
        let contact = addressee.and_then(|node| self.roster.existing_contact(node)).copied().unwrap_or_default();
        let member = addressee.and_then(|node| self.roster.get(node));
        let is_superseded = |member: &Member| contact.claimed_incarnation.is_some_and(|own| own < member.incarnation);
        let mut records = Vec::new();
        if let Some(member) = member.filter(|member| member.state != MemberState::Alive || is_superseded(member)) {
            let accuser = self.accuser(member.node());
            // The record may come from another process with a different identity.
            records.push(match contact.claimed_incarnation.is_none() || is_superseded(member) {
                true => Record::full(member, accuser),
                false => Record::brief(member, accuser),
            });
        }
        let own = self.roster.own();
        match contact.known_incarnation {
            Some(known) if known == own.incarnation => {}
            // The addressee already has the current identity.
            Some(known) if (self.identity_since..own.incarnation).contains(&known) => {
                records.push(Record::brief(own, None));
            }
            Some(_) | None => records.push(Record::full(own, None)),
        }
        records
    }
}
