//! `chaos live`: the command line.

use super::directory::Keep;
use super::html;
use super::input::Records;
use super::no_run::RunError;
use super::report::{BuildReport, InputReport, Report};
use super::scenario::{self, Scenario};
use super::verdict::Strictness;
use super::visit;
use clap::Parser;
use dunlin::cli::login::{LoginArgs, Secret};
use dunlin::client::Client;
use dunlin::runtime::process::open_files::OpenFiles;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Records that are made unless told otherwise. Beside so many, registers are deleted twice as often as a run needs to count.
const DEFAULT_RECORDS: usize = 40_000;

/// Records of a run that ends by time: more than any machine writes in its longest run.
const ENDLESS_RECORDS: usize = 100_000_000;

/// Longer than any suspicion lasts, so that each side gives up the other.
const DEFAULT_CUT: Duration = Duration::from_secs(30);

/// Exit status after Ctrl-C: the shells' number for "interrupted".
const INTERRUPTED: u8 = 130;

/// Break a cluster of real processes and look whether it keeps its promises
///
/// Prints a report as JSON on standard output, all else on standard error. Exit status 0: every promise held; 77: too little
/// was done to say so, or this machine cannot do it. After a failure the directory with the nodes' logs, their data and the
/// history of requests is kept.
///
/// With --url nothing is started and nothing broken: a cluster that exists gets the load and the checks, and whoever
/// operates it breaks what he likes while the load lasts. Ctrl-C ends the load, and the checks follow.
#[derive(Debug, Clone, clap::Args)]
pub struct Live {
    /// What happens to a cluster of its own; `chaos list` tells of each
    #[arg(long, required_unless_present = "url")]
    pub(super) scenario: Option<Scenario>,
    /// Nodes of a cluster that exists, instead of a scenario: those that clients are to ask
    #[arg(long, value_name = "URL,URL...", value_delimiter = ',', conflicts_with_all = SCENARIO_FLAGS)]
    pub(super) url: Vec<String>,
    /// A bearer token for that cluster [default: DUNLIN_TOKEN, which others on this machine do not see]
    #[arg(long, conflicts_with = "scenario")]
    token: Option<Secret>,
    /// The authority of its HTTPS certificates (PEM) [default: DUNLIN_CA, or those this machine trusts]
    #[arg(long, conflicts_with = "scenario", value_name = "FILE")]
    ca: Option<PathBuf>,
    /// How long to write, instead of a number of records: 60s, 5m
    #[arg(long, value_parser = parse_duration, conflicts_with_all = ["input", "records"])]
    pub(super) duration: Option<Duration>,
    /// Which nodes are asked and killed, and what is made to be written [default: the clock]
    #[arg(long)]
    pub(super) seed: Option<u64>,
    /// How many nodes; each record is kept by three of them
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(3..=32))]
    pub(super) nodes: u64,
    /// Records to write: Debian control stanzas (apt-cache dumpavail), or lines of key TAB value
    #[arg(long, value_name = "FILE")]
    pub(super) input: Option<PathBuf>,
    /// How many records to make up if there is no file [default: 40000]
    #[arg(long, conflicts_with = "input", value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub(super) records: Option<u64>,
    /// How long something is broken, where a scenario says so [default: a third of the duration, or 30s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(super) cut: Option<Duration>,
    /// Clients that write at the same time
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u64).range(1..=1024))]
    pub(super) connections: u64,
    /// Records to begin a second, at most [default: as many as the clients can]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(super) rate: Option<u64>,
    /// Clients that overwrite, delete and read some registers meanwhile, and add to some sets; 0: none
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u64).range(0..=64))]
    pub(super) register_clients: u64,
    /// The program under test; nodes with wrong clocks are this program's own [default: dunlin beside this program]
    #[arg(long, value_name = "PATH")]
    pub(super) binary: Option<PathBuf>,
    /// Where the report goes [default: standard output]
    #[arg(long, value_name = "FILE")]
    pub(super) report: Option<PathBuf>,
    /// Besides, the report as a page for people, with what was broken when and what clients felt of it
    #[arg(long, value_name = "FILE")]
    pub(super) html: Option<PathBuf>,
    /// No request may fail but those in flight at a killed node (sent or passed on to it), not even within the budget of promise P6
    #[arg(long)]
    pub(super) strict: bool,
    /// Leave the run's directory behind, and in a cluster that exists the run's keys
    #[arg(long)]
    pub(super) keep: bool,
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

impl Live {
    /// Runs the scenario.
    pub fn run(mut self) -> ExitCode {
        // Thousands of clients and connections to nodes, in the scenario that overloads them.
        OpenFiles::raise();
        // Chosen here, so that the replay command can name it.
        self.seed.get_or_insert_with(seed_from_clock);
        let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => return failed(&format!("cannot start the runtime: {error}")),
        };
        let ended = runtime.block_on(async {
            tokio::select! {
                result = self.execute() => Some(result),
                () = self.cancelled() => None,
            }
        });
        // Dropping the run's future has ended the nodes and removed their directory.
        match ended {
            None => ExitCode::from(INTERRUPTED),
            Some(Err(no_run)) => no_run.report(),
            Some(Ok(report)) => self.write_report(&report),
        }
    }

    async fn execute(&self) -> Result<Report, RunError> {
        match self.scenario {
            Some(scenario) => scenario::run(scenario, self).await,
            None => Ok(visit::run(self).await?),
        }
    }

    /// Returns when nobody wants to hear of this run any more.
    async fn cancelled(&self) {
        if self.scenario.is_none() {
            // The first time only the load ends.
            interrupted().await;
        }
        interrupted().await;
    }

    fn write_report(&self, report: &Report) -> ExitCode {
        let text = match serde_json::to_string_pretty(report) {
            Ok(text) => text,
            Err(error) => return failed(&format!("cannot write the report: {error}")),
        };
        match &self.report {
            None => println!("{text}"),
            Some(path) => {
                if let Err(error) = std::fs::write(path, text + "\n") {
                    return failed(&format!("{}: {error}", path.display()));
                }
            }
        }
        if let Some(path) = &self.html
            && let Err(error) = std::fs::write(path, html::page(report))
        {
            return failed(&format!("{}: {error}", path.display()));
        }
        eprintln!("chaos: {}", report.summary());
        if report.passed() && report.void {
            return RunError::Skipped(
                "too few operations of a kind: this run proves nothing; more records, time or register clients".into(),
            )
            .report();
        }
        if report.passed() {
            return ExitCode::SUCCESS;
        }
        for violation in &report.violations {
            eprintln!("chaos: broken: {violation}");
        }
        eprintln!("chaos: seed {}; again: {}", report.seed, report.replay);
        ExitCode::FAILURE
    }

    /// Records made up under this prefix: as many as are wanted, or as time allows.
    pub(super) fn generate_records(&self, prefix: String) -> Records {
        let number = self.records.map_or(DEFAULT_RECORDS, |records| records as usize);
        let count = if self.duration.is_some() { ENDLESS_RECORDS } else { number };
        Records::Generated { prefix, seed: self.seed.unwrap_or(0), count }
    }

    /// A client of the cluster that exists.
    pub(super) fn client(&self) -> Result<Client, String> {
        let Environment { mut login } = Environment::try_parse_from(["chaos"]).map_err(|error| error.to_string())?;
        login.credentials.token = self.token.clone().or(login.credentials.token);
        login.ca = self.ca.clone().or(login.ca);
        login.client(&self.url).map_err(|error| error.to_string())
    }

    /// The report of a run that begins.
    pub(super) fn report(&self, nodes: usize, replicas: usize, records: &Records) -> Report {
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

    pub(super) fn fault_duration(&self) -> Duration {
        self.cut.or(self.duration.map(|duration| duration / 3)).unwrap_or(DEFAULT_CUT)
    }

    pub(super) fn keep_policy(&self) -> Keep {
        if self.keep { Keep::Everything } else { Keep::Nothing }
    }

    /// What the scenario promises, or more.
    pub(super) fn strictness(&self, scenario: Scenario) -> Strictness {
        let promised = scenario.strictness(self.nodes);
        if self.strict { promised.without_failures() } else { promised }
    }

    /// The command that does the same again.
    pub(super) fn replay(&self) -> String {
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

fn failed(error: &str) -> ExitCode {
    eprintln!("chaos: {error}");
    ExitCode::FAILURE
}

fn seed_from_clock() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_micros() as u64)
}

/// Returns at Ctrl-C, at SIGTERM, and when the terminal is closed.
pub(super) async fn interrupted() {
    use tokio::signal::unix::{SignalKind, signal};
    match [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()].map(signal) {
        [Ok(mut interrupt), Ok(mut terminate), Ok(mut hangup)] => {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
                _ = hangup.recv() => {}
            }
        }
        // Without them a signal ends the process the system's way, and the nodes see their input end.
        _ => std::future::pending().await,
    }
}

fn parse_duration(text: &str) -> Result<Duration, String> {
    let at = text.find(|character: char| !character.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(at);
    let number: u64 = number.parse().map_err(|_| format!("{text}: a number with ms, s or m is expected"))?;
    match unit {
        "ms" => Ok(Duration::from_millis(number)),
        "" | "s" => Ok(Duration::from_secs(number)),
        "m" => Ok(Duration::from_secs(number * 60)),
        _ => Err(format!("{text}: a number with ms, s or m is expected")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        live: Live,
    }

    fn parse(line: &str) -> Live {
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
        assert!(parse_duration("1h").is_err() && parse_duration("").is_err() && parse_duration("s").is_err());
    }
}
