//! The wire format of a stream: a preamble followed by length-prefixed MessagePack frames.

use super::quic::limits::{READ_BYTES, RETAINED_BUFFER_BYTES};
use bytes::{Buf, Bytes, BytesMut};
use dunlin_core::replication::Message;
use dunlin_model::base::{ClusterVersion, NodeVersions, VersionRange};

/// The size of a preamble in bytes.
pub const PREAMBLE_BYTES: usize = 16;

/// The size of a frame header, which holds the body length as a little-endian `u32`.
pub const FRAME_HEADER_BYTES: usize = 4;

const MAGIC: [u8; 4] = *b"DNLN";

/// The first bytes of every stream, which identify the protocol, the kind of stream and the sending process.
/// Its encoding is the same in all cluster versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Preamble {
    /// The kind of stream.
    pub kind: StreamKind,
    /// The sender's boot id, a random number that changes at every start.
    pub boot_id: u64,
    /// The sender's cluster versions.
    pub versions: NodeVersions,
}

/// The purpose of a stream. Its discriminant is the code in the preamble.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamKind {
    /// Latency-sensitive messages from the dialing side.
    Foreground = 1,
    /// Latency-sensitive messages from the dialing side that would delay those of [`Self::Foreground`].
    Large = 4,
    /// Chunks and background messages from the dialing side.
    Bulk = 2,
    /// A stream without frames from the accepting side, which confirms that the dialing side was authenticated.
    Hello = 3,
}

/// An error in encoding or decoding a stream. A peer that sends invalid data is disconnected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The preamble is invalid.
    #[error("not a Dunlin stream")]
    BadPreamble,
    /// The preamble did not arrive in time.
    #[error("timed out waiting for the start of a stream; one of the nodes may be overloaded")]
    PreambleTimeout,
    /// The preamble has no valid version range.
    #[error("the peer runs a development build without cluster versions")]
    NoVersions,
    /// A frame is empty or exceeds the size limit.
    #[error("invalid frame length {length}; expected 1 to {limit} bytes")]
    Length {
        /// The body length in bytes.
        length: usize,
        /// The maximum body length in bytes.
        limit: usize,
    },
    /// The frame body is not a valid message.
    #[error("not a message: {0}")]
    Body(String),
}

/// Encodes messages as frames, reusing one buffer.
#[derive(Debug, Default)]
pub struct Encoder {
    buffer: Vec<u8>,
}

/// Decodes messages from a byte stream that arrives in arbitrary chunks.
#[derive(Debug)]
pub struct Decoder {
    buffer: BytesMut,
    max_frame_bytes: usize,
}

impl Preamble {
    /// Encodes the preamble.
    pub fn encode(self) -> [u8; PREAMBLE_BYTES] {
        let mut bytes = [0; PREAMBLE_BYTES];
        let (head, boot_id) = bytes.split_at_mut(8);
        let (magic, rest) = head.split_at_mut(4);
        magic.copy_from_slice(&MAGIC);
        let NodeVersions { supported, current } = self.versions;
        rest.copy_from_slice(&[supported.oldest.0, supported.newest.0, self.kind as u8, current.0]);
        boot_id.copy_from_slice(&self.boot_id.to_le_bytes());
        bytes
    }

    /// Decodes a preamble, checking the magic bytes, version and stream kind.
    pub fn decode(bytes: [u8; PREAMBLE_BYTES]) -> Result<Self, FrameError> {
        let mut rest = &bytes[..];
        if rest.get(..4) != Some(&MAGIC[..]) {
            return Err(FrameError::BadPreamble);
        }
        rest.advance(4);
        let supported = VersionRange { oldest: ClusterVersion(rest.get_u8()), newest: ClusterVersion(rest.get_u8()) };
        let kind = StreamKind::from_code(rest.get_u8()).ok_or(FrameError::BadPreamble)?;
        let versions = NodeVersions { supported, current: ClusterVersion(rest.get_u8()) };
        if supported.oldest > supported.newest {
            return Err(FrameError::NoVersions);
        }
        Ok(Self { kind, versions, boot_id: rest.get_u64_le() })
    }
}

impl StreamKind {
    fn from_code(code: u8) -> Option<Self> {
        [StreamKind::Foreground, StreamKind::Large, StreamKind::Bulk, StreamKind::Hello]
            .into_iter()
            .find(|kind| *kind as u8 == code)
    }
}

impl Encoder {
    /// Encodes a message as a frame with its header. Fails if the body exceeds `max_frame_bytes`.
    pub fn encode(&mut self, message: &Message, max_frame_bytes: usize) -> Result<Bytes, FrameError> {
        self.write(message, max_frame_bytes)?;
        Ok(self.take_frame())
    }

    /// Like [`Self::encode`], but leaves the frame in the encoder's buffer.
    pub(super) fn write(&mut self, message: &Message, max_frame_bytes: usize) -> Result<(), FrameError> {
        self.buffer.clear();
        self.buffer.extend_from_slice(&[0; FRAME_HEADER_BYTES]);
        message.encode(&mut self.buffer).map_err(|error| FrameError::Body(error.to_string()))?;
        let length = self.buffer.len() - FRAME_HEADER_BYTES;
        let header = u32::try_from(length).ok().filter(|_| length <= max_frame_bytes);
        let Some(header) = header else {
            self.shrink();
            return Err(FrameError::Length { length, limit: max_frame_bytes });
        };
        for (byte, value) in self.buffer.iter_mut().zip(header.to_le_bytes()) {
            *byte = value;
        }
        Ok(())
    }

    /// Returns the frame of the last [`Self::write`].
    pub(super) fn frame(&self) -> &[u8] {
        &self.buffer
    }

    /// Returns [`Self::frame`]. A buffer that is too large to keep is returned itself, and a smaller one is copied.
    pub(super) fn take_frame(&mut self) -> Bytes {
        if self.buffer.capacity() > RETAINED_BUFFER_BYTES {
            return std::mem::take(&mut self.buffer).into();
        }
        Bytes::copy_from_slice(&self.buffer)
    }

    fn shrink(&mut self) {
        if self.buffer.capacity() > RETAINED_BUFFER_BYTES {
            self.buffer = Vec::new();
        }
    }
}

impl Decoder {
    /// Creates a decoder. Frames above `max_frame_bytes` are rejected as soon as their header arrives.
    pub fn new(max_frame_bytes: usize) -> Self {
        Self { buffer: BytesMut::new(), max_frame_bytes }
    }

    /// Returns buffer space for the next read, at most [`READ_BYTES`]. The buffer grows only with received data, never
    /// based on the length in a header.
    pub fn read_buffer(&mut self) -> bytes::buf::Limit<&mut BytesMut> {
        // `capacity` omits the bytes that have been decoded, whereas `try_reclaim` considers the whole allocation.
        if self.buffer.is_empty() && self.buffer.try_reclaim(RETAINED_BUFFER_BYTES + 1) {
            self.buffer = BytesMut::new();
        }
        self.buffer.reserve(READ_BYTES);
        bytes::BufMut::limit(&mut self.buffer, READ_BYTES)
    }

    /// Returns whether all received bytes have been decoded.
    pub(super) fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Counts the complete frames in the buffer without decoding them, up to `limit`.
    pub(super) fn whole_frames(&self, limit: usize) -> usize {
        let behind = std::iter::successors(Some(&*self.buffer), |bytes| {
            let (header, rest) = bytes.split_first_chunk::<FRAME_HEADER_BYTES>()?;
            rest.get(u32::from_le_bytes(*header) as usize..)
        });
        behind.skip(1).take(limit).count()
    }

    /// Returns the next message and its frame size, or `None` if no complete frame is buffered.
    pub fn next_message(&mut self) -> Result<Option<(Message, usize)>, FrameError> {
        let mut messages = Vec::new();
        let bytes = self.decode_into(&mut messages)?;
        Ok(messages.pop().zip(bytes))
    }

    /// Like [`Self::next_message`], but appends the message to `messages`, which saves two copies of it.
    pub(super) fn decode_into(&mut self, messages: &mut Vec<Message>) -> Result<Option<usize>, FrameError> {
        let Some(header) = self.buffer.first_chunk::<FRAME_HEADER_BYTES>() else { return Ok(None) };
        let length = u32::from_le_bytes(*header) as usize;
        if length == 0 || length > self.max_frame_bytes {
            return Err(FrameError::Length { length, limit: self.max_frame_bytes });
        }
        let end = FRAME_HEADER_BYTES + length;
        let Some(body) = self.buffer.get(FRAME_HEADER_BYTES..end) else { return Ok(None) };
        match Message::decode(body) {
            Ok(message) => messages.push(message),
            Err(error) => return Err(FrameError::Body(error.to_string())),
        }
        self.buffer.advance(end);
        Ok(Some(end))
    }
}

#[cfg(test)]
mod tests;
