//! Compression algorithms and their representation in frame flags.

pub use dunlin_model::policy::Compression;

/// The compression and encryption of a payload, stored in its frame's flags.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Encoding {
    pub(crate) compression: Compression,
    /// The number of the data key, or 0 if the payload is not encrypted.
    pub(crate) data_key: u8,
}

impl Encoding {
    /// Returns the frame flags for this encoding.
    pub(crate) fn flags(self) -> u16 {
        let compression = match self.compression {
            Compression::None => 0,
            Compression::Lz4 => 1,
            Compression::Zstd => 2,
        };
        u16::from_le_bytes([compression, self.data_key])
    }

    /// Parses frame flags. Returns `None` if the compression is unknown.
    pub(crate) fn of_flags(flags: u16) -> Option<Encoding> {
        let [compression, data_key] = flags.to_le_bytes();
        let compression = match compression {
            0 => Compression::None,
            1 => Compression::Lz4,
            2 => Compression::Zstd,
            _ => return None,
        };
        Some(Encoding { compression, data_key })
    }
}
