//! The size of a majority.

/// Returns the smallest number that is more than half of `members`. Any two subsets of this size intersect.
pub const fn majority(members: usize) -> usize {
    members / 2 + 1
}
