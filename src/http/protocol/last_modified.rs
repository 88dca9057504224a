//! A cache of `Last-Modified` values. It serves nearly all writes, and the reads of recent or frequently read values.

use dunlin_api::Timestamp;
use hyper::header::HeaderValue;
use std::cell::RefCell;

/// Number of values that each thread keeps.
const CACHED_SECONDS: usize = 256;

thread_local! {
    /// Unix times and their header values, indexed by the time modulo the length.
    static CACHE: RefCell<Vec<Option<(u64, HeaderValue)>>> = RefCell::new(vec![None; CACHED_SECONDS]);
}

/// Returns the header value for `time`.
pub(crate) fn value(time: Timestamp) -> Option<HeaderValue> {
    let second = time.0.0 / 1000;
    CACHE.with_borrow_mut(|cache| {
        let slot = cache.get_mut(second as usize % CACHED_SECONDS)?;
        if slot.as_ref().is_none_or(|(cached, _)| *cached != second) {
            *slot = Some((second, HeaderValue::try_from(time.http_date()).ok()?));
        }
        slot.as_ref().map(|(_, value)| value.clone())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::WallTime;

    #[test]
    fn times_that_share_a_slot_get_their_own_dates() {
        for ms in [0, 999, 1000, CACHED_SECONDS as u64 * 1000, 0, u64::MAX] {
            let time = Timestamp(WallTime(ms));
            assert_eq!(value(time).unwrap(), time.http_date());
        }
    }
}
