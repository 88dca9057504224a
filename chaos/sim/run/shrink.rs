//! Shrinks a failing run to a smaller one that violates the same property.
//!
//! Every restriction changes the timing of later events, which usually hides a rare failure. Each candidate is
//! therefore run with several schedules.

use super::report::Report;
use super::simulation::run_reduced;
use crate::checkers::Property;
use crate::config::{Part, Reduction, RunConfig};
use crate::engine::Verbosity;
use crate::machine::Build;
use dunlin_model::base::Random;

/// The smallest failing run found so far.
#[derive(Debug, Clone)]
pub struct Shrunk {
    /// The restrictions that produce the run.
    pub reduction: Reduction,
    /// The result of the run.
    pub report: Report,
    /// The number of runs that the search has made.
    pub runs: u64,
}

/// A dimension in which a run can shrink.
#[derive(Debug, Clone, Copy)]
enum Size {
    DurationMs,
    Operations,
    Nodes,
    Clients,
    Keys,
}

const SIZES: [Size; 5] = [Size::DurationMs, Size::Operations, Size::Nodes, Size::Clients, Size::Keys];

/// Searches for the smallest restriction of a run that still violates the same property. Returns `None` if the run
/// passes.
///
/// A candidate is discarded after it has passed with `tries` schedules. The search can take long, so `on_progress` is
/// called for each improvement.
pub fn shrink(
    seed: u64,
    reduction: &Reduction,
    build: Build<'_>,
    tries: u64,
    on_progress: &mut dyn FnMut(&Shrunk),
) -> Option<Shrunk> {
    let report = run_reduced(seed, reduction, build, Verbosity::Quiet);
    let property = report.violations.first()?.property;
    let best = Shrunk { reduction: reduction.clone(), report, runs: 1 };
    let mut search = Search { seed, build, tries, property, best, on_progress };
    while search.shrink_once() {}
    Some(search.best)
}

struct Search<'a> {
    seed: u64,
    build: Build<'a>,
    tries: u64,
    property: Property,
    best: Shrunk,
    on_progress: &'a mut dyn FnMut(&Shrunk),
}

impl Search<'_> {
    /// Tries every restriction once. Returns whether the run became smaller.
    fn shrink_once(&mut self) -> bool {
        let mut smaller = false;
        // Parts go first, because a run with one client may fail only with a fault that two clients do not need.
        for part in Part::all() {
            let mut candidate = self.best.reduction.clone();
            candidate.without.push(part);
            smaller |= self.config(&candidate) != self.config(&self.best.reduction) && self.attempt(&candidate);
        }
        for size in SIZES {
            while self.cut(size) {
                smaller = true;
            }
        }
        smaller
    }

    /// Tries to reduce `size` to 1, by half, or by an eighth.
    fn cut(&mut self, size: Size) -> bool {
        let now = size.of(&self.config(&self.best.reduction), &self.best.report);
        let candidates = [1, now / 2, now.saturating_sub((now / 8).max(1))];
        candidates.into_iter().filter(|smaller| (1..now).contains(smaller)).any(|smaller| {
            let mut candidate = self.best.reduction.clone();
            *size.limit(&mut candidate) = Some(smaller);
            // The number of nodes never drops below the replication factor, so the candidate may be unchanged.
            self.config(&candidate) != self.config(&self.best.reduction) && self.attempt(&candidate)
        })
    }

    /// Tries the current schedule first, because shortening a run leaves its earlier events unchanged.
    fn attempt(&mut self, candidate: &Reduction) -> bool {
        let present = self.best.reduction.schedule;
        for schedule in std::iter::once(present).chain((0..self.tries).filter(|schedule| *schedule != present)) {
            let reduction = Reduction { schedule, ..candidate.clone() };
            let report = run_reduced(self.seed, &reduction, self.build, Verbosity::Quiet);
            self.best.runs += 1;
            if report.violations.first().is_some_and(|violation| violation.property == self.property) {
                self.best = Shrunk { reduction, report, runs: self.best.runs };
                (self.on_progress)(&self.best);
                return true;
            }
        }
        false
    }

    fn config(&self, reduction: &Reduction) -> RunConfig {
        reduction.draw(&mut Random::from_seed(self.seed))
    }
}

impl Size {
    fn of(self, config: &RunConfig, report: &Report) -> usize {
        match self {
            Size::DurationMs => report.safety_phase.as_millis() as usize,
            Size::Operations => config.operations,
            Size::Nodes => config.nodes,
            Size::Clients => config.clients,
            Size::Keys => config.keys,
        }
    }

    fn limit(self, reduction: &mut Reduction) -> &mut Option<usize> {
        match self {
            Size::DurationMs => &mut reduction.duration_ms,
            Size::Operations => &mut reduction.operations,
            Size::Nodes => &mut reduction.nodes,
            Size::Clients => &mut reduction.clients,
            Size::Keys => &mut reduction.keys,
        }
    }
}
