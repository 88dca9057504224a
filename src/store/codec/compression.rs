//! Compression algorithms and their representation in frame flags.

pub use dunlin_model::policy::Compression;

/// The flag for [`Encoding::has_stored_nonce`], in the byte of the compression.
const STORED_NONCE: u8 = 0x80;

/// The compression and encryption of a payload, stored in its frame's flags.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Encoding {
    pub(crate) compression: Compression,
    /// The number of the data key, or 0 if the payload is not encrypted.
    pub(crate) data_key: u8,
    /// Whether the payload was encrypted before its position was known.
    pub(crate) has_stored_nonce: bool,
}

impl Encoding {
    /// Returns the frame flags for this encoding.
    pub(crate) fn flags(self) -> u16 {
        let compression = match self.compression {
            Compression::None => 0,
            Compression::Lz4 => 1,
            Compression::Zstd => 2,
        };
        let nonce = if self.has_stored_nonce { STORED_NONCE } else { 0 };
        u16::from_le_bytes([compression | nonce, self.data_key])
    }

    /// Parses frame flags. Returns `None` if they are not supported.
    pub(crate) fn of_flags(flags: u16) -> Option<Encoding> {
        let [compression, data_key] = flags.to_le_bytes();
        let has_stored_nonce = compression & STORED_NONCE != 0;
        if has_stored_nonce && data_key == 0 {
            return None;
        }
        let compression = match compression & !STORED_NONCE {
            0 => Compression::None,
            1 => Compression::Lz4,
            2 => Compression::Zstd,
            _ => return None,
        };
        Some(Encoding { compression, data_key, has_stored_nonce })
    }
}
