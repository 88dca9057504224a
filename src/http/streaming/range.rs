//! The `Range` header (RFC 9110, section 14).

use std::ops::Range;

/// The bytes of a value that a request selects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Selected {
    Whole,
    /// At least one byte.
    Partial(Range<u64>),
    Unsatisfiable,
}

/// Applies a header to a value of `size` bytes. As the RFC allows, several ranges and invalid ones are ignored.
pub(super) fn select(header: &str, size: u64) -> Selected {
    let bytes = header.split_once('=').filter(|(unit, _)| unit.eq_ignore_ascii_case("bytes"));
    let Some((first, last)) = bytes.and_then(|(_, range)| range.trim().split_once('-')) else { return Selected::Whole };
    let range = match (position(first), position(last)) {
        (Some(first), None) if last.is_empty() => first..size,
        (Some(first), Some(last)) if first <= last => first..last.saturating_add(1).min(size),
        // The suffix of an empty value is satisfiable, but `Content-Range` cannot describe it.
        (None, Some(length)) if first.is_empty() && (size > 0 || length == 0) => size.saturating_sub(length)..size,
        _ => return Selected::Whole,
    };
    if range.is_empty() { Selected::Unsatisfiable } else { Selected::Partial(range) }
}

/// Parses decimal digits. A number that overflows is beyond the end of every value.
fn position(text: &str) -> Option<u64> {
    (!text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())).then(|| text.parse().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::Selected::{Partial, Unsatisfiable, Whole};
    use super::*;

    #[test]
    fn ranges_are_clamped_refused_or_ignored() {
        for (header, expected) in [
            ("bytes=0-0", Partial(0..1)),
            ("Bytes=3-", Partial(3..10)),
            ("bytes=3-99999999999999999999999", Partial(3..10)),
            ("bytes=-4", Partial(6..10)),
            ("bytes=-40", Partial(0..10)),
            ("bytes=10-", Unsatisfiable),
            ("bytes=-0", Unsatisfiable),
            ("bytes=4-3", Whole),
            ("bytes=0-1,4-5", Whole),
            ("bytes=-", Whole),
            ("lines=1-2", Whole),
        ] {
            assert_eq!(select(header, 10), expected, "{header}");
        }
        assert_eq!((select("bytes=0-", 0), select("bytes=-1", 0)), (Unsatisfiable, Whole));
    }
}
