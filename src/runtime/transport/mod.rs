//! Messaging between nodes over QUIC with mutual TLS.
//!
//! ```text
//!   Transport::send --> Peer (one queue per priority) --QUIC--> Acceptor, StreamReader --Received--> shard
//! ```
//!
//! Each pair of nodes has one shared connection per direction, and a busy shard opens its own ([`ShardSender`]).
//! Delivery is best effort: a message arrives whole and at most once, attributed to the node that TLS authenticated.
//! All queues are bounded, and each peer has its own send queues.
//! See docs/internals/wire-protocol.md.

pub mod detector;
mod frame;
mod inboxes;
mod peer;
mod peer_names;
mod peers;
mod priority;
mod queue;
mod quic;
mod reader;
mod received;
mod shard_connection;
mod shard_endpoints;
mod shard_sender;
mod versions;

pub use frame::{Decoder, Encoder, FRAME_HEADER_BYTES, FrameError, PREAMBLE_BYTES, Preamble, StreamKind};
pub use peers::{Transport, TransportConfig};
pub use quic::counters::{CounterSet, TransportCounters};
pub use quic::endpoint::{DialError, JOIN_PROTOCOL, TransportError, dial, join_transport_config};
pub use quic::limits;
pub use received::Received;
pub use shard_sender::ShardSender;
pub use versions::Versions;

pub use peer::Duplicate;
pub use quic::accept::JoinHandler;
pub(super) use quic::accept::{Acceptor, peer_of};
pub use quic::close::Close;
pub(super) use quic::counters::Counters;
pub use quic::dual_stack::DualStackEndpoint;
pub(super) use quic::endpoint::{EndpointKeys, Purpose, configs, dial_any, dial_at, open, resolve};
pub use quic::refusal::{NO_SUCH_PROTOCOL, alert_of};
pub use quic::slots::Slots;
