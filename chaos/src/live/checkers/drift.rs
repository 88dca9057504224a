//! Drift checker: detects a resource that keeps growing although the amount of data stays the same.

use std::collections::VecDeque;

/// The baseline is the highest of this many first samples, in which `soak` performs each of its actions.
const BASELINE_SAMPLES: usize = 8;

/// This many consecutive samples must exceed the limit, because compaction and the allocator free space late.
const RECENT_SAMPLES: usize = 4;

/// The samples of one resource.
#[derive(Debug)]
pub(crate) struct Drift {
    /// The unit and the resource, such as "KiB of memory".
    unit: &'static str,
    allowed_growth: u64,
    baseline: Vec<u64>,
    recent: VecDeque<u64>,
}

impl Drift {
    pub(crate) fn new(unit: &'static str, allowed_growth: u64) -> Drift {
        Drift { unit, allowed_growth, baseline: Vec::new(), recent: VecDeque::new() }
    }

    /// Adds a sample. Fails if it is zero, or if all recent samples exceed the baseline by more than the allowed growth.
    pub(crate) fn add(&mut self, sample: u64) -> Result<(), String> {
        let Drift { unit, allowed_growth, baseline, recent } = self;
        if sample == 0 {
            return Err(format!("the {unit} were not measured"));
        }
        if baseline.len() < BASELINE_SAMPLES {
            baseline.push(sample);
        }
        if recent.len() == RECENT_SAMPLES {
            recent.pop_front();
        }
        recent.push_back(sample);
        let limit = baseline.iter().max().unwrap_or(&0) + *allowed_growth;
        if recent.iter().all(|sample| *sample > limit) {
            return Err(format!(
                "bounded resources: usage grew from {baseline:?} to {recent:?} {unit}; the limit is {limit}"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(samples: impl IntoIterator<Item = u64>) -> bool {
        let mut drift = Drift::new("descriptors", 10);
        samples.into_iter().all(|sample| drift.add(sample).is_ok())
    }

    #[test]
    fn slow_leak_fails_but_temporary_peak_passes() {
        assert!(!passes(1..30));
        assert!(passes([5, 5, 5, 5, 5, 5, 5, 5, 90, 90, 90, 15, 90]));
    }

    #[test]
    fn missing_measurement_fails() {
        assert!(!passes([5, 0]));
    }
}
