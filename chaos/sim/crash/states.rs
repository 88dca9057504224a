//! Statistics on the crash states checked.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Counts of crash states by interrupted step and by the target of the interrupted disk call.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StateCounts {
    counts: BTreeMap<(&'static str, &'static str), u64>,
    total: u64,
    /// The number of scripts that ran to completion.
    pub scripts: u64,
}

impl StateCounts {
    /// Counts one state.
    pub fn count(&mut self, step: &'static str, target: &'static str) {
        *self.counts.entry((step, target)).or_default() += 1;
        self.total += 1;
    }

    /// Returns the total number of states.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Returns the number of states for `step`.
    pub fn of_step(&self, step: &str) -> u64 {
        self.counts.iter().filter(|((of, _), _)| *of == step).map(|(_, count)| count).sum()
    }

    /// Returns the number of states whose interrupted call had this target.
    pub fn of_target(&self, target: &str) -> u64 {
        self.counts.iter().filter(|((_, of), _)| *of == target).map(|(_, count)| count).sum()
    }
}

impl fmt::Display for StateCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let steps: BTreeSet<&str> = self.counts.keys().map(|(step, _)| *step).collect();
        let targets: BTreeSet<&str> = self.counts.keys().map(|(_, target)| *target).collect();
        write!(f, "{:<32}{:>9}", "interrupted step", "states")?;
        targets.iter().try_for_each(|target| write!(f, "{target:>11}"))?;
        for step in steps {
            write!(f, "\n{step:<32}{:>9}", self.of_step(step))?;
            for target in &targets {
                let count = self.counts.iter().find(|((s, p), _)| *s == step && p == target).map(|(_, count)| *count);
                write!(f, "{:>11}", count.map_or(String::new(), |count| count.to_string()))?;
            }
        }
        write!(f, "\n{:<32}{:>9}", "all", self.total)?;
        targets.iter().try_for_each(|target| write!(f, "{:>11}", self.of_target(target)))
    }
}
