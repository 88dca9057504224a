//! Messaging between nodes over QUIC with mutual TLS.
//!
//! ```text
//!   Transport::send --> Peer (foreground and bulk queues) --QUIC--> Acceptor, StreamReader --Received--> shard
//! ```
//!
//! Each pair of nodes has one connection per direction. Delivery is best effort: a message arrives whole and at most
//! once, attributed to the node that TLS authenticated. All queues are bounded, and each peer has its own send queues.
//! See docs/internals/wire-protocol.md.

pub mod detector;
mod frame;
mod inboxes;
mod peer;
mod peer_names;
mod peers;
mod queue;
mod quic;
mod reader;
mod received;

pub use frame::{
    Decoder, Encoder, FRAME_HEADER_BYTES, FrameError, PREAMBLE_BYTES, PROTOCOL_VERSION, Preamble, StreamKind,
};
pub use peers::{Transport, TransportConfig};
pub use quic::counters::TransportCounters;
pub use quic::endpoint::TransportError;
pub use quic::limits;
pub use received::Received;

pub(super) use peer::Duplicate;
pub(super) use quic::accept::{Acceptor, JoinHandler, peer_of};
pub(super) use quic::close::Close;
pub(super) use quic::counters::Counters;
pub(super) use quic::dual_stack::DualStackEndpoint;
pub(super) use quic::endpoint::{
    DialError, EndpointKeys, JOIN_PROTOCOL, Purpose, configs, dial, dial_any, dial_at, join_transport_config, open,
    resolve,
};
pub(super) use quic::refusal::{NO_SUCH_PROTOCOL, advice, alert_of};
pub(super) use quic::slots::Slots;
