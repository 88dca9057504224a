//! Lets the endpoints of all shards share one UDP port.
//!
//! The connection ids of a shard connection consist of [`PREFIX`], a shard number and random bytes. The kernel delivers
//! their packets to that shard's socket, and all other packets to the first socket.

use super::dual_stack::unbound_socket;
use dunlin_host::platform::platform;
use quinn::{ConnectionId, ConnectionIdGenerator};
use quinn_proto::InvalidCid;
use socket2::SockRef;
use std::io;
use std::net::UdpSocket;
use std::time::Duration;

/// Long enough that the random id of another connection practically never starts with it.
const PREFIX: [u8; 4] = *b"DNLS";

/// RFC 9000 requires this many unpredictable bytes in the id of the first packet.
const RANDOM_BYTES: usize = 8;

/// Generates the connection ids of one shard.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ShardIds {
    shard: u8,
}

impl ShardIds {
    pub(crate) fn new(shard: u8) -> Self {
        Self { shard }
    }

    pub(crate) fn generate(self) -> ConnectionId {
        let random: [u8; RANDOM_BYTES] = rand::random();
        ConnectionId::new(&[PREFIX.as_slice(), &[self.shard], &random].concat())
    }
}

impl ConnectionIdGenerator for ShardIds {
    fn generate_cid(&mut self) -> ConnectionId {
        self.generate()
    }

    /// Makes the endpoint ignore packets of unknown connections. A stateless reset has no connection id, so it would not
    /// reach the peer's shard. The peer closes its shard connections when the shared one is reset.
    fn validate(&self, _id: &ConnectionId) -> Result<(), InvalidCid> {
        Err(InvalidCid)
    }

    fn cid_len(&self) -> usize {
        PREFIX.len() + 1 + RANDOM_BYTES
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

/// Returns the shard number in a connection id, or `None` if the id is not that of a shard connection.
pub(super) fn shard_of(id: &ConnectionId) -> Option<u8> {
    id.strip_prefix(&PREFIX)?.first().copied()
}

/// Binds a socket to the address of `first` for each further one of `shards` shards, in shard order. Returns none if
/// the system cannot steer packets.
pub(crate) fn shard_sockets(first: &UdpSocket, shards: u8) -> Vec<UdpSocket> {
    if shards <= 1 {
        return Vec::new();
    }
    share_port(first, shards).unwrap_or_else(|error| {
        tracing::info!(%error, "cannot steer packets to shards; the first shard handles all peer connections");
        Vec::new()
    })
}

fn share_port(first: &UdpSocket, shards: u8) -> io::Result<Vec<UdpSocket>> {
    let address = first.local_addr()?;
    // `first` was bound without this option, so that binding fails if another node has the port.
    SockRef::from(first).set_reuse_port(true)?;
    let mut sockets = Vec::new();
    for _ in 1..shards {
        let socket = unbound_socket(address)?;
        socket.set_reuse_port(true)?;
        socket.bind(&address.into())?;
        sockets.push(socket.into());
    }
    platform().steer_quic_packets(first, PREFIX, shards)?;
    platform().disable_receive_offload(first)?;
    Ok(sockets)
}
