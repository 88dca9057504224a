//! The table of costs by cluster size, and the check of their limits.

use super::cluster::Cost;
use std::fmt;

/// Growth is measured from the first cluster with this many nodes. In a smaller one, most nodes are replicas of a key.
const BASE_NODES: usize = 12;

/// The factor by which messages and bytes may exceed the growth that their [`Limit`] expects.
const MAX_GROWTH: f64 = 1.5;

/// How a cost may depend on the size of the cluster.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Limit {
    /// It does not grow, and is at most this many messages.
    Constant(f64),
    /// Like `Constant`, but the size may grow, because the contents have an entry for each node.
    ConstantCount(f64),
    /// It may grow in proportion to the nodes, and is at most this many messages for each of them.
    Linear(f64),
}

/// The result of [`scaling`](super::scaling). `Display` formats it as a Markdown table of messages / bytes.
#[derive(Debug, Clone, PartialEq)]
pub struct ScalingReport {
    sizes: Vec<usize>,
    rows: Vec<Row>,
}

#[derive(Debug, Clone, PartialEq)]
struct Row {
    name: &'static str,
    /// One limit and one cost for each cluster size.
    limits: Vec<Limit>,
    costs: Vec<Cost>,
}

impl ScalingReport {
    pub(super) fn new(sizes: &[usize]) -> Self {
        Self { sizes: sizes.to_vec(), rows: Vec::new() }
    }

    /// Adds the cost for the next cluster size to a row.
    pub(super) fn add(&mut self, name: &'static str, limit: Limit, cost: Cost) {
        match self.rows.iter_mut().find(|row| row.name == name) {
            Some(row) => {
                row.limits.push(limit);
                row.costs.push(cost);
            }
            None => self.rows.push(Row { name, limits: vec![limit], costs: vec![cost] }),
        }
    }

    /// Describes each cost that exceeds its limit. Clusters of fewer than 12 nodes are not checked.
    pub fn exceeded_limits(&self) -> Vec<String> {
        let mut exceeded = Vec::new();
        let Some(first) = self.sizes.iter().position(|nodes| *nodes >= BASE_NODES) else { return exceeded };
        for Row { name, limits, costs } in &self.rows {
            for ((&nodes, cost), limit) in self.sizes.iter().zip(costs).zip(limits).skip(first) {
                let linear = MAX_GROWTH * nodes as f64 / self.sizes[first] as f64;
                let (messages, count_growth, size_growth) = match *limit {
                    Limit::Constant(messages) => (messages, MAX_GROWTH, MAX_GROWTH),
                    Limit::ConstantCount(messages) => (messages, MAX_GROWTH, linear),
                    Limit::Linear(each) => (each * nodes as f64, linear, linear),
                };
                let checks = [
                    ("count", cost.messages, messages.min(costs[first].messages * count_growth)),
                    ("size in bytes", cost.bytes, costs[first].bytes * size_growth),
                ];
                for (unit, value, max) in checks {
                    if value > max {
                        exceeded.push(format!(
                            "{name}: the {unit} is {value:.1} with {nodes} nodes; the limit is {max:.1}"
                        ));
                    }
                }
            }
        }
        exceeded
    }
}

impl fmt::Display for ScalingReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "| Messages / bytes |")?;
        for nodes in &self.sizes {
            write!(f, " {nodes} nodes |")?;
        }
        write!(f, "\n|---|{}", "---|".repeat(self.sizes.len()))?;
        for row in &self.rows {
            write!(f, "\n| {} |", row.name)?;
            for Cost { messages, bytes } in &row.costs {
                write!(f, " {messages:.1} / {bytes:.0} |")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_and_a_high_count_exceed_the_limits() {
        for (limit, messages, bytes, expected) in [
            (Limit::Constant(20.0), 15.0, 150.0, 0),
            (Limit::Constant(20.0), 16.0, 100.0, 1),
            (Limit::Constant(20.0), 10.0, 151.0, 1),
            (Limit::Constant(9.0), 10.0, 100.0, 2),
            (Limit::ConstantCount(20.0), 16.0, 1_500.0, 1),
            (Limit::Linear(2.0), 150.0, 1_500.0, 0),
            (Limit::Linear(2.0), 151.0, 1_501.0, 2),
            (Limit::Linear(1.0), 121.0, 100.0, 1),
        ] {
            let mut report = ScalingReport::new(&[3, 12, 120]);
            for (messages, bytes) in [(1.0, 1.0), (10.0, 100.0), (messages, bytes)] {
                report.add("PUT", limit, Cost { messages, bytes });
            }
            assert_eq!(report.exceeded_limits().len(), expected, "{report}");
        }
    }
}
