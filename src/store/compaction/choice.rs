//! Selects the input segments of a compaction.

use super::estimate::Estimate;
use std::collections::BTreeSet;

/// Number of small segments that triggers a merge even without garbage. Each segment adds a key file to read at
/// startup, but merging fewer would copy the same data too often.
const MIN_SMALL_SEGMENTS: usize = 8;

/// A segment is small if it is below this fraction of the configured segment size.
const SMALL_FRACTION: f64 = 0.5;

/// Maximum number of inputs. Bounds the number of open files.
const MAX_INPUTS: usize = 16;

/// Maximum total input size, because offsets in the output are 32 bits.
const MAX_INPUT_BYTES: f64 = (1u64 << 31) as f64;

/// Returns the inputs of the next compaction, or an empty set if none is worthwhile.
///
/// Prioritized segments come first. Next come segments that use an old data key or whose live fraction is below
/// `lowest_fraction`, emptiest first. Small segments then fill the output up to `segment_bytes`.
pub(super) fn choose(
    estimates: &[Estimate],
    prioritized: &BTreeSet<u32>,
    lowest_fraction: f64,
    segment_bytes: f64,
) -> BTreeSet<u32> {
    let score =
        |estimate: &Estimate| if prioritized.contains(&estimate.segment) { -1.0 } else { estimate.live_fraction() };
    let (mut sparse, others): (Vec<&Estimate>, Vec<&Estimate>) =
        estimates.iter().partition(|estimate| score(estimate) < lowest_fraction || !estimate.uses_current_key);
    sparse.sort_by(|a, b| score(a).total_cmp(&score(b)).then(a.segment.cmp(&b.segment)));
    let mut small: Vec<&Estimate> =
        others.into_iter().filter(|estimate| estimate.file_bytes < segment_bytes * SMALL_FRACTION).collect();
    small.sort_by(|a, b| a.file_bytes.total_cmp(&b.file_bytes).then(a.segment.cmp(&b.segment)));
    if sparse.is_empty() && small.len() < MIN_SMALL_SEGMENTS {
        return BTreeSet::new();
    }
    let mut chosen = BTreeSet::new();
    let mut live = 0.0;
    let mut bytes = 0.0;
    for estimate in sparse.into_iter().chain(small) {
        live += estimate.live_bytes;
        bytes += estimate.file_bytes;
        if !chosen.is_empty() && (live > segment_bytes || bytes > MAX_INPUT_BYTES || chosen.len() >= MAX_INPUTS) {
            break;
        }
        chosen.insert(estimate.segment);
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    fn estimate(segment: u32, live_bytes: f64, file_bytes: f64) -> Estimate {
        Estimate { segment, live_bytes, file_bytes, uses_current_key: true }
    }

    fn chosen(estimates: &[Estimate]) -> Vec<u32> {
        choose(estimates, &BTreeSet::new(), 0.7, 100.0).into_iter().collect()
    }

    #[test]
    fn prioritized_segment_is_chosen_first() {
        let estimates = [estimate(1, 10.0, 100.0), estimate(2, 95.0, 100.0), estimate(3, 90.0, 100.0)];
        let chosen = choose(&estimates, &BTreeSet::from([2]), 0.7, 100.0);
        assert_eq!(chosen.into_iter().collect::<Vec<_>>(), [2]);
    }

    #[test]
    fn nothing_is_chosen_without_enough_garbage() {
        assert!(chosen(&[]).is_empty());
        assert!(chosen(&[estimate(1, 70.0, 100.0), estimate(2, 10.0, 10.0)]).is_empty());
    }

    #[test]
    fn emptiest_segments_are_chosen_until_the_output_is_full() {
        let estimates = [estimate(1, 60.0, 100.0), estimate(2, 30.0, 100.0), estimate(3, 90.0, 100.0)];
        assert_eq!(chosen(&estimates), [1, 2]);
        let estimates = [estimate(1, 60.0, 100.0), estimate(2, 30.0, 100.0), estimate(3, 50.0, 100.0)];
        assert_eq!(chosen(&estimates), [2, 3]);
    }

    #[test]
    fn segment_with_old_data_key_is_chosen_even_without_garbage() {
        let estimates = [estimate(1, 100.0, 100.0), Estimate { uses_current_key: false, ..estimate(2, 100.0, 100.0) }];
        assert_eq!(chosen(&estimates), [2]);
    }

    #[test]
    fn oversized_segment_is_chosen_alone() {
        assert_eq!(chosen(&[estimate(1, 300.0, 1000.0)]), [1]);
    }

    #[test]
    fn small_segments_are_merged_when_numerous_or_alongside_other_inputs() {
        let small: Vec<Estimate> = (1..9).map(|segment| estimate(segment, 5.0, 5.0)).collect();
        assert!(chosen(&small[..7]).is_empty());
        assert_eq!(chosen(&small).len(), 8);
        let mut mixed = small[..3].to_vec();
        mixed.push(estimate(9, 0.0, 100.0));
        assert_eq!(chosen(&mixed), [1, 2, 3, 9]);
    }
}
