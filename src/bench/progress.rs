//! What a person sees meanwhile, on standard error.

use super::report::StageReport;
use super::run::StageState;
use super::supply::Scheduler;
use std::rc::Rc;
use std::time::Duration;

/// A line a second.
const INTERVAL: Duration = Duration::from_secs(1);

/// Prints a line each second until it is dropped.
pub(super) async fn watch(state: Rc<StageState>, scheduler: Rc<Scheduler>) {
    let mut ticks = tokio::time::interval_at((scheduler.began() + INTERVAL).into(), INTERVAL);
    loop {
        ticks.tick().await;
        let second = state.stats.borrow_mut().second();
        let (name, elapsed) = (&state.stage.name, scheduler.began().elapsed().as_secs());
        eprintln!(
            "{name:<16} {elapsed:>4} s {:>9}/s   p50 {:>8}   p99 {:>8}   failed {}",
            second.done,
            milliseconds(second.p50_us),
            milliseconds(second.p99_us),
            second.failed
        );
    }
}

/// Prints what a stage has come to.
pub(super) fn ended(report: &StageReport) {
    eprintln!("{}", report.line());
}

/// Microseconds as text in milliseconds.
pub(super) fn milliseconds(microseconds: u64) -> String {
    format!("{:.2} ms", microseconds as f64 / 1000.0)
}
