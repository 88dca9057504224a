//! Bounds the values that a listing or a watch holds in memory.

/// A page of a listing, or a list of events, ends once its values reach this size in bytes of JSON.
pub(crate) const MAX_PAGE_BYTES: usize = 8 << 20;

/// The most keys that one listing or watch reads at once. It leaves capacity for single-key requests.
pub(crate) const READ_CONCURRENCY: usize = 32;

/// Returns the number of keys to read at once for a page that has `used_bytes`, if they may have `value_bytes` each. What
/// is read beyond the end of the page must be read again.
pub(crate) fn read_window(used_bytes: usize, value_bytes: usize) -> usize {
    MAX_PAGE_BYTES.saturating_sub(used_bytes).div_ceil(value_bytes.max(1)).clamp(1, READ_CONCURRENCY)
}
