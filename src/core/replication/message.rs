//! The messages that nodes exchange about data. See docs/internals/replication.md.

use super::{
    AntiEntropyMessage, Command, LayoutMessage, Outcome, PolicyMessage, QuotaMessage, RunReport, StrongMessage,
    WatchMessage, compact,
};
use dunlin_model::base::{Key, NodeId, WallTime};
use dunlin_model::causal::{Actor, DotSet, Filled, Outline};
use dunlin_model::register::Stamp;
use dunlin_model::ring::PartitionId;
use dunlin_store::{KeyPage, KeyQuery};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The tags of [`Message::encode`]. In MessagePack they are negative integers, with which no other message starts.
const READ: u8 = 0xe0;
const READ_RESPONSE: u8 = 0xe1;
const REPLICATE: u8 = 0xe2;
const REPLICATE_RESPONSE: u8 = 0xe3;

/// A message between two nodes. A response echoes the `request` id of its request.
///
/// Delivery is best effort. Messages may be lost, delayed or reordered, and all but [`Message::Forward`] may be
/// duplicated. The messages of client reads and writes are top-level variants, which keeps their encoding short.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// A client's command for the receiver to coordinate. Transports must deliver it at most once, because a duplicate
    /// would be executed twice.
    Forward {
        /// The sender's id for this attempt.
        request: u64,
        /// The command, with its timeout reduced to the remaining time.
        command: Box<Command>,
        /// The information that the sender adds.
        forwarding: Forwarding,
    },
    /// The response to [`Message::Forward`].
    ForwardResponse {
        /// The id from the request.
        request: u64,
        /// The result of the command.
        outcome: Outcome,
    },
    /// Requests a key's durable state.
    Read(ReadRequest),
    /// The response to [`Message::Read`].
    ReadResponse {
        /// The id from the request.
        request: RequestId,
        /// The durable state at one instant.
        reply: ReadReply,
    },
    /// Requests that the receiver durably stores a key's state.
    Replicate(ReplicateRequest),
    /// The response to [`Message::Replicate`].
    ReplicateResponse {
        /// The id from the request.
        request: RequestId,
        /// Whether the state is durable.
        reply: StoreReply,
    },
    /// A message of the anti-entropy protocol.
    AntiEntropy(AntiEntropyMessage),
    /// A message of a key listing.
    List(ListMessage),
    /// A message about layouts, handled by the control plane.
    Layout(LayoutMessage),
    /// A message about policies, handled by the control plane.
    Policy(PolicyMessage),
    /// A report for the rollback check, handled by the control plane.
    Run(Box<RunReport>),
    /// A message that measures clock skew, handled by the control plane.
    Time(TimeMessage),
    /// A message about a node's status report, handled by the runtime.
    Report(ReportMessage),
    /// Requests the latency of the receiver's clients, to which the sender adapts its background transfers.
    LatencyQuery {
        /// The sender's id for the request.
        request: u64,
        /// The response covers the client requests that finished within this many milliseconds.
        period_ms: u64,
    },
    /// The response to [`Message::LatencyQuery`].
    LatencyResponse {
        /// The id from the request.
        request: u64,
        /// The client requests of the period.
        load: ClientLoad,
    },
    /// A message about strong keys or transactions.
    Strong(StrongMessage),
    /// A message about the keys that have changed, for watches.
    Watch(WatchMessage),
    /// Bulk data between the two nodes is queued but advancing. The transport that receives the data reports this to both.
    BulkProgress,
    /// Precedes a large [`Message::ReadResponse`], so that the coordinator does not mistake its transfer for a failure.
    ReadAnnouncement(ReadId),
    /// Like [`Message::Replicate`], for a large strong write. The receiver takes the state from the chosen register with
    /// this stamp, so that the value crosses the link only once.
    ReplicateChosen(Stamp, Box<ReplicateRequest>),
    /// A message of the check that precedes the purge of deleted counters.
    HintCheck(HintCheckMessage),
}

impl Message {
    /// Returns the request that an owner merges `state`. It has no [`ReplicateRequest::dots`].
    pub(crate) fn replicate_state(request: Option<RequestId>, key: Key, state: Filled, layout: u64) -> Message {
        Message::Replicate(ReplicateRequest { request, key, state, dots: DotSet::EMPTY, hint_for: Vec::new(), layout })
    }

    /// Returns whether the message shows that its sender has received a request of a shard.
    pub(crate) fn is_response(&self) -> bool {
        matches!(
            self,
            Message::ReadResponse { .. }
                | Message::ReplicateResponse { .. }
                | Message::ForwardResponse { .. }
                | Message::Strong(StrongMessage::Response(..))
                | Message::LatencyResponse { .. }
                | Message::ReadAnnouncement(_)
                | Message::BulkProgress
                | Message::AntiEntropy(
                    AntiEntropyMessage::ClocksDiffer { .. }
                        | AntiEntropyMessage::ClockResponse { .. }
                        | AntiEntropyMessage::PullResponse(_)
                )
        )
    }

    /// Maximum nesting depth of an encoded message. Valid messages reach about ten.
    const MAX_DEPTH: usize = 32;

    /// Appends the message to `buffer` in its wire encoding.
    ///
    /// A message is a MessagePack map from the name of its variant to its fields. The four messages of quorum reads and writes are a
    /// one-byte tag followed by the fields. Their usual forms have a compact encoding.
    pub fn encode(&self, buffer: &mut Vec<u8>) -> Result<(), rmp_serde::encode::Error> {
        fn tagged(buffer: &mut Vec<u8>, tag: u8, fields: impl Serialize) -> Result<(), rmp_serde::encode::Error> {
            buffer.push(tag);
            rmp_serde::encode::write(buffer, &fields)
        }
        let start = buffer.len();
        if compact::encode(self, buffer).is_some() {
            return Ok(());
        }
        buffer.truncate(start);
        match self {
            Message::Read(request) => tagged(buffer, READ, request),
            Message::ReadResponse { request, reply } => tagged(buffer, READ_RESPONSE, (request, reply)),
            Message::Replicate(request) => tagged(buffer, REPLICATE, request),
            Message::ReplicateResponse { request, reply } => tagged(buffer, REPLICATE_RESPONSE, (request, reply)),
            _ => rmp_serde::encode::write(buffer, self),
        }
    }

    /// Reverses [`Message::encode`]. Fails if the message is malformed or nested too deeply.
    pub fn decode(bytes: &[u8]) -> Result<Message, rmp_serde::decode::Error> {
        match bytes.split_first() {
            Some((&compact::COMPACT, fields)) => {
                compact::decode(fields).ok_or_else(|| serde::de::Error::custom("the compact message is malformed"))
            }
            Some((&READ, fields)) => decode_fields(fields).map(Message::Read),
            Some((&READ_RESPONSE, fields)) => {
                decode_fields(fields).map(|(request, reply)| Message::ReadResponse { request, reply })
            }
            Some((&REPLICATE, fields)) => decode_fields(fields).map(Message::Replicate),
            Some((&REPLICATE_RESPONSE, fields)) => {
                decode_fields(fields).map(|(request, reply)| Message::ReplicateResponse { request, reply })
            }
            _ => decode_fields(bytes),
        }
    }
}

pub(super) fn decode_fields<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, rmp_serde::decode::Error> {
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(bytes);
    deserializer.set_max_depth(Message::MAX_DEPTH);
    T::deserialize(&mut deserializer)
}

/// A request for a node's status or usage, or the response. The driver handles these, and replication does not use them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReportMessage {
    /// Requests the receiver's report.
    Request {
        /// The sender's id for the request.
        request: u64,
    },
    /// The response to [`ReportMessage::Request`].
    Response {
        /// The id from the request.
        request: u64,
        /// The report, in the format of the HTTP API.
        json: String,
    },
    /// Samples and events for the receiver's history of the cluster.
    History {
        /// JSON, so that a receiver can ignore the parts that a later version adds.
        json: String,
    },
    /// A message about quotas and the sizes of namespaces.
    Quota(QuotaMessage),
}

/// A clock measurement between nodes. The protocol tolerates loss, delay, duplication and reordering.
/// See docs/internals/cluster-time.md.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TimeMessage {
    /// Requests the receiver's clock readings.
    Request {
        /// The sender's monotonic time in microseconds plus a constant of its process. The receiver only returns it.
        sent_at: u64,
    },
    /// The response to [`TimeMessage::Request`].
    Response {
        /// The time from the request.
        sent_at: u64,
        /// The reading of the sender's own wall clock.
        wall: WallTime,
        /// The sender's estimate of the cluster time, if it has one.
        cluster: Option<WallTime>,
    },
    /// Reports that the sender's timers are late (slow-node rule).
    Lag {
        /// The share of the last measurement by which they were late.
        percent: u8,
        /// For how many more milliseconds the sender is slow, or 0 if it is not.
        slow_for_ms: u64,
    },
}

/// A message of a hint check, which finds the partitions for which any node holds a hint (purge rule).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HintCheckMessage {
    /// Requests the result of the next round that the receiver starts.
    Request {
        /// The sender's id for the request.
        request: u64,
    },
    /// Requests a report from each shard of the receiver.
    Query {
        /// The sender's id for the round.
        round: u64,
        /// The receiver reports only if this is its only live layout version.
        layout: u64,
    },
    /// One shard's response to [`HintCheckMessage::Query`].
    Report {
        /// The id from the query.
        round: u64,
        /// The index of the shard.
        shard: usize,
        /// The number of shards of the sender.
        shards: usize,
        /// The partitions for which the shard has durable or pending hints.
        hinted: BTreeSet<PartitionId>,
    },
    /// The response to [`HintCheckMessage::Request`], once all shards of all nodes have reported.
    Response {
        /// The id from the request.
        request: u64,
        /// The layout version of the round.
        layout: u64,
        /// The partitions in any report.
        hinted: BTreeSet<PartitionId>,
    },
}

impl From<HintCheckMessage> for Message {
    fn from(message: HintCheckMessage) -> Self {
        Message::HintCheck(message)
    }
}

/// A summary of the client reads and writes that a node finished within some period.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientLoad {
    /// Requests per second.
    pub per_second: u64,
    /// A high percentile of their latency in microseconds, or 0 if there were none.
    pub tail_us: u64,
}

impl From<AntiEntropyMessage> for Message {
    fn from(message: AntiEntropyMessage) -> Self {
        Message::AntiEntropy(message)
    }
}

/// Identifies a read or replicate request, and the component of the sender that handles the response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestId {
    /// A client read.
    Read(ReadId),
    /// A client write, which reads contexts and then replicates.
    Write(WriteId),
    /// A write that is resent, under a new number, to confirm a copy.
    Recheck(WriteId, u64),
    /// The delivery of a hint.
    Handoff(HandoffId),
    /// A key that is pushed to the other owners before actor GC.
    ActorGc(u64),
    /// A read that tests whether a primary responds, before a conditional write is forwarded to it.
    Probe(u64),
    /// A chosen write, which supersedes the versions in its context.
    Strong(u64),
    /// A read of a chunk, whose response is bulk data.
    ChunkRead(ReadId),
    /// A copy for another site that the quorum of its write does not need. It is bulk data.
    BackgroundWrite(WriteId),
    /// A chosen change of a strong key, which also supersedes all eventual versions (adoption rule).
    StrongChange(u64),
}

impl RequestId {
    /// Returns the request's number. It is unique on the sender and identifies the sender's shard.
    pub fn number(self) -> u64 {
        match self {
            RequestId::Read(ReadId(number))
            | RequestId::ChunkRead(ReadId(number))
            | RequestId::Write(WriteId(number))
            | RequestId::BackgroundWrite(WriteId(number))
            | RequestId::Recheck(_, number)
            | RequestId::Handoff(HandoffId(number))
            | RequestId::ActorGc(number)
            | RequestId::Probe(number)
            | RequestId::Strong(number)
            | RequestId::StrongChange(number) => number,
        }
    }
}

/// Identifies a read on its coordinator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ReadId(pub u64);

/// Identifies a write on its coordinator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct WriteId(pub u64);

/// Identifies one attempt to deliver a hint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HandoffId(pub u64);

/// The information that a node adds when it forwards a client's write. The default describes a write that was not
/// forwarded.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forwarding {
    /// Whether a bootstrapping replica may coordinate the write.
    pub eligibility: Eligibility,
    /// The sender's zone, if the write has a local quorum.
    pub zone: Option<String>,
    /// Unused. It keeps its position in the encoding of cluster version 5.
    pub contexts: Vec<(NodeId, Outline)>,
    /// Unused, like `contexts`.
    pub layout: u64,
}

impl Forwarding {
    /// Returns the zone of the write's local quorums, given the coordinator's `own` zone.
    pub fn zone_or<'a>(&'a self, own: &'a str) -> &'a str {
        self.zone.as_deref().unwrap_or(own)
    }
}

/// The primaries that may coordinate a forwarded write (complete-replica rule).
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Eligibility {
    /// Only complete primaries. Others fail it as not ready, without writing anything.
    #[default]
    Complete,
    /// Any owner, because no complete primary was available.
    Any,
}

/// A request for a key's durable state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadRequest {
    /// The sender's id for the request.
    pub request: RequestId,
    /// The key to read.
    pub key: Key,
    /// The state that the sender already has, which the response may omit.
    pub known: Option<KnownState>,
    /// Whether the response must include values.
    pub want: Want,
    /// The layout version that the sender uses for reads.
    pub layout: u64,
}

/// Hashes of the state that a coordinator already has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownState {
    /// Hash of its live dots.
    pub live_hash: u64,
    /// Hash of its context.
    pub context_hash: u64,
}

/// The parts of a key's state that a read requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Want {
    /// The versions with their values, and the context.
    Values,
    /// Only the live dots and the context.
    Outline,
}

/// A replica's response to a read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadReply {
    /// The state equals the request's [`KnownState`] (unchanged-response rule).
    Same,
    /// The live dots equal the known ones, but the context differs.
    SameVersions {
        /// The replica's context.
        context: DotSet,
    },
    /// The full state.
    State(Filled),
    /// The state without values.
    Outline(Outline),
    /// The response does not count toward R: the replica is bootstrapping, or it rejects the sender's layout version
    /// (complete-replica rule).
    NotReady,
    /// The record could not be read. This never means "not found".
    Failed,
}

/// A key's state for the receiver to merge, or to hold as a hint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicateRequest {
    /// The sender's id for the request, or `None` if it wants no response.
    pub request: Option<RequestId>,
    /// The key to update.
    pub key: Key,
    /// The key's versions and full context.
    pub state: Filled,
    /// Dots whose full effect is contained in `state`.
    pub dots: DotSet,
    /// The primaries for which the receiver must hold a hint. Empty if the receiver is itself an owner.
    pub hint_for: Vec<NodeId>,
    /// The sender's newest layout version or, for read repair, the version that the read used.
    pub layout: u64,
}

/// A replica's response to a replicate request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoreReply {
    /// The state is durable.
    Durable {
        /// The replica's actor, which identifies its disk.
        actor: Actor,
        /// The bootstrapping nodes that recently pulled from the replica, with their new actors. An acknowledgement
        /// that such a node sent under another actor may refer to a lost disk (acknowledgement-counting rule).
        rebuilt: Vec<(NodeId, Actor)>,
    },
    /// The state was not stored.
    Refused(Refusal),
}

/// The reason why a replica did not store a state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The disk is full, the append failed, or the merged siblings are too large for a record.
    DiskFull,
    /// The hint budget is used up.
    HintsFull,
    /// Too many updates are waiting for the key, or the disk is behind or stalled.
    Overloaded,
    /// The replica cannot read or trust its own state of the key.
    Unreadable,
    /// The replica does not have the role that the sender assumed, the sender's layout version has ended, or the sender
    /// has been declared dead.
    NotOwner,
    /// The write's actor has been collected on the replica (actor-GC rule).
    Collected,
}

/// A message of a key listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListMessage {
    /// Requests the receiver's next keys in some partitions.
    Request {
        /// The sender's id for the request.
        request: u64,
        /// The key range and page size.
        query: Box<KeyQuery>,
        /// The partitions to list. A fallback gets none, and responds with an empty page.
        partitions: Vec<PartitionId>,
        /// The layout version that the sender uses for reads.
        layout: u64,
        /// The fingerprint of the sender's own replicas of these partitions, if it lists them too.
        known: Option<u64>,
    },
    /// The response to [`ListMessage::Request`].
    Response {
        /// The id from the request.
        request: u64,
        /// The keys, or `None` if none of the partitions could be listed.
        page: Option<Box<KeyPage>>,
        /// The requested partitions for which the page must not be counted, because the sender has no complete replica
        /// of them.
        refused: Vec<PartitionId>,
        /// The [`KeyPage::clocks`].
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        clocks: Vec<(PartitionId, DotSet)>,
    },
    /// Replaces the response if the replicas have the fingerprint in the request (fingerprint rule).
    Unchanged {
        /// The id from the request.
        request: u64,
    },
}
