//! The monotonic clock and the wall clock of a simulated node.

use dunlin_model::base::{Now, Time, WallTime};

/// The wall-clock time at virtual time zero, in milliseconds since the Unix epoch (September 2026).
const EPOCH_MS: i64 = 1_790_000_000_000;

/// The time between two jumps of a strobing clock, in microseconds.
const STROBE_US: u64 = 3_000;

/// Maps virtual time to the time that a node observes.
#[derive(Debug, Default)]
pub(crate) struct NodeClock {
    mode: Mode,
    /// Error of the wall clock.
    skew_ms: i64,
    /// Offset of the monotonic clock from virtual time.
    offset_us: u64,
    was_wrong: bool,
}

#[derive(Debug, Clone, Copy, Default)]
enum Mode {
    #[default]
    Running,
    Frozen {
        at_ms: i64,
    },
    Strobing {
        by_ms: i64,
    },
}

impl NodeClock {
    /// Returns the readings of both clocks at virtual time `now`.
    pub(crate) fn read(&self, now: Time) -> Now {
        let running = (EPOCH_MS + (now.0 / 1_000) as i64).saturating_add(self.skew_ms);
        let wall = match self.mode {
            Mode::Running => running,
            Mode::Frozen { at_ms } => at_ms,
            Mode::Strobing { .. } if (now.0 / STROBE_US).is_multiple_of(2) => running,
            Mode::Strobing { by_ms } => running.saturating_add(by_ms),
        };
        Now { time: Time(now.0 + self.offset_us), wall: WallTime(wall.max(0) as u64) }
    }

    /// Converts a deadline on the node's monotonic clock to virtual time.
    pub(super) fn to_virtual(&self, deadline: Time) -> Time {
        if deadline == Time::NEVER { deadline } else { Time(deadline.0.saturating_sub(self.offset_us)) }
    }

    pub(super) fn set_offset(&mut self, offset_us: u64) {
        self.offset_us = offset_us;
    }

    pub(crate) fn set_skew(&mut self, skew_ms: i64) {
        self.skew_ms = skew_ms;
        self.was_wrong = true;
    }

    pub(crate) fn jump(&mut self, by_ms: i64) {
        self.set_skew(self.skew_ms + by_ms);
    }

    /// Returns whether the wall clock was ever skewed or strobing.
    pub(crate) fn was_wrong(&self) -> bool {
        self.was_wrong
    }

    /// Stops the wall clock at its current reading.
    pub(crate) fn freeze(&mut self, now: Time) {
        self.mode = Mode::Frozen { at_ms: self.read(now).wall.0 as i64 };
    }

    /// Makes the wall clock jump back and forth by `by_ms`.
    pub(crate) fn strobe(&mut self, by_ms: i64) {
        self.mode = Mode::Strobing { by_ms };
        self.was_wrong = true;
    }

    /// Ends freezing and strobing. The skew remains.
    pub(crate) fn resume(&mut self) {
        self.mode = Mode::Running;
    }
}
