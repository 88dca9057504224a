//! The incoming side of the transport, which decodes a peer's streams and delivers the messages in batches.

use super::frame::{Decoder, Encoder, FrameError, PREAMBLE_BYTES, Preamble, StreamKind};
use super::inboxes::{Closed, Inboxes};
use super::peer::Peer;
use super::peer_names::PeerNames;
use super::priority::Priority;
use super::queue::Frames;
use super::quic::close::Close;
use super::quic::counters::Counters;
use super::quic::limits::{
    BULK_PROGRESS_INTERVAL, BULK_RECEIVED_BYTES, FOREGROUND_RECEIVED_BYTES, HANDSHAKE_TIMEOUT, MAX_RESERVED_MESSAGES,
};
use super::versions::Versions;
use dunlin_core::replication::Message;
use dunlin_model::base::NodeId;
use quinn::{Connection, RecvStream};
use std::sync::Arc;
use std::time::Instant;
use tokio::io::AsyncReadExt;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Returns the outgoing side of a peer, if its address is known.
type FindPeer = Box<dyn Fn(NodeId) -> Option<Arc<Peer>> + Send + Sync>;

/// State shared by all incoming connections of a node.
pub(crate) struct StreamReader {
    boot_id: u64,
    /// The number of sockets on the data port.
    sockets: u8,
    versions: Arc<Versions>,
    max_frame_bytes: usize,
    counters: Arc<Counters>,
    inboxes: Inboxes,
    find_peer: FindPeer,
    names: PeerNames,
    foreground: Arc<Semaphore>,
    large: Arc<Semaphore>,
    bulk: Arc<Semaphore>,
}

/// The reason that reading a stream stopped.
enum End {
    /// The stream, the connection or the inbox was closed.
    Closed,
    /// The peer sent invalid data.
    Malformed(FrameError),
    /// The peer's binary does not support the cluster version.
    Incompatible,
}

impl StreamReader {
    pub(crate) fn new(
        boot_id: u64,
        versions: Arc<Versions>,
        max_frame_bytes: usize,
        counters: Arc<Counters>,
        inboxes: Inboxes,
        names: PeerNames,
        find_peer: FindPeer,
    ) -> Self {
        let foreground = Arc::new(Semaphore::new(FOREGROUND_RECEIVED_BYTES));
        let large = Arc::new(Semaphore::new(FOREGROUND_RECEIVED_BYTES));
        let bulk = Arc::new(Semaphore::new(BULK_RECEIVED_BYTES));
        Self {
            boot_id,
            sockets: 1,
            versions,
            max_frame_bytes,
            counters,
            inboxes,
            find_peer,
            names,
            foreground,
            large,
            bulk,
        }
    }

    /// Announces in each hello that the data port has `sockets` sockets, so that peers can open shard connections.
    pub(crate) fn with_sockets(self, sockets: u8) -> Self {
        Self { sockets, ..self }
    }

    /// Sends the hello that the peer is waiting for, then reads its streams until the connection closes.
    pub(crate) async fn serve(self: Arc<Self>, from: NodeId, connection: Connection) {
        if self.send_hello(&connection).await.is_err() {
            return;
        }
        let mut streams = JoinSet::new();
        loop {
            tokio::select! {
                stream = connection.accept_uni() => match stream {
                    Ok(stream) => drop(streams.spawn(Arc::clone(&self).read(from, stream))),
                    Err(_) => break,
                },
                Some(ended) = streams.join_next() => match ended {
                    Ok(End::Malformed(error)) => {
                        self.counters.malformed.add(1);
                        tracing::warn!(peer = %from, name = self.names.get(from), %error, "disconnecting a peer that sent malformed data");
                        return Close::Malformed.close(&connection);
                    }
                    Ok(End::Incompatible) => return Close::Incompatible.close(&connection),
                    Ok(End::Closed) | Err(_) => {}
                },
            }
        }
        // The connection has closed. Deliver the data that its streams have already buffered.
        while streams.join_next().await.is_some() {}
    }

    async fn send_hello(&self, connection: &Connection) -> Result<(), quinn::WriteError> {
        let mut stream = connection.open_uni().await?;
        let hello = Preamble { kind: StreamKind::Hello, boot_id: self.boot_id, versions: self.versions.get() };
        stream.write_all(&[hello.encode().as_slice(), &[self.sockets]].concat()).await?;
        // Fails only if the stream, and with it the connection, was already reset.
        let _ = stream.finish();
        Ok(())
    }

    async fn read(self: Arc<Self>, from: NodeId, mut stream: RecvStream) -> End {
        let preamble = match read_preamble(&mut stream).await {
            Ok(preamble) => preamble,
            Err(end) => return end,
        };
        let budget = match preamble.kind {
            StreamKind::Foreground => (&self.foreground, FOREGROUND_RECEIVED_BYTES),
            StreamKind::Large => (&self.large, FOREGROUND_RECEIVED_BYTES),
            StreamKind::Bulk => (&self.bulk, BULK_RECEIVED_BYTES),
            StreamKind::Hello => return End::Malformed(FrameError::BadPreamble),
        };
        if let Some(peer) = (self.find_peer)(from) {
            peer.on_incoming(preamble.boot_id);
        }
        let mut backlog_since = None;
        let mut decoder = Decoder::new(self.max_frame_bytes);
        loop {
            match stream.read_buf(&mut decoder.read_buffer()).await {
                Ok(0) | Err(_) => return End::Closed,
                Ok(_) => {}
            }
            // The version can rise while the stream is open. The peer then redials, and learns it from the hello.
            if !self.versions.accept(preamble.versions) {
                return End::Incompatible;
            }
            let (mut messages, bytes, malformed) = drain(&mut decoder);
            // Bulk streams are idle most of the time, and there is one from each peer.
            if preamble.kind == StreamKind::Bulk && decoder.is_empty() {
                decoder = Decoder::new(self.max_frame_bytes);
            }
            if preamble.kind == StreamKind::Foreground || decoder.is_empty() {
                backlog_since = None;
            } else if backlog_since.get_or_insert_with(Instant::now).elapsed() >= BULK_PROGRESS_INTERVAL {
                backlog_since = Some(Instant::now());
                messages.push(Message::BulkProgress);
                self.send_progress(from);
            }
            if !messages.is_empty() && self.deliver(from, messages, bytes.min(budget.1), budget.0).await.is_err() {
                return End::Closed;
            }
            if let Some(error) = malformed {
                return End::Malformed(error);
            }
        }
    }

    fn send_progress(&self, to: NodeId) {
        if let Some(peer) = (self.find_peer)(to)
            && let Ok(frame) = Encoder::default().encode(&Message::BulkProgress, self.max_frame_bytes)
        {
            peer.queue(Priority::Foreground).push(Frames::one(frame));
        }
    }

    async fn deliver(
        &self,
        from: NodeId,
        messages: Vec<Message>,
        bytes: usize,
        budget: &Arc<Semaphore>,
    ) -> Result<(), Closed> {
        self.counters.received.add(messages.len() as u64);
        let permits = u32::try_from(bytes).unwrap_or(u32::MAX);
        let part = Arc::clone(budget).acquire_many_owned(permits).await.map_err(|_| Closed)?;
        self.inboxes.deliver(from, messages, Arc::new(part)).await
    }
}

async fn read_preamble(stream: &mut RecvStream) -> Result<Preamble, End> {
    let mut bytes = [0; PREAMBLE_BYTES];
    match timeout(HANDSHAKE_TIMEOUT, stream.read_exact(&mut bytes)).await {
        Ok(Ok(_)) => Preamble::decode(bytes).map_err(End::Malformed),
        Ok(Err(_)) => Err(End::Closed),
        Err(_) => Err(End::Malformed(FrameError::PreambleTimeout)),
    }
}

/// Decodes all complete frames. Returns the messages, their total size, and the error that stopped decoding, if any.
fn drain(decoder: &mut Decoder) -> (Vec<Message>, usize, Option<FrameError>) {
    let mut messages = Vec::with_capacity(decoder.whole_frames(MAX_RESERVED_MESSAGES));
    let mut total = 0;
    loop {
        match decoder.decode_into(&mut messages) {
            Ok(Some(bytes)) => total += bytes,
            Ok(None) => return (messages, total, None),
            Err(error) => return (messages, total, Some(error)),
        }
    }
}
