//! The wire format of membership messages: a format byte, a header, and records until the end. There are no count
//! fields, so decoding allocates only in proportion to the bytes received.

use crate::membership::members::{
    BUCKETS, Fingerprints, MAX_INCARNATION, MAX_MEMBERS, MAX_RECORD_BYTES, Record, encode_into, encode_one,
};
use bytes::Bytes;
use dunlin_model::base::{ClusterId, NodeId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::Cursor;

/// Maximum datagram size in bytes. With QUIC overhead it fits the minimum UDP payload of 1,200 bytes.
pub const MAX_DATAGRAM_BYTES: usize = 1100;

/// Maximum size of a full sync message in bytes: the header plus one bucket of the largest cluster. A node that lacks
/// more sends another request.
pub const MAX_FULL_SYNC_BYTES: usize = MAX_MEMBERS / BUCKETS * MAX_RECORD_BYTES + 1024;

/// Initial buffer size, enough for a header and a few brief records.
const TYPICAL_MESSAGE_BYTES: usize = 256;

/// The format version. Messages with another one are rejected.
pub(crate) const FORMAT: u8 = 4;

/// The type of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MessageKind {
    /// Requests an `Ack`.
    #[serde(rename = "p")]
    Ping,
    /// The response to a `Ping`.
    #[serde(rename = "a")]
    Ack,
    /// Carries only records and gets no response.
    #[serde(rename = "w")]
    Gossip,
    /// Asks the receiver to ping this member.
    #[serde(rename = "r")]
    PingRequest(NodeId),
    /// This member responded to a relayed ping.
    #[serde(rename = "f")]
    ForwardedAck(NodeId),
    /// This member has not responded to a relayed ping yet. Shows the requester that the relay is reachable.
    #[serde(rename = "n")]
    Nack(NodeId),
    /// Carries the sender's fingerprints. Sent only over streams.
    #[serde(rename = "q")]
    SyncRequest,
    /// Carries the records of the buckets that differ, as many as fit. Sent only over streams.
    #[serde(rename = "s")]
    SyncResponse,
}

/// The header of every message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) cluster: ClusterId,
    pub(crate) kind: MessageKind,
    /// Chosen by the requester and repeated in the response.
    pub(crate) sequence: u64,
    pub(crate) sender: NodeId,
    /// The sender's incarnation.
    pub(crate) incarnation: u64,
    /// The intended receiver, or `None` for a seed address.
    pub(crate) addressee: Option<NodeId>,
    /// The addressee's incarnation in the sender's table. If it is outdated, the addressee attaches its record to its
    /// next message.
    pub(crate) known_incarnation: Option<u64>,
}

/// A decoded and validated message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) header: Header,
    pub(crate) body: Body,
}

/// The part of a message after the header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Body {
    Records(Vec<Record>),
    /// The body of a `SyncRequest`.
    Fingerprints(Box<Fingerprints>),
}

/// Why a message was rejected as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MessageError {
    /// The message is undecodable, too long, in another format, or contains an invalid record.
    Malformed,
    /// The message is from another cluster.
    ForeignCluster,
}

impl Message {
    /// Decodes and validates a message of at most `limit` bytes for a node of `cluster`.
    pub(crate) fn decode(bytes: &[u8], limit: usize, cluster: ClusterId) -> Result<Message, MessageError> {
        let Some((&FORMAT, body)) = bytes.split_first() else { return Err(MessageError::Malformed) };
        if bytes.len() > limit {
            return Err(MessageError::Malformed);
        }
        let (header, rest): (Header, &[u8]) = decode_one(body)?;
        if header.cluster != cluster {
            return Err(MessageError::ForeignCluster);
        }
        if header.incarnation >= MAX_INCARNATION {
            return Err(MessageError::Malformed);
        }
        let body = match header.kind {
            MessageKind::SyncRequest => {
                Body::Fingerprints(Fingerprints::from_bytes(rest).ok_or(MessageError::Malformed)?.into())
            }
            _ => Body::Records(decode_records(rest, cluster)?),
        };
        Ok(Message { header, body })
    }
}

/// Builds a message within a size limit.
pub(crate) struct MessageWriter {
    bytes: Vec<u8>,
    limit: usize,
}

impl MessageWriter {
    /// Starts a message with its header, which takes at most 80 bytes.
    pub(crate) fn new(header: &Header, limit: usize) -> Self {
        let mut bytes = Vec::with_capacity(TYPICAL_MESSAGE_BYTES);
        bytes.push(FORMAT);
        encode_into(&mut bytes, header);
        Self { bytes, limit }
    }

    /// Returns the number of bytes that still fit.
    pub(crate) fn remaining(&self) -> usize {
        self.limit.saturating_sub(self.bytes.len())
    }

    /// Appends a record and returns true, unless it does not fit.
    pub(crate) fn push(&mut self, record: &Record) -> bool {
        self.push_encoded(&encode_one(record))
    }

    /// Appends encoded bytes and returns true, unless they do not fit.
    pub(crate) fn push_encoded(&mut self, record: &[u8]) -> bool {
        let fits = record.len() <= self.remaining();
        if fits {
            self.bytes.extend_from_slice(record);
        }
        fits
    }

    pub(crate) fn finish(self) -> Bytes {
        self.bytes.into()
    }
}

fn decode_one<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), MessageError> {
    let mut decoder = rmp_serde::Deserializer::new(Cursor::new(bytes));
    let value = T::deserialize(&mut decoder).map_err(|_| MessageError::Malformed)?;
    let rest = usize::try_from(decoder.position()).ok().and_then(|read| bytes.get(read..));
    rest.map(|rest| (value, rest)).ok_or(MessageError::Malformed)
}

fn decode_records(mut rest: &[u8], cluster: ClusterId) -> Result<Vec<Record>, MessageError> {
    let mut records = Vec::new();
    while !rest.is_empty() {
        let (record, after): (Record, &[u8]) = decode_one(rest)?;
        if !record.is_valid(cluster) {
            return Err(MessageError::Malformed);
        }
        records.push(record);
        rest = after;
    }
    Ok(records)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::membership::tests::{CLUSTER, identity};
    use crate::membership::{
        Identity, MAX_ADDRESS_BYTES, MAX_NAME_BYTES, MAX_VERSION_BYTES, MAX_ZONE_BYTES, Member, MemberState,
    };
    use proptest::prelude::*;

    pub(crate) fn ping() -> Header {
        Header {
            cluster: CLUSTER,
            kind: MessageKind::Ping,
            sequence: 1,
            sender: NodeId(1),
            incarnation: 1,
            addressee: None,
            known_incarnation: None,
        }
    }

    fn largest_record() -> Member {
        let address = "a".repeat(MAX_ADDRESS_BYTES);
        let identity = Identity {
            node: NodeId(u64::MAX),
            name: "n".repeat(MAX_NAME_BYTES),
            peer_address: address.clone(),
            membership_address: address.clone(),
            http_address: address,
            zone: "z".repeat(MAX_ZONE_BYTES),
            capacity: u32::MAX,
            version: "v".repeat(MAX_VERSION_BYTES),
            actor: u64::MAX,
            layout_version: u64::MAX,
            layout_hash: u64::MAX,
            ..identity(1)
        };
        Member { identity: identity.into(), incarnation: MAX_INCARNATION - 1, state: MemberState::Suspect }
    }

    fn full(member: &Member) -> Record {
        Record::full(member, Some(NodeId(u64::MAX)))
    }

    /// The addressee's record and the sender's own must always fit together.
    #[test]
    fn two_of_the_largest_records_fit_in_a_datagram() {
        let header = Header {
            cluster: ClusterId(u128::MAX),
            kind: MessageKind::PingRequest(NodeId(u64::MAX)),
            sequence: u64::MAX,
            sender: NodeId(u64::MAX),
            incarnation: u64::MAX,
            addressee: Some(NodeId(u64::MAX)),
            known_incarnation: Some(u64::MAX),
        };
        let mut writer = MessageWriter::new(&header, MAX_DATAGRAM_BYTES);
        assert!(MAX_DATAGRAM_BYTES - writer.remaining() <= 100);
        let addressee = full(&largest_record());
        // A node's own record is never `Suspect`, so it has no accuser.
        let own = Record::full(&largest_record().with_state(MemberState::Alive), Some(NodeId(u64::MAX)));
        assert!(writer.push(&addressee) && writer.push(&own), "{} left", writer.remaining());
        assert!(encode_one(&addressee).len() <= MAX_RECORD_BYTES);
    }

    #[test]
    fn message_round_trips_through_encoding() {
        let mut writer = MessageWriter::new(&ping(), MAX_DATAGRAM_BYTES);
        let member = Member { identity: identity(2).into(), ..largest_record() };
        let records = vec![full(&member), Record::brief(&member, None)];
        assert!(records.iter().all(|record| writer.push(record)));
        let message = Message { header: ping(), body: Body::Records(records) };
        assert_eq!(Message::decode(&writer.finish(), MAX_DATAGRAM_BYTES, CLUSTER), Ok(message));
    }

    #[test]
    fn message_from_another_cluster_is_reported_as_foreign() {
        let bytes = MessageWriter::new(&ping(), MAX_DATAGRAM_BYTES).finish();
        assert_eq!(Message::decode(&bytes, MAX_DATAGRAM_BYTES, ClusterId(99)), Err(MessageError::ForeignCluster));
    }

    #[test]
    fn invalid_message_is_rejected_as_a_whole() {
        let too_long = Identity { zone: "z".repeat(MAX_ZONE_BYTES + 1), ..identity(1) };
        let invalid = [
            Member { identity: too_long.into(), incarnation: 1, state: MemberState::Alive },
            Member { identity: Identity { cluster: ClusterId(99), ..identity(1) }.into(), ..largest_record() },
            Member { incarnation: MAX_INCARNATION, ..largest_record() },
        ];
        for record in invalid.iter().map(full) {
            let mut writer = MessageWriter::new(&ping(), MAX_DATAGRAM_BYTES);
            assert!(writer.push(&record));
            assert_eq!(Message::decode(&writer.finish(), MAX_DATAGRAM_BYTES, CLUSTER), Err(MessageError::Malformed));
        }
        let full = MessageWriter::new(&ping(), MAX_DATAGRAM_BYTES).finish();
        for cut in 0..full.len() {
            assert_eq!(Message::decode(&full[..cut], MAX_DATAGRAM_BYTES, CLUSTER), Err(MessageError::Malformed));
        }
        assert_eq!(Message::decode(&full, full.len() - 1, CLUSTER), Err(MessageError::Malformed));
    }

    proptest! {
        #[test]
        fn arbitrary_and_mutated_bytes_never_panic(
            garbage in proptest::collection::vec(any::<u8>(), 0..1200),
            changes in proptest::collection::vec((any::<usize>(), any::<u8>()), 0..8),
        ) {
            let _ = Message::decode(&garbage, MAX_DATAGRAM_BYTES, CLUSTER);
            let mut writer = MessageWriter::new(&ping(), MAX_DATAGRAM_BYTES);
            writer.push(&full(&Member { identity: identity(2).into(), incarnation: 3, state: MemberState::Down }));
            let mut bytes = writer.finish().to_vec();
            for (index, byte) in changes {
                let index = index % bytes.len();
                bytes[index] = byte;
            }
            let _ = Message::decode(&bytes, MAX_DATAGRAM_BYTES, CLUSTER);
        }
    }
}
