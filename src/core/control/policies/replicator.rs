//! The keeper of a node's copy as one machine: inputs in, effects out.

use super::initial_sync::InitialSync;
use crate::base::{NodeId, Now, Random, Time};
use crate::policy::{Policies, PolicyError};
use crate::replication::PolicyMessage;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Between two digests to a random peer: how late a lost message is made good.
const DIGEST_INTERVAL: Duration = Duration::from_secs(1);

/// Most peers told at once of what is new here; they tell others.
const MAX_FANOUT: usize = 16;

/// More entries than an operator changes at once: who has learnt so many was behind, and others know them.
const MAX_DELTA_ENTRIES: usize = 64;

/// One node's copy of the policies. The same inputs at the same times give the same effects.
#[derive(Debug)]
pub struct PolicyReplicator {
    me: NodeId,
    random: Random,
    /// Ahead of what is durable.
    state: Arc<Policies>,
    /// What is durable: all that is sent and published is taken from it.
    saved: Arc<Policies>,
    saved_hash: u64,
    /// On its way to the disk.
    saving: Option<Arc<Policies>>,
    /// What waits for the state on its way to the disk.
    deferred_by_saving: Vec<Deferred>,
    /// What waits for the state as it is now.
    deferred: Vec<Deferred>,
    peers: BTreeSet<NodeId>,
    next_digest: Time,
    /// Under way since the start, until this copy can be gone by.
    initial_sync: Option<InitialSync>,
}

/// What may only leave once the state it rests on is durable.
#[derive(Debug, PartialEq, Eq)]
enum Deferred {
    /// The answer to a write.
    Written(u64),
    /// The whole document, to a peer that lacks some of it.
    SendDocument(NodeId),
    /// That others have been heard.
    Synced,
}

/// One thing that happened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PolicyInput {
    /// A peer says something. The driver has authenticated `from`.
    Message {
        /// Who.
        from: NodeId,
        /// What.
        message: PolicyMessage,
    },
    /// An operator puts a value under a name, or removes what is there. Answered exactly once, by
    /// [`PolicyEffect::Written`], unless the process ends before.
    Write {
        /// The driver's number, unique while it is open.
        request: u64,
        /// Under which name.
        name: String,
        /// None removes.
        value: Option<String>,
    },
    /// The one [`PolicyEffect::Persist`] not yet answered is durable.
    Persisted,
    /// Who is up, this node left out. All of them, every time.
    Peers(BTreeSet<NodeId>),
    /// The deadline that the keeper named has come.
    Tick,
}

/// One thing to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PolicyEffect {
    /// Send to each of these, best effort.
    Send {
        /// Peers, never oneself.
        to: Vec<NodeId>,
        /// What.
        message: PolicyMessage,
    },
    /// Make this durable in place of what was before: exactly one [`PolicyInput::Persisted`] answers. There is never
    /// more than one unanswered. If it fails the process ends.
    Persist(Arc<Policies>),
    /// These are in force.
    Publish(Arc<Policies>),
    /// What is in force is what the cluster has agreed on, as far as others have told since the start. Once, and only from a
    /// keeper [`PolicyKeeper::among`] others.
    Synced,
    /// Answers a [`PolicyInput::Write`].
    Written {
        /// As in the input.
        request: u64,
        /// In force here, and on its way to the others; or why not.
        result: Result<(), PolicyError>,
    },
}

impl PolicyReplicator {
    /// A keeper for the node `me` that goes on from this durable document.
    pub fn new(me: NodeId, policies: Policies, random: Random) -> Self {
        let saved = Arc::new(policies);
        Self {
            me,
            random,
            state: Arc::clone(&saved),
            saved_hash: saved.hash(),
            saved,
            saving: None,
            deferred_by_saving: Vec::new(),
            deferred: Vec::new(),
            peers: BTreeSet::new(),
            next_digest: Time::NEVER,
            initial_sync: None,
        }
    }

    /// The same in a cluster of these nodes: they may have agreed on something while this one was away, so it asks them
    /// first, and says [`PolicyEffect::Compared`] when it knows.
    pub fn with_initial_sync(mut self, nodes: impl IntoIterator<Item = NodeId>) -> Self {
        self.initial_sync = InitialSync::with(self.me, nodes);
        self
    }

    /// Is what is in force what the cluster has agreed on, as far as others have told?
    pub fn is_synced(&self) -> bool {
        self.initial_sync.is_none()
    }

    /// What is in force here.
    pub fn policies(&self) -> &Arc<Policies> {
        &self.saved
    }

    /// Takes one input, and whatever is due by now.
    pub fn handle(&mut self, now: Now, input: PolicyInput, effects: &mut Vec<PolicyEffect>) {
        match input {
            PolicyInput::Message { from, message } => self.receive(now.time, from, message, effects),
            PolicyInput::Write { request, name, value } => {
                match Arc::make_mut(&mut self.state).write(now.wall, self.me, &name, value) {
                    Ok(()) => self.deferred.push(Deferred::Written(request)),
                    Err(error) => effects.push(PolicyEffect::Written { request, result: Err(error) }),
                }
            }
            PolicyInput::Persisted => self.persisted(effects),
            PolicyInput::Peers(peers) => self.set_peers(peers, effects),
            PolicyInput::Tick => {}
        }
        if self.initial_sync.as_ref().is_some_and(|comparison| comparison.is_complete(now.time)) {
            self.defer(Deferred::Synced);
        }
        self.save(effects);
        self.gossip(now.time, effects);
    }

    /// When to call `handle` with a tick at the latest.
    pub fn deadline(&self) -> Time {
        self.next_digest
    }

    fn receive(&mut self, now: Time, from: NodeId, message: PolicyMessage, effects: &mut Vec<PolicyEffect>) {
        match message {
            PolicyMessage::Digest(hash) if hash == self.saved_hash => {}
            PolicyMessage::Digest(_) => self.send_document(from, effects),
            PolicyMessage::Delta(news) => self.update(|state| state.merge_entries(&news)),
            PolicyMessage::Request => self.defer(Deferred::SendDocument(from)),
            PolicyMessage::Document(theirs) => {
                self.merge(from, &theirs);
                if self.initial_sync.is_some() {
                    self.defer(Deferred::Synced);
                }
            }
            PolicyMessage::UnsyncedDocument(theirs) => {
                self.merge(from, &theirs);
                self.initial_sync.iter_mut().for_each(|comparison| comparison.on_starting_peer(now, from));
            }
        }
    }

    fn merge(&mut self, from: NodeId, theirs: &Policies) {
        self.update(|state| state.merge(theirs));
        if *self.state != *theirs {
            self.defer(Deferred::SendDocument(from));
        }
    }

    /// Until the state as it is now is durable. Once is enough.
    fn defer(&mut self, held: Deferred) {
        if !self.deferred.contains(&held) {
            self.deferred.push(held);
        }
    }

    /// Leaves the state as it is, the very same, if there is nothing new.
    fn update(&mut self, change: impl FnOnce(&mut Policies)) {
        let mut merged = Policies::clone(&self.state);
        change(&mut merged);
        if merged != *self.state {
            self.state = Arc::new(merged);
        }
    }

    fn save(&mut self, effects: &mut Vec<PolicyEffect>) {
        if self.saving.is_some() {
            return;
        }
        if self.state == self.saved {
            let held = std::mem::take(&mut self.deferred);
            return self.release(held, effects);
        }
        self.saving = Some(Arc::clone(&self.state));
        self.deferred_by_saving = std::mem::take(&mut self.deferred);
        effects.push(PolicyEffect::Persist(Arc::clone(&self.state)));
    }

    fn persisted(&mut self, effects: &mut Vec<PolicyEffect>) {
        let Some(saved) = self.saving.take() else { return };
        let news = saved.changes_since(&self.saved);
        (self.saved_hash, self.saved) = (saved.hash(), saved);
        effects.push(PolicyEffect::Publish(Arc::clone(&self.saved)));
        let message = if news.len() > MAX_DELTA_ENTRIES {
            PolicyMessage::Digest(self.saved_hash)
        } else {
            PolicyMessage::Delta(news)
        };
        let to = self.sample(self.peers.iter().copied().collect());
        send(to, message, effects);
        let held = std::mem::take(&mut self.deferred_by_saving);
        self.release(held, effects);
    }

    fn release(&mut self, held: Vec<Deferred>, effects: &mut Vec<PolicyEffect>) {
        for held in held {
            match held {
                Deferred::Written(request) => effects.push(PolicyEffect::Written { request, result: Ok(()) }),
                Deferred::SendDocument(peer) => self.send_document(peer, effects),
                Deferred::Synced => effects.extend(self.initial_sync.take().map(|_| PolicyEffect::Synced)),
            }
        }
    }

    fn send_document(&self, peer: NodeId, effects: &mut Vec<PolicyEffect>) {
        let known = Arc::clone(&self.saved);
        let message =
            if self.is_synced() { PolicyMessage::Document(known) } else { PolicyMessage::UnsyncedDocument(known) };
        send(vec![peer], message, effects);
    }

    /// Tells whoever has just come up what there is.
    fn set_peers(&mut self, mut peers: BTreeSet<NodeId>, effects: &mut Vec<PolicyEffect>) {
        peers.remove(&self.me);
        let new: Vec<NodeId> = peers.difference(&self.peers).copied().collect();
        self.peers = peers;
        if let Some(greeting) = self.gossip_message() {
            let some = self.sample(new);
            send(some, greeting, effects);
        }
    }

    /// What there is to say unasked. Who has nothing has nothing to say: those who have something ask.
    fn gossip_message(&self) -> Option<PolicyMessage> {
        if !self.is_synced() {
            return Some(PolicyMessage::Request);
        }
        (!self.saved.is_empty()).then_some(PolicyMessage::Digest(self.saved_hash))
    }

    /// When it is time: a digest to one random peer, or questions to some as long as no answer will do.
    fn gossip(&mut self, now: Time, effects: &mut Vec<PolicyEffect>) {
        let Some(greeting) = self.gossip_message() else {
            self.next_digest = Time::NEVER;
            return;
        };
        if self.next_digest != Time::NEVER && now < self.next_digest {
            return;
        }
        let due = self.next_digest != Time::NEVER;
        // Spread, so that a cluster started at once does not speak at once for ever.
        let micros = u64::try_from(DIGEST_INTERVAL.as_micros()).unwrap_or(u64::MAX);
        self.next_digest = now + Duration::from_micros(self.random.between(micros / 2, micros + micros / 2));
        let peers: Vec<NodeId> = self.peers.iter().copied().collect();
        let one = self.random.pick(&peers).copied();
        if due {
            let to = if self.is_synced() { one.into_iter().collect() } else { self.sample(peers) };
            send(to, greeting, effects);
        }
    }

    fn sample(&mut self, mut peers: Vec<NodeId>) -> Vec<NodeId> {
        if peers.len() > MAX_FANOUT {
            self.random.shuffle(&mut peers);
            peers.truncate(MAX_FANOUT);
        }
        peers
    }
}

fn send(to: Vec<NodeId>, message: PolicyMessage, effects: &mut Vec<PolicyEffect>) {
    if !to.is_empty() {
        effects.push(PolicyEffect::Send { to, message });
    }
}
