//! The QUIC endpoints of the shards other than the first, which uses the node's data endpoint.

use super::quic::close::Close;
use super::quic::dual_stack::DualStackEndpoint;
use super::quic::endpoint::{Purpose, configs, shard_endpoint_config};
use super::quic::steering::{ShardIds, shard_sockets};
use dunlin_host::platform::platform;
use dunlin_host::tls::certificates::{CertificateError, TlsFiles};
use quinn::{ClientConfig, ServerConfig};
use std::collections::BTreeMap;
use std::io;
use std::net::UdpSocket;
use std::sync::Arc;

/// The sockets and endpoints that share the port of the data endpoint.
pub(super) struct ShardEndpoints {
    /// The sockets of the shards that have not started.
    sockets: BTreeMap<u8, UdpSocket>,
    /// They stay open until the transport is dropped, because closing a socket makes the kernel renumber the others.
    endpoints: Vec<DualStackEndpoint>,
    server: ServerConfig,
    client: ClientConfig,
}

impl ShardEndpoints {
    /// Binds the sockets next to `first`, the socket of the data endpoint.
    pub(super) fn bind(first: &UdpSocket, shards: usize, tls: &TlsFiles) -> Result<Self, CertificateError> {
        let (server, client) = configs(tls, Purpose::Shard)?;
        let sockets = shard_sockets(first, u8::try_from(shards).unwrap_or(u8::MAX));
        Ok(Self { sockets: (1..=u8::MAX).zip(sockets).collect(), endpoints: Vec::new(), server, client })
    }

    /// Returns the number of sockets on the port, including that of the data endpoint.
    pub(super) fn socket_count(&self) -> u8 {
        u8::try_from(1 + self.sockets.len() + self.endpoints.len()).unwrap_or(u8::MAX)
    }

    /// Starts a shard's endpoint on the current tokio runtime. Returns `None` if the shard has no socket.
    pub(super) fn start(&mut self, shard: u8) -> io::Result<Option<DualStackEndpoint>> {
        let Some(socket) = self.sockets.remove(&shard) else { return Ok(None) };
        let config = shard_endpoint_config(shard);
        let endpoint = DualStackEndpoint::on_socket(socket.try_clone()?, config, Some(self.server.clone()))?;
        // quinn has just enabled it.
        platform().disable_receive_offload(&socket)?;
        self.endpoints.push(endpoint.clone());
        Ok(Some(endpoint))
    }

    /// Returns the configuration for dialing the peer's shard that corresponds to `shard`.
    pub(super) fn client(&self, shard: u8) -> ClientConfig {
        let mut client = self.client.clone();
        client.initial_dst_cid_provider(Arc::new(move || ShardIds::new(shard).generate()));
        client
    }

    /// Uses `tls` for new connections.
    pub(super) fn replace_tls(&mut self, tls: &TlsFiles) -> Result<(), CertificateError> {
        (self.server, self.client) = configs(tls, Purpose::Shard)?;
        for endpoint in &self.endpoints {
            endpoint.listening().set_server_config(Some(self.server.clone()));
        }
        Ok(())
    }

    pub(super) fn started(&self) -> Vec<DualStackEndpoint> {
        self.endpoints.clone()
    }

    /// Closes all connections and refuses new ones.
    pub(super) fn close(&mut self) {
        self.sockets.clear();
        for endpoint in &self.endpoints {
            endpoint.close(Close::Stopping.code(), Close::Stopping.reason());
        }
    }
}
