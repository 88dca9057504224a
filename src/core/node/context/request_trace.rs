//! Accounts of commands, for clients that ask for one.
//!
//! They are made from what goes in and out of a shard, beside the coordinators, which know nothing of them.

use super::Effect;
use super::shard::{Origin, Shard, Turn};
use crate::base::{NodeId, Time};
use crate::causal::Filled;
use crate::replication::{CallKind, CallResult, Explain, Explanation, Failure, Message, Options, Outcome, ReplicaCall};
use std::collections::BTreeMap;

/// Most parts of an account: with more, the header that carries it were too long for clients and proxies.
const MAX_PARTS: usize = 24;

/// The commands that are to be explained, by the number of their read or write. Nearly always none.
#[derive(Debug, Default)]
pub(super) struct Accounts(BTreeMap<u64, Account>);

#[derive(Debug)]
struct Account {
    origin: Origin,
    began: Time,
    explanation: Explanation,
}

impl Accounts {
    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A peer's message, before it has its effect.
    pub(super) fn heard(&mut self, from: NodeId, message: &Message, now: Time) {
        if self.0.is_empty() {
            return;
        }
        match message {
            Message::ReadResponse { request, reply } => self.answered(*request, from, reply.into(), now),
            Message::ReplicateResponse { request, reply } => self.answered(*request, from, reply.into(), now),
            _ => {}
        }
    }

    /// What a node said to what it was last asked.
    fn answered(&mut self, id: u64, node: NodeId, said: CallResult, now: Time) {
        let Some(account) = self.0.get_mut(&id) else { return };
        let after_us = account.after_us(now);
        let open = |part: &&mut ReplicaCall| part.node == node && part.responded_us.is_none();
        if let Some(part) = account.explanation.calls.iter_mut().rev().find(open) {
            (part.responded_us, part.result) = (Some(after_us), said);
        }
    }

    /// Another node is asked to do it, and will give account of it.
    pub(super) fn forget(&mut self, id: u64) {
        self.0.remove(&id);
    }

    /// The coordinator has read its own state.
    pub(super) fn found(&mut self, id: u64, state: &Filled, now: Time) {
        if !self.0.is_empty() {
            self.own(id, CallKind::State, CallResult::versions(state.versions.iter().map(|version| version.dot)), now);
        }
    }

    /// The coordinator's own record is durable.
    pub(super) fn stored(&mut self, id: u64, now: Time) {
        self.own(id, CallKind::Copy, CallResult::Stored, now);
    }

    fn own(&mut self, id: u64, asked: CallKind, said: CallResult, now: Time) {
        let Some(account) = self.0.get_mut(&id) else { return };
        let (node, after_us) = (account.explanation.coordinator, account.after_us(now));
        let part = ReplicaCall { node, kind: asked, sent_us: 0, responded_us: Some(after_us), result: said };
        account.explanation.calls.push(part);
    }

    /// The effects of a turn: what was asked of others, and outcomes, which take their account along.
    fn look_at(&mut self, effects: &mut [Effect], now: Time) {
        for effect in effects {
            match effect {
                Effect::Respond { request, outcome } => self.finish(Origin::Client { request: *request }, outcome, now),
                Effect::Send { to, message: Message::ForwardResponse { request, outcome } } => {
                    if let Some(node) = to.first().copied() {
                        self.finish(Origin::Peer { node, request: *request }, outcome, now);
                    }
                }
                Effect::Send { to, message: Message::Read { request, .. } } => {
                    self.asked(*request, to, &CallKind::State, now);
                }
                Effect::Send { to, message: Message::Replicate { request, hint_for, .. } } => {
                    let asked = if hint_for.is_empty() { CallKind::Copy } else { CallKind::Hint(hint_for.clone()) };
                    self.asked(*request, to, &asked, now);
                }
                _ => {}
            }
        }
    }

    fn asked(&mut self, id: u64, nodes: &[NodeId], asked: &CallKind, now: Time) {
        let Some(account) = self.0.get_mut(&id) else { return };
        let asked_us = account.after_us(now);
        let room = MAX_PARTS.saturating_sub(account.explanation.calls.len());
        let parts = nodes.iter().take(room).map(|node| ReplicaCall {
            node: *node,
            kind: asked.clone(),
            sent_us: asked_us,
            responded_us: None,
            result: CallResult::Nothing,
        });
        account.explanation.calls.extend(parts);
    }

    fn finish(&mut self, origin: Origin, outcome: &mut Outcome, now: Time) {
        let Some(id) = self.0.iter().find(|(_, account)| account.origin == origin).map(|(id, _)| *id) else { return };
        let Some(mut account) = self.0.remove(&id) else { return };
        // A refusal goes back to a peer as it is: whoever passed the command on tries another node.
        let refused = matches!(outcome, Outcome::Failed(failure) if failure.nothing_written());
        if refused && matches!(origin, Origin::Peer { .. }) {
            return;
        }
        account.explanation.took_us = account.after_us(now);
        let plain = std::mem::replace(outcome, Outcome::Failed(Failure::NotReady));
        *outcome = Outcome::Explained(Box::new(plain), account.explanation);
    }
}

impl Account {
    fn after_us(&self, now: Time) -> u64 {
        now.0.saturating_sub(self.began.0)
    }
}

impl Shard {
    /// A read or a write begins: keeps an account of it if one is wanted.
    pub(super) fn explain(&mut self, turn: &Turn<'_>, id: u64, origin: Origin, options: &Options) {
        if options.explain == Explain::Yes {
            let explanation = Explanation { coordinator: self.me.node, took_us: 0, calls: Vec::new() };
            self.accounts.0.insert(id, Account { origin, began: turn.now.time, explanation });
        }
    }

    /// The end of a turn, which had so many effects before.
    pub(super) fn account_for(&mut self, turn: &mut Turn<'_>, before: usize) {
        if !self.accounts.0.is_empty() {
            self.accounts.look_at(turn.effects.get_mut(before..).unwrap_or_default(), turn.now.time);
        }
    }
}
