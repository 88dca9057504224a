//! Mutation testing: enables one deliberate bug in the core at a time and runs seeds until one fails.
//!
//! This shows that the simulator's faults and checkers can detect violations of each protocol rule.

use super::{DunlinMachine, Report, Verbosity, run};
use dunlin_core::base::Mutation;
use dunlin_core::base::mutation::activate;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Returns the first of `seeds` that fails with `mutation` and passes without it, and the name of the violated property
/// or "panic".
pub fn find_failing_seed(mutation: Mutation, mut seeds: Range<u64>) -> Option<(u64, String)> {
    seeds.find_map(|seed| {
        let property = attempt(Some(mutation), seed)?;
        attempt(None, seed).is_none().then_some((seed, property))
    })
}

/// Runs a seed with an optional mutation. Returns the name of the first violated property.
fn attempt(mutation: Option<Mutation>, seed: u64) -> Option<String> {
    activate(mutation);
    // A panic in the core also counts as detection.
    let outcome = catch_unwind(AssertUnwindSafe(|| run(seed, &DunlinMachine::build, Verbosity::Quiet)));
    activate(None);
    first_violation(outcome.ok())
}

fn first_violation(report: Option<Report>) -> Option<String> {
    match report {
        None => Some("panic".into()),
        Some(report) => report.violations.first().map(|violation| violation.property.to_string()),
    }
}
