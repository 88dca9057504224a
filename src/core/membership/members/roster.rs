//! The member table, together with per-peer protocol state.

use super::circle::Circle;
use super::event::MemberEvent;
use super::identity::Identity;
use super::member::{MAX_MEMBERS, Member, MemberState};
use super::table::MemberTable;
use dunlin_model::base::NodeId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// All members including this node, and the state of the direct exchanges with them.
#[derive(Debug)]
pub(crate) struct Roster {
    /// A copy of this node's record, because every message needs it.
    own: Member,
    members: MemberTable,
    /// This node and all reachable members.
    circle: Circle,
    contacts: BTreeMap<NodeId, Contact>,
}

/// State from direct exchanges with one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Contact {
    /// This node's incarnation as last reported by the peer.
    pub(crate) known_incarnation: Option<u64>,
    /// The peer's incarnation as last reported by the peer itself.
    pub(crate) claimed_incarnation: Option<u64>,
    /// The number of retries since the peer went down.
    pub(crate) attempts: u32,
    /// Whether the peer's current identity is missing, because a brief record referred to one that is not in the table.
    pub(crate) lacks_identity: bool,
    /// The incarnation for which an id conflict was last reported.
    conflict: Option<u64>,
}

/// The result of merging a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Merged {
    /// The record was not newer.
    Known,
    /// The member is new, but the table is full.
    Full,
    /// The record was stored. Contains the previous one, if any.
    Changed(Option<Box<Member>>),
}

impl Roster {
    pub(crate) fn new(own: Member) -> Self {
        Self {
            circle: Circle::new([own.node()].into_iter()),
            members: MemberTable::from_iter([own.clone()]),
            own,
            contacts: BTreeMap::new(),
        }
    }

    /// Adds members in bulk. Existing records are kept.
    pub(crate) fn extend(&mut self, others: MemberTable) {
        let known = std::mem::replace(&mut self.members, others);
        for member in known.values() {
            // Skipping equal records keeps their pages shared.
            if self.members.get(&member.node()) != Some(member) {
                self.members.insert(member.clone());
            }
        }
        let reachable =
            self.members.values().filter(|member| member.state.is_reachable() || member.node() == self.own.node());
        self.circle = Circle::new(reachable.map(Member::node));
    }

    pub(crate) fn members(&self) -> &MemberTable {
        &self.members
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&Member> {
        self.members.get(&node)
    }

    /// Returns this node's record.
    pub(crate) fn own(&self) -> &Member {
        &self.own
    }

    /// Replaces this node's record. The caller must have raised the incarnation.
    pub(crate) fn set_own(&mut self, own: Member) {
        self.own = own.clone();
        self.replace(own);
    }

    /// Returns a peer's contact state, creating it if necessary. Returns `None` for this node and for non-members.
    pub(crate) fn contact(&mut self, node: NodeId) -> Option<&mut Contact> {
        if !self.contacts.contains_key(&node) && (node == self.own.node() || self.members.get(&node).is_none()) {
            return None;
        }
        Some(self.contacts.entry(node).or_default())
    }

    /// Returns a peer's contact state without creating it. In a large cluster, most pairs never exchange messages.
    pub(crate) fn existing_contact(&mut self, node: NodeId) -> Option<&mut Contact> {
        self.contacts.get_mut(&node)
    }

    pub(crate) fn lacks_identity(&self, node: NodeId) -> bool {
        self.contacts.get(&node).is_some_and(|contact| contact.lacks_identity)
    }

    /// Returns whether `node` is a member that is alive or suspect.
    pub(crate) fn is_reachable(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|member| member.state.is_reachable())
    }

    pub(crate) fn circle(&self) -> &Circle {
        &self.circle
    }

    /// Stores another node's record if it supersedes the current one.
    pub(crate) fn merge(&mut self, record: &Member) -> Merged {
        let stored = self.get(record.node());
        match stored {
            Some(stored) if !record.supersedes(stored) => Merged::Known,
            None if self.members.len() >= MAX_MEMBERS => Merged::Full,
            Some(stored) if stored.identity == record.identity => {
                let identity = Arc::clone(&stored.identity);
                Merged::Changed(self.replace(Member { identity, ..*record }).map(Box::new))
            }
            _ => Merged::Changed(self.replace(record.clone()).map(Box::new)),
        }
    }

    /// Stores a record and returns the previous one.
    fn replace(&mut self, member: Member) -> Option<Member> {
        let node = member.node();
        let is_reachable = member.state.is_reachable();
        let before = self.members.insert(member);
        // Most updates do not change reachability.
        let was_reachable = before.as_ref().is_some_and(|before| before.state.is_reachable());
        if node != self.own.node() && was_reachable != is_reachable {
            match is_reachable {
                true => self.circle.insert(node),
                false => self.circle.remove(node),
            };
        }
        before
    }

    /// Returns a conflict event if `record` has the stored incarnation but other addresses. Reported once per
    /// incarnation.
    pub(crate) fn conflict(&mut self, record: &Member) -> Option<MemberEvent> {
        let stored = self.get(record.node())?;
        if stored.incarnation != record.incarnation || stored.identity.same_addresses(&record.identity) {
            return None;
        }
        let event = conflict_event(stored, record);
        let contact = self.contact(record.node())?;
        let was_reported = contact.conflict.replace(record.incarnation) == Some(record.incarnation);
        (!was_reported).then_some(event)
    }
}

pub(crate) fn conflict_event(stored: &Member, received: &Member) -> MemberEvent {
    MemberEvent::Conflict {
        node: stored.node(),
        incarnation: received.incarnation,
        stored: stored.identity.membership_address.clone(),
        received: received.identity.membership_address.clone(),
    }
}

/// Returns the events for a change from `before` to `after`.
pub(crate) fn events(before: Option<&Member>, after: &Member) -> Vec<MemberEvent> {
    let node = after.node();
    let mut events = Vec::new();
    if before.is_none() && after.state.is_reachable() {
        events.push(MemberEvent::Joined(node));
    }
    let old_identity: Option<&Identity> = before.map(|member| &*member.identity);
    if old_identity.is_some_and(|identity| *identity != *after.identity) {
        events.push(MemberEvent::IdentityChanged(node));
    }
    let old_state = before.map(|member| member.state);
    match after.state {
        state if old_state == Some(state) => {}
        MemberState::Alive if before.is_none() => {}
        MemberState::Alive => events.push(MemberEvent::Alive(node)),
        MemberState::Suspect => events.push(MemberEvent::Suspect(node)),
        MemberState::Down => events.push(MemberEvent::Down(node)),
        MemberState::Left => events.push(MemberEvent::Left(node)),
    }
    events
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::tests::identity;

    fn alive(node: u64) -> Member {
        Member { identity: identity(node).into(), incarnation: 1, state: MemberState::Alive }
    }

    #[test]
    fn full_roster_rejects_only_new_members() {
        let mut roster = Roster::new(alive(0));
        for node in 1..MAX_MEMBERS as u64 {
            assert_eq!(roster.merge(&alive(node)), Merged::Changed(None));
        }
        assert_eq!(roster.merge(&alive(u64::MAX)), Merged::Full);
        let down = alive(5).with_state(MemberState::Down);
        assert_eq!(roster.merge(&down), Merged::Changed(Some(Box::new(alive(5)))));
    }

    #[test]
    fn id_conflict_is_reported_once_and_resolved_independently_of_order() {
        let duplicate = Member { identity: Identity { peer_address: "twin".into(), ..identity(5) }.into(), ..alive(5) };
        let mut kept = Vec::new();
        for (first, second) in [(alive(5), duplicate.clone()), (duplicate, alive(5))] {
            let mut roster = Roster::new(alive(0));
            roster.merge(&first);
            assert!(matches!(roster.conflict(&second), Some(MemberEvent::Conflict { .. })));
            roster.merge(&second);
            assert_eq!(roster.conflict(&first), None);
            assert_eq!(roster.conflict(&second), None);
            kept.push(roster.get(NodeId(5)).cloned());
        }
        assert_eq!(kept[0], kept[1]);
    }
}
