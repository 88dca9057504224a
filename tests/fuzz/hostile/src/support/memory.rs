//! Limits the memory that processing an input may allocate.

/// Runs `work` and returns its result. Panics if its peak allocation on this thread exceeds `max_bytes`.
pub(crate) fn within<T>(max_bytes: usize, work: impl FnOnce() -> T) -> T {
    let mut result = None;
    let allocated = allocation_counter::measure(|| result = Some(work()));
    assert!(allocated.bytes_max <= max_bytes as u64, "{} bytes allocated, {max_bytes} allowed", allocated.bytes_max);
    result.expect("the closure has run")
}

#[cfg(test)]
mod tests {
    #[test]
    #[should_panic(expected = "1000 allowed")]
    fn temporary_allocation_counts_toward_limit() {
        super::within(1_000, || std::hint::black_box(vec![0u8; 1_001]).len());
    }
}
