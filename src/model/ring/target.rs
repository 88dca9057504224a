//! Computes each node's target load: the number of partitions that it should hold according to its capacity.

use super::LayoutNode;
use super::spread::Spread;

/// An exact number of partitions as a fraction. With at most 2^16 partitions, 2^9 nodes and 32-bit capacities, all
/// products stay below 2^120.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Share {
    numerator: u128,
    denominator: u128,
}

impl Share {
    fn whole(count: usize) -> Self {
        Self { numerator: count as u128, denominator: 1 }
    }

    fn floor(self) -> usize {
        (self.numerator / self.denominator) as usize
    }

    fn remainder(self) -> u128 {
        self.numerator % self.denominator
    }

    fn value(self) -> f64 {
        self.numerator as f64 / self.denominator as f64
    }
}

/// The weight and the bounds of a zone or node in a proportional division.
#[derive(Debug, Clone, Copy)]
struct Claim {
    weight: u128,
    min: usize,
    max: usize,
}

/// Returns each node's target load. Copies are divided among the zones first and then among each zone's nodes. Every
/// target is the exact share rounded up or down. Rounding up is preferred where it lets a node keep a copy in `load`.
pub(super) fn targets(partitions: usize, nodes: &[LayoutNode], spread: &Spread, load: &[usize]) -> Vec<usize> {
    let zone_shares = zone_shares(partitions, nodes, spread);
    let zones: Vec<Zone> = zone_shares
        .iter()
        .zip(0..)
        .map(|(&share, zone)| {
            let members: Vec<usize> = (0..nodes.len()).filter(|&node| spread.zone_of(node) == zone).collect();
            let shares = node_shares(partitions, share, members.iter().filter_map(|&node| nodes.get(node)));
            let keeps = |(share, &node): (&Share, &usize)| load.get(node).is_some_and(|&load| load > share.floor());
            let retains = shares.iter().zip(&members).map(keeps).collect();
            Zone { members, shares, retains }
        })
        .collect();
    let retains: Vec<bool> = zone_shares.iter().zip(&zones).map(|(share, zone)| zone.keeps_one_more(*share)).collect();
    let zone_targets = round(&zone_shares, partitions * spread.copies(), &retains);

    let mut targets = vec![0; nodes.len()];
    for (zone, target) in zones.iter().zip(zone_targets) {
        for (&node, rounded) in zone.members.iter().zip(round(&zone.shares, target, &zone.retains)) {
            if let Some(target) = targets.get_mut(node) {
                *target = rounded;
            }
        }
    }
    targets
}

/// The nodes of a zone, their shares, and whether each currently holds more than its share rounded down.
struct Zone {
    members: Vec<usize>,
    shares: Vec<Share>,
    retains: Vec<bool>,
}

impl Zone {
    /// Returns whether rounding up the zone's share lets one more node keep a copy. The zone's total load does not show
    /// this, because it may be concentrated on one overloaded node.
    fn keeps_one_more(&self, share: Share) -> bool {
        let rounded_up = share.floor().saturating_sub(self.shares.iter().map(|share| share.floor()).sum());
        let fractions = self.shares.iter().zip(&self.retains).filter(|(share, _)| share.remainder() > 0);
        fractions.filter(|(_, keeps)| **keeps).count() > rounded_up
    }
}

/// Returns each node's share before rounding, for display.
pub(super) fn fair_shares(partitions: usize, nodes: &[LayoutNode], spread: &Spread) -> Vec<f64> {
    let mut shares = vec![0.0; nodes.len()];
    for (zone, share) in zone_shares(partitions, nodes, spread).into_iter().enumerate() {
        let members = || (0..nodes.len()).filter(|&node| spread.zone_of(node) == zone);
        let exact = node_shares(partitions, share, members().filter_map(|node| nodes.get(node)));
        for (node, exact) in members().zip(exact) {
            if let Some(share) = shares.get_mut(node) {
                *share = exact.value();
            }
        }
    }
    shares
}

/// Returns each zone's exact share, proportional to its capacity within the zone constraints.
fn zone_shares(partitions: usize, nodes: &[LayoutNode], spread: &Spread) -> Vec<Share> {
    let mut claims: Vec<Claim> = (0..spread.zones())
        .map(|zone| Claim { weight: 0, min: spread.floor(zone) * partitions, max: spread.ceiling(zone) * partitions })
        .collect();
    for (node, member) in nodes.iter().enumerate() {
        if let Some(claim) = claims.get_mut(spread.zone_of(node)) {
            claim.weight += u128::from(member.capacity);
        }
    }
    share(Share::whole(partitions * spread.copies()), &claims)
}

/// Returns the exact share of each node of one zone, proportional to capacity and at most one copy per partition.
fn node_shares<'a>(partitions: usize, total: Share, nodes: impl Iterator<Item = &'a LayoutNode>) -> Vec<Share> {
    let claim = |node: &LayoutNode| Claim { weight: u128::from(node.capacity), min: 0, max: partitions };
    share(total, &nodes.map(claim).collect::<Vec<_>>())
}

/// Divides `total` by weight within bounds. Each round fixes the claims that violate their bounds on the side with the
/// larger total violation, and the rest is divided again.
fn share(total: Share, claims: &[Claim]) -> Vec<Share> {
    let mut settled: Vec<Option<usize>> = vec![None; claims.len()];
    loop {
        let taken: usize = settled.iter().flatten().sum();
        let open = || claims.iter().zip(&settled).filter(|(_, settled)| settled.is_none()).map(|(claim, _)| claim);
        let weight: u128 = open().map(|claim| claim.weight).sum();
        let rest = total.numerator.saturating_sub(taken as u128 * total.denominator);
        let unit = total.denominator * weight.max(1);
        let over: u128 = open().map(|c| (rest * c.weight).saturating_sub(c.max as u128 * unit)).sum();
        let under: u128 = open().map(|c| (c.min as u128 * unit).saturating_sub(rest * c.weight)).sum();
        if over == 0 && under == 0 {
            let exact = |claim: &Claim| Share { numerator: rest * claim.weight, denominator: unit };
            let shares = claims.iter().zip(&settled);
            return shares.map(|(claim, settled)| settled.map_or_else(|| exact(claim), Share::whole)).collect();
        }
        for (claim, settled) in claims.iter().zip(&mut settled).filter(|(_, settled)| settled.is_none()) {
            let exact = rest * claim.weight;
            if over >= under && exact > claim.max as u128 * unit {
                *settled = Some(claim.max);
            }
            if under >= over && exact < claim.min as u128 * unit {
                *settled = Some(claim.min);
            }
        }
    }
}

/// Rounds the shares down and distributes the remainder of `total`: first to claims that keep a copy that way, then by
/// largest fraction.
fn round(shares: &[Share], total: usize, retains: &[bool]) -> Vec<usize> {
    let mut rounded: Vec<usize> = shares.iter().map(|share| share.floor()).collect();
    let missing = total.saturating_sub(rounded.iter().sum());
    let mut claims: Vec<(bool, u128, usize)> = (0..)
        .zip(shares.iter().zip(retains))
        .filter(|(_, (share, _))| share.remainder() > 0)
        .map(|(index, (share, &keeps))| (keeps, share.remainder(), index))
        .collect();
    // The fractions are comparable: all have the same denominator, because a share at a bound is whole.
    claims.sort_by(|a, b| (b.0, b.1).cmp(&(a.0, a.1)).then(a.2.cmp(&b.2)));
    for (_, _, index) in claims.into_iter().take(missing) {
        if let Some(target) = rounded.get_mut(index) {
            *target += 1;
        }
    }
    rounded
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::layout::testing::{nodes, zoned};
    use proptest::prelude::*;

    fn targets_of(partitions: usize, nodes: &[LayoutNode], replicas: usize) -> Vec<usize> {
        targets(partitions, nodes, &Spread::of(nodes, replicas), &vec![0; nodes.len()])
    }

    #[test]
    fn equal_nodes_get_equal_targets() {
        assert_eq!(targets_of(1024, &nodes(4), 3), [768; 4]);
    }

    #[test]
    fn target_never_exceeds_the_partition_count() {
        let mut nodes = nodes(4);
        nodes[2].capacity = u32::MAX;
        assert_eq!(targets_of(300, &nodes, 3), [200, 200, 300, 200]);
    }

    #[test]
    fn copies_are_divided_among_zones_before_nodes() {
        // Each of the three zones gets one copy, so the node that is alone in its zone holds every partition.
        assert_eq!(targets_of(60, &zoned(&[1, 2, 3]), 3), [60, 30, 30, 20, 20, 20]);
    }

    #[test]
    fn remainder_goes_to_the_node_that_already_holds_more() {
        let nodes = nodes(3);
        assert_eq!(targets(1, &nodes, &Spread::of(&nodes, 1), &[0, 1, 0]), [0, 1, 0]);
    }

    #[test]
    fn zone_is_rounded_up_if_that_keeps_a_copy() {
        // Both zones hold 2 copies and have a share of 1.5, but in the first zone one node holds both.
        let nodes = zoned(&[2, 2]);
        assert_eq!(targets(3, &nodes, &Spread::of(&nodes, 1), &[2, 0, 1, 1]), [1, 0, 1, 1]);
    }

    proptest! {
        #[test]
        fn targets_fill_every_row_and_round_the_exact_share(
            members in prop::collection::vec((0usize..5, 1u32..=u32::MAX), 1..24),
            replicas in 1usize..7,
            bits in 0u32..17,
        ) {
            let mut nodes = zoned(&[members.len()]);
            for (node, (zone, capacity)) in nodes.iter_mut().zip(&members) {
                node.zone = format!("z{zone}");
                node.capacity = *capacity;
            }
            let partitions = 1 << bits;
            let spread = Spread::of(&nodes, replicas);
            let targets = targets(partitions, &nodes, &spread, &vec![0; nodes.len()]);
            prop_assert_eq!(targets.iter().sum::<usize>(), partitions * spread.copies());
            let zone_shares = zone_shares(partitions, &nodes, &spread);
            for (zone, &share) in zone_shares.iter().enumerate() {
                let members: Vec<usize> = (0..nodes.len()).filter(|&n| spread.zone_of(n) == zone).collect();
                let load: usize = members.iter().map(|&n| targets[n]).sum();
                prop_assert!((spread.floor(zone) * partitions..=spread.ceiling(zone) * partitions).contains(&load));
                prop_assert!(load == share.floor() || load == share.floor() + 1);
                let shares = node_shares(partitions, share, members.iter().map(|&n| &nodes[n]));
                for (&node, share) in members.iter().zip(shares) {
                    let up = usize::from(share.remainder() > 0);
                    prop_assert!(targets[node] <= partitions);
                    prop_assert!((share.floor()..=share.floor() + up).contains(&targets[node]));
                }
            }
        }
    }
}
