//! Maps partitions, keys, messages and inputs to shards.

use super::context::Input;
use crate::replication::{
    AntiEntropyMessage, HintCheckMessage, KeyRequest, ListMessage, Message, ReadRequest, ReplicateRequest,
    StrongMessage, StrongOperation, StrongRequest,
};
use dunlin_model::base::Key;
use dunlin_model::ring::{PartitionId, Partitioning};
use xxhash_rust::xxh3::xxh3_64;

/// Assigns partition `p` to shard `p % shards`.
#[derive(Debug, Clone, Copy)]
pub struct Sharding {
    partitioning: Partitioning,
    shards: usize,
}

/// The shards that must receive an input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// The shard with this index.
    One(usize),
    /// Every shard. Each handles the part that concerns its own partitions.
    All,
}

impl Sharding {
    /// Creates a mapping onto `shards` shards. Zero is treated as one.
    pub fn new(partitioning: Partitioning, shards: usize) -> Sharding {
        Sharding { partitioning, shards: shards.max(1) }
    }

    /// Creates a mapping onto a single shard.
    pub fn one() -> Sharding {
        Sharding::new(Partitioning::default(), 1)
    }

    /// Returns the shard that owns a partition.
    pub fn of(&self, partition: PartitionId) -> usize {
        partition.0 as usize % self.shards
    }

    /// Returns the shard that owns a key.
    pub fn of_key(&self, key: &Key) -> usize {
        if self.shards == 1 { 0 } else { self.of(self.partitioning.of(key)) }
    }

    /// Returns the shard on which a client's operation needs the fewest messages between shards, or `None` if all are equal.
    /// Any shard can coordinate any operation.
    pub fn preferred_for(&self, operation: &StrongOperation) -> Option<usize> {
        match operation {
            StrongOperation::Execute(transaction) => transaction.operations().next().map(|(key, _)| self.of_key(key)),
            StrongOperation::Continue(request) => Some(self.of_id(request.id.number)),
            _ => None,
        }
    }

    /// Returns the shard of a request's interactive transaction, or else of its key.
    #[inline]
    pub fn of_request(&self, request: &KeyRequest) -> usize {
        request.session.as_ref().map_or_else(|| self.of_key(&request.key), |session| self.of_id(session.id.number))
    }

    /// Returns the mapping of keys to partitions.
    pub fn partitioning(&self) -> Partitioning {
        self.partitioning
    }

    /// Returns the number of shards.
    pub fn shards(&self) -> usize {
        self.shards
    }

    /// Returns the shard for a strong command or for an input of a listing, which need no particular partition.
    pub(super) fn select_for(&self, input: &Input) -> Route {
        match input {
            Input::Strong { request, command } => {
                Route::One(self.preferred_for(&command.operation).unwrap_or_else(|| self.spread(*request)))
            }
            Input::List { request, .. } => Route::One(self.spread(*request)),
            Input::Listed { id, .. } => Route::One(self.of_id(*id)),
            Input::Message { message, .. } => self.route_message(message),
            _ => Route::All,
        }
    }

    /// Returns the shards that must receive a peer's message. A response goes to the shard that issued the request id.
    pub fn route_message(&self, message: &Message) -> Route {
        Route::One(match message {
            Message::Forward { command, .. } => self.of_key(&command.key),
            Message::Read(ReadRequest { key, .. }) | Message::Replicate(ReplicateRequest { key, .. }) => {
                self.of_key(key)
            }
            Message::ForwardResponse { request, .. } => self.of_id(*request),
            // Between nodes with equal shard counts, a query reaches the shard that has the same partitions.
            Message::Report(_) => 0,
            Message::LatencyQuery { request, .. } | Message::LatencyResponse { request, .. } => self.of_id(*request),
            Message::ReadResponse { request, .. } | Message::ReplicateResponse { request, .. } => {
                self.of_id(request.number())
            }
            Message::AntiEntropy(message) => match message {
                AntiEntropyMessage::ClockQuery { .. } => return Route::All,
                AntiEntropyMessage::Pull(pull) => self.of(pull.partition),
                AntiEntropyMessage::PullResponse(response) => self.of_id(response.session),
                // If two nodes have different shard counts, a digest reaches an unrelated shard and compares as
                // different.
                AntiEntropyMessage::ClockDigest { session, .. }
                | AntiEntropyMessage::ClocksDiffer { session }
                | AntiEntropyMessage::ClockResponse { session, .. } => self.of_id(*session),
            },
            Message::Strong(StrongMessage::Response(id, _)) => self.of_id(*id),
            Message::Strong(StrongMessage::Request(id, request)) => match request {
                StrongRequest::Prepare(partition, _)
                | StrongRequest::Accept(partition, _)
                | StrongRequest::ReadRegister(partition, _)
                | StrongRequest::Propose { partition, .. }
                | StrongRequest::ProposeOnce { partition, .. } => self.of(*partition),
                StrongRequest::Read(key) => self.of_key(key),
                StrongRequest::ListUnstored(_)
                | StrongRequest::PauseCommits(_)
                | StrongRequest::ReadLogs { .. }
                | StrongRequest::SummarizeUnstored { .. } => return Route::All,
                StrongRequest::Continue { request, .. } => self.of_id(request.id.number),
                StrongRequest::Enqueue { root: hash, .. } | StrongRequest::JoinGroup(hash, _) => {
                    self.of(self.partitioning.partition_of_hash(*hash))
                }
                StrongRequest::ListOpen => self.of_id(*id),
            },
            Message::List(ListMessage::Request { request, .. }) => self.spread(*request),
            Message::List(ListMessage::Response { request, .. } | ListMessage::Unchanged { request }) => {
                self.of_id(*request)
            }
            Message::Watch(_) => 0,
            Message::ReplicateChosen(_, write) => self.of_key(&write.key),
            Message::ReadAnnouncement(read) => self.of_id(read.0),
            Message::HintCheck(message) => match message {
                HintCheckMessage::Request { .. } | HintCheckMessage::Report { .. } => 0,
                HintCheckMessage::Query { .. } => return Route::All,
                HintCheckMessage::Response { request, .. } => self.of_id(*request),
            },
            Message::BulkProgress => return Route::All,
            Message::Layout(_) | Message::Policy(_) | Message::Time(_) | Message::Run(_) => 0,
        })
    }

    /// Selects a shard for work that any shard can do. The id is hashed, because ids often advance in equal steps.
    fn spread(&self, id: u64) -> usize {
        self.of_id(xxh3_64(&id.to_le_bytes()))
    }

    fn of_id(&self, id: u64) -> usize {
        (id % self.shards as u64) as usize
    }
}
