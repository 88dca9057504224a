//! The allocator's settings for a node.

use mimalloc::sys::mi_option_purge_delay;

/// The variable from which mimalloc reads its purge delay in milliseconds.
const PURGE_DELAY_VARIABLE: &str = "MIMALLOC_PURGE_DELAY";

/// Makes mimalloc return free pages to the system at once, unless the environment sets a delay.
///
/// During a delay, it reuses large buffers for a few small objects. The unused parts then stay resident, so a node's
/// memory keeps growing although its data does not.
pub(crate) fn purge_without_delay() {
    if std::env::var_os(PURGE_DELAY_VARIABLE).is_none() {
        mimalloc::option_set(mi_option_purge_delay, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_is_zero_unless_the_environment_sets_one() {
        purge_without_delay();
        let expected = std::env::var(PURGE_DELAY_VARIABLE).map_or(0, |delay| delay.parse().unwrap());
        assert_eq!(mimalloc::option_get(mi_option_purge_delay), expected);
    }
}
