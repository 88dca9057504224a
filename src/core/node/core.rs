//! The [`Node`]: distributes inputs over its shards and handles the work that spans them.

use super::context::{ClientActivity, Context, Effect, Identity, Input, NodeConfig, NodeEvent};
use super::coordinator::{ListingContext, Listings};
use super::local::{HintBudget, LocalStore, ReadablePartitions};
use super::partition_health::NodeStatus;
use super::shard::Shard;
use super::sharding::{Route, Sharding};
use super::shutdown::{ExpiryChecks, MAX_SAVED_EXPIRIES, SavedState};
use super::strong::SharedTransactions;
use super::watch::{ChangeLog, Follower, FollowerContext};
use crate::control::View;
use crate::replication::{
    AntiEntropyMessage, Failure, Message, Outcome, ReadReply, StrongMessage, StrongRequest, StrongResponse,
};
use dunlin_model::base::{Key, NodeId, Nodes, Now, Random, Time};
use dunlin_model::causal::{Actor, DotSet};
use dunlin_model::ring::PartitionId;
use dunlin_store::{RecordLocation, RecordOwner, Recovered};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

/// One node of a cluster or, after [`Node::into_parts`], one of its shards.
///
/// A driver calls [`Node::handle`] for every input, executes the resulting effects, and passes [`Input::Tick`] once
/// [`Node::deadline`] is reached. Monotonic time must not go backwards; the wall clock may. The driver must complete
/// every append and read exactly once, and each shard's appends in order.
#[derive(Debug)]
pub struct Node {
    /// Consecutive shards, starting with the one at index `offset`.
    shards: Vec<Shard>,
    offset: usize,
    sharding: Sharding,
    /// The listings of each of `shards`.
    listings: Vec<Listings>,
    /// Only the first part receives its inputs.
    follower: Follower,
    readable: ReadablePartitions,
    activity: ClientActivity,
    view: Arc<View>,
    /// The last actor whose replacement was requested. Each actor has only one successor, so that none is used twice.
    replaced_actor: Option<Actor>,
    /// One entry for each shard that has stopped. All parts share it.
    stopped: Arc<Mutex<Vec<ExpiryChecks>>>,
}

/// Startup parameters of a node.
#[derive(Debug, Clone, Copy)]
pub struct NodeOptions {
    /// This node's id.
    pub node: NodeId,
    /// A random number that identifies this process. Peers abort their anti-entropy sessions when it changes.
    pub boot_id: u64,
    /// Number of shards, at least 1.
    pub shards: usize,
    /// Seed for all random choices.
    pub seed: u64,
    /// Intervals, timeouts and size limits.
    pub config: NodeConfig,
}

/// The recipient of an open call. See [`Node::open_calls`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WaitTarget {
    /// Another node.
    Peer(NodeId),
    /// This node's disk.
    Disk,
}

/// Summary of one partition's durable state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionReport {
    /// The partition clock.
    pub clock: DotSet,
    /// The [`DotSet::hash64`] of the clock.
    pub clock_hash: u64,
    /// Whether the replica counts toward read quorums.
    pub complete: bool,
    /// Order-independent hash of all keys and their live dots (data-hash rule).
    pub data_hash: u64,
    /// Number of keys whose context has dots that the partition clock lacks.
    pub residual_contexts: usize,
    /// Number of clients' keys, including deleted keys that still have a residual context.
    pub keys: usize,
    /// Number of internal keys, counted in the same way.
    pub internal_keys: usize,
    /// Number of pending writes, locks and transaction records in the accepted register.
    pub register_entries: usize,
    /// Total size of the keys' current records, using the index's rounded lengths.
    pub bytes: u64,
    /// The part of `bytes` that the changes of histories take.
    pub history_bytes: u64,
    /// The same for idempotency records.
    pub idempotency_bytes: u64,
    /// The same for the chunks of large values and the records of uploads.
    pub upload_bytes: u64,
}

impl Node {
    /// Creates a node from the state that was recovered from its store.
    pub fn new(options: NodeOptions, view: Arc<View>, recovered: Recovered) -> Self {
        let mut random = Random::from_seed(options.seed);
        let sharding = Sharding::new(view.layout().partitioning, options.shards);
        let readable = ReadablePartitions::new(view.layout().partitioning.count());
        if recovered.complete_by_default {
            readable.set_all();
        }
        let activity = ClientActivity::default();
        let log_random = Random::from_seed(options.seed ^ options.boot_id.rotate_left(32)).fork();
        let saved = SavedState::decode(recovered.change_log.as_deref());
        let change_log = ChangeLog::new(log_random, saved.change_log.as_deref(), options.config.change_log_bytes);
        let transactions = SharedTransactions::new(options.node, random.u64());
        let hint_budget = HintBudget::new(options.config.hint_bytes);
        let new_shard = |shard| {
            let NodeOptions { node, boot_id, config, .. } = options;
            let me = Identity { node, actor: recovered.actor, boot_id, shard, shards: sharding.shards() };
            let cx = Context::new(me, config, Arc::clone(&view), random.fork());
            let store = LocalStore::new(readable.clone(), hint_budget.clone(), &recovered);
            Shard::new(cx, store, change_log.clone(), transactions.clone())
        };
        let mut shards: Vec<Shard> = (0..sharding.shards()).map(new_shard).collect();
        for (partition, table) in recovered.tables {
            if let Some(shard) = shards.get_mut(sharding.of(partition)) {
                shard.recover_partition(partition, table);
            }
        }
        for (sequence, hint) in recovered.hints {
            if let Some(shard) = shards.get_mut(sharding.of(hint.partition)) {
                shard.recover_hint(sequence, hint);
            }
        }
        for (at, hash) in saved.expiries {
            if let Some(shard) = shards.get_mut(sharding.of(sharding.partitioning().partition_of_hash(hash))) {
                shard.expiry_mut().add(at, hash);
            }
        }
        let listings = Listings::for_shards(sharding.shards(), &mut random);
        let follower = Follower::new(change_log, &view).with_ticks();
        Self {
            shards,
            offset: 0,
            sharding,
            listings,
            follower,
            readable,
            activity,
            view,
            replaced_actor: None,
            stopped: Arc::default(),
        }
    }

    /// Splits the node into one `Node` per shard, so that each can run on its own thread.
    ///
    /// The driver must route inputs as [`Sharding`] specifies, but may pass [`Input::List`] and [`Input::Strong`] to any
    /// part. The first part also requests actor rotations. It must receive [`Input::Corrupted`] last, because all shards
    /// must have stopped allocating dots before the rotation is requested.
    pub fn into_parts(self) -> Vec<Node> {
        let Node { shards, sharding, listings, follower, readable, activity, view, stopped, .. } = self;
        let change_log = follower.log().clone();
        let mut follower = Some(follower);
        let part = |(offset, (shard, listings)): (usize, (Shard, Listings))| Node {
            offset,
            sharding,
            listings: vec![listings],
            follower: follower.take().unwrap_or_else(|| Follower::new(change_log.clone(), &view)),
            readable: readable.clone(),
            activity: activity.clone(),
            view: Arc::clone(&view),
            replaced_actor: None,
            stopped: Arc::clone(&stopped),
            shards: vec![shard],
        };
        shards.into_iter().zip(listings).enumerate().map(part).collect()
    }

    /// Prepares a clean shutdown. Call it once, after the last input and after the node has disconnected from its peers.
    ///
    /// The last part of a node to stop returns the change log and the pending TTLs, if any. The driver should pass them to
    /// [`dunlin_store::Log::save_change_log`] after all appends, so that the next run continues with them.
    pub fn stop(&mut self) -> Option<Vec<u8>> {
        let shards = self.sharding.shards();
        let mut stopped = self.stopped.lock().unwrap_or_else(PoisonError::into_inner);
        for shard in &mut self.shards {
            let store = shard.store();
            self.follower.log().on_shard_stopped(store.appended_keys().flatten());
            let appended = store.appended_keys().flatten().map(Key::hash64);
            let in_flight = appended.chain(store.loads().expiry_reads()).collect();
            stopped.push(shard.expiry_mut().pending_checks(in_flight).take(MAX_SAVED_EXPIRIES / shards).collect());
        }
        if stopped.len() < shards {
            return None;
        }
        let change_log = self.follower.log().save(shards).map(Into::into);
        SavedState { change_log, expiries: stopped.concat() }.encode()
    }

    /// Returns a handle that lets background threads check whether the node is serving clients.
    pub fn client_activity(&self) -> ClientActivity {
        self.activity.clone()
    }

    /// Loads the state that `inputs` will need into the CPU cache. This is an optional optimization without side
    /// effects.
    pub fn prefetch(&self, inputs: &[Input]) {
        self.shards.iter().for_each(|shard| shard.prefetch(inputs));
    }

    /// Returns about how many bytes a read of `key` loads from this store. Zero if these shards do not store the key.
    pub fn record_bytes(&self, key: &Key) -> usize {
        let partition = self.view.layout().partitioning.of(key);
        self.store_of(partition).map_or(0, |store| store.record_bytes(partition, key))
    }

    /// Handles one input and pushes the resulting effects onto `effects`. Never blocks or fails.
    pub fn handle(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        if let Some(request) = client_request(&input)
            && self.view.is_removed()
        {
            return effects.push(Effect::Respond { request, outcome: Outcome::Failed(Failure::NotReady) });
        }
        self.activity.record(now.time, &input);
        if let Some(shard) = self.sole_recipient(&input) {
            if let Some(shard) = shard.checked_sub(self.offset).and_then(|at| self.shards.get_mut(at)) {
                shard.handle(now, input, effects);
            }
        } else {
            self.dispatch(now, input, effects);
        }
        self.rotate_actor_if_outdated(effects);
        self.with_listings(now, effects, Listings::fire_timers);
        self.with_follower(now, effects, Follower::fire_timers);
    }

    /// Returns the index of the shard that handles `input`, unless the node must refuse, split or handle it itself.
    fn sole_recipient(&self, input: &Input) -> Option<usize> {
        match input {
            Input::Command { command, .. } => Some(self.sharding.of_request(command)),
            Input::Store { shard, .. } => Some(*shard),
            Input::Message { message: Message::Watch(_) | Message::List(_), .. } => None,
            Input::Message { from, message } if !self.refuses(*from) => match self.sharding.route_message(message) {
                Route::One(shard) => Some(shard),
                Route::All => None,
            },
            _ => None,
        }
    }

    fn refuses(&self, from: NodeId) -> bool {
        from != self.view.me && (!self.view.admits(from) || self.view.layouts.is_fenced(from))
    }

    /// Handles an input that has no [`Self::sole_recipient`].
    #[inline(never)]
    fn dispatch(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        let sharding = self.sharding;
        match input {
            Input::Message { from, message } if self.refuses(from) => effects.extend(refusal(from, &message)),
            Input::View(view) => self.on_view(now, effects, &view),
            Input::Changes { request, command } => {
                self.with_follower(now, effects, |follower, cx| follower.start(cx, request, *command))
            }
            Input::Message { from, message: Message::Watch(message) } => {
                self.with_follower(now, effects, |follower, cx| follower.on_message(cx, from, message))
            }
            Input::Relocated(moved) => self.broadcast(now, effects, |shard| {
                let own = moved.iter().filter(|moved| sharding.of(moved.partition) == shard);
                Some(Input::Relocated(own.cloned().collect()))
            }),
            Input::Lost(lost) => self.broadcast(now, effects, |shard| {
                Some(Input::Lost(lost.iter().filter(|lost| sharding.of(lost.partition) == shard).cloned().collect()))
            }),
            Input::Corrupted(partitions) => self.on_corruption(now, effects, &partitions),
            Input::ActorRotated { actor } => {
                if self.offset == 0 {
                    effects.push(Effect::Event(NodeEvent::ActorRotated));
                }
                self.broadcast(now, effects, |_| Some(Input::ActorRotated { actor }));
            }
            Input::Space(space) => self.broadcast(now, effects, |_| Some(Input::Space(space))),
            Input::Tick => self.broadcast(now, effects, |_| Some(Input::Tick)),
            Input::List { .. } | Input::Listed { .. } | Input::Message { message: Message::List(_), .. } => {
                self.on_listing_input(now, input, effects)
            }
            Input::Strong { .. } => {
                let at = self.position_for(&input);
                if let Some(shard) = self.shards.get_mut(at) {
                    shard.handle(now, input, effects);
                }
            }
            // The peer may have a different shard count, so each shard responds for its own partitions.
            Input::Message {
                from,
                message: Message::AntiEntropy(AntiEntropyMessage::ClockQuery { session, clocks }),
            } => self.broadcast(now, effects, |shard| {
                let clocks: Vec<_> =
                    clocks.iter().filter(|entry| sharding.of(entry.partition) == shard).copied().collect();
                (!clocks.is_empty()).then(|| Input::Message {
                    from,
                    message: AntiEntropyMessage::ClockQuery { session, clocks }.into(),
                })
            }),
            Input::Message {
                from,
                message: message @ (Message::BulkProgress | Message::Strong(_) | Message::HintCheck(_)),
            } => self.broadcast(now, effects, |_| Some(Input::Message { from, message: message.clone() })),
            Input::Command { .. } | Input::Store { .. } | Input::Message { .. } => {}
        }
    }

    fn on_view(&mut self, now: Now, effects: &mut Vec<Effect>, view: &Arc<View>) {
        let previous = std::mem::replace(&mut self.view, Arc::clone(view));
        self.broadcast(now, effects, |_| Some(Input::View(Arc::clone(view))));
        self.with_listings(now, effects, |listings, cx| listings.on_view_change(cx, &previous));
        self.with_follower(now, effects, |follower, cx| follower.on_view_change(cx, &previous));
    }

    fn with_follower(
        &mut self,
        now: Now,
        effects: &mut Vec<Effect>,
        run: impl FnOnce(&mut Follower, &mut FollowerContext<'_>),
    ) {
        run(&mut self.follower, &mut FollowerContext { now: now.time, view: &self.view, effects });
    }

    /// Passes each shard the input that `input_for` builds from the shard's index.
    fn broadcast(&mut self, now: Now, effects: &mut Vec<Effect>, input_for: impl Fn(usize) -> Option<Input>) {
        for (index, shard) in (self.offset..).zip(&mut self.shards) {
            if let Some(input) = input_for(index) {
                shard.handle(now, input, effects);
            }
        }
    }

    /// Returns the position in `shards` for an input that needs no particular partition. If this is a part, the driver has
    /// already chosen it.
    fn position_for(&self, input: &Input) -> usize {
        match self.sharding.select_for(input) {
            Route::One(shard) if self.shards.len() > 1 => shard,
            _ => 0,
        }
    }

    fn on_listing_input(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        let at = self.position_for(&input);
        let Some((listings, shard)) = self.listings.get_mut(at).zip(self.shards.get_mut(at)) else { return };
        let cx = &mut ListingContext {
            now,
            view: &self.view,
            readable: &self.readable,
            shard: shard.context_mut(),
            effects,
        };
        match input {
            Input::List { request, command } => listings.start(cx, request, *command),
            Input::Listed { id, page } => listings.on_local_page(cx, id, page.map(|page| *page)),
            Input::Message { from, message: Message::List(message) } => listings.on_message(cx, from, message),
            _ => {}
        }
    }

    /// Calls `run` with the listings of each shard.
    fn with_listings(
        &mut self,
        now: Now,
        effects: &mut Vec<Effect>,
        run: impl Fn(&mut Listings, &mut ListingContext<'_>),
    ) {
        for (listings, shard) in self.listings.iter_mut().zip(&mut self.shards) {
            let shard = shard.context_mut();
            run(listings, &mut ListingContext { now, view: &self.view, readable: &self.readable, shard, effects });
        }
    }

    /// Requests an actor of the newest GC epoch. A node acknowledges a layout only after this rotation. Once all nodes
    /// have acknowledged, no actor of an older epoch can allocate dots, and those actors can be collected.
    fn rotate_actor_if_outdated(&mut self, effects: &mut Vec<Effect>) {
        if self.offset == 0
            && let Some((current, next)) = self.shards.first().and_then(Shard::actor_replacement)
            && self.replaced_actor.replace(current) != Some(current)
        {
            effects.push(Effect::RotateActor { actor: next });
        }
    }

    fn on_corruption(&mut self, now: Now, effects: &mut Vec<Effect>, partitions: &BTreeSet<PartitionId>) {
        let sharding = self.sharding;
        self.broadcast(now, effects, |shard| {
            Some(Input::Corrupted(
                partitions.iter().filter(|partition| sharding.of(**partition) == shard).copied().collect(),
            ))
        });
        if self.offset == 0
            && let Some(shard) = self.shards.first_mut()
        {
            effects.push(Effect::RotateActor { actor: shard.random_actor(self.view.layouts.newest().epoch) });
        }
    }

    fn store_of(&self, partition: PartitionId) -> Option<&LocalStore> {
        self.shards.get(self.sharding.of(partition).checked_sub(self.offset)?).map(Shard::store)
    }

    /// Returns the latest time at which the driver must pass [`Input::Tick`].
    pub fn deadline(&self) -> Time {
        let listings = self.listings.iter().map(Listings::deadline);
        self.shards.iter().map(Shard::deadline).chain(listings).fold(self.follower.deadline(), Time::min)
    }

    /// Returns an estimate of the memory used by hints, in bytes.
    pub fn hint_memory_bytes(&self) -> u64 {
        self.shards.iter().map(|shard| shard.store().hints().memory_bytes()).sum()
    }

    /// Returns the size of the current records and undelivered hints, with the memory that indexes them. Records count
    /// with the index's lengths, which are rounded up by at most a quarter.
    pub fn stored_bytes(&self) -> u64 {
        let of_shard = |shard: &Shard| {
            let indexes = shard.store().replicas().map(|(_, replica)| &replica.table().index);
            let records: u64 = indexes.map(|index| index.record_bytes() + index.memory_bytes() as u64).sum();
            records + shard.store().hints().total_bytes()
        };
        self.shards.iter().map(of_shard).sum()
    }

    /// Returns the number of owned partitions in which this node does not vote on strong keys yet. Visits all of them.
    pub fn missing_votes(&self) -> usize {
        self.shards.iter().map(Shard::missing_votes).sum()
    }

    /// Returns the calls to peers that requests wait for, and the oldest disk operations. Each keeps its id until it ends.
    pub fn open_calls(&self) -> Vec<(u64, WaitTarget)> {
        let mut calls = Vec::new();
        for shard in &self.shards {
            calls.extend(shard.calls_to_peers().map(|(id, node)| (id, WaitTarget::Peer(node))));
            calls.extend(shard.oldest_disk_operations().map(|id| (id, WaitTarget::Disk)));
        }
        for (id, node) in self.listings.iter().flat_map(Listings::open_calls) {
            calls.push((id, if node == self.view.me { WaitTarget::Disk } else { WaitTarget::Peer(node) }));
        }
        calls
    }

    /// Returns a summary of the node's state. Visits only the partitions that have changed since the last call.
    pub fn status(&mut self) -> NodeStatus {
        let mut status = NodeStatus::default();
        for shard in &mut self.shards {
            shard.add_status(&mut status);
        }
        status.bootstrapping.sort_unstable();
        status
    }

    /// Returns whether the record at `location` is the current record of its key or an undelivered hint. Compaction
    /// copies only these records, and deletes.
    ///
    /// The result is `false` for a record whose append has not been confirmed to the node yet. Call this only for
    /// segments that were sealed before an append confirmation that the node has handled.
    pub fn is_current(&self, partition: PartitionId, owner: &RecordOwner, location: RecordLocation) -> bool {
        self.store_of(partition).is_some_and(|store| store.is_current(partition, owner, location))
    }

    /// Returns a summary of a partition's durable state, or `None` if the node has no state for it.
    pub fn partition_report(&self, partition: PartitionId) -> Option<PartitionReport> {
        let replica = self.store_of(partition)?.get(partition)?;
        let table = replica.table();
        Some(PartitionReport {
            clock: table.clock.clone(),
            clock_hash: replica.clock_hash(),
            complete: replica.is_healthy(),
            data_hash: table.hash,
            residual_contexts: table.residuals.len(),
            keys: table.client_keys(),
            internal_keys: table.internal_keys(),
            register_entries: table.vote.accepted.as_ref().map_or(0, |register| register.entries()),
            bytes: table.index.record_bytes(),
            history_bytes: table.internal.changes.record_bytes(),
            idempotency_bytes: table.internal.idempotency_records.record_bytes(),
            upload_bytes: table.internal.uploads.record_bytes(),
        })
    }

    #[cfg(test)]
    pub(super) fn shard(&self, at: usize) -> &Shard {
        &self.shards[at]
    }
}

/// Returns the response to a request that the node must not handle yet, if the sender can turn to another node.
fn refusal(from: NodeId, message: &Message) -> Option<Effect> {
    let message = match message {
        Message::Forward { request, .. } => {
            Message::ForwardResponse { request: *request, outcome: Outcome::Failed(Failure::NotReady) }
        }
        Message::Read(read) => Message::ReadResponse { request: read.request, reply: ReadReply::NotReady },
        Message::Strong(StrongMessage::Request(id, request)) => {
            let response = match request {
                StrongRequest::Propose { .. } | StrongRequest::ProposeOnce { .. } => {
                    StrongResponse::Proposed(Err(Failure::NotReady))
                }
                StrongRequest::Enqueue { .. } => StrongResponse::Outcome(Outcome::Failed(Failure::NotReady)),
                _ => StrongResponse::Unavailable,
            };
            Message::Strong(StrongMessage::Response(*id, response))
        }
        _ => return None,
    };
    Some(Effect::Send { to: Nodes::from_slice(&[from]), message })
}

fn client_request(input: &Input) -> Option<u64> {
    match input {
        Input::Command { request, .. }
        | Input::List { request, .. }
        | Input::Strong { request, .. }
        | Input::Changes { request, .. } => Some(*request),
        _ => None,
    }
}
