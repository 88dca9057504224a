//! Messages between nodes over QUIC: best effort, authenticated, bounded. docs/wire-protocol.md has the page.
//!
//! ```text
//!   node --send--> Peer: queue, bulk queue --one connection per direction--> Reader --Received--> node
//!                        one task: dial, write                Acceptor: who are you?
//! ```
//!
//! Owns: the data endpoint's socket, connections, queues; how a message looks on the wire. Must not know:
//! what messages mean, who is a member, what is up. Invariant: a message is delivered whole, once or not
//! at all, under the identity that TLS has proved; whatever one peer does costs the others nothing.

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

pub(super) use quic::accept::{Acceptor, JoinHandler, peer_of};
pub(super) use quic::close::Close;
pub(super) use quic::counters::Counters;
pub(super) use quic::endpoint::{
    DialError, EndpointKeys, JOIN_PROTOCOL, Purpose, configs, dial, dial_at, join_transport_config, open, resolve,
};
pub(super) use quic::refusal::{NO_SUCH_PROTOCOL, advice, alert_of};
