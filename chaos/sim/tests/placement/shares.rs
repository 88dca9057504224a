//! Computes fair shares by bisection, independently of the planner's exact algorithm.

use dunlin_model::ring::Layout;
use std::collections::BTreeMap;

/// The tolerance within which a share counts as a whole number.
const EPSILON: f64 = 1e-6;

/// The fair shares of a layout. Replicas are divided among the zones by capacity, and then among the nodes of each
/// zone.
pub(super) struct Shares {
    /// The zone index of each node, in the order of the layout's nodes.
    pub(super) zone_of: Vec<usize>,
    /// For each zone, the minimum and maximum number of replicas of one partition in the most even spread.
    pub(super) per_row: Vec<(usize, usize)>,
    /// The share of each node, in replicas.
    pub(super) nodes: Vec<f64>,
    /// The share of each zone, in replicas.
    pub(super) zones: Vec<f64>,
}

impl Shares {
    /// Computes the fair shares of `layout`.
    pub(super) fn of(layout: &Layout) -> Self {
        let mut members: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for (index, node) in layout.nodes.iter().enumerate() {
            members.entry(&node.zone).or_default().push(index);
        }
        let copies = layout.copies();
        let capacity_at = |max: usize| members.values().map(|members| members.len().min(max)).sum::<usize>();
        let max = (1..=copies).find(|&max| capacity_at(max) >= copies).unwrap_or(copies);
        let per_row: Vec<_> = members.values().map(|zone| (zone.len().min(max - 1), zone.len().min(max))).collect();

        let partitions = f64::from(layout.partitioning.count());
        let capacity = |index: usize| f64::from(layout.nodes[index].capacity);
        let claim = |(zone, &(min, max)): (&Vec<usize>, &(usize, usize))| {
            let weight = zone.iter().map(|&index| capacity(index)).sum();
            (weight, min as f64 * partitions, max as f64 * partitions)
        };
        let claims: Vec<_> = members.values().zip(&per_row).map(claim).collect();
        let zones = divide(partitions * copies as f64, &claims);
        let (mut nodes, mut zone_of) = (vec![0.0; layout.nodes.len()], vec![0; layout.nodes.len()]);
        for (zone, (members, share)) in members.values().zip(&zones).enumerate() {
            let claims: Vec<_> = members.iter().map(|&index| (capacity(index), 0.0, partitions)).collect();
            for (&index, share) in members.iter().zip(divide(*share, &claims)) {
                nodes[index] = share;
                zone_of[index] = zone;
            }
        }
        Self { zone_of, per_row, nodes, zones }
    }
}

/// Rounds a share down, with a tolerance of [`EPSILON`].
pub(super) fn rounded_down(share: f64) -> usize {
    (share + EPSILON).floor() as usize
}

/// Rounds a share up, with a tolerance of [`EPSILON`].
pub(super) fn rounded_up(share: f64) -> usize {
    (share - EPSILON).ceil() as usize
}

/// Divides `total` in proportion to the weights of the (weight, minimum, maximum) claims, by bisection on the amount
/// per unit of weight.
fn divide(total: f64, claims: &[(f64, f64, f64)]) -> Vec<f64> {
    let at = |price: f64| claims.iter().map(move |&(weight, min, max)| (weight * price).clamp(min, max));
    let (mut low, mut high) = (0.0, 1e12);
    for _ in 0..200 {
        let middle = (low + high) / 2.0;
        if at(middle).sum::<f64>() < total { low = middle } else { high = middle }
    }
    at(high).collect()
}
