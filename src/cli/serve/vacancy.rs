//! Checks that no cluster expects one of its nodes at the address where a new cluster is about to be created.

use crate::process::exit::usage;
use anyhow::Result;
use dunlin_host::process::error::ServeError;
use dunlin_host::settings::Settings;
use dunlin_runtime::transport::limits::{HANDSHAKE_TIMEOUT, MAX_BACKOFF};
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::time::timeout;

/// The longest interval at which a node dials a peer that is down.
const DIAL_INTERVAL: Duration = HANDSHAKE_TIMEOUT.saturating_add(MAX_BACKOFF);

/// Fails if a packet arrives at the peer address. This node has then lost its data directory, and a new cluster would
/// answer the clients of the old one. Without the directory, it has no certificate with which to check the sender.
pub(super) async fn check_vacant(settings: &Settings) -> Result<()> {
    let directory = settings.node.data_dir.display();
    let address = settings.node.peer_address;
    let socket =
        UdpSocket::bind(address).await.map_err(|error| ServeError::cannot_listen("peer_address", address, &error))?;
    tracing::info!("{directory} is empty; checking for {DIAL_INTERVAL:?} that no cluster expects a node at {address}");
    let Ok(sender) = timeout(DIAL_INTERVAL, socket.peek_sender()).await else { return Ok(()) };
    Err(usage(format!(
        "{directory} is empty, but {} is trying to reach a node at {address}, so this node has probably lost its data \
         directory. Mount its volume, or replace the node: start it with a new --node-name and --join with a ticket from \
         `dunlin cluster invite`, then run `dunlin cluster replace OLD NEW --dead` and `dunlin cluster apply --wait`. To \
         create a new cluster anyway, run `dunlin serve --init` once with the same settings",
        sender?
    )))
}
