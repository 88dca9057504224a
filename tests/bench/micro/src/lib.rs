//! Microbenchmarks of Dunlin's hot paths.
//!
//! Each [`Case`] is one repeatable operation. `benches/time.rs` measures its time and `benches/instructions/` counts
//! its instructions (see docs/guide/benchmarking.md).

pub mod causal;
mod cluster;
pub mod codec;
pub mod node;
pub mod placement;
mod samples;
pub mod store;
pub mod transport;

use std::fmt;
use std::hint::black_box;

/// An operation together with its state. Every call must cost about the same as the first.
pub type Operation = Box<dyn FnMut()>;

/// A benchmark case.
#[derive(Debug)]
pub struct Case {
    /// The module of this crate that defines the case.
    pub group: &'static str,
    /// A description of one operation.
    pub name: &'static str,
    /// Number of operations over which instruction counts are averaged. It is large enough to include amortized costs
    /// such as table growth.
    pub rounds: u32,
    prepare: fn() -> Operation,
}

impl Case {
    /// Runs the setup, which is not measured, and returns the operation.
    pub fn prepare(&self) -> Operation {
        (self.prepare)()
    }

    /// Returns `<group>, <name>`, which is unique among all cases.
    pub fn label(&self) -> String {
        format!("{}, {}", self.group, self.name)
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

/// Returns the cases of all groups.
pub fn cases() -> impl Iterator<Item = &'static Case> {
    [causal::CASES, store::CASES, codec::CASES, placement::CASES, transport::CASES, node::CASES].into_iter().flatten()
}

/// Wraps a closure as an operation. Its result is hidden from the optimizer, and dropping it is measured too.
fn operation<T>(mut once: impl FnMut() -> T + 'static) -> Operation {
    Box::new(move || drop(black_box(once())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_case_runs_repeatedly() {
        for case in cases() {
            let mut operation = case.prepare();
            (0..3).for_each(|_| operation());
        }
    }

    #[test]
    fn case_labels_are_unique() {
        let names: BTreeSet<_> = cases().map(Case::label).collect();
        assert_eq!(names.len(), cases().count());
    }
}
