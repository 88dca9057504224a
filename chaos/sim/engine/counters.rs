//! Named counters of notable events, for coverage assertions and reports.

use std::collections::BTreeMap;
use std::fmt;

/// A set of counters by name. `Display` prints one line per counter.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Counters(BTreeMap<String, u64>);

impl Counters {
    /// Increments the counter `name`.
    pub fn count(&mut self, name: &str) {
        self.add(name, 1);
    }

    /// Adds `more` to the counter `name`.
    pub fn add(&mut self, name: &str, more: u64) {
        match self.0.get_mut(name) {
            Some(count) => *count += more,
            None => {
                self.0.insert(name.into(), more);
            }
        }
    }

    /// Returns the value of the counter `name`, which is 0 if it was never incremented.
    pub fn get(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or(0)
    }

    /// Adds all counters of `other`.
    pub fn merge(&mut self, other: &Counters) {
        for (name, count) in &other.0 {
            self.add(name, *count);
        }
    }
}

impl fmt::Display for Counters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(name, count)| writeln!(f, "  {count:>12}  {name}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_add_up_and_default_to_zero() {
        let (mut a, mut b) = (Counters::default(), Counters::default());
        a.count("crash");
        b.add("crash", 2);
        a.merge(&b);
        assert_eq!(a.get("crash"), 3);
        assert_eq!(a.get("wipe"), 0);
    }
}
