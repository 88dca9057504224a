//! The rates of message loss, duplication and delay.

use super::run_config::pick;
use dunlin_model::base::Random;
use std::time::Duration;

/// The network faults that apply throughout the safety phase.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct NetworkFaults {
    /// Fraction of the messages that are lost.
    pub loss: f64,
    /// Fraction of the messages that are delivered twice.
    pub duplication: f64,
    /// Fraction of the messages that are delivered again much later.
    pub replay: f64,
    /// Fraction of the messages that are delayed by up to [`MAX_DELAY`].
    pub tail: f64,
    /// The maximum delay of the other messages.
    pub delay: Duration,
}

/// The maximum extra delay of a message that is not replayed. It exceeds every timeout of the core.
pub(crate) const MAX_DELAY: Duration = Duration::from_secs(10);

impl NetworkFaults {
    /// A network without loss, duplication or long delays.
    pub const NONE: NetworkFaults =
        NetworkFaults { loss: 0.0, duplication: 0.0, replay: 0.0, tail: 0.0, delay: Duration::from_millis(2) };

    pub(super) fn draw(random: &mut Random, probability: f64) -> Self {
        if !random.chance(probability) {
            return Self::NONE;
        }
        Self {
            loss: pick(random, &[0.0, 0.0, 0.01, 0.1, 0.3]),
            duplication: pick(random, &[0.0, 0.0, 0.02, 0.2]),
            replay: pick(random, &[0.0, 0.0, 0.02, 0.1]),
            tail: pick(random, &[0.0, 0.0, 0.01, 0.1]),
            delay: Duration::from_millis(pick(random, &[1, 5, 50, 300])),
        }
    }
}
