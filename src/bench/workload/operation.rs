//! Benchmark operations and their mix.

use super::name_of;
use clap::ValueEnum;
use rand::RngExt;
use rand::rngs::SmallRng;
use std::str::FromStr;

/// A unit of work whose latency is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Operation {
    /// GET of an existing key.
    Read,
    /// PUT to an existing key.
    Update,
    /// PUT to a new key.
    Insert,
    /// GET followed by a PUT with the returned context, timed together. On a strong key this is a compare-and-set.
    ReadModifyWrite,
    /// Listing that starts at an existing key.
    Scan,
    /// DELETE of an existing key.
    Delete,
    /// One-shot transaction that compares, reads and writes existing keys.
    Transaction,
    /// Increment of a convergent counter, or of one strong key that all connections share.
    Increment,
    /// PUT to a new key with `If-None-Match: *`.
    Create,
}

/// Operations with their relative weights.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mix(Vec<(Operation, u32)>);

impl Operation {
    /// Returns whether `--batch` applies to the operation.
    pub(crate) fn is_batched(self) -> bool {
        matches!(self, Operation::Read | Operation::Update | Operation::Delete)
    }

    /// Returns the name used on the command line and in reports.
    pub(crate) fn name(self) -> String {
        name_of(&self)
    }

    fn all_names() -> String {
        Vec::from_iter(Self::value_variants().iter().map(name_of)).join(", ")
    }
}

impl Mix {
    /// Returns a mix that contains a single operation.
    pub fn only(operation: Operation) -> Mix {
        Mix(vec![(operation, 1)])
    }

    /// Draws an operation according to the weights.
    pub(crate) fn draw(&self, random: &mut SmallRng) -> Operation {
        let mut left = random.random_range(0..self.0.iter().map(|(_, weight)| u64::from(*weight)).sum::<u64>());
        for (operation, weight) in &self.0 {
            match left.checked_sub(u64::from(*weight)) {
                Some(rest) => left = rest,
                None => return *operation,
            }
        }
        Operation::Read
    }

    /// Returns whether `operation` has a non-zero weight.
    pub fn has(&self, operation: Operation) -> bool {
        self.0.iter().any(|(other, weight)| *other == operation && *weight > 0)
    }

    /// Returns the mix in command-line syntax.
    pub(crate) fn text(&self) -> String {
        let parts: Vec<String> =
            self.0.iter().map(|(operation, weight)| format!("{}={weight}", operation.name())).collect();
        parts.join(",")
    }
}

/// The reason why a text is not a mix.
#[derive(Debug, thiserror::Error)]
pub enum InvalidMix {
    /// This part is not `OPERATION=WEIGHT`.
    #[error("expected OPERATION=WEIGHT, got {0:?}")]
    Syntax(String),
    /// This operation is unknown.
    #[error("unknown operation {0:?}: expected one of {names}", names = Operation::all_names())]
    Operation(String),
    /// This weight is not a whole number.
    #[error("weight {0:?} is not a whole number")]
    Weight(String),
    /// All weights are 0.
    #[error("at least one weight must be above 0")]
    Empty,
}

impl FromStr for Mix {
    type Err = InvalidMix;

    /// Parses a list such as `read=95,update=5`. The weights need not add up to 100.
    fn from_str(text: &str) -> Result<Mix, InvalidMix> {
        let mut mix = Vec::new();
        for part in text.split(',') {
            let (name, weight) = part.split_once('=').ok_or_else(|| InvalidMix::Syntax(part.into()))?;
            let operation = Operation::from_str(name.trim(), false).map_err(|_| InvalidMix::Operation(name.into()))?;
            let weight = weight.trim().parse::<u32>().map_err(|_| InvalidMix::Weight(weight.into()))?;
            mix.push((operation, weight));
        }
        if mix.iter().all(|(_, weight)| *weight == 0) {
            return Err(InvalidMix::Empty);
        }
        Ok(Mix(mix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    #[test]
    fn operations_are_drawn_in_proportion_to_their_weights() {
        let mix: Mix = "read=3,update=1".parse().unwrap();
        let mut random = SmallRng::seed_from_u64(1);
        let reads = (0..4000).filter(|_| mix.draw(&mut random) == Operation::Read).count();
        assert!((2800..3200).contains(&reads), "{reads}");
        assert!(mix.has(Operation::Update) && !mix.has(Operation::Scan));
        assert_eq!(mix.text(), "read=3,update=1");
    }

    #[test]
    fn invalid_mix_error_explains_the_syntax() {
        let refused = |text: &str| text.parse::<Mix>().unwrap_err().to_string();
        assert!(refused("reed=1").contains("read, update, insert, read-modify-write, scan, delete"));
        assert!(refused("read").contains("OPERATION=WEIGHT"));
        assert!(refused("read=0").contains("above 0"));
        assert!(refused("read=x").contains("whole number"));
    }
}
