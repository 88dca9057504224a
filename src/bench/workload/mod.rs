//! The description of a benchmark run: its parameters and stages.

use super::keys::Distribution;
use super::operation::{Mix, Operation};
use super::supply::{Length, Pace};
use super::value::Sizes;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A complete benchmark run.
#[derive(Debug, Clone)]
pub(super) struct Plan {
    pub(super) load: Load,
    pub(super) stages: Vec<Stage>,
}

/// Parameters shared by all stages.
#[derive(Debug, Clone)]
pub(super) struct Load {
    pub(super) connections: usize,
    /// Number of keys after the prepare stage.
    pub(super) keys: u64,
    pub(super) sizes: Sizes,
    /// Maximum number of keys per scan.
    pub(super) scan_length: u32,
    /// Query string for every single-key request, such as `?r=1&w=2`. May be empty.
    pub(super) query: String,
    /// Client-side timeout for each request.
    pub(super) timeout: Duration,
    pub(super) seed: u64,
}

/// A period of load with one operation mix and one pace.
#[derive(Debug, Clone)]
pub(super) struct Stage {
    pub(super) name: String,
    pub(super) mix: Mix,
    pub(super) distribution: Distribution,
    pub(super) pace: StagePace,
    pub(super) length: Length,
    pub(super) role: StageRole,
}

/// The pace of a stage, which may depend on an earlier result.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum StagePace {
    Fixed(Pace),
    /// An open loop at this fraction of the throughput of the last measured closed-loop stage.
    ShareOfPeak(f64),
}

/// The purpose of a stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StageRole {
    /// Writes each key once, in order.
    Prepare,
    /// Generates load whose results are discarded.
    WarmUp,
    /// Generates load whose results are reported.
    Measure,
}

/// A predefined operation mix and key distribution.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Workload {
    /// 100% updates, uniform keys
    Put,
    /// 100% reads, uniform keys
    Get,
    /// YCSB A: 50% reads, 50% updates
    A,
    /// YCSB B: 95% reads, 5% updates
    B,
    /// YCSB C: 100% reads, zipfian keys
    C,
    /// YCSB D: 95% reads of recent keys, 5% inserts
    D,
    /// YCSB E: 95% scans, 5% inserts
    E,
    /// YCSB F: 50% reads, 50% read-modify-writes
    F,
}

impl Workload {
    /// Returns the workload's operation mix and key distribution.
    pub(super) fn parts(self) -> (Mix, Distribution) {
        let mix = |text: &str| text.parse().unwrap_or_else(|_| Mix::only(Operation::Read));
        match self {
            Workload::Put => (Mix::only(Operation::Update), Distribution::Uniform),
            Workload::Get => (Mix::only(Operation::Read), Distribution::Uniform),
            Workload::A => (mix("read=50,update=50"), Distribution::Zipf),
            Workload::B => (mix("read=95,update=5"), Distribution::Zipf),
            Workload::C => (Mix::only(Operation::Read), Distribution::Zipf),
            Workload::D => (mix("read=95,insert=5"), Distribution::Latest),
            Workload::E => (mix("scan=95,insert=5"), Distribution::Zipf),
            Workload::F => (mix("read=50,read-modify-write=50"), Distribution::Zipf),
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Workload::Put => "put",
            Workload::Get => "get",
            Workload::A => "a",
            Workload::B => "b",
            Workload::C => "c",
            Workload::D => "d",
            Workload::E => "e",
            Workload::F => "f",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::ValueEnum;

    #[test]
    fn workloads_match_ycsb() {
        let texts: Vec<String> = Workload::value_variants()
            .iter()
            .map(|workload| {
                let (mix, distribution) = workload.parts();
                format!("{} {} {}", workload.name(), mix.text(), distribution.text())
            })
            .collect();
        let expected = [
            "put update=1 uniform",
            "get read=1 uniform",
            "a read=50,update=50 zipf",
            "b read=95,update=5 zipf",
            "c read=1 zipf",
            "d read=95,insert=5 latest",
            "e scan=95,insert=5 zipf",
            "f read=50,read-modify-write=50 zipf",
        ];
        assert_eq!(texts, expected);
    }
}
