//! How much memory an input may cost.

/// What `work` gives. Panics if this thread had more than `most_bytes` more than before, at any moment.
pub(crate) fn within<T>(most_bytes: usize, work: impl FnOnce() -> T) -> T {
    let mut given = None;
    let allocated = allocation_counter::measure(|| given = Some(work()));
    assert!(allocated.bytes_max <= most_bytes as u64, "{} bytes of memory, {most_bytes} allowed", allocated.bytes_max);
    given.expect("it was just put there")
}

#[cfg(test)]
mod tests {
    #[test]
    #[should_panic(expected = "1000 allowed")]
    fn what_was_taken_for_a_moment_counts() {
        super::within(1_000, || std::hint::black_box(vec![0u8; 1_001]).len());
    }
}
