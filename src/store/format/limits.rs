//! Sizes and limits of the frame format.

/// Size of a frame header.
pub(crate) const FRAME_HEADER_BYTES: usize = 28;

/// Alignment of frame offsets. The search for the next frame after corrupt bytes tries only these offsets.
pub(crate) const FRAME_ALIGNMENT: usize = 8;

/// Maximum frame size. Four times the size of 64 siblings of 1 MiB, because replication never rejects siblings. Also
/// bounds the allocation that a corrupt length field can cause.
pub(crate) const MAX_FRAME_BYTES: usize = 256 << 20;

/// Maximum size of a frame's payload.
pub(crate) const MAX_PAYLOAD_BYTES: usize = MAX_FRAME_BYTES - FRAME_HEADER_BYTES;

/// Maximum size of an encoded record. Leaves room to store the record uncompressed and encrypted if the settings
/// change.
pub(crate) const MAX_RECORD_BYTES: usize = MAX_PAYLOAD_BYTES - 2 * TAG_BYTES - NONCE_BYTES;

/// Size of the authentication tag that encryption appends.
pub(crate) const TAG_BYTES: usize = 16;

/// Size of the nonce in a payload that was encrypted before its position was known.
pub(crate) const NONCE_BYTES: usize = 8;
