//! The hashes that one page of an exchange's listing covers.

/// Without a gap: what lies within and is not named, the source does not hold (PROTOCOL R7).
#[derive(Debug, Clone, Copy)]
pub(super) struct HashRange {
    pub(super) from: u64,
    /// The first hash beyond; none at the end.
    pub(super) next: Option<u64>,
}

impl HashRange {
    pub(super) fn covers(self, hash: u64) -> bool {
        hash >= self.from && self.ends_behind(hash)
    }

    pub(super) fn ends_behind(self, hash: u64) -> bool {
        self.next.is_none_or(|next| hash < next)
    }
}
