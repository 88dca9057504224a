//! Merges member records and spreads them: piggybacked on datagrams, and by periodic full sync.

mod full_sync;
pub(super) mod message;
mod queue;
mod sender;
mod states;
mod suspicion;

pub(super) use full_sync::FullSync;
pub use message::{MAX_DATAGRAM_BYTES, MAX_FULL_SYNC_BYTES};
pub(super) use sender::Gossip;
