//! Benchmark results: statistics, resource usage, and their text, JSON and HTML output.

pub mod compare;
pub mod html;
pub(super) mod stats;
pub(super) mod usage;

use super::platform::processor;
use super::workload::{Pace, Stage};
use serde::{Deserialize, Serialize};
use stats::{Interval, Latencies, Second, StageStats};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;
use usage::StageUsage;

/// The results of a run. This is the schema of the `--json` file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// Version of the schema; see [`FORMAT`].
    pub(crate) format: u32,
    pub(crate) version: String,
    /// The command line, with credentials redacted.
    pub(crate) command: Vec<String>,
    pub(crate) machine: Machine,
    pub(crate) load: LoadReport,
    /// One entry for each turn of each measured stage.
    pub(crate) stages: Vec<StageReport>,
    /// The same turns on the cluster of `--peer`, if there is one.
    #[serde(default)]
    pub(crate) peer_stages: Vec<StageReport>,
}

/// The current version of the JSON schema.
pub(crate) const FORMAT: u32 = 1;

/// The machine that ran the load generator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Machine {
    pub(crate) processor: String,
    pub(crate) cores: usize,
    pub(crate) kernel: String,
    /// End of the run, in seconds since the Unix epoch.
    pub(crate) ended_at: u64,
}

/// Parameters shared by all stages.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct LoadReport {
    pub(crate) nodes: Vec<String>,
    /// Number of live cluster members at the start, or `None` if `/cluster` could not be read.
    pub(crate) living_nodes: Option<usize>,
    /// Number of nodes whose CPU and memory were measured. Only local processes can be measured.
    pub(crate) watched_nodes: usize,
    pub(crate) connections: usize,
    pub(crate) keys: u64,
    pub(crate) value_size: String,
    pub(crate) knobs: String,
    pub(crate) route: String,
    pub(crate) seed: u64,
}

/// The results of one stage.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct StageReport {
    pub(crate) name: String,
    pub(crate) mix: String,
    pub(crate) distribution: String,
    /// Scheduled requests per second, or `None` for a closed loop.
    pub(crate) offered_per_second: Option<f64>,
    pub(crate) seconds: f64,
    /// Successful requests per second.
    pub(crate) per_second: f64,
    pub(crate) latency: Percentiles,
    pub(crate) operations: BTreeMap<String, Percentiles>,
    pub(crate) misses: u64,
    pub(crate) siblings: u64,
    pub(crate) failed: u64,
    pub(crate) failures: BTreeMap<String, u64>,
    /// How late the generator sent requests even though a connection was idle. Open loops only.
    pub(crate) lateness: Option<Percentiles>,
    /// Total CPU time of the measured nodes per successful request.
    pub(crate) server_cpu_us_per_request: Option<f64>,
    pub(crate) server_anonymous_bytes: Option<u64>,
    /// The largest share of one thread in its node's CPU time, from 0 to 1.
    pub(crate) busiest_thread_share: Option<f64>,
    /// CPU time of the load generator per successful request.
    pub(crate) own_cpu_us_per_request: f64,
    pub(crate) each_second: Vec<Second>,
    /// The intervals of an open loop, by their start in milliseconds since the Unix epoch.
    #[serde(default)]
    pub(crate) timeline: BTreeMap<u64, Interval>,
    /// The latency distribution as (percentile, microseconds) pairs.
    pub(crate) curve: Vec<(f64, f64)>,
}

/// A latency summary in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
pub(crate) struct Percentiles {
    pub(crate) count: u64,
    pub(crate) mean_us: f64,
    pub(crate) p50_us: f64,
    pub(crate) p90_us: f64,
    pub(crate) p99_us: f64,
    pub(crate) p99_9_us: f64,
    pub(crate) p99_99_us: f64,
    pub(crate) max_us: f64,
}

impl Percentiles {
    pub(crate) fn of(latencies: &Latencies) -> Percentiles {
        let at = |quantile| latencies.value_at_quantile(quantile) as f64 / 1000.0;
        Percentiles {
            count: latencies.len(),
            mean_us: latencies.mean() / 1000.0,
            p50_us: at(0.5),
            p90_us: at(0.9),
            p99_us: at(0.99),
            p99_9_us: at(0.999),
            p99_99_us: at(0.9999),
            max_us: latencies.max() as f64 / 1000.0,
        }
    }
}

impl StageReport {
    pub(crate) fn new(
        stage: &Stage,
        stats: &StageStats,
        pace: Pace,
        elapsed: Duration,
        usage: StageUsage,
    ) -> StageReport {
        let all = stats.all();
        let done = stats.done();
        let seconds = elapsed.as_secs_f64();
        let each = |seconds: f64| seconds * 1e6 / done.max(1) as f64;
        let operations =
            stats.operations.iter().map(|(operation, latencies)| (operation.name(), Percentiles::of(latencies)));
        StageReport {
            name: stage.name.clone(),
            mix: stage.mix.text(),
            distribution: stage.distribution.text(),
            offered_per_second: match pace {
                Pace::Closed => None,
                Pace::Open { per_second } => Some(per_second),
            },
            seconds,
            per_second: done as f64 / seconds.max(f64::MIN_POSITIVE),
            latency: Percentiles::of(&all),
            operations: operations.collect(),
            misses: stats.misses,
            siblings: stats.siblings,
            failed: stats.failed(),
            failures: stats.failures.clone(),
            lateness: stats.lateness.as_ref().map(Percentiles::of),
            server_cpu_us_per_request: usage.server_cpu_seconds.map(each),
            server_anonymous_bytes: usage.server_anonymous_bytes,
            busiest_thread_share: usage.busiest_thread_share,
            own_cpu_us_per_request: each(usage.own_cpu_seconds),
            each_second: stats.seconds.clone(),
            timeline: stats.timeline.clone(),
            curve: curve(&all),
        }
    }

    /// Formats a one-line summary of the stage.
    pub(crate) fn line(&self) -> String {
        let mut line = format!("{:<16} {:>9.0}/s", self.name, self.per_second);
        let Percentiles { p50_us, p99_us, p99_9_us, max_us, .. } = self.latency;
        for (name, microseconds) in [("p50", p50_us), ("p99", p99_us), ("p99.9", p99_9_us), ("max", max_us)] {
            let _ = write!(line, "   {name} {}", milliseconds(microseconds as u64));
        }
        if let Some(offered) = self.offered_per_second {
            let _ = write!(line, "   offered {offered:.0}/s");
        }
        if let Some(microseconds) = self.server_cpu_us_per_request {
            let _ = write!(line, "   server cpu {microseconds:.1} us");
        }
        let _ = write!(line, "   client cpu {:.1} us", self.own_cpu_us_per_request);
        if let Some(share) = self.busiest_thread_share {
            let _ = write!(line, "   busiest thread {:.1}%", share * 100.0);
        }
        if self.misses > 0 {
            let _ = write!(line, "   misses {}", self.misses);
        }
        for (how, count) in &self.failures {
            let _ = write!(line, "   failed {how}: {count}");
        }
        line
    }
}

impl LoadReport {
    /// Returns a warning if the server CPU and memory figures may not cover every node.
    pub(crate) fn caveat(&self) -> Option<String> {
        let watched = self.watched_nodes;
        let why = match self.living_nodes {
            None => "the cluster size could not be determined".into(),
            Some(living) if living > watched => {
                format!("the cluster has {living} nodes, and the others are not visible from this machine")
            }
            Some(_) => return None,
        };
        (watched > 0).then(|| format!("server cpu covers {watched} of the nodes: {why}"))
    }
}

impl Report {
    /// Formats the results for the terminal.
    pub fn text(&self) -> String {
        let mut text: String = compare::by_stage(&self.stages).filter_map(median_line).collect();
        if !self.peer_stages.is_empty() {
            text.push_str("peer:\n");
            text.extend(compare::by_stage(&self.peer_stages).filter_map(median_line));
            text.push_str("relative to the peer:\n");
            text.push_str(&compare::ratios(&self.stages, &self.peer_stages));
        }
        text.extend(self.load.caveat().map(|caveat| caveat + "\n"));
        text
    }
}

impl Machine {
    /// Describes the local machine.
    pub(crate) fn current() -> Machine {
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        Machine {
            processor: processor().unwrap_or_else(|| std::env::consts::ARCH.to_owned()),
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            kernel: rustix::system::uname().release().to_string_lossy().into_owned(),
            ended_at: now.as_secs(),
        }
    }
}

/// Formats the turn with the median rate.
fn median_line(turns: &[StageReport]) -> Option<String> {
    let [_, median, _] = compare::quartiles(turns.iter().map(|turn| turn.per_second).collect())?;
    turns.iter().find(|turn| turn.per_second == median).map(|turn| turn.line() + "\n")
}

/// Formats microseconds as milliseconds.
pub(super) fn milliseconds(microseconds: u64) -> String {
    format!("{:.2} ms", microseconds as f64 / 1000.0)
}

/// Samples the latency distribution at percentiles that get denser toward the tail.
fn curve(latencies: &Latencies) -> Vec<(f64, f64)> {
    if latencies.is_empty() {
        return Vec::new();
    }
    let points =
        latencies.iter_quantiles(4).map(|step| (step.quantile() * 100.0, step.value_iterated_to() as f64 / 1000.0));
    points.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a sample report with the given stage names.
    pub(super) fn report(stages: &[&str]) -> Report {
        let latency = Percentiles { count: 10, p50_us: 100.0, p99_us: 300.0, ..Percentiles::default() };
        let stage = |name: &&str| StageReport {
            name: (*name).into(),
            mix: "read=1".into(),
            distribution: "uniform".into(),
            offered_per_second: Some(20.0),
            seconds: 1.0,
            per_second: 10.0,
            latency,
            operations: BTreeMap::from([("read".into(), latency)]),
            misses: 0,
            siblings: 0,
            failed: 1,
            failures: BTreeMap::from([("503".into(), 1)]),
            lateness: None,
            server_cpu_us_per_request: Some(30.0),
            server_anonymous_bytes: None,
            busiest_thread_share: None,
            own_cpu_us_per_request: 5.0,
            each_second: vec![Second { done: 10, failed: 1, p50_us: 100, p99_us: 300 }],
            timeline: BTreeMap::new(),
            curve: vec![(50.0, 100.0), (100.0, 300.0)],
        };
        Report {
            format: FORMAT,
            version: "0".into(),
            command: vec!["dunlin".into(), "bench".into()],
            machine: Machine { processor: "p".into(), cores: 2, kernel: "k".into(), ended_at: 1 },
            load: LoadReport {
                nodes: vec!["http://127.0.0.1:1".into()],
                living_nodes: Some(1),
                watched_nodes: 1,
                connections: 1,
                keys: 10,
                value_size: "100".into(),
                knobs: String::new(),
                route: "any".into(),
                seed: 1,
            },
            stages: stages.iter().map(stage).collect(),
            peer_stages: Vec::new(),
        }
    }

    #[test]
    fn report_round_trips_through_json() {
        let report = report(&["put", "get"]);
        let read: Report = serde_json::from_slice(&serde_json::to_vec(&report).unwrap()).unwrap();
        assert_eq!(read, report);
    }

    #[test]
    fn text_warns_if_server_cpu_does_not_cover_all_nodes() {
        let warning = |watched_nodes, living_nodes| {
            let mut report = report(&["put"]);
            report.load = LoadReport { watched_nodes, living_nodes, ..report.load };
            report.text().lines().find_map(|line| line.strip_prefix("server cpu covers ").map(str::to_owned))
        };
        assert_eq!(
            warning(1, Some(3)).unwrap(),
            "1 of the nodes: the cluster has 3 nodes, and the others are not visible from this machine"
        );
        assert_eq!(warning(3, None).unwrap(), "3 of the nodes: the cluster size could not be determined");
        assert_eq!([warning(3, Some(3)), warning(0, Some(3))], [None, None]);
    }

    #[test]
    fn text_shows_rates_and_failures() {
        let text = report(&["put"]).text();
        for part in ["10/s", "p99 0.30 ms", "offered 20/s", "server cpu 30.0 us", "failed 503: 1"] {
            assert!(text.contains(part), "{part} in {text}");
        }
    }
}
