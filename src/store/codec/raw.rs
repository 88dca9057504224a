//! Decrypts and decompresses the contents of a store without opening it, so that a migration can decode old records.

use super::{Codec, Compression, Encoding, Undecodable, decompressed};
use crate::cipher::{CipherPosition, DataKeys, plain_votes};
use crate::format::checkpoint::StoredVotes;
use crate::{Disk, Encryption, OpenError, Record, Sequence};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The data keys of a directory. All releases encrypt and compress in the same way.
#[derive(Debug)]
pub struct RawReader(Codec);

/// The parts of a frame that its payload depends on.
#[derive(Debug, Clone, Copy)]
pub struct RawFrame<'a> {
    /// The generation of the segment.
    pub generation: u64,
    /// The offset of the frame in the segment.
    pub offset: u32,
    /// The flags in the frame's header.
    pub flags: u16,
    /// The bytes that an encrypted payload authenticates.
    pub associated_data: &'a [u8],
    /// The payload as it is stored.
    pub payload: &'a [u8],
}

impl RawReader {
    /// Unwraps the data keys of `disk`. Fails if it is encrypted and no master key fits.
    pub fn new<D: Disk>(disk: &D, encryption: Option<&Encryption>) -> Result<RawReader, OpenError> {
        let keys = DataKeys::read(disk, encryption, &BTreeSet::new())?;
        Ok(RawReader(Codec::new(Arc::new(Compression::None), keys)))
    }

    /// Returns the serialized record in `frame` and the compression that it had, or the reason that it cannot be read.
    pub fn payload(&self, frame: RawFrame<'_>) -> Result<(Vec<u8>, Compression), &'static str> {
        let RawFrame { generation, offset, flags, associated_data, payload } = frame;
        let encoding = Encoding::of_flags(flags).ok_or("the frame has unknown flags")?;
        let position = CipherPosition { generation, offset: offset.into(), associated_data };
        let mut bytes = match encoding.data_key {
            0 => payload.to_vec(),
            _ => self.0.decrypt(encoding, position, payload).map_err(Undecodable::reason)?,
        };
        if encoding.compression != Compression::None {
            bytes = decompressed(encoding.compression, &bytes).map_err(Undecodable::reason)?;
        }
        Ok((bytes, encoding.compression))
    }

    /// Returns the serialized votes of the checkpoint at `sequence`, or `None` if they cannot be decrypted.
    pub fn votes(&self, sequence: Sequence, data_key: u8, bytes: Vec<u8>) -> Option<Vec<u8>> {
        plain_votes(&StoredVotes { data_key, bytes }, sequence, self.0.keys())
    }

    /// Deserializes a result of [`Self::payload`], if a running node could.
    pub fn record(bytes: &[u8]) -> Option<Record> {
        Codec::record_in(bytes).ok()
    }
}
