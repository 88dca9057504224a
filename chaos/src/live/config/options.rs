//! The flags of `chaos live`.

use super::scenario::Scenario;
use crate::live::cluster::directory::Keep;
use crate::live::report::summary::{BuildReport, InputReport, Report};
use crate::live::report::verdict::Strictness;
use crate::live::workload::records::Records;
use clap::Parser;
use dunlin_cli::login::{LoginArgs, Secret};
use dunlin_client::Client;
use std::path::PathBuf;
use std::time::Duration;

/// Default number of generated records. A load of this size lasts about twice as long as the register clients need to
/// reach the minimum number of deletes.
const DEFAULT_RECORDS: usize = 40_000;

/// Number of records in a run with `--duration`: more than any run can write.
const ENDLESS_RECORDS: usize = 100_000_000;

/// Longer than the longest suspicion timeout, so that the two sides of a partition declare each other dead.
const DEFAULT_CUT: Duration = Duration::from_secs(30);

/// The parameters of a run.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Options {
    /// Scenario to run on a new local cluster (see `chaos list`)
    #[arg(long, required_unless_present = "url")]
    pub(crate) scenario: Option<Scenario>,
    /// Test an existing cluster through these nodes instead of running a scenario
    #[arg(long, value_name = "URL,URL...", value_delimiter = ',', conflicts_with_all = SCENARIO_FLAGS)]
    pub(crate) url: Vec<String>,
    /// Bearer token for --url; prefer the variable, which other local users cannot see [default: DUNLIN_TOKEN]
    #[arg(long, conflicts_with = "scenario")]
    token: Option<Secret>,
    /// CA certificate (PEM) for HTTPS with --url [default: DUNLIN_CA, or the system's trusted roots]
    #[arg(long, conflicts_with = "scenario", value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Write for this long instead of a fixed number of records, e.g. 60s or 5m
    #[arg(long, value_parser = parse_duration, conflicts_with_all = ["input", "records"])]
    pub(crate) duration: Option<Duration>,
    /// Seed for node choices, faults and generated records [default: the current time]
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Number of nodes; each record has three replicas
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(3..=32))]
    pub(crate) nodes: u64,
    /// Number of partitions, a power of two [default: that of `dunlin cluster init`]
    #[arg(long)]
    pub(crate) partitions: Option<u32>,
    /// File of records to write: Debian control stanzas (apt-cache dumpavail) or `key TAB value` lines
    #[arg(long, value_name = "FILE")]
    pub(crate) input: Option<PathBuf>,
    /// Number of records to generate when there is no --input [default: 40000]
    #[arg(long, conflicts_with = "input", value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub(crate) records: Option<u64>,
    /// Duration of the fault, in scenarios that use it [default: a third of --duration, or 30s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(crate) cut: Option<Duration>,
    /// Number of injection points in the scenario `syscalls` [default: 200]
    #[arg(long)]
    pub(crate) points: Option<usize>,
    /// Number of concurrent clients that write records
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u64).range(1..=1024))]
    pub(crate) connections: u64,
    /// Maximum number of records started per second. In `soak` it paces all clients [default: unlimited; 20 in `soak`]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(crate) rate: Option<u64>,
    /// Number of additional clients that overwrite, delete and read registers and add to sets; 0 disables them
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u64).range(0..=64))]
    pub(crate) register_clients: u64,
    /// The binary to test; not used for nodes with faulty clocks [default: dunlin next to this executable]
    #[arg(long, value_name = "PATH")]
    pub(crate) binary: Option<PathBuf>,
    /// The binary that the scenario `upgrade` starts from. Its newest cluster version must be below that of --binary
    #[arg(long, value_name = "PATH")]
    pub(crate) old_binary: Option<PathBuf>,
    /// Write the JSON report to this file [default: standard output]
    #[arg(long, value_name = "FILE")]
    pub(crate) report: Option<PathBuf>,
    /// Also write an HTML report with plots of faults, throughput and latency
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,
    /// Write the history of strong keys to this file, for `just porcupine` [default: strong.ndjson in the run's directory]
    #[arg(long, value_name = "FILE")]
    pub(crate) strong_history: Option<PathBuf>,
    /// Allow no failed requests except those that a client sent to a killed or stopping node
    #[arg(long)]
    pub(crate) strict: bool,
    /// Run the nodes with their default settings. For `soak`, which then detects only larger leaks
    #[arg(long, conflicts_with = "url")]
    pub(crate) shipped_settings: bool,
    /// Keep the run's directory and, with --url, the keys that the run wrote
    #[arg(long)]
    pub(crate) keep: bool,
}

/// Flags that conflict with `--url`. They configure a local cluster or its faults, except for `--input`, whose keys
/// could overwrite existing data.
const SCENARIO_FLAGS: [&str; 10] =
    ["scenario", "nodes", "partitions", "input", "cut", "points", "binary", "old_binary", "strong_history", "strict"];

/// The credentials that `dunlin` commands read from the environment.
#[derive(Debug, Parser)]
struct Environment {
    #[command(flatten)]
    login: LoginArgs,
}

impl Options {
    /// Returns generated records under `prefix`: `--records` of them, or practically unlimited with `--duration`.
    pub(crate) fn generate_records(&self, prefix: String) -> Records {
        let number = self.records.map_or(DEFAULT_RECORDS, |records| records as usize);
        let count = if self.duration.is_some() { ENDLESS_RECORDS } else { number };
        Records::Generated { prefix, seed: self.seed.unwrap_or(0), count }
    }

    /// Returns a client for the external cluster at `--url`.
    pub(crate) fn client(&self) -> Result<Client, String> {
        let Environment { mut login } = Environment::try_parse_from(["chaos"]).map_err(|error| error.to_string())?;
        login.credentials.token = self.token.clone().or(login.credentials.token);
        login.ca = self.ca.clone().or(login.ca);
        login.client(&self.url).map_err(|error| error.to_string())
    }

    /// Returns the initial report of a run.
    pub(crate) fn report(&self, nodes: usize, replicas: usize, records: &Records) -> Report {
        let from = self.input.as_ref().map_or("generated".into(), |path| path.display().to_string());
        let counted = self.duration.is_none().then(|| records.count());
        let mut report = Report {
            build: BuildReport { binary: None },
            scenario: self.scenario.map_or("existing cluster".into(), |scenario| scenario.to_string()),
            seed: self.seed.unwrap_or(0),
            nodes,
            replicas,
            connections: self.connections as usize,
            register_clients: self.register_clients as usize,
            input: InputReport { from, records: counted, ..InputReport::default() },
            replay: self.replay(),
            ..Report::default()
        };
        report.set_skipped(records.skipped());
        report
    }

    pub(crate) fn fault_duration(&self) -> Duration {
        self.cut.or(self.duration.map(|duration| duration / 3)).unwrap_or(DEFAULT_CUT)
    }

    pub(crate) fn keep_policy(&self) -> Keep {
        if self.keep { Keep::Everything } else { Keep::Nothing }
    }

    /// Returns the scenario's availability requirements, tightened by `--strict`.
    pub(crate) fn strictness(&self, scenario: Scenario) -> Strictness {
        let required = scenario.strictness(self.nodes);
        if self.strict { required.without_failures() } else { required }
    }

    /// Returns the command line that repeats this run.
    pub(crate) fn replay(&self) -> String {
        let mut words = vec!["cargo run --release -p chaos -- live".to_string()];
        match self.scenario {
            Some(scenario) => words.push(format!("--scenario {scenario} --nodes {}", self.nodes)),
            None => words.push(format!("--url {}", self.url.join(","))),
        }
        words.push(format!("--connections {} --register-clients {}", self.connections, self.register_clients));
        words.extend(self.partitions.map(|partitions| format!("--partitions {partitions}")));
        words.extend(self.points.map(|points| format!("--points {points}")));
        words.extend(self.rate.map(|rate| format!("--rate {rate}")));
        words.extend(self.seed.map(|seed| format!("--seed {seed}")));
        words.extend(self.duration.map(|duration| format!("--duration {}ms", duration.as_millis())));
        words.extend(self.cut.map(|cut| format!("--cut {}ms", cut.as_millis())));
        words.extend(self.input.as_ref().map(|path| format!("--input {}", path.display())));
        words.extend(self.records.map(|records| format!("--records {records}")));
        words.extend(self.binary.as_ref().map(|path| format!("--binary {}", path.display())));
        words.extend(self.old_binary.as_ref().map(|path| format!("--old-binary {}", path.display())));
        if self.strict {
            words.push("--strict".into());
        }
        words.join(" ")
    }
}

/// Parses a duration such as `250ms` or `5m`. A bare number means seconds.
fn parse_duration(text: &str) -> Result<Duration, humantime::DurationError> {
    text.parse().map(Duration::from_secs).or_else(|_| humantime::parse_duration(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        options: Options,
    }

    fn parse(line: &str) -> Options {
        Line::try_parse_from(line.split_whitespace()).unwrap().options
    }

    #[test]
    fn conflicting_flags_are_rejected_by_name() {
        let refused = |line: &str| Line::try_parse_from(line.split_whitespace()).unwrap_err().to_string();
        assert!(refused("live").contains("--scenario"));
        for more in ["--scenario kill-one", "--nodes 3", "--input f", "--cut 5s", "--binary b", "--strict"] {
            let message = refused(&format!("live --url http://a:1 {more}"));
            assert!(message.contains("--url") && message.contains(&more[..5]), "{message}");
        }
        let message = refused("live --scenario kill-one --token t");
        assert!(
            message.contains("--token") && message.contains("--scenario") && message.contains("cannot be used with"),
            "{message}"
        );
    }

    #[test]
    fn replay_command_and_debug_output_omit_token() {
        let options = parse("live --url http://a:1,http://b:2 --token secret --duration 5s");
        assert_eq!((options.url.len(), options.scenario), (2, None));
        assert!(options.replay().contains("--url http://a:1,http://b:2") && !options.replay().contains("secret"));
        assert!(!format!("{options:?}").contains("secret"));
    }

    #[test]
    fn replay_command_round_trips() {
        let line = "live --scenario kill-one --seed 7 --nodes 3 --connections 8 --rate 900 --duration 90s --cut 5m --binary b \
             --strict";
        let replay = parse(line).replay();
        let again = replay.split_once("-- ").unwrap().1;
        assert_eq!(parse(again).replay(), replay);
        assert!(replay.contains("--duration 90000ms --cut 300000ms") && replay.contains("--seed 7"), "{replay}");
        assert!(replay.contains("--rate 900"), "{replay}");
    }

    #[test]
    fn fault_duration_defaults_to_a_third_of_the_run() {
        let length = |more: &str| parse(&format!("live --scenario partition {more}")).fault_duration().as_secs();
        assert_eq!((length(""), length("--duration 90s"), length("--duration 90s --cut 5m")), (30, 30, 300));
    }

    #[test]
    fn duration_accepts_units_and_bare_seconds() {
        assert_eq!(parse_duration("2m"), Ok(Duration::from_secs(120)));
        assert_eq!(parse_duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(parse_duration("90"), Ok(Duration::from_secs(90)));
        assert!(parse_duration("1x").is_err() && parse_duration("").is_err() && parse_duration("s").is_err());
    }
}
