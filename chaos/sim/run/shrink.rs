//! From a run that breaks a promise to a smaller one that breaks the same.
//!
//! Every part that is left out and every limit moves all that comes later, so a rare failure seldom survives it with the same
//! dice. Each smaller run is therefore played with several.

use super::report::Report;
use super::simulation::run_reduced;
use crate::checkers::Property;
use crate::config::{Part, Reduction, RunConfig};
use crate::engine::Verbosity;
use crate::machine::Build;
use dunlin_core::base::Random;

/// The smallest run that was found.
#[derive(Debug, Clone)]
pub struct Shrunk {
    /// What is left out.
    pub reduction: Reduction,
    /// How it ended.
    pub report: Report,
    /// How many runs it took to find it.
    pub runs: u64,
}

/// A size of a run.
#[derive(Debug, Clone, Copy)]
enum Size {
    DurationMs,
    Operations,
    Nodes,
    Clients,
    Keys,
}

const SIZES: [Size; 5] = [Size::DurationMs, Size::Operations, Size::Nodes, Size::Clients, Size::Keys];

/// Takes away from a run, whose reduction may be none, whatever it still breaks the same promise without. A smaller run counts as sound after
/// `tries` throws of the dice. Each one that is found is told at once: the search may take long. None if the run breaks nothing.
pub fn shrink(
    seed: u64,
    reduction: &Reduction,
    build: Build<'_>,
    tries: u64,
    tell: &mut dyn FnMut(&Shrunk),
) -> Option<Shrunk> {
    let report = run_reduced(seed, reduction, build, Verbosity::Quiet);
    let promise = report.violations.first()?.property;
    let best = Shrunk { reduction: reduction.clone(), report, runs: 1 };
    let mut search = Search { seed, build, tries, property: promise, best, on_progress: tell };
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
    /// Tries everything once; is anything gone?
    fn shrink_once(&mut self) -> bool {
        let mut smaller = false;
        for size in SIZES {
            while self.cut(size) {
                smaller = true;
            }
        }
        for part in Part::all() {
            let mut candidate = self.best.reduction.clone();
            candidate.without.push(part);
            smaller |= self.config(&candidate) != self.config(&self.best.reduction) && self.attempt(&candidate);
        }
        smaller
    }

    /// To the least, by half, or by an eighth.
    fn cut(&mut self, size: Size) -> bool {
        let now = size.of(&self.config(&self.best.reduction), &self.best.report);
        let candidates = [1, now / 2, now.saturating_sub((now / 8).max(1))];
        candidates.into_iter().filter(|smaller| (1..now).contains(smaller)).any(|smaller| {
            let mut candidate = self.best.reduction.clone();
            *size.limit(&mut candidate) = Some(smaller);
            // As many nodes as there are copies stay.
            self.config(&candidate) != self.config(&self.best.reduction) && self.attempt(&candidate)
        })
    }

    /// With the present dice first: a cut at the end leaves all before it as it was.
    fn attempt(&mut self, candidate: &Reduction) -> bool {
        let present = self.best.reduction.dice;
        for dice in std::iter::once(present).chain((0..self.tries).filter(|dice| *dice != present)) {
            let reduction = Reduction { dice, ..candidate.clone() };
            let report = run_reduced(self.seed, &reduction, self.build, Verbosity::Quiet);
            self.best.runs += 1;
            if report.violations.first().is_some_and(|broken| broken.property == self.property) {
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
    fn of(self, swarm: &RunConfig, report: &Report) -> usize {
        match self {
            Size::DurationMs => report.safety_phase.as_millis() as usize,
            Size::Operations => swarm.operations,
            Size::Nodes => swarm.nodes,
            Size::Clients => swarm.clients,
            Size::Keys => swarm.keys,
        }
    }

    fn limit(self, reduction: &mut Reduction) -> &mut Option<usize> {
        match self {
            Size::DurationMs => &mut reduction.storm_ms,
            Size::Operations => &mut reduction.operations,
            Size::Nodes => &mut reduction.nodes,
            Size::Clients => &mut reduction.clients,
            Size::Keys => &mut reduction.keys,
        }
    }
}
