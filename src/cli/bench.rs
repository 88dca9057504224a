//! `dunlin bench`: command-line options and output of the benchmark.

use super::dev::LocalCluster;
use crate::process::block_on::block_on;
use crate::process::exit::usage;
use crate::process::optimization;
use crate::process::paths::path_error;
use crate::process::shutdown::Signals;
use crate::process::stdout::print;
use crate::remote::login::LoginArgs;
use anyhow::{Result, anyhow};
use dunlin_api::{Consistency, MAX_BATCH_OPERATIONS, NamespaceRequest, ValueType};
use dunlin_bench::report::{Report, compare, html};
use dunlin_bench::workload::keys::Distribution;
use dunlin_bench::workload::operation::{Mix, Operation};
use dunlin_bench::workload::value::Sizes;
use dunlin_bench::workload::{
    COUNTER_PREFIX, Length, Load, Namespace, Pace, Plan, Route, Stage, StagePace, StageRole, TransactionShape, Workload,
};
use dunlin_client::Client;
use dunlin_host::process::open_files::OpenFiles;
use dunlin_host::settings::parse_duration;
use std::path::PathBuf;
use std::time::Duration;

/// The default node URLs of `dunlin dev`.
const DEFAULT_URLS: [&str; 3] = ["http://127.0.0.1:8101", "http://127.0.0.1:8102", "http://127.0.0.1:8103"];

/// Upper bound on `--connections`, set by the file descriptors and ephemeral ports available to one client.
const MAX_CONNECTIONS: u64 = 20_000;

/// Fractions of the peak throughput at which `--knee` measures latency.
const KNEE_FRACTIONS: [f64; 6] = [0.25, 0.5, 0.6, 0.7, 0.8, 0.9];

/// Flags whose values must not appear in a report.
const SECRET_FLAGS: [&str; 2] = ["--token", "--user"];

/// Benchmark a cluster
///
/// Loads --keys keys, runs each workload in turn, and prints throughput, latency and CPU time per request.
///
/// By default the benchmark runs a closed loop, which measures peak throughput. With --rate or --knee it runs an open
/// loop: requests follow a fixed schedule, and latency is measured from the scheduled time.
#[derive(Debug, clap::Args)]
pub(super) struct Bench {
    /// Node URLs; connections are spread across them
    #[arg(long, value_delimiter = ',', default_values = DEFAULT_URLS, env = "DUNLIN_URL", value_name = "URL,...")]
    url: Vec<String>,
    /// Benchmark a temporary local cluster of this many nodes (3 if no number is given)
    #[arg(long, value_name = "NODES", num_args = 0..=1, default_missing_value = "3", conflicts_with = "url",
          value_parser = clap::value_parser!(u64).range(1..=32))]
    local: Option<u64>,
    /// Compare with a second cluster in alternating turns; its scheme is http or https (Dunlin), etcd, etcd-json, redis or valkey
    #[arg(long, value_delimiter = ',', conflicts_with = "knee", value_name = "URL,...")]
    peer: Vec<String>,
    /// Run each stage this many times, and print the median
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    turns: u32,
    /// Workloads to run, one stage each
    #[arg(long, value_delimiter = ',', value_enum, ignore_case = true, default_values = ["put", "get"], value_name = "NAME,...")]
    workload: Vec<Workload>,
    /// Custom operation weights, e.g. read=90,update=5,insert=1,read-modify-write=2,scan=1,delete=1,transaction=1
    #[arg(long, conflicts_with = "workload", value_parser = str::parse::<Mix>)]
    mix: Option<Mix>,
    /// Override the key distribution: uniform, zipf, latest, single, or hot:KEYS:REQUESTS (percentages)
    #[arg(long, value_parser = str::parse::<Distribution>)]
    distribution: Option<Distribution>,
    /// Use keys in the strong namespace strong/, which `dunlin dev` and --local create
    #[arg(long, conflicts_with_all = ["r", "w", "sloppy"])]
    strong: bool,
    /// Put all keys under one partition key, in the namespace grouped/ or strong-grouped/, which --local creates
    #[arg(long)]
    partition_key: bool,
    /// Number of concurrent connections
    #[arg(long, short, default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..=MAX_CONNECTIONS))]
    connections: u64,
    /// Number of keys
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000_000))]
    keys: u64,
    /// Value size, or a range FROM..TO, e.g. 100 or 1KiB..4KiB
    #[arg(long, default_value = "100", value_parser = str::parse::<Sizes>)]
    value_size: Sizes,
    /// Duration of each stage, in seconds or with a unit (500ms, 2m)
    #[arg(long, default_value_t = 10.0, value_parser = seconds)]
    duration: f64,
    /// Unmeasured warm-up before each workload, in seconds or with a unit
    #[arg(long, default_value_t = 2.0, value_parser = seconds)]
    warm_up: f64,
    /// Run an open loop at these rates (requests per second), one stage each
    #[arg(long, value_delimiter = ',', value_parser = rate, value_name = "RATE,...")]
    rate: Vec<f64>,
    /// Measure peak throughput, then latency at 25% to 90% of the peak
    #[arg(long, conflicts_with = "rate")]
    knee: bool,
    /// Send this many reads, updates or deletes in each batch or pipeline; rates are then per key
    #[arg(long, default_value_t = 1, conflicts_with_all = ["rate", "knee"], value_name = "KEYS",
          value_parser = clap::value_parser!(u16).range(1..=MAX_BATCH_OPERATIONS as i64))]
    batch: u16,
    /// Give each write an idempotency key, as the clients do for strong keys
    #[arg(long)]
    idempotent: bool,
    /// Number of keys per scan
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
    scan_length: u32,
    #[command(flatten)]
    transaction: TransactionShape,
    /// How to choose the node for each request
    #[arg(long, value_enum, default_value = "any")]
    route: Route,
    /// Skip loading the keys because they already exist
    #[arg(long)]
    no_prepare: bool,
    /// Read quorum: 1..N, one, quorum, local_quorum or all
    #[arg(long)]
    r: Option<String>,
    /// Write quorum: 1..N, one, quorum, local_quorum or all
    #[arg(long)]
    w: Option<String>,
    /// Allow fallback nodes to replace unreachable replicas: true or false
    #[arg(long)]
    sloppy: Option<String>,
    /// Client-side request timeout, in seconds or with a unit
    #[arg(long, default_value_t = 10.0, value_parser = seconds)]
    timeout: f64,
    /// Random seed for operations, keys and values
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[command(flatten)]
    login: LoginArgs,
    #[command(flatten)]
    output: Output,
}

/// Options for result files.
#[derive(Debug, clap::Args)]
struct Output {
    /// Write the results to a JSON file
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Write the results to an HTML report with charts
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Compare the results with a baseline written by --json
    #[arg(long, value_name = "FILE")]
    compare: Option<PathBuf>,
}

impl Bench {
    pub(super) fn run(self) -> Result<()> {
        OpenFiles::raise();
        let plan = self.plan()?;
        let baseline = self.output.baseline()?;
        if let Some(warning) = optimization::warning() {
            eprintln!("dunlin bench: {warning}");
        }
        let report = block_on(self.measure(&plan))??;
        print(&report.text())?;
        if let Some(baseline) = baseline {
            print(&compare::text(&report, &baseline))?;
        }
        self.output.write(&report)
    }

    async fn measure(&self, plan: &Plan) -> Result<Report> {
        if self.local.is_none() && self.url.iter().any(|url| url.starts_with("etcd://")) {
            // This client only supplies the credentials for --peer.
            let client = self.login.client(DEFAULT_URLS)?;
            return Ok(dunlin_bench::measure(plan, &self.url, &self.peer, &client, redacted(std::env::args())).await?);
        }
        let Some(nodes) = self.local else { return self.measure_at(&self.login.client(&self.url)?, plan).await };
        let cluster = LocalCluster::start(nodes as usize).await?;
        let mut signals =
            Signals::with_hangups().map_err(|error| anyhow!("cannot install signal handlers: {error}"))?;
        let urls = cluster.urls();
        let measuring = async {
            if self.strong || self.partition_key {
                let consistency = if self.strong { Consistency::Strong } else { Consistency::Eventual };
                let settings = NamespaceRequest {
                    consistency: Some(consistency),
                    partition_segments: self.partition_key.then_some(1),
                    ..NamespaceRequest::default()
                };
                cluster.create_namespace(plan.load.namespace.prefix(), &settings).await?;
            }
            if plan.has_counters() {
                let settings = NamespaceRequest { value_type: Some(ValueType::Counter), ..NamespaceRequest::default() };
                cluster.create_namespace(COUNTER_PREFIX, &settings).await?;
            }
            self.measure_at(&Client::new(&urls)?, plan).await
        };
        let report = tokio::select! {
            report = measuring => report,
            () = signals.next() => Err(anyhow!("interrupted")),
        };
        cluster.stop().await;
        report
    }

    async fn measure_at(&self, client: &Client, plan: &Plan) -> Result<Report> {
        let urls = client.verify_urls().await?;
        anyhow::ensure!(!urls.is_empty(), "no URL leads to the cluster with the given id");
        let report = dunlin_bench::measure(plan, &urls, &self.peer, client, redacted(std::env::args())).await;
        Ok(report?)
    }

    /// Builds the benchmark plan. Fails if the options conflict.
    fn plan(&self) -> Result<Plan> {
        let has_many_counters = self.workload.contains(&Workload::Counters);
        if self.strong && has_many_counters {
            return Err(usage("convergent counters are not strong; with --strong, use the workload increment"));
        }
        for (_, mix, _, transaction) in self.loads() {
            if self.partition_key && !self.strong && mix.has(Operation::Increment) {
                return Err(usage("increments with --partition-key require --strong"));
            }
            if !self.strong && mix.has(Operation::Transaction) {
                return Err(usage("transactions require --strong"));
            }
            if mix.has(Operation::Transaction) && !(1..=self.keys).contains(&transaction.keys()) {
                return Err(usage("a transaction must have between 1 and --keys keys"));
            }
        }
        let load = Load {
            connections: self.connections as usize,
            namespace: Namespace { is_strong: self.strong, has_partition_key: self.partition_key },
            keys: self.keys,
            sizes: self.value_size,
            scan_length: self.scan_length,
            batch: self.batch.into(),
            is_idempotent: self.idempotent,
            query: self.query(),
            timeout: Duration::from_secs_f64(self.timeout),
            seed: self.seed,
        };
        let mut stages = Vec::new();
        if !self.no_prepare {
            stages.push(self.prepare());
            if has_many_counters {
                stages.push(Stage {
                    name: "prepare counters".into(),
                    mix: Mix::only(Operation::Increment),
                    ..self.prepare()
                });
            }
        }
        for (name, mix, distribution, transaction) in self.loads() {
            stages.extend(self.stages(&name, &mix, distribution, transaction));
        }
        Ok(Plan { load, stages, route: self.route, turns: self.turns })
    }

    fn loads(&self) -> Vec<(String, Mix, Distribution, TransactionShape)> {
        let own = |distribution| self.distribution.unwrap_or(distribution);
        if let Some(mix) = &self.mix {
            return vec![("mix".into(), mix.clone(), own(Distribution::Uniform), self.transaction)];
        }
        let named = self.workload.iter().map(|workload| {
            let (mix, distribution) = workload.parts();
            (workload.name(), mix, own(distribution), workload.transaction().unwrap_or(self.transaction))
        });
        named.collect()
    }

    fn stages(&self, name: &str, mix: &Mix, distribution: Distribution, transaction: TransactionShape) -> Vec<Stage> {
        let stage = |name: String, pace, seconds, role| Stage {
            name,
            mix: mix.clone(),
            distribution,
            transaction,
            pace,
            length: Length::Lasting(Duration::from_secs_f64(seconds)),
            role,
        };
        let closed = StagePace::Fixed(Pace::Closed);
        let mut stages = Vec::new();
        if self.warm_up > 0.0 {
            stages.push(stage(format!("{name} warm-up"), closed, self.warm_up, StageRole::WarmUp));
        }
        if self.rate.is_empty() {
            stages.push(stage(name.to_owned(), closed, self.duration, StageRole::Measure));
        }
        for per_second in &self.rate {
            let pace = StagePace::Fixed(Pace::Open { per_second: *per_second });
            stages.push(stage(format!("{name} at {per_second}"), pace, self.duration, StageRole::Measure));
        }
        if self.knee {
            let fractions = KNEE_FRACTIONS.iter().map(|fraction| (*fraction, StagePace::FractionOfPeak(*fraction)));
            let fractions = fractions.map(|(fraction, pace)| (format!("{name} at {:.0} %", fraction * 100.0), pace));
            stages.extend(fractions.map(|(name, pace)| stage(name, pace, self.duration, StageRole::Measure)));
        }
        stages
    }

    fn prepare(&self) -> Stage {
        Stage {
            name: "prepare".into(),
            mix: Mix::only(Operation::Update),
            distribution: Distribution::Uniform,
            transaction: self.transaction,
            pace: StagePace::Fixed(Pace::Closed),
            length: Length::Requests(self.keys),
            role: StageRole::Prepare,
        }
    }

    fn query(&self) -> String {
        let parameters = [("r", &self.r), ("w", &self.w), ("sloppy", &self.sloppy)];
        let given: Vec<String> =
            parameters.iter().filter_map(|(name, value)| Some(format!("{name}={}", value.as_ref()?))).collect();
        if given.is_empty() { String::new() } else { format!("?{}", given.join("&")) }
    }
}

impl Output {
    fn baseline(&self) -> Result<Option<Report>> {
        let Some(path) = &self.compare else { return Ok(None) };
        compare::read(path).map(Some).map_err(|error| usage(format!("--compare {}: {error}", path.display())))
    }

    fn write(&self, report: &Report) -> Result<()> {
        if let Some(path) = &self.json {
            std::fs::write(path, serde_json::to_vec_pretty(report)?).map_err(path_error(path))?;
        }
        match &self.html {
            Some(path) => std::fs::write(path, html::page(report)).map_err(path_error(path)),
            None => Ok(()),
        }
    }
}

/// Returns the command line with credentials replaced by `...`.
fn redacted(arguments: impl Iterator<Item = String>) -> Vec<String> {
    let mut words: Vec<String> = Vec::new();
    for argument in arguments {
        let follows_secret = words.last().is_some_and(|before| SECRET_FLAGS.contains(&before.as_str()));
        let flag = argument.split_once('=').map(|(flag, _)| flag).filter(|flag| SECRET_FLAGS.contains(flag));
        words.push(match flag {
            Some(flag) => format!("{flag}=..."),
            None if follows_secret => "...".into(),
            None => argument,
        });
    }
    words
}

fn seconds(text: &str) -> Result<f64, &'static str> {
    let seconds = text.parse::<f64>().ok().or_else(|| Some(parse_duration(text)?.as_secs_f64()));
    let seconds = seconds.filter(|seconds| (0.0..=86_400.0).contains(seconds));
    seconds.ok_or("expected 0 to 86400 seconds, or a duration such as 500ms, 30s or 2m")
}

fn rate(text: &str) -> Result<f64, &'static str> {
    let rate = text.parse::<f64>().ok().filter(|rate| (0.1..=1e7).contains(rate));
    rate.ok_or("expected 0.1 to 10000000 requests per second")
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        bench: Bench,
    }

    fn planned(line: &str) -> Result<Vec<String>> {
        let line = format!("bench {line}");
        let bench = Line::try_parse_from(line.split_whitespace()).map_err(|error| usage(error.to_string()))?.bench;
        Ok(bench.plan()?.stages.into_iter().map(|stage| stage.name).collect())
    }

    #[test]
    fn credentials_are_redacted_from_the_command_line() {
        let line = "dunlin bench --token dunlin_1_x --user=a:hunter2 --keys 5".split(' ').map(str::to_owned);
        assert_eq!(redacted(line).join(" "), "dunlin bench --token ... --user=... --keys 5");
    }

    #[test]
    fn default_plan_runs_put_then_get() {
        assert_eq!(planned("").unwrap(), ["prepare", "put warm-up", "put", "get warm-up", "get"]);
        assert_eq!(planned("--warm-up 0").unwrap(), ["prepare", "put", "get"]);
    }

    #[test]
    fn each_rate_and_knee_step_is_a_stage() {
        assert_eq!(planned("--no-prepare --workload A --rate 100,200").unwrap(), ["a warm-up", "a at 100", "a at 200"]);
        let knee = planned("--mix read=1 --knee").unwrap();
        assert_eq!(knee[..4], ["prepare", "mix warm-up", "mix", "mix at 25 %"]);
    }

    #[test]
    fn invalid_options_are_rejected() {
        for (line, expected) in [
            ("--workload txn", "require --strong"),
            ("--strong --workload txn --keys 8 --txn-reads 7", "between 1 and --keys"),
            ("--strong --r 1", "cannot be used with"),
            ("--rate 0", "requests per second"),
            ("--distribution pareto", "uniform, zipf, latest"),
            ("--connections 0", "1..=20000"),
        ] {
            let error = planned(line).unwrap_err().to_string();
            assert!(error.contains(expected), "{line}: {error}");
        }
    }
}
