//! The results of a failure detector simulation.

use super::case::Case;
use super::detection_log::DetectionLog;
use super::wire::Traffic;
use std::fmt;
use std::time::Duration;

/// The measurements of one run. `Display` prints them as a row of a Markdown table.
#[derive(Debug, Clone, PartialEq)]
pub struct Results {
    /// The parameters of the run.
    pub case: Case,
    /// The measured virtual time.
    pub length: Duration,
    /// The number of crashes that all running nodes detected.
    pub deaths: usize,
    /// The median time until all running nodes had detected a crash.
    pub median: Duration,
    /// The 99th percentile of that time. With fewer than 100 crashes, this is the maximum.
    pub p99: Duration,
    /// The number of crashes that some node had not detected when the crashed node restarted.
    pub missed: u64,
    /// The number of times that a live node was declared down, counted once per incarnation.
    pub false_deaths: u64,
    /// The part of `false_deaths` that affected nodes that never stall.
    pub healthy_false_deaths: u64,
    /// The number of times that a live node was suspected, counted once per incarnation.
    pub false_suspicions: u64,
    /// The total network traffic.
    pub traffic: Traffic,
}

impl Results {
    pub(super) fn new(case: &Case, length: Duration, detections: &DetectionLog, traffic: Traffic) -> Self {
        let times = detections.detection_times();
        let healthy = detections.false_deaths().filter(|node| *node >= case.stalling_nodes()).count();
        Self {
            case: case.clone(),
            length,
            deaths: times.len(),
            median: percentile(&times, 50),
            p99: percentile(&times, 99),
            missed: detections.missed(),
            false_deaths: detections.false_deaths().count() as u64,
            healthy_false_deaths: healthy as u64,
            false_suspicions: detections.false_suspicions(),
            traffic,
        }
    }

    /// Converts a total to a rate per node and second.
    pub fn rate(&self, count: u64) -> f64 {
        count as f64 / f64::from(self.case.nodes) / self.length.as_secs_f64()
    }

    /// Converts a total to a rate per hour for the whole cluster.
    pub fn hourly(&self, count: u64) -> f64 {
        count as f64 * 3600.0 / self.length.as_secs_f64()
    }
}

/// Returns the nearest-rank percentile.
fn percentile(sorted: &[Duration], percent: usize) -> Duration {
    let rank = (sorted.len() * percent).div_ceil(100);
    sorted.get(rank.saturating_sub(1)).copied().unwrap_or_default()
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (case, traffic) = (&self.case, &self.traffic);
        write!(
            f,
            "| {} | {:.0} | {:.0} | {:.0} | {:?} | {:.0} | {} | {:.1} | {:.1} | {} | {:.1} | {:.1} | {:.1} | {:.1} | {:.0} | {:.0} | {:.0} |",
            case.nodes,
            case.loss * 100.0,
            case.stalling * 100.0,
            case.longest_stall.as_secs_f64(),
            case.lifeguard,
            self.length.as_secs_f64(),
            self.deaths,
            self.median.as_secs_f64(),
            self.p99.as_secs_f64(),
            self.missed,
            self.hourly(self.false_deaths),
            self.hourly(self.healthy_false_deaths),
            self.hourly(self.false_suspicions),
            self.rate(traffic.messages),
            self.rate(traffic.payload),
            self.rate(traffic.packets),
            self.rate(traffic.handshake_bytes()),
        )
    }
}

/// The header of the table whose rows [`Results`] prints.
pub(super) const TABLE_HEADER: &str = "| nodes | loss % | stalling % | max stall s | Lifeguard | duration s | crashes | detection p50 s | p99 s | missed | false deaths/h | of healthy nodes/h | false suspicions/h | messages/node/s | payload B/node/s | with headers and ACKs | handshakes B/node/s |
|---|---|---|---|---|---|---|---|---|---|---|---|---|---|---|---|---|";
