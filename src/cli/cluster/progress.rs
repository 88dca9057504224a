//! The progress bar of a layout change, on standard error.

use crate::remote::admin::AdminArgs;
use dunlin_api::{Blocked, ClusterStatus, LayoutReport, NodeProgress};
use dunlin_core::control::TransferMode;
use dunlin_runtime::telemetry::progress::rounded_time;
use indicatif::{ProgressBar, ProgressStyle};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Width of the bar in characters.
const BAR_WIDTH: u64 = 30;

/// Minimum interval between two lines if standard error is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(2);

/// Maximum number of nodes that are asked for their progress in one update.
const MAX_QUERIED_NODES: usize = 16;

/// Shows how much data has moved. A terminal shows one line that is redrawn. Any other output gets a line per change.
pub(super) struct Progress {
    version: u64,
    terminal: ProgressBar,
    /// The percentage that each receiving node has copied.
    received: BTreeMap<String, u64>,
    last_line: Option<(String, Instant)>,
}

impl Progress {
    /// Creates the display for the change to layout `version`.
    pub(super) fn new(version: u64) -> Self {
        let style = ProgressStyle::with_template("{wide_msg}").expect("the template is valid");
        let terminal = ProgressBar::new(0).with_style(style);
        Self { version, terminal, received: BTreeMap::new(), last_line: None }
    }

    /// Asks the nodes that are still copying data for their progress, and displays it.
    pub(super) fn update(&mut self, report: &LayoutReport, admin: &AdminArgs) {
        let pending = report.nodes.iter().filter(|node| node.up && node.synced < self.version);
        let names: Vec<&str> = pending.map(|node| node.name.as_str()).take(MAX_QUERIED_NODES).collect();
        let statuses = admin.status_of_members(&names);
        let line = self.line(report, &statuses);
        let is_due = |(last, at): &(String, Instant)| *last != line && at.elapsed() >= LINE_INTERVAL;
        if self.terminal.is_hidden() && self.last_line.as_ref().is_none_or(is_due) {
            eprintln!("{line}");
            self.last_line = Some((line.clone(), Instant::now()));
        }
        self.terminal.set_message(line);
    }

    /// Displays the finished change.
    pub(super) fn finish(self) {
        self.terminal.finish_and_clear();
        eprintln!("{}", self.bar(100));
    }

    /// Formats the progress. `statuses` has the `/cluster` response of each node that could be asked. Any other node
    /// counts as 0% until it has all its data.
    fn line(&mut self, report: &LayoutReport, statuses: &BTreeMap<String, ClusterStatus>) -> String {
        // A node that is down copies nothing, and would hide the progress of the others.
        for node in report.nodes.iter().filter(|node| node.up) {
            let status = statuses.get(&node.name);
            if node.synced >= self.version {
                self.received.entry(node.name.clone()).and_modify(|percent| *percent = 100);
            } else if let Some(percent) = status.and_then(|status| Some(status.bootstrap?.percent)) {
                self.received.insert(node.name.clone(), percent.min(100));
            } else if status.is_none() {
                self.received.entry(node.name.clone()).or_insert(0);
            }
        }
        let percent = self.received.values().sum::<u64>().checked_div(self.received.len() as u64).unwrap_or(0);
        let percent = if report.nodes.iter().all(|node| node.synced >= self.version) { 100 } else { percent };
        let seconds_left = statuses.values().filter_map(|status| status.bootstrap?.seconds_left);
        let left = seconds_left.max().map(|seconds| format!("about {} left; ", rounded_time(seconds)));
        format!("{} {}{}", self.bar(percent.min(99)), left.unwrap_or_default(), self.phase(report, statuses))
    }

    fn bar(&self, percent: u64) -> String {
        let filled = "#".repeat((percent * BAR_WIDTH / 100) as usize);
        format!("layout {} [{filled:<width$}] {percent:>3}%", self.version, width = BAR_WIDTH as usize)
    }

    fn phase(&self, report: &LayoutReport, statuses: &BTreeMap<String, ClusterStatus>) -> String {
        let names = |is_included: &dyn Fn(&NodeProgress) -> bool| {
            let mut names: Vec<&str> =
                report.nodes.iter().filter(|node| is_included(node)).map(|node| node.name.as_str()).collect();
            names.sort_unstable();
            names.join(", ")
        };
        let down = report.nodes.iter().filter(|node| !node.up && node.sync_acknowledged < self.version);
        let copying = names(&|node| node.synced < self.version);
        let is_full = |name: &String| statuses.values().any(|status| status.full_nodes.contains(name));
        let full = names(&|node| node.synced < self.version && is_full(&node.name));
        let stalled = names(&|node| statuses.get(&node.name).is_some_and(|status| status.disk_stalled));
        let mut unavailable = statuses.values().flat_map(|status| &status.unavailable);
        if let Some(blocked) = Blocked::by(down.map(|node| &node.name)) {
            blocked.to_string()
        } else if report.transfers == TransferMode::Paused {
            "paused (continue with `dunlin cluster resume`)".into()
        } else if !stalled.is_empty() {
            format!("blocked by stalled disks: {stalled} (see `dunlin cluster leave --dead`)")
        } else if !full.is_empty() {
            format!(
                "out of space: {full} (delete data or add space; `dunlin cluster revert` undoes a change without dead nodes)"
            )
        } else if let Some(blocked) = unavailable.find(|keys| !keys.remedy.starts_with("wait")) {
            format!("blocked: {} ({})", blocked.problem, blocked.remedy)
        } else if copying.is_empty() {
            "switching reads to the new layout".into()
        } else {
            format!("moving data, waiting for {copying}")
        }
    }
}
