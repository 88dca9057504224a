//! Decides whether missing votes on strong keys make a node unready.

use std::time::{Duration, Instant};

/// A node stops waiting for its votes after this long without gaining one. A partition that has lost its quorum needs a
/// forced recovery, and must not keep the node from serving all other keys.
const VOTE_STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Keeps a node that was unready for another reason unready until it votes again. A rolling replacement of disks then
/// does not take the next vote too early.
///
/// A ready node stays ready. Otherwise the first strong namespace would make all nodes unready at once.
#[derive(Debug, Default)]
pub(super) struct VoteReadiness {
    /// The number of missing votes, and when it last changed. `None` while the node is not waiting.
    waiting: Option<(usize, Instant)>,
}

impl VoteReadiness {
    /// Adds a reason to `reasons` if the node must wait for its `missing` votes.
    pub(super) fn check(&mut self, missing: usize, now: Instant, reasons: &mut Vec<String>) {
        self.waiting = match self.waiting {
            _ if !reasons.is_empty() => Some((missing, now)),
            Some((before, _)) if missing > 0 && missing != before => Some((missing, now)),
            waiting => waiting.filter(|(_, since)| missing > 0 && now < *since + VOTE_STALL_TIMEOUT),
        };
        if self.waiting.is_some() && missing > 0 {
            reasons.push(format!(
                "this node does not vote on strong keys in {missing} partitions yet; see `dunlin cluster status`"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unready_node_waits_and_only_while_it_gains_votes() {
        let (mut votes, start) = (VoteReadiness::default(), Instant::now());
        let mut is_ready = |missing, seconds, other: &[&str]| {
            let mut reasons: Vec<String> = other.iter().map(ToString::to_string).collect();
            votes.check(missing, start + Duration::from_secs(seconds), &mut reasons);
            reasons.is_empty()
        };
        assert!(is_ready(8, 0, &[]));
        assert!(!is_ready(8, 1, &["bootstrapping"]));
        assert!(!is_ready(8, 30, &[]));
        assert!(!is_ready(1, 40, &[]));
        assert!(!is_ready(1, 69, &[]));
        assert!(is_ready(1, 70, &[]));
        assert!(is_ready(2, 71, &[]));
    }
}
