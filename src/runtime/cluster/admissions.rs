//! Tracks the age of the writes in progress, so that a restore can wait for those that have not seen its marker.

use arc_swap::ArcSwap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

/// The writes in progress on a node. Those between two measurements share one counter, so a write takes no lock.
#[derive(Debug)]
pub(crate) struct Admissions {
    /// The start of the current period.
    current: ArcSwap<Instant>,
    /// The earlier periods that still had writes at the last measurement, oldest first.
    earlier: Mutex<Vec<Weak<Instant>>>,
}

/// One write, which is in progress until this is dropped.
#[derive(Debug, Clone)]
pub struct Admission {
    _period: Arc<Instant>,
}

impl Default for Admissions {
    fn default() -> Self {
        Admissions { current: ArcSwap::from_pointee(Instant::now()), earlier: Mutex::default() }
    }
}

impl Admissions {
    pub(crate) fn admit(&self) -> Admission {
        Admission { _period: self.current.load_full() }
    }

    /// Returns an upper bound on the age of the oldest write in progress, if there is one. The bound of a write that begins
    /// after this call is at most the time since this call.
    pub(crate) fn measure_oldest(&self) -> Option<Duration> {
        let mut earlier = self.earlier.lock().unwrap_or_else(PoisonError::into_inner);
        earlier.push(Arc::downgrade(&self.current.swap(Arc::new(Instant::now()))));
        earlier.retain(|period| period.strong_count() > 0);
        earlier.iter().find_map(Weak::upgrade).map(|start| start.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bound_covers_the_writes_in_progress_and_no_earlier_ones() {
        let admissions = Admissions::default();
        let old = admissions.admit();
        let barrier = Instant::now();
        assert!(Some(barrier.elapsed()) <= admissions.measure_oldest());
        let new = admissions.admit();
        drop(old);
        assert!(admissions.measure_oldest().unwrap() <= barrier.elapsed());
        drop(new);
        assert_eq!(admissions.measure_oldest(), None);
    }
}
