//! The extent of seed sweeps and enumerations. They cover a sample unless `DUNLIN_EXHAUSTIVE` is set, as `just sweeps` does.

/// Returns whether sweeps and enumerations run in full.
pub(crate) fn is_exhaustive() -> bool {
    std::env::var_os("DUNLIN_EXHAUSTIVE").is_some()
}

/// Returns `full` in an exhaustive run, and otherwise `sample`.
pub(crate) fn size<T>(sample: T, full: T) -> T {
    if is_exhaustive() { full } else { sample }
}

/// Returns the step of an enumeration. The step of a sample is prime, so that it does not follow a period of the workload.
pub(crate) fn step() -> usize {
    size(29, 1)
}
