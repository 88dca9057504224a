//! Wall clocks that are wrong. The harness starts itself again as a node that goes by one: the shipped program knows only the
//! machine's.

use clap::ValueEnum;
use dunlin::base::WallTime;
use dunlin::runtime::http::system_wall_clock;
use std::ffi::OsString;
use std::process::ExitCode;
use std::sync::OnceLock;

/// Greatest skew that a node must live with beside being ahead by any time: 1.5^31 ms (promise P10).
const SKEW_MS: u64 = 287_626;

/// A hundred years.
const CENTURY_MS: u64 = 100 * 365 * 24 * 3_600_000;

/// Between two jumps: some in each run, and longer than a request takes.
const JUMP_INTERVAL_MS: u64 = 700;

/// Between two changes of a strobe: shorter than a request may take.
const STROBE_INTERVAL_MS: u64 = 50;

/// What a node takes for the time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum WrongClock {
    /// A hundred years ahead
    Ahead,
    /// 288 s behind
    Behind,
    /// Wrong by another time every 0.7 s, from 11 ms to 288 s in either direction
    Jumping,
    /// Right and 288 s ahead, 50 ms each
    Strobing,
    /// Always the time of its start
    Stuck,
}

impl WrongClock {
    /// All of them.
    pub(crate) const ALL: [WrongClock; 5] =
        [WrongClock::Ahead, WrongClock::Behind, WrongClock::Jumping, WrongClock::Strobing, WrongClock::Stuck];

    /// What it shows at this time, if it was started at that one.
    fn time_at(self, now: WallTime, started: WallTime) -> WallTime {
        WallTime(match self {
            WrongClock::Ahead => now.0 + CENTURY_MS,
            WrongClock::Behind => now.0.saturating_sub(SKEW_MS),
            WrongClock::Jumping => {
                let jump = now.0 / JUMP_INTERVAL_MS;
                // Small and large ones by turns: 7 and 26 have no common divisor.
                let by_ms = 1.5f64.powi(6 + (jump * 7 % 26) as i32) as u64;
                if jump.is_multiple_of(2) { now.0 + by_ms } else { now.0.saturating_sub(by_ms) }
            }
            WrongClock::Strobing if (now.0 / STROBE_INTERVAL_MS).is_multiple_of(2) => now.0 + SKEW_MS,
            WrongClock::Strobing => now.0,
            WrongClock::Stuck => started.0,
        })
    }
}

/// Run as a node whose wall clock is wrong; `chaos live --scenario clocks` does
#[derive(Debug, Clone, clap::Args)]
pub struct ClockedNode {
    /// In which way
    #[arg(long)]
    clock: WrongClock,
    /// What `dunlin` is to be told: serve and its flags
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
    words: Vec<OsString>,
}

/// This process's clock, and when it was started.
static CLOCK: OnceLock<(WrongClock, WallTime)> = OnceLock::new();

impl ClockedNode {
    /// Returns when the node ends.
    pub fn run(self) -> ExitCode {
        CLOCK.get_or_init(|| (self.clock, system_wall_clock()));
        dunlin::cli::run(std::iter::once("dunlin".into()).chain(self.words), skewed_time)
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
    fn every_clock_is_wrong_in_its_own_way() {
        let range = |clock| (*shown(clock).iter().min().unwrap(), *shown(clock).iter().max().unwrap());
        assert_eq!(range(WrongClock::Ahead), (CENTURY_MS as i64, CENTURY_MS as i64));
        assert_eq!(range(WrongClock::Behind), (-(SKEW_MS as i64), -(SKEW_MS as i64)));
        assert_eq!(range(WrongClock::Strobing), (0, SKEW_MS as i64));
        assert_eq!(range(WrongClock::Stuck), (-59_990, 0));
        let (least, most) = range(WrongClock::Jumping);
        assert!(least < -100_000 && most > 100_000 && most <= SKEW_MS as i64, "{least} to {most}");
    }
}
