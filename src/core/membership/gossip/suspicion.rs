//! The suspicion timeout, which depends on the cluster size and on the number of independent accusers.

use crate::membership::context::DetectorConfig;
use dunlin_model::base::{NodeId, Time};
use std::collections::BTreeSet;
use std::time::Duration;

/// Clusters of up to 7 members use the base timeout.
const SMALL_CLUSTER_DOUBLINGS: u32 = 3;

/// The timeout stops growing at about 1,000 members, where gossip takes a few round trips plus one probe round.
const LARGE_CLUSTER_DOUBLINGS: u32 = 10;

/// Each further doubling adds this many fifths of the base timeout, up to a factor of 6.6. A large cluster thus
/// tolerates five-second pauses. In a small one, pauses are rarer and fast detection matters more.
const FIFTHS_PER_DOUBLING: u32 = 4;

/// Lifeguard: the number of confirmations that reduce the timeout to its minimum.
const CONFIRMATIONS: usize = 3;

/// Lifeguard: the timeout of an unconfirmed suspicion, as a multiple of the minimum.
const MAX_MULTIPLIER: u32 = 3;

/// An active suspicion of one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Suspicion {
    since: Time,
    /// The timeout starts at [`MAX_MULTIPLIER`] times this.
    shortest: Duration,
    /// The number of confirmations at which the timeout is `shortest`.
    wanted: usize,
    accusers: BTreeSet<NodeId>,
}

impl Suspicion {
    /// Starts a suspicion in a cluster of `reachable` members.
    pub(super) fn new(config: &DetectorConfig, reachable: usize, accuser: Option<NodeId>, now: Time) -> Self {
        let shortest = shortest_timeout(config.probe_interval, config.suspicion_multiplier, reachable);
        // The suspect and its first accuser cannot confirm.
        let wanted = CONFIRMATIONS.min(reachable.saturating_sub(2));
        Self { since: now, shortest, wanted, accusers: accuser.into_iter().collect() }
    }

    /// Counts another accuser. Returns whether that shortened the timeout.
    pub(super) fn confirm(&mut self, accuser: NodeId) -> bool {
        self.confirmations() < self.wanted && self.accusers.insert(accuser)
    }

    /// Returns the accuser with the lowest id.
    pub(super) fn accuser(&self) -> Option<NodeId> {
        self.accusers.first().copied()
    }

    /// Returns when the suspect is declared down.
    pub(super) fn deadline(&self) -> Time {
        self.since + self.timeout(self.confirmations())
    }

    /// Returns how long the suspicion has lasted, without pauses of this process.
    pub(super) fn age(&self, now: Time) -> Duration {
        now.since(self.since)
    }

    pub(super) fn postpone(&mut self, by: Duration) {
        self.since = self.since + by;
    }

    /// Returns how many members have confirmed the suspicion, not counting the one that raised it.
    fn confirmations(&self) -> usize {
        self.accusers.len().saturating_sub(1)
    }

    /// The timeout decreases with the logarithm of the number of confirmations.
    fn timeout(&self, confirmations: usize) -> Duration {
        if confirmations >= self.wanted {
            return self.shortest;
        }
        let fraction = ((confirmations + 1) as f64).ln() / ((self.wanted + 1) as f64).ln();
        let longest = self.shortest.saturating_mul(MAX_MULTIPLIER);
        longest - (longest - self.shortest).mul_f64(fraction)
    }
}

/// Returns the minimum timeout in a cluster of `reachable` members. It grows logarithmically, like the time for a
/// suspicion and its refutation to spread.
fn shortest_timeout(probe_interval: Duration, multiplier: u32, reachable: usize) -> Duration {
    let further = doublings(reachable).min(LARGE_CLUSTER_DOUBLINGS).saturating_sub(SMALL_CLUSTER_DOUBLINGS);
    probe_interval.saturating_mul(multiplier.max(1)).saturating_mul(5 + FIFTHS_PER_DOUBLING * further) / 5
}

/// Returns `ceil(log2(members + 1))`, the number of rounds in which ideal gossip reaches all members.
pub(super) fn doublings(members: usize) -> u32 {
    usize::BITS - members.leading_zeros()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doublings_are_the_rounded_up_logarithm() {
        for (members, expected) in [(0, 0), (1, 1), (2, 2), (3, 2), (4, 3), (7, 3), (8, 4), (100, 7)] {
            assert_eq!(doublings(members), expected, "{members} members");
        }
    }

    #[test]
    fn timeout_grows_with_the_cluster_size_up_to_a_limit() {
        let timeout = |members| shortest_timeout(Duration::from_millis(500), 2, members).as_millis();
        assert_eq!([3, 5, 7].map(timeout), [1000; 3]);
        assert_eq!([50, 1000, 10_000].map(timeout), [3400, 6600, 6600]);
    }

    fn suspicion(reachable: usize) -> Suspicion {
        Suspicion::new(&DetectorConfig::default(), reachable, Some(NodeId(1)), Time(0))
    }

    fn milliseconds(suspicion: &Suspicion) -> u64 {
        suspicion.deadline().0 / 1000
    }

    #[test]
    fn distinct_confirmations_shorten_the_timeout() {
        let mut suspicion = suspicion(1000);
        assert_eq!(milliseconds(&suspicion), 19_800);
        assert!(!suspicion.confirm(NodeId(1)));
        let times = [2, 3, 4].map(|accuser| {
            assert!(suspicion.confirm(NodeId(accuser)));
            milliseconds(&suspicion)
        });
        assert_eq!(times, [13_200, 9_339, 6_600]);
        assert!(!suspicion.confirm(NodeId(5)));
    }

    #[test]
    fn minimum_timeout_applies_without_confirmers() {
        assert_eq!(milliseconds(&suspicion(2)), 1000);
    }
}
