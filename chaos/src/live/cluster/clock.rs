//! Nodes with faulty wall clocks.
//!
//! The `dunlin` binary always uses the system clock, so the harness runs its own executable as the node instead.

use clap::ValueEnum;
use dunlin_host::process::wall_clock::system_wall_clock;
use dunlin_model::base::WallTime;
use std::ffi::OsString;
use std::process::ExitCode;
use std::sync::OnceLock;

/// Largest clock skew tested, apart from [`WrongClock::Ahead`]: 1.5^31 ms.
const SKEW_MS: u64 = 287_626;

const CENTURY_MS: u64 = 100 * 365 * 24 * 3_600_000;

/// Time between clock jumps: longer than a request, but short enough for many jumps in a run.
const JUMP_INTERVAL_MS: u64 = 700;

/// Time between switches of a strobing clock: shorter than the request timeout.
const STROBE_INTERVAL_MS: u64 = 50;

/// A wall clock fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum WrongClock {
    /// 100 years ahead
    Ahead,
    /// 288 s behind
    Behind,
    /// Jumps every 0.7 s to a new offset between 11 ms and 288 s, ahead or behind
    Jumping,
    /// Alternates every 50 ms between the correct time and 288 s ahead
    Strobing,
    /// Stuck at the time the process started
    Stuck,
}

impl WrongClock {
    pub(crate) const ALL: [WrongClock; 5] =
        [WrongClock::Ahead, WrongClock::Behind, WrongClock::Jumping, WrongClock::Strobing, WrongClock::Stuck];

    /// Returns the reading of this clock at the real time `now`, for a process started at `started`.
    fn time_at(self, now: WallTime, started: WallTime) -> WallTime {
        WallTime(match self {
            WrongClock::Ahead => now.0 + CENTURY_MS,
            WrongClock::Behind => now.0.saturating_sub(SKEW_MS),
            WrongClock::Jumping => {
                let jump = now.0 / JUMP_INTERVAL_MS;
                // 7 and 26 are coprime, so this cycles through all 26 exponents, mixing small and large jumps.
                let by_ms = 1.5f64.powi(6 + (jump * 7 % 26) as i32) as u64;
                if jump.is_multiple_of(2) { now.0 + by_ms } else { now.0.saturating_sub(by_ms) }
            }
            WrongClock::Strobing if (now.0 / STROBE_INTERVAL_MS).is_multiple_of(2) => now.0 + SKEW_MS,
            WrongClock::Strobing => now.0,
            WrongClock::Stuck => started.0,
        })
    }
}

/// Run a node with a faulty wall clock (used by `chaos live --scenario clocks`)
#[derive(Debug, Clone, clap::Args)]
pub struct ClockedNode {
    /// The clock fault
    #[arg(long)]
    clock: WrongClock,
    /// Arguments for `dunlin`: `serve` and its flags
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
    words: Vec<OsString>,
}

/// The clock fault and the start time of this process.
static CLOCK: OnceLock<(WrongClock, WallTime)> = OnceLock::new();

impl ClockedNode {
    /// Runs the node until it exits.
    pub fn run(self) -> ExitCode {
        CLOCK.get_or_init(|| (self.clock, system_wall_clock()));
        dunlin_cli::run(std::iter::once("dunlin".into()).chain(self.words), skewed_time)
    }
}

fn skewed_time() -> WallTime {
    let now = system_wall_clock();
    CLOCK.get().map_or(now, |(clock, started)| clock.time_at(now, *started))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_700_000_000_000;

    fn shown(clock: WrongClock) -> Vec<i64> {
        let at = |after: u64| clock.time_at(WallTime(NOW + after), WallTime(NOW)).0 as i64 - (NOW + after) as i64;
        (0..60_000).step_by(10).map(at).collect()
    }

    #[test]
    fn each_clock_fault_has_the_documented_offsets() {
        let range = |clock| (*shown(clock).iter().min().unwrap(), *shown(clock).iter().max().unwrap());
        assert_eq!(range(WrongClock::Ahead), (CENTURY_MS as i64, CENTURY_MS as i64));
        assert_eq!(range(WrongClock::Behind), (-(SKEW_MS as i64), -(SKEW_MS as i64)));
        assert_eq!(range(WrongClock::Strobing), (0, SKEW_MS as i64));
        assert_eq!(range(WrongClock::Stuck), (-59_990, 0));
        let (min, max) = range(WrongClock::Jumping);
        assert!(min < -100_000 && max > 100_000 && max <= SKEW_MS as i64, "{min} to {max}");
    }
}
