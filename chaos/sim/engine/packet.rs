//! Messages in transit, optionally in their wire encoding.

use crate::config::Encoding;
use dunlin_core::replication::{
    AntiEntropyMessage, ListMessage, Message, PullRequest, PullResponse, ReadRequest, ReplicateRequest, RequestId,
    StrongMessage, WatchMessage,
};
use dunlin_model::base::ClusterVersion;
use std::rc::Rc;
use xxhash_rust::xxh3::xxh3_64;

/// A message in transit, and the cluster version of its format. All its receivers share one copy.
#[derive(Debug, Clone)]
pub(crate) enum Packet {
    Direct(Rc<Message>, ClusterVersion),
    Encoded(Rc<[u8]>, ClusterVersion),
}

impl Packet {
    /// Wraps a message. Fails if encoding and decoding do not reproduce it.
    pub(crate) fn pack(message: Message, encoding: Encoding, version: ClusterVersion) -> Result<Packet, String> {
        if encoding == Encoding::Direct {
            return Ok(Packet::Direct(Rc::new(message), version));
        }
        let mut bytes = Vec::new();
        message.encode(&mut bytes).map_err(|error| format!("cannot encode {message:?}: {error}"))?;
        let packet = Packet::Encoded(bytes.into(), version);
        match packet.unpack(version)? {
            back if back == message => Ok(packet),
            back => Err(format!("{message:?} was decoded as {back:?}")),
        }
    }

    /// Returns the encoded size in bytes, or 0 if the message is not encoded.
    pub(crate) fn size(&self) -> usize {
        match self {
            Packet::Direct(..) => 0,
            Packet::Encoded(bytes, _) => bytes.len(),
        }
    }

    /// Returns a copy of the message, as a binary that supports cluster versions up to `newest` decodes it.
    pub(crate) fn unpack(&self, newest: ClusterVersion) -> Result<Message, String> {
        match self {
            Packet::Direct(_, version) | Packet::Encoded(_, version) if *version > newest => {
                Err(format!("cannot decode a message of cluster version {version}"))
            }
            Packet::Direct(message, _) => Ok(Message::clone(message)),
            Packet::Encoded(bytes, _) => {
                Message::decode(bytes).map_err(|error| format!("cannot decode a message: {error}"))
            }
        }
    }
}

/// Returns a cheap hash of a message's main fields for the trace.
pub(crate) fn fingerprint(message: &Message) -> u64 {
    let numbers: [u64; 4] = match message {
        Message::Forward { request, command, .. } => [*request, command.key.hash64(), command.options.timeout_ms, 0],
        Message::ForwardResponse { request, .. } => [*request, 0, 0, 0],
        Message::Read(ReadRequest { request, key, known, .. }) => {
            [request.number(), key.hash64(), known.map_or(0, |k| k.context_hash), 0]
        }
        Message::ReadResponse { request, .. } => [request.number(), 0, 0, 0],
        Message::Replicate(ReplicateRequest { request, key, state, dots, .. }) => [
            request.map_or(0, RequestId::number),
            key.hash64(),
            state.context.hash64() ^ state.live_hash(),
            dots.hash64(),
        ],
        Message::ReplicateResponse { request, .. } => [request.number(), 0, 0, 0],
        Message::AntiEntropy(AntiEntropyMessage::ClockDigest { session, digest }) => [*session, *digest, 0, 0],
        Message::AntiEntropy(AntiEntropyMessage::ClocksDiffer { session }) => [*session, 0, 0, 0],
        Message::AntiEntropy(AntiEntropyMessage::ClockQuery { session, clocks }) => {
            [*session, clocks.len() as u64, clocks.iter().fold(0, |sum, clock| sum ^ clock.clock_hash), 0]
        }
        Message::AntiEntropy(AntiEntropyMessage::ClockResponse { session, clocks, .. }) => {
            [*session, clocks.len() as u64, clocks.iter().fold(0, |sum, report| sum ^ report.clock.hash64()), 0]
        }
        Message::AntiEntropy(AntiEntropyMessage::Pull(PullRequest {
            session,
            dots,
            full_sync_from: listing_from,
            ..
        })) => [*session, dots.hash64(), listing_from.unwrap_or(1), 0],
        Message::AntiEntropy(AntiEntropyMessage::PullResponse(PullResponse { session, objects, next, .. })) => {
            let states = objects.iter().fold(0, |sum, object| sum ^ object.state.live_hash());
            [*session, objects.len() as u64, states, next.unwrap_or(1)]
        }
        Message::List(ListMessage::Request { request, query, partitions, .. }) => {
            [*request, query.limit as u64, xxh3_64(&query.from), partitions.len() as u64]
        }
        Message::List(ListMessage::Unchanged { request }) => [*request, 0, 0, 0],
        Message::List(ListMessage::Response { request, page, refused, .. }) => {
            let keys = page.iter().flat_map(|page| &page.keys).fold(0, |sum, key| sum ^ key.hash64());
            [*request, keys, u64::from(page.is_some()), refused.len() as u64]
        }
        Message::Report(_) | Message::HintCheck(_) => [0; 4],
        Message::ReadAnnouncement(read) => [read.0, 0, 0, 0],
        Message::ReplicateChosen(stamp, write) => [stamp.round, write.key.hash64(), 0, 0],
        Message::BulkProgress => [0; 4],
        Message::LatencyQuery { request, period_ms } => [*request, *period_ms, 0, 0],
        Message::LatencyResponse { request, load } => [*request, load.per_second, load.tail_us, 0],
        Message::Strong(StrongMessage::Request(id, _) | StrongMessage::Response(id, _)) => [*id, 0, 0, 0],
        Message::Watch(WatchMessage::EndRequest(id) | WatchMessage::EndResponse(id, _)) => [*id, 0, 0, 0],
        Message::Watch(WatchMessage::Close(session)) => [*session, 0, 0, 0],
        Message::Watch(WatchMessage::Requests(batch)) => [batch.session, batch.received, batch.first, 0],
        Message::Watch(WatchMessage::Updates(log, batch)) => [batch.session, batch.received, batch.first, *log],
        Message::Layout(message) => [hash_of_numbers(message), 0, 0, 0],
        Message::Run(report) => [report.serial, report.sender.position.log, u64::from(report.admits), 0],
        Message::Policy(message) => [hash_of_numbers(message), 0, 0, 0],
        Message::Time(message) => [hash_of_numbers(message), 0, 0, 0],
    };
    let bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_le_bytes()).collect();
    xxh3_64(&bytes)
}

/// Hashes the digits of the `Debug` output, so that renaming a field or variant keeps the hash.
fn hash_of_numbers(message: &impl std::fmt::Debug) -> u64 {
    let digits: Vec<u8> = format!("{message:?}").bytes().filter(u8::is_ascii_digit).collect();
    xxh3_64(&digits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_encoding_is_reported() {
        let message = Message::AntiEntropy(AntiEntropyMessage::ClockQuery { session: 7, clocks: Vec::new() });
        let Ok(Packet::Encoded(bytes, _)) = Packet::pack(message.clone(), Encoding::Wire, ClusterVersion::V5) else {
            panic!("expected an encoded packet")
        };
        assert_eq!(Packet::Encoded(bytes.clone(), ClusterVersion::V5).unpack(ClusterVersion::V5), Ok(message));
        assert!(
            Packet::Encoded(bytes[..bytes.len() - 1].into(), ClusterVersion::V5).unpack(ClusterVersion::V5).is_err()
        );
    }
}
