//! Makes the allocator return unused memory to the system.

use mimalloc::sys::mi_option_purge_delay;
use std::cell::Cell;
use std::sync::mpsc::{Receiver, RecvError};
use std::time::{Duration, Instant};

/// The variable from which mimalloc reads its purge delay in milliseconds.
const PURGE_DELAY_VARIABLE: &str = "MIMALLOC_PURGE_DELAY";

/// Minimum time between two releases by one thread. A busy thread soon needs the pages again, at the cost of page faults.
pub const RELEASE_INTERVAL: Duration = Duration::from_secs(1);

thread_local! {
    static RELEASED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Makes mimalloc return free pages to the system at once, unless the environment sets a delay.
///
/// During a delay, it reuses large buffers for a few small objects. The unused parts then stay resident, so a node's
/// memory keeps growing although its data does not.
pub fn purge_without_delay() {
    if std::env::var_os(PURGE_DELAY_VARIABLE).is_none() {
        mimalloc::option_set(mi_option_purge_delay, 0);
    }
}

/// Frees the empty pages of this thread, unless it has done so within [`RELEASE_INTERVAL`]. Call it before a thread waits.
///
/// mimalloc keeps an empty page of each size class for each thread, and only that thread can free it.
pub fn release_unused() {
    let now = Instant::now();
    if RELEASED_AT.get().is_none_or(|released_at| now >= released_at + RELEASE_INTERVAL) {
        RELEASED_AT.set(Some(now));
        mimalloc::collect(true);
    }
}

/// Like [`Receiver::recv`], but calls [`release_unused`], and again if the thread stays idle.
pub fn release_and_recv<T>(receiver: &Receiver<T>) -> Result<T, RecvError> {
    release_unused();
    receiver.recv_timeout(RELEASE_INTERVAL).or_else(|_| {
        release_unused();
        receiver.recv()
    })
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
