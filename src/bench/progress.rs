//! Live progress of a stage, on standard error.

use super::report::milliseconds;
use super::run::StageState;
use super::workload::Length;
use indicatif::{ProgressBar, ProgressStyle};
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::task::{JoinHandle, spawn_local};

const INTERVAL: Duration = Duration::from_secs(1);

/// Closes a per-second interval of the stage's statistics every second and displays it, until dropped.
///
/// A terminal shows a progress bar. Any other output gets one line per second.
pub(super) struct Progress {
    bar: ProgressBar,
    task: JoinHandle<()>,
}

impl Progress {
    /// Starts reporting on a stage that started at `began`. Requires a `LocalSet`.
    pub(super) fn start(state: Rc<StageState>, began: Instant) -> Progress {
        let length = match state.stage.length {
            Length::Lasting(duration) => duration.as_secs(),
            Length::Requests(count) => count,
        };
        let style = ProgressStyle::with_template("{prefix:16} {bar:12} {wide_msg}").expect("the template is valid");
        let bar = ProgressBar::new(length).with_style(style).with_prefix(state.stage.name.clone());
        Progress { task: spawn_local(update(bar.clone(), state, began)), bar }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.task.abort();
        self.bar.finish_and_clear();
    }
}

async fn update(bar: ProgressBar, state: Rc<StageState>, began: Instant) {
    let mut ticks = tokio::time::interval_at((began + INTERVAL).into(), INTERVAL);
    loop {
        ticks.tick().await;
        let second = state.stats.borrow_mut().second();
        let p50 = milliseconds(second.p50_us);
        let p99 = milliseconds(second.p99_us);
        let line = format!("{:>9}/s   p50 {p50:>8}   p99 {p99:>8}   failed {}", second.done, second.failed);
        if bar.is_hidden() {
            eprintln!("{:<16} {:>4} s {line}", state.stage.name, began.elapsed().as_secs());
        }
        bar.inc(match state.stage.length {
            Length::Lasting(_) => 1,
            Length::Requests(_) => second.done + second.failed,
        });
        bar.set_message(line);
    }
}
