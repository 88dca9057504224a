//! `chaos live`: the command line.

use super::scenario::Scenario;
use crate::live::cluster::directory::Keep;
use crate::live::report::summary::{BuildReport, InputReport, Report};
use crate::live::report::verdict::Strictness;
use crate::live::workload::records::Records;
use clap::Parser;
use dunlin::cli::login::{LoginArgs, Secret};
use dunlin::client::Client;
use std::path::PathBuf;
use std::time::Duration;

/// Records that are made unless told otherwise. Beside so many, registers are deleted twice as often as a run needs to count.
const DEFAULT_RECORDS: usize = 40_000;

/// Records of a run that ends by time: more than any machine writes in its longest run.
const ENDLESS_RECORDS: usize = 100_000_000;

/// Longer than any suspicion lasts, so that each side gives up the other.
const DEFAULT_CUT: Duration = Duration::from_secs(30);

/// The parameters of a run.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Options {
    /// What happens to a cluster of its own; `chaos list` tells of each
    #[arg(long, required_unless_present = "url")]
    pub(crate) scenario: Option<Scenario>,
    /// Nodes of a cluster that exists, instead of a scenario: those that clients are to ask
    #[arg(long, value_name = "URL,URL...", value_delimiter = ',', conflicts_with_all = SCENARIO_FLAGS)]
    pub(crate) url: Vec<String>,
    /// A bearer token for that cluster [default: DUNLIN_TOKEN, which others on this machine do not see]
    #[arg(long, conflicts_with = "scenario")]
    token: Option<Secret>,
    /// The authority of its HTTPS certificates (PEM) [default: DUNLIN_CA, or those this machine trusts]
    #[arg(long, conflicts_with = "scenario", value_name = "FILE")]
    ca: Option<PathBuf>,
    /// How long to write, instead of a number of records: 60s, 5m
    #[arg(long, value_parser = parse_duration, conflicts_with_all = ["input", "records"])]
    pub(crate) duration: Option<Duration>,
    /// Which nodes are asked and killed, and what is made to be written [default: the clock]
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// How many nodes; each record is kept by three of them
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(3..=32))]
    pub(crate) nodes: u64,
    /// Records to write: Debian control stanzas (apt-cache dumpavail), or lines of key TAB value
    #[arg(long, value_name = "FILE")]
    pub(crate) input: Option<PathBuf>,
    /// How many records to make up if there is no file [default: 40000]
    #[arg(long, conflicts_with = "input", value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub(crate) records: Option<u64>,
    /// How long something is broken, where a scenario says so [default: a third of the duration, or 30s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(crate) cut: Option<Duration>,
    /// Clients that write at the same time
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u64).range(1..=1024))]
    pub(crate) connections: u64,
    /// Records to begin a second, at most [default: as many as the clients can]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(crate) rate: Option<u64>,
    /// Clients that overwrite, delete and read some registers meanwhile, and add to some sets; 0: none
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u64).range(0..=64))]
    pub(crate) register_clients: u64,
    /// The program under test; nodes with wrong clocks are this program's own [default: dunlin beside this program]
    #[arg(long, value_name = "PATH")]
    pub(crate) binary: Option<PathBuf>,
    /// Where the report goes [default: standard output]
    #[arg(long, value_name = "FILE")]
    pub(crate) report: Option<PathBuf>,
    /// Besides, the report as a page for people, with what was broken when and what clients felt of it
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,
    /// No request may fail but those in flight at a killed node (sent or passed on to it), not even within the budget of promise P6
    #[arg(long)]
    pub(crate) strict: bool,
    /// Leave the run's directory behind, and in a cluster that exists the run's keys
    #[arg(long)]
    pub(crate) keep: bool,
}

/// What says how a cluster is made or broken, or what it promises meanwhile: senseless for one that somebody else operates.
/// A file's keys might be his.
const SCENARIO_FLAGS: [&str; 6] = ["scenario", "nodes", "input", "cut", "binary", "strict"];

/// What other commands take from the environment.
#[derive(Debug, Parser)]
struct Environment {
    #[command(flatten)]
    login: LoginArgs,
}

impl Options {
    /// Records made up under this prefix: as many as are wanted, or as time allows.
    pub(crate) fn generate_records(&self, prefix: String) -> Records {
        let number = self.records.map_or(DEFAULT_RECORDS, |records| records as usize);
        let count = if self.duration.is_some() { ENDLESS_RECORDS } else { number };
        Records::Generated { prefix, seed: self.seed.unwrap_or(0), count }
    }

    /// A client of the cluster that exists.
    pub(crate) fn client(&self) -> Result<Client, String> {
        let Environment { mut login } = Environment::try_parse_from(["chaos"]).map_err(|error| error.to_string())?;
        login.credentials.token = self.token.clone().or(login.credentials.token);
        login.ca = self.ca.clone().or(login.ca);
        login.client(&self.url).map_err(|error| error.to_string())
    }

    /// The report of a run that begins.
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

    /// What the scenario promises, or more.
    pub(crate) fn strictness(&self, scenario: Scenario) -> Strictness {
        let promised = scenario.strictness(self.nodes);
        if self.strict { promised.without_failures() } else { promised }
    }

    /// The command that does the same again.
    pub(crate) fn replay(&self) -> String {
        let mut words = vec!["cargo run --release -p chaos -- live".to_string()];
        match self.scenario {
            Some(scenario) => words.push(format!("--scenario {scenario} --nodes {}", self.nodes)),
            None => words.push(format!("--url {}", self.url.join(","))),
        }
        words.push(format!("--connections {} --register-clients {}", self.connections, self.register_clients));
        words.extend(self.rate.map(|rate| format!("--rate {rate}")));
        words.extend(self.seed.map(|seed| format!("--seed {seed}")));
        words.extend(self.duration.map(|duration| format!("--duration {}ms", duration.as_millis())));
        words.extend(self.cut.map(|cut| format!("--cut {}ms", cut.as_millis())));
        words.extend(self.input.as_ref().map(|path| format!("--input {}", path.display())));
        words.extend(self.records.map(|records| format!("--records {records}")));
        words.extend(self.binary.as_ref().map(|path| format!("--binary {}", path.display())));
        words.extend(self.strict.then(|| "--strict".into()));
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
        live: Options,
    }

    fn parse(line: &str) -> Options {
        Line::try_parse_from(line.split_whitespace()).unwrap().live
    }

    #[test]
    fn what_makes_no_sense_together_is_refused_by_name() {
        let refused = |line: &str| Line::try_parse_from(line.split_whitespace()).unwrap_err().to_string();
        assert!(refused("live").contains("--scenario"));
        for more in ["--scenario kill-one", "--nodes 3", "--input f", "--cut 5s", "--binary b", "--strict"] {
            let said = refused(&format!("live --url http://a:1 {more}"));
            assert!(said.contains("--url") && said.contains(&more[..5]), "{said}");
        }
        let said = refused("live --scenario kill-one --token t");
        assert!(
            said.contains("--token") && said.contains("--scenario") && said.contains("cannot be used with"),
            "{said}"
        );
    }

    #[test]
    fn a_cluster_that_exists_is_asked_again_without_its_token() {
        let live = parse("live --url http://a:1,http://b:2 --token secret --duration 5s");
        assert_eq!((live.url.len(), live.scenario), (2, None));
        assert!(live.replay().contains("--url http://a:1,http://b:2") && !live.replay().contains("secret"));
        assert!(!format!("{live:?}").contains("secret"));
    }

    #[test]
    fn the_replay_command_says_the_same_again() {
        let line = "live --scenario kill-one --seed 7 --nodes 3 --connections 8 --rate 900 --duration 90s --cut 5m --binary b \
             --strict";
        let replay = parse(line).replay();
        let again = replay.split_once("-- ").unwrap().1;
        assert_eq!(parse(again).replay(), replay);
        assert!(replay.contains("--duration 90000ms --cut 300000ms") && replay.contains("--seed 7"), "{replay}");
        assert!(replay.contains("--rate 900"), "{replay}");
    }

    #[test]
    fn a_cut_lasts_as_long_as_told_or_a_third_of_the_run() {
        let length = |more: &str| parse(&format!("live --scenario partition {more}")).fault_duration().as_secs();
        assert_eq!((length(""), length("--duration 90s"), length("--duration 90s --cut 5m")), (30, 30, 300));
    }

    #[test]
    fn durations_have_units() {
        assert_eq!(parse_duration("2m"), Ok(Duration::from_secs(120)));
        assert_eq!(parse_duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(parse_duration("90"), Ok(Duration::from_secs(90)));
        assert!(parse_duration("1x").is_err() && parse_duration("").is_err() && parse_duration("s").is_err());
    }
}
