//! The policy replication state machine.

use super::confirmation::{Confirmation, PolicyQuorum, PolicyReplicas};
use super::initial_sync::{InitialSync, document_of};
use crate::replication::PolicyMessage;
use dunlin_model::base::{NodeId, Now, Random, Time};
use dunlin_model::policy::{PeerRules, Policies, PolicyEdit, PolicyEntries, PolicyError, entries_of_layout};
use dunlin_model::ring::Layout;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Interval between digests to a random peer, which repair lost messages.
const DIGEST_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of peers that a change is pushed to. They forward it to others.
const MAX_FANOUT: usize = 16;

/// Maximum number of entries pushed as a delta. A larger change means that this node was catching up, so a digest is
/// sent instead.
const MAX_DELTA_ENTRIES: usize = 1024;

/// Maximum number of changes that wait for acknowledgements, and of acknowledgements that wait for the disk.
const MAX_CONFIRMATIONS: usize = 4096;

/// Replicates the policy document on one node. Deterministic: the same inputs at the same times produce the same
/// effects.
#[derive(Debug)]
pub struct PolicyReplicator {
    me: NodeId,
    random: Random,
    /// The working copy, which may not be durable yet.
    state: Arc<Policies>,
    /// The durable copy. Only this copy is sent.
    saved: Arc<Policies>,
    saved_hash: u64,
    /// False if a full disk has kept `saved` from being written.
    is_on_disk: bool,
    /// The copy being written.
    saving: Option<Arc<Policies>>,
    /// Actions waiting for `saving` to become durable.
    deferred_by_saving: Vec<Deferred>,
    /// Actions waiting for `state` to become durable.
    deferred: Vec<Deferred>,
    /// The entries of a schema change that are not in `saved` yet.
    from_layout: PolicyEntries,
    peers: BTreeSet<NodeId>,
    /// The changes that wait for acknowledgements, by the id of their messages.
    confirmations: BTreeMap<u64, Confirmation>,
    next_digest: Time,
    /// `Some` from startup until the local copy has been synced with peers.
    initial_sync: Option<InitialSync>,
}

/// An action that may run only after the state it depends on is durable.
#[derive(Debug, PartialEq, Eq)]
enum Deferred {
    /// Respond to a write request.
    Written(u64),
    /// Respond to the [`PolicyMessage::Replicate`] with this sender and id.
    Acknowledge(NodeId, u64),
    /// Count the [`PolicyMessage::Acknowledge`] of this peer, after the changes that it has sent earlier are in force.
    CountAcknowledgement { from: NodeId, id: u64, is_saved: bool },
    /// Send the whole document to a peer.
    SendDocument(NodeId),
    /// Complete the initial sync.
    Synced,
}

/// An input to [`PolicyReplicator`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PolicyInput {
    /// A message from a peer.
    Message {
        /// The sender, authenticated by the driver.
        from: NodeId,
        /// The message.
        message: PolicyMessage,
    },
    /// An operator's request to change entries. Either all edits become durable on this node, or none. Gets exactly one
    /// [`PolicyEffect::Written`] unless the process exits first.
    Write {
        /// A request id chosen by the driver, unique among requests in flight.
        request: u64,
        /// The name of each entry, with its change.
        edits: Vec<(String, PolicyEdit)>,
    },
    /// Waits until a quorum of the nodes has saved the current state of some entries, and until it is in force on all
    /// responsive nodes. Gets exactly one [`PolicyEffect::Written`] within five seconds, or 16 if it waits for leases.
    /// A client's change is acknowledged only after this (policy-quorum rule).
    Confirm {
        /// A request id chosen by the driver, unique among requests in flight.
        request: u64,
        /// The names of the entries. Without any, this node instead gets the entries that the quorum has.
        names: Vec<String>,
        /// The nodes that must save them.
        quorum: PolicyQuorum,
    },
    /// The last [`PolicyEffect::Persist`] is durable.
    Persisted,
    /// The last [`PolicyEffect::Persist`] has found the disk full. Local writes are refused. Changes from peers take
    /// effect anyway, because they may revoke credentials, and the driver must save the published policies once it can.
    DiskFull,
    /// The complete set of peers that are up.
    Peers(BTreeSet<NodeId>),
    /// The deadline has passed.
    Tick,
}

/// An action for the driver to perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PolicyEffect {
    /// Send a message, best effort.
    Send {
        /// The receivers. Never includes this node.
        to: Vec<NodeId>,
        /// The message.
        message: PolicyMessage,
    },
    /// Durably replace the stored policies, then pass [`PolicyInput::Persisted`] or [`PolicyInput::DiskFull`]. At most
    /// one write is in flight. After any other failure, the process must exit.
    Persist(Arc<Policies>),
    /// Apply these policies in place of the previous ones.
    Publish(Arc<Policies>),
    /// The published policies now include the changes that peers reported at startup. Emitted once, and only after
    /// [`PolicyReplicator::with_initial_sync`].
    Synced,
    /// The response to [`PolicyInput::Write`] or [`PolicyInput::Confirm`].
    Written {
        /// The request id from the input.
        request: u64,
        /// For a write, `Ok` once it is durable locally and is being gossiped.
        result: Result<(), PolicyError>,
    },
}

impl PolicyReplicator {
    /// Creates the replicator for node `me` from its durable document.
    pub fn new(me: NodeId, policies: Policies, random: Random) -> Self {
        let saved = Arc::new(policies);
        Self {
            me,
            random,
            state: Arc::clone(&saved),
            saved_hash: saved.hash(),
            saved,
            is_on_disk: true,
            saving: None,
            deferred_by_saving: Vec::new(),
            deferred: Vec::new(),
            from_layout: PolicyEntries::new(),
            peers: BTreeSet::new(),
            confirmations: BTreeMap::new(),
            next_digest: Time::NEVER,
            initial_sync: None,
        }
    }

    /// Requests the documents of the other `nodes` at startup, because policies may have changed while this node was
    /// down. [`PolicyEffect::Synced`] reports completion.
    pub fn with_initial_sync(mut self, nodes: impl IntoIterator<Item = NodeId>) -> Self {
        self.initial_sync = InitialSync::with(self.me, nodes);
        self
    }

    /// Records that this node may have lost the cluster's policies with its disk. A majority of starting nodes then
    /// does not complete its initial sync.
    pub fn on_lost_policies(&mut self) {
        if let Some(sync) = &mut self.initial_sync {
            sync.on_lost_policies();
        }
    }

    /// Like [`Self::on_lost_policies`], for a node that has kept an older document. It also sends no document until it is
    /// synced, because a starting peer would count it toward a majority that knows every revocation.
    pub fn on_lost_changes(&mut self) {
        if let Some(sync) = &mut self.initial_sync {
            sync.on_lost_changes();
        }
    }

    /// Starts the initial sync of a node that has learned of the other `nodes` only after its start.
    pub(crate) fn start_initial_sync(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        self.initial_sync = InitialSync::with(self.me, nodes);
        self.next_digest = Time(0);
    }

    /// Merges the entries that take effect with `layout`, at the next input. They have fixed versions, so a node that
    /// does this late overwrites no newer change.
    pub(crate) fn on_layout(&mut self, layout: &Layout) {
        self.from_layout = entries_of_layout(layout);
        if self.saved.contains(&self.from_layout) {
            self.from_layout.clear();
        }
    }

    /// Returns the policies for requests. They include the entries of the layout, which are durable as part of it.
    pub(crate) fn in_force(&self) -> Arc<Policies> {
        let mut policies = Arc::clone(&self.saved);
        if !policies.contains(&self.from_layout) {
            Arc::make_mut(&mut policies).merge_entries(&self.from_layout);
        }
        policies
    }

    /// Returns whether the entries of the last [`Self::on_layout`] are saved.
    pub(crate) fn has_applied_layout(&self) -> bool {
        self.from_layout.is_empty()
    }

    /// Returns whether the initial sync has completed or was not needed.
    pub fn is_synced(&self) -> bool {
        self.initial_sync.is_none()
    }

    /// Returns whether this node may have lost entries, and has not completed its initial sync.
    pub(crate) fn lacks_entries(&self) -> bool {
        self.initial_sync.as_ref().is_some_and(InitialSync::has_lost_policies)
    }

    /// Lets an unfinished initial sync wait for the `nodes` of the layout after a forced takeover, as a restart would. The
    /// lost majority never responds.
    pub(crate) fn on_takeover(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        if let Some(sync) = &mut self.initial_sync {
            sync.set_nodes(nodes);
        }
    }

    /// Returns the durable policies, which are the ones in effect.
    pub fn policies(&self) -> &Arc<Policies> {
        &self.saved
    }

    /// Handles one input and all expired timers, and appends the resulting effects.
    pub fn handle(&mut self, now: Now, input: PolicyInput, effects: &mut Vec<PolicyEffect>) {
        match input {
            PolicyInput::Message { from, message } => self.screen(now.time, from, message, effects),
            PolicyInput::Write { request, edits } => self.write(now, request, &edits, effects),
            PolicyInput::Confirm { request, names, quorum } => {
                self.start_confirmation(now.time, request, &names, quorum)
            }
            PolicyInput::Persisted => {
                self.is_on_disk = true;
                self.persisted(effects);
            }
            PolicyInput::DiskFull => self.on_disk_full(effects),
            PolicyInput::Peers(peers) => self.set_peers(peers, effects),
            PolicyInput::Tick => {}
        }
        for (from, document) in self.initial_sync.as_mut().map(|sync| sync.release(now.time)).unwrap_or_default() {
            self.receive(now.time, from, document, effects);
        }
        if self.initial_sync.as_ref().is_some_and(|sync| sync.is_complete(now.time)) {
            self.defer(Deferred::Synced);
        }
        if self.saved.contains(&self.from_layout) {
            self.from_layout.clear();
        } else {
            self.merge_entries(&self.from_layout.clone());
        }
        self.save(effects);
        self.gossip(now.time, effects);
    }

    /// Returns the latest time at which [`Self::handle`] must be called again.
    pub fn deadline(&self) -> Time {
        self.confirmations.values().map(Confirmation::deadline).fold(self.next_digest, Time::min)
    }

    fn start_confirmation(&mut self, now: Time, request: u64, names: &[String], quorum: PolicyQuorum) {
        let mut confirmation = Confirmation::new(now, request, self.saved.select(names), quorum);
        if self.is_on_disk {
            confirmation.on_saved(self.me);
        } else {
            confirmation.on_applied(self.me);
        }
        // Unlike the request id, a random one does not match an acknowledgement for an earlier process.
        self.confirmations.insert(self.random.u64(), confirmation);
    }

    /// Sends the changes that wait for acknowledgements, and responds to those that have enough or have timed out. Must
    /// follow each call of [`Self::handle`].
    pub(crate) fn advance_confirmations(
        &mut self,
        now: Time,
        replicas: impl FnOnce(&Policies) -> PolicyReplicas,
        effects: &mut Vec<PolicyEffect>,
    ) {
        if self.confirmations.is_empty() {
            return;
        }
        let replicas = replicas(&self.saved);
        let mut waiting = 0;
        self.confirmations.retain(|&id, confirmation| {
            let outcome = if waiting < MAX_CONFIRMATIONS {
                confirmation.outcome(now, &replicas)
            } else {
                Some(confirmation.result(now, &replicas))
            };
            if let Some(result) = outcome {
                effects.push(PolicyEffect::Written { request: confirmation.request(), result });
                return false;
            }
            waiting += 1;
            let to = confirmation.take_receivers(now, &self.peers);
            if to.is_empty() {
                return true;
            }
            let entries = confirmation.entries().clone();
            // A peer that has other entries responds with them, before its acknowledgement.
            if entries.is_empty() {
                send(to.clone(), PolicyMessage::Digest(self.saved_hash), effects);
            }
            send(to, PolicyMessage::Replicate { id, entries }, effects);
            true
        });
    }

    /// Keeps the changes of revoked nodes out. During the initial sync, this node may not know all of those yet.
    fn screen(&mut self, now: Time, from: NodeId, message: PolicyMessage, effects: &mut Vec<PolicyEffect>) {
        if self.state.get(&PeerRules::revocation_name(from)).is_some() {
            return;
        }
        let has_new_entries = || match &message {
            PolicyMessage::Delta(entries) | PolicyMessage::Replicate { entries, .. } => !self.state.contains(entries),
            _ => false,
        };
        match (&mut self.initial_sync, document_of(&message)) {
            (Some(sync), Some(theirs)) if sync.is_holding() || *theirs != *self.state => sync.hold(now, from, message),
            (Some(_), None) if has_new_entries() => send(vec![from], PolicyMessage::Request, effects),
            _ => self.receive(now, from, message, effects),
        }
    }

    fn receive(&mut self, now: Time, from: NodeId, message: PolicyMessage, effects: &mut Vec<PolicyEffect>) {
        match message {
            PolicyMessage::Digest(hash) if hash == self.saved_hash => {}
            PolicyMessage::Digest(_) => self.send_document(from, effects),
            PolicyMessage::Delta(entries) => self.merge_entries(&entries),
            PolicyMessage::Replicate { id, entries } => {
                self.merge_entries(&entries);
                if self.deferred.len() < MAX_CONFIRMATIONS {
                    self.defer(Deferred::Acknowledge(from, id));
                }
            }
            PolicyMessage::Acknowledge { id, is_saved } => match self.confirmations.get(&id) {
                Some(confirmation) if confirmation.entries().is_empty() => {
                    self.defer(Deferred::CountAcknowledgement { from, id, is_saved });
                }
                _ => self.count_acknowledgement(from, id, is_saved),
            },
            PolicyMessage::Request => self.defer(Deferred::SendDocument(from)),
            PolicyMessage::Document(theirs) => {
                self.update(|state| state.merge(&theirs));
                self.send_missing(from, &theirs, effects);
                if self.initial_sync.is_some() {
                    self.defer(Deferred::Synced);
                }
            }
            PolicyMessage::UnsyncedDocument(theirs) => {
                self.update(|state| state.merge(&theirs));
                if self.state != theirs {
                    self.defer(Deferred::SendDocument(from));
                }
                if let Some(sync) = &mut self.initial_sync {
                    sync.on_starting_peer(now, from);
                }
            }
        }
    }

    fn count_acknowledgement(&mut self, from: NodeId, id: u64, is_saved: bool) {
        match self.confirmations.get_mut(&id) {
            Some(confirmation) if is_saved => confirmation.on_saved(from),
            Some(confirmation) => confirmation.on_applied(from),
            None => {}
        }
    }

    /// Sends the durable changes that a peer's document lacks. If each document were answered with a document, two nodes
    /// would keep exchanging them for as long as policies are being written.
    fn send_missing(&mut self, peer: NodeId, theirs: &Policies, effects: &mut Vec<PolicyEffect>) {
        let mut merged = theirs.clone();
        merged.merge(&self.saved);
        let delta = merged.changes_since(theirs);
        let mut updated = theirs.clone();
        updated.merge_entries(&delta);
        if updated != merged {
            // Only a whole document conveys removals whose tombstones have been pruned.
            self.defer(Deferred::SendDocument(peer));
        } else if !delta.is_empty() {
            send(vec![peer], PolicyMessage::Delta(delta), effects);
        }
    }

    /// Defers an action until the working copy is durable, ignoring duplicates.
    fn defer(&mut self, deferred: Deferred) {
        if !self.deferred.contains(&deferred) {
            self.deferred.push(deferred);
        }
    }

    fn write(&mut self, now: Now, request: u64, edits: &[(String, PolicyEdit)], effects: &mut Vec<PolicyEffect>) {
        match self.state.edited(now.wall, self.me, edits) {
            Ok(changed) => {
                self.state = Arc::new(changed);
                self.deferred.push(Deferred::Written(request));
            }
            Err(error) => effects.push(PolicyEffect::Written { request, result: Err(error) }),
        }
    }

    fn merge_entries(&mut self, entries: &PolicyEntries) {
        if !self.state.contains(entries) {
            self.update(|state| state.merge_entries(entries));
        }
    }

    /// Applies `change`, keeping the same `Arc` if nothing changed.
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
            // Later comparisons then take constant time.
            self.state = Arc::clone(&self.saved);
            let deferred = std::mem::take(&mut self.deferred);
            return self.release(deferred, effects);
        }
        self.saving = Some(Arc::clone(&self.state));
        self.deferred_by_saving = std::mem::take(&mut self.deferred);
        effects.push(PolicyEffect::Persist(Arc::clone(&self.state)));
    }

    fn persisted(&mut self, effects: &mut Vec<PolicyEffect>) {
        let Some(saved) = self.saving.take() else { return };
        let delta = saved.changes_since(&self.saved);
        self.saved_hash = saved.hash();
        self.saved = saved;
        effects.push(PolicyEffect::Publish(self.in_force()));
        let message = if delta.len() > MAX_DELTA_ENTRIES {
            PolicyMessage::Digest(self.saved_hash)
        } else {
            PolicyMessage::Delta(delta)
        };
        let to = self.sample(self.peers.iter().copied().collect());
        send(to, message, effects);
        let deferred = std::mem::take(&mut self.deferred_by_saving);
        self.release(deferred, effects);
    }

    fn on_disk_full(&mut self, effects: &mut Vec<PolicyEffect>) {
        if !self.deferred_by_saving.iter().any(|deferred| matches!(deferred, Deferred::Written(_))) {
            self.is_on_disk = false;
            return self.persisted(effects);
        }
        // This also discards the unsaved changes from peers, which gossip brings again.
        self.state = Arc::clone(&self.saved);
        self.saving = None;
        for deferred in self.deferred_by_saving.drain(..).chain(self.deferred.drain(..)) {
            if let Deferred::Written(request) = deferred {
                effects.push(PolicyEffect::Written { request, result: Err(PolicyError::DiskFull) });
            }
        }
    }

    fn release(&mut self, deferred: Vec<Deferred>, effects: &mut Vec<PolicyEffect>) {
        for deferred in deferred {
            match deferred {
                Deferred::Written(request) => effects.push(PolicyEffect::Written { request, result: Ok(()) }),
                Deferred::Acknowledge(peer, id) => {
                    send(vec![peer], PolicyMessage::Acknowledge { id, is_saved: self.is_on_disk }, effects);
                }
                Deferred::CountAcknowledgement { from, id, is_saved } => self.count_acknowledgement(from, id, is_saved),
                Deferred::SendDocument(peer) => self.send_document(peer, effects),
                Deferred::Synced => effects.extend(self.initial_sync.take().map(|_| PolicyEffect::Synced)),
            }
        }
    }

    fn send_document(&self, peer: NodeId, effects: &mut Vec<PolicyEffect>) {
        if self.initial_sync.as_ref().is_some_and(InitialSync::has_lost_changes) {
            return;
        }
        let known = Arc::clone(&self.saved);
        let message =
            if self.is_synced() { PolicyMessage::Document(known) } else { PolicyMessage::UnsyncedDocument(known) };
        send(vec![peer], message, effects);
    }

    /// Replaces the set of peers that are up, and starts gossip with the new ones.
    fn set_peers(&mut self, mut peers: BTreeSet<NodeId>, effects: &mut Vec<PolicyEffect>) {
        peers.remove(&self.me);
        let new: Vec<NodeId> = peers.difference(&self.peers).copied().collect();
        self.peers = peers;
        if let Some(message) = self.gossip_message() {
            let some = self.sample(new);
            send(some, message, effects);
        }
    }

    /// Returns the message that starts a gossip round. A node with an empty document sends none and waits for its
    /// peers' digests.
    fn gossip_message(&self) -> Option<PolicyMessage> {
        if !self.is_synced() {
            return Some(PolicyMessage::Request);
        }
        (!self.saved.is_empty()).then_some(PolicyMessage::Digest(self.saved_hash))
    }

    /// Sends the periodic digest to one random peer. Until the initial sync completes, sends requests to several
    /// instead.
    fn gossip(&mut self, now: Time, effects: &mut Vec<PolicyEffect>) {
        let Some(message) = self.gossip_message() else {
            self.next_digest = Time::NEVER;
            return;
        };
        if self.next_digest != Time::NEVER && now < self.next_digest {
            return;
        }
        let due = self.next_digest != Time::NEVER;
        // Jitter keeps nodes that started together from sending in lockstep.
        let micros = u64::try_from(DIGEST_INTERVAL.as_micros()).unwrap_or(u64::MAX);
        self.next_digest = now + Duration::from_micros(self.random.between(micros / 2, micros + micros / 2));
        let peers: Vec<NodeId> = self.peers.iter().copied().collect();
        let one = self.random.pick(&peers).copied();
        if due {
            let to = if self.is_synced() { one.into_iter().collect() } else { self.sample(peers) };
            send(to, message, effects);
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
