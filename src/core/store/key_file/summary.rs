//! Statistics and checksum of a key file.

use super::layout::Footer;
use crate::store::Sequence;

/// Statistics and checksum of a key file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeyFileSummary {
    /// The number of entries.
    pub(crate) entries: u64,
    /// The file size.
    pub(crate) bytes: u64,
    /// The footer checksum. It covers the whole file, because it includes the checksum of every block.
    pub(crate) checksum: u32,
    /// The lowest sequence number among the entries, or 0 if there are none.
    pub(crate) lowest: Sequence,
    /// The highest sequence number among the entries, or 0 if there are none.
    pub(crate) highest: Sequence,
}

impl Footer {
    /// Returns the summary of a file with this footer.
    pub(super) fn summary(&self, bytes: u64, checksum: u32) -> KeyFileSummary {
        KeyFileSummary { entries: self.entries, bytes, checksum, lowest: self.lowest, highest: self.highest }
    }
}
