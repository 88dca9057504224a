//! `chaos live --url`: runs the load and the checks against an existing cluster, using only the client API.
//!
//! The user injects faults while the load runs and repairs the cluster afterwards.

use crate::live::checkers::convergence::{CONVERGENCE_LIMIT, Converged};
use crate::live::checkers::read_back::{Agreement, ReadBack, ReadQuorum, read_back};
use crate::live::cluster::directory::RunDirectory;
use crate::live::cluster::probe::Probe;
use crate::live::config::options::Options;
use crate::live::report::summary::Report;
use crate::live::report::timeline::Timeline;
use crate::live::report::verdict::check_external;
use crate::live::workload::hint_monitor::HintMonitor;
use crate::live::workload::history::History;
use crate::live::workload::load::Load;
use crate::live::workload::registers::{Disks, Registers};
use crate::live::workload::tracker::NodeTracker;
use dunlin_api::header;
use dunlin_client::{Cluster, InDoubt, ReadResult, Request, RetryPolicy};
use dunlin_model::base::Random;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Time allowed for the user to repair the cluster after the load ends.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(600);

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The state of one run against an external cluster.
struct ExternalRun<'a> {
    options: &'a Options,
    load: Arc<Load>,
    registers: Arc<Registers>,
    probe: Probe,
    report: Report,
    /// The prefix of all keys that this run writes.
    prefix: String,
    directory: RunDirectory,
    timeline: Timeline,
    _monitor: HintMonitor,
}

/// Runs the load, waits for the cluster to recover and checks the data. Deletes the run's keys if all checks pass.
pub(crate) async fn run(options: &Options) -> Result<Report, String> {
    let mut run = ExternalRun::begin(options).await?;
    run.write().await;
    if let Err(why) = run.check().await {
        run.log_event(&why);
        run.report.violations.push(format!("the run was aborted: {why}"));
    }
    run.finish_report();
    if run.report.passed() {
        run.remove().await;
    } else {
        run.log_event(&format!("keeping the keys under {} for inspection", run.prefix));
    }
    Ok(run.report)
}

impl ExternalRun<'_> {
    async fn begin(options: &Options) -> Result<ExternalRun<'_>, String> {
        let probe = Probe::new(options.client()?);
        let nodes = options.url.len();
        if let Some(why) = not_ready(&probe, &options.url).await {
            return Err(format!("{why}; all nodes in --url must be ready before the load starts"));
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
        // A unique prefix keeps the keys of earlier runs from affecting this one.
        let prefix = format!("chaos/{now:x}/");
        let replicas = replicas(options, &prefix).await?;
        let directory = RunDirectory::create(options.keep_policy())?;
        let history = Arc::new(History::create(&directory.path().join("history.ndjson"))?);
        let tracker = Arc::new(NodeTracker::named(options.url.clone(), nodes));
        let records = Arc::new(options.generate_records(prefix.clone()));
        let report = options.report(nodes, replicas, &records);
        let mut random = Random::from_seed(options.seed.unwrap_or(0));
        let registers = Registers::new(
            options.client()?,
            Arc::clone(&tracker),
            Arc::clone(&history),
            prefix.clone(),
            random.fork(),
        );
        let registers = Arc::new(registers);
        let load = Load::new(options.client()?, tracker, records, random, history).with_rate_limit(options.rate);
        let load = Arc::new(load);
        let _monitor = HintMonitor::start(Arc::clone(&load), None);
        let timeline = Timeline::start(Arc::clone(&load), _monitor.subscribe());
        let mut run = ExternalRun { options, load, registers, probe, report, prefix, directory, timeline, _monitor };
        if !keeps_siblings(options, &run.prefix).await? {
            run.report.register_clients = 0;
            run.log_event("skipping registers and sets: a namespace changes the rules for conflicts or plain writes");
        }
        Ok(run)
    }

    /// Runs the load until all records are written, the duration has passed or the user interrupts it.
    async fn write(&mut self) {
        self.log_event(&format!("writing under {}; inject faults now", self.prefix));
        let begun = Instant::now();
        if let Some(duration) = self.options.duration {
            self.load.end_at(Some(begun + duration));
        }
        let mut clients = self.load.start(self.options.connections as usize);
        let mut register_clients = self.registers.start(self.report.register_clients);
        tokio::select! {
            () = join_clients(&mut clients) => {}
            () = interrupted() => {
                self.load.halt();
                self.log_event("stopping the load and starting the checks; interrupt again to exit without deleting the keys");
                join_clients(&mut clients).await;
            }
        }
        self.registers.halt();
        join_clients(&mut register_clients).await;
        self.load.with_stats(|stats| self.report.set_load(stats, begun.elapsed().as_secs_f64()));
        self.report.requests = self.load.tracker.tally();
    }

    /// Waits until all nodes are ready and agree, then reads everything from all replicas.
    async fn check(&mut self) -> Result<(), String> {
        self.wait_until_ready().await?;
        self.wait_for_convergence().await?;
        self.registers.read_back(self.options.connections as usize).await;
        let replicas = self.report.replicas;
        let results = self.read(replicas).await?;
        self.log_event(&format!("{} reads in {:.1} s, {} wrong", results.reads, results.seconds, results.violations));
        let expected = self.load.with_stats(|stats| stats.attempted().len() * self.options.url.len());
        self.report.add_read_back(results, expected as u64);
        Ok(())
    }

    async fn wait_until_ready(&mut self) -> Result<(), String> {
        self.log_event("load finished; waiting for all nodes to be ready");
        let begun = Instant::now();
        while let Some(why) = not_ready(&self.probe, &self.options.url).await {
            if begun.elapsed() >= RECOVERY_TIMEOUT {
                return Err(format!("{why} ({} s after the load ended)", RECOVERY_TIMEOUT.as_secs()));
            }
            sleep(POLL_INTERVAL).await;
        }
        self.log_event("all nodes are ready");
        Ok(())
    }

    /// Repeats reading all records through every node with `r=1`, which prefers the local replica, until all agree.
    async fn wait_for_convergence(&mut self) -> Result<(), String> {
        let begun = Instant::now();
        loop {
            let after = begun.elapsed();
            let results = self.read(1).await?;
            if results.violations > 0 && after < CONVERGENCE_LIMIT {
                sleep(POLL_INTERVAL).await;
                continue;
            }
            let found = if results.violations == 0 {
                let keys = results.reads / self.options.url.len() as u64;
                Ok(Converged { ms: after.as_millis() as u64, partitions: 0, keys })
            } else {
                let message = results.first_violations.join("; ");
                Err(format!("nodes still differ after {} s: {message}", after.as_secs()))
            };
            match &found {
                Ok(found) => self.log_event(&format!("all nodes agree after {} ms, {} keys", found.ms, found.keys)),
                Err(difference) => self.log_event(difference),
            }
            self.report.add_convergence(0, 0, found);
            return Ok(());
        }
    }

    async fn read(&self, required: usize) -> Result<ReadBack, String> {
        let of = ReadQuorum { required, replicas: self.report.replicas, agreement: Agreement::Required };
        let tracker = Arc::clone(&self.load.tracker);
        let records = Arc::clone(&self.load.records);
        let attempted = self.load.with_stats(|stats| stats.attempted());
        let clients = self.options.connections as usize;
        Ok(read_back(self.options.client()?, tracker, records, attempted, of, clients).await)
    }

    /// Deletes all keys of this run, unless `--keep` is set.
    async fn remove(&mut self) {
        let message = match self.options.keep {
            true => format!("keeping the keys under {}", self.prefix),
            false => self.delete().await.unwrap_or_else(|why| format!("keys remain under {}: {why}", self.prefix)),
        };
        self.log_event(&message);
    }

    async fn delete(&self) -> Result<String, String> {
        let attempted = self.load.with_stats(|stats| stats.attempted());
        let keys = attempted.iter().filter_map(|(number, _)| Some(self.load.records.get(*number)?.key.to_vec()));
        let keys: Arc<Vec<Vec<u8>>> =
            Arc::new(keys.chain(self.registers.keys()).chain([first_key(&self.prefix)]).collect());
        let client = self.options.client()?;
        let cluster = Cluster::connect_with_security(&self.options.url, client.security().clone()).await;
        let persistence = RetryPolicy { in_doubt: InDoubt::Retry, ..RetryPolicy::default() };
        let cluster = cluster.map_err(|error| error.to_string())?.with_retry_policy(persistence);
        let mut deleting = JoinSet::new();
        let clients = self.options.connections as usize;
        for first in 0..clients {
            let cluster = cluster.clone();
            let keys = Arc::clone(&keys);
            deleting.spawn(async move {
                let mut left = 0;
                for key in keys.iter().skip(first).step_by(clients) {
                    if cluster.delete(key).await.is_err() {
                        left += 1;
                    }
                }
                left
            });
        }
        let left: usize = deleting.join_all().await.into_iter().sum();
        let all = keys.len();
        if left == 0 { Ok(format!("{all} keys deleted")) } else { Err(format!("{left} of {all} could not be deleted")) }
    }

    fn finish_report(&mut self) {
        // The user may have corrupted or wiped disks.
        let (registers, wrong) = self.registers.check(Disks::Corrupted, &self.directory.path().join("registers"));
        self.report.registers = registers;
        self.report.timeline = self.load.with_stats(|stats| self.timeline.intervals(stats));
        self.report.violations.extend(wrong);
        let checked = check_external(&self.report);
        self.report.violations.extend(checked);
        self.report.conclude();
        if !self.report.passed() {
            self.directory.keep();
        }
    }

    fn log_event(&mut self, what: &str) {
        let at_ms = self.load.event(what);
        self.report.note(at_ms, what);
    }
}

async fn join_clients(clients: &mut JoinSet<()>) {
    while clients.join_next().await.is_some() {}
}

/// Returns an error message for the first node that is not ready.
async fn not_ready(probe: &Probe, urls: &[String]) -> Option<String> {
    for (node, url) in urls.iter().enumerate() {
        if let Err(why) = probe.ready(node).await {
            return Some(format!("{url} is not ready: {why}"));
        }
    }
    None
}

fn first_key(prefix: &str) -> Vec<u8> {
    format!("{prefix}begun").into_bytes()
}

/// Returns whether concurrent writes create siblings and a delete without a context is allowed. The register checkers
/// assume both, but a namespace can change them.
async fn keeps_siblings(options: &Options, prefix: &str) -> Result<bool, String> {
    let client = options.client()?;
    let key = first_key(prefix);
    let send = async |request: Request| client.send(request).await.map_err(|error| error.to_string());
    let seen = send(Request::get(&key)).await?.context().unwrap_or_default().to_owned();
    for value in ["one", "other"] {
        send(Request::put(&key, value).context(&seen)).await?;
    }
    let read = ReadResult::parse(&send(Request::get(&key)).await?).map_err(|error| error.to_string())?;
    Ok(read.siblings.len() == 2 && send(Request::delete(&key)).await?.status.is_success())
}

/// Writes a first key and returns the replication factor from the response. Fails if writes are not allowed.
async fn replicas(options: &Options, prefix: &str) -> Result<usize, String> {
    let request = Request::put(&first_key(prefix), "begun");
    let response = options.client()?.send(request).await.map_err(|error| error.to_string())?;
    let acks = response.header(header::ACKS).and_then(|acks| acks.split_once('/'));
    match acks.and_then(|(_, replicas)| replicas.parse().ok()) {
        Some(replicas) if response.status.is_success() => Ok(replicas),
        _ => Err(format!("the first write failed: {} {}", response.status, String::from_utf8_lossy(&response.body))),
    }
}

/// Completes on SIGINT, SIGTERM or SIGHUP.
pub(crate) async fn interrupted() {
    use tokio::signal::unix::{SignalKind, signal};
    match [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()].map(signal) {
        [Ok(mut interrupt), Ok(mut terminate), Ok(mut hangup)] => {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
                _ = hangup.recv() => {}
            }
        }
        // Without handlers a signal terminates this process, and the nodes exit when their standard input closes.
        _ => std::future::pending().await,
    }
}
