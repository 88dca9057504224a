//! Lifeguard's local health multiplier.

use std::time::Duration;

/// The worst score, at which timeouts are nine times as long. With longer ones, a node would probe too rarely to
/// recover.
const MAX_SCORE: u32 = 8;

/// An estimate of how likely this node is to be slow itself; 0 is healthy. Failed probes, missing nacks and being
/// suspected raise it, so that the node waits longer before suspecting others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Health {
    score: u32,
}

impl Health {
    pub(crate) fn worsen(&mut self, by: u32) {
        self.score = self.score.saturating_add(by).min(MAX_SCORE);
    }

    pub(crate) fn improve(&mut self) {
        self.score = self.score.saturating_sub(1);
    }

    /// Multiplies a timeout by `score + 1`.
    pub(crate) fn scale(self, duration: Duration) -> Duration {
        duration.saturating_mul(self.score + 1)
    }

    pub(crate) fn score(self) -> u32 {
        self.score
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_grow_with_the_score_up_to_a_limit_and_recover() {
        let (mut health, second) = (Health::default(), Duration::from_secs(1));
        assert_eq!(health.scale(second), second);
        health.worsen(3);
        assert_eq!(health.scale(second), second * 4);
        health.worsen(100);
        assert_eq!(health.scale(second), second * 9);
        (0..20).for_each(|_| health.improve());
        assert_eq!(health, Health::default());
    }
}
