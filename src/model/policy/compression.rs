//! The compression setting of a namespace or node.

use serde::{Deserialize, Serialize};

/// A compression algorithm for stored records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Compression {
    /// No compression.
    #[default]
    None,
    /// LZ4: cheap to compress and very cheap to decompress.
    Lz4,
    /// Zstandard: about 20% smaller than LZ4, at several times the CPU cost.
    Zstd,
}
