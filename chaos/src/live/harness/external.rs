//! A cluster that exists: load and checks alone, judged by what a client can see.
//!
//! Whoever operates it breaks what he likes while the load lasts, and mends it afterwards.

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
use dunlin::base::Random;
use dunlin::client::{Cluster, InDoubt, ReadResult, Request, RetryPolicy};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// How long the operator has to mend the cluster once the load is over.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(600);

/// Between two looks whether he has.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// One run against somebody's cluster.
struct ExternalRun<'a> {
    options: &'a Options,
    load: Arc<Load>,
    registers: Arc<Registers>,
    probe: Probe,
    report: Report,
    /// What all keys of this run begin with.
    prefix: String,
    directory: RunDirectory,
    timeline: Timeline,
    _watch: HintMonitor,
}

/// Writes, waits until the cluster is whole, checks, and removes what was written.
pub(crate) async fn run(options: &Options) -> Result<Report, String> {
    let mut visit = ExternalRun::begin(options).await?;
    visit.write().await;
    if let Err(why) = visit.check().await {
        visit.log_event(&why);
        visit.report.violations.push(format!("the run did not come to its end: {why}"));
    }
    visit.finish_report();
    if visit.report.passed() {
        visit.remove().await;
    } else {
        visit.log_event(&format!("all keys are left, to be looked at: they begin with {}", visit.prefix));
    }
    Ok(visit.report)
}

impl ExternalRun<'_> {
    async fn begin(options: &Options) -> Result<ExternalRun<'_>, String> {
        let (probe, nodes) = (Probe::new(options.client()?), options.url.len());
        if let Some(why) = not_ready(&probe, &options.url).await {
            return Err(format!("{why}; every node named must be ready when the load begins"));
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
        // New each time: what an earlier run has left must not be taken for this one's.
        let prefix = format!("chaos/{now:x}/");
        let replicas = replicas(options, &prefix).await?;
        let directory = RunDirectory::create(options.keep_policy())?;
        let history = Arc::new(History::create(&directory.path().join("history.ndjson"))?);
        let fleet = Arc::new(NodeTracker::named(options.url.clone(), nodes));
        let records = Arc::new(options.generate_records(prefix.clone()));
        let report = options.report(nodes, replicas, &records);
        let mut random = Random::from_seed(options.seed.unwrap_or(0));
        let registers =
            Registers::new(options.client()?, Arc::clone(&fleet), Arc::clone(&history), prefix.clone(), random.fork());
        let registers = Arc::new(registers);
        let load = Load::new(options.client()?, fleet, records, random, history).with_rate_limit(options.rate);
        let load = Arc::new(load);
        let _watch = HintMonitor::start(Arc::clone(&load), None);
        let timeline = Timeline::start(Arc::clone(&load), _watch.subscribe());
        let mut visit = ExternalRun { options, load, registers, probe, report, prefix, directory, timeline, _watch };
        if !keeps_siblings(options, &visit.prefix).await? {
            visit.report.register_clients = 0;
            visit.log_event(
                "a namespace has other rules for conflicts or plain writes: nothing is overwritten or deleted",
            );
        }
        Ok(visit)
    }

    /// Until all is written, the time is up, or somebody has seen enough.
    async fn write(&mut self) {
        self.log_event(&format!("writing under {}: break what you like", self.prefix));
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
                self.log_event("the load ends here, checks follow; interrupted again, keys remain");
                join_clients(&mut clients).await;
            }
        }
        self.registers.halt();
        join_clients(&mut register_clients).await;
        self.load.with_stats(|book| self.report.set_load(book, begun.elapsed().as_secs_f64()));
    }

    /// Waits until the cluster is whole and its nodes say the same, and reads everything from all replicas.
    async fn check(&mut self) -> Result<(), String> {
        self.wait_until_ready().await?;
        self.wait_for_convergence().await?;
        self.registers.read_back(self.options.connections as usize).await;
        let replicas = self.report.replicas;
        let reading = self.read(replicas).await?;
        self.log_event(&format!("{} reads in {:.1} s, {} wrong", reading.reads, reading.seconds, reading.violations));
        let expected = self.load.with_stats(|book| book.attempted().len() * self.options.url.len());
        self.report.add_read_back(reading, expected as u64);
        Ok(())
    }

    async fn wait_until_ready(&mut self) -> Result<(), String> {
        self.log_event("the load is over; waiting until the cluster is mended");
        let begun = Instant::now();
        while let Some(why) = not_ready(&self.probe, &self.options.url).await {
            if begun.elapsed() >= RECOVERY_TIMEOUT {
                return Err(format!("{why}, {} s after the load", RECOVERY_TIMEOUT.as_secs()));
            }
            sleep(POLL_INTERVAL).await;
        }
        self.log_event("all nodes are ready");
        Ok(())
    }

    /// Reads everything through every node from one replica, its own if it has one, until all say the same.
    async fn wait_for_convergence(&mut self) -> Result<(), String> {
        let begun = Instant::now();
        loop {
            let after = begun.elapsed();
            let reading = self.read(1).await?;
            if reading.violations > 0 && after < CONVERGENCE_LIMIT {
                sleep(POLL_INTERVAL).await;
                continue;
            }
            let found = if reading.violations == 0 {
                let keys = reading.reads / self.options.url.len() as u64;
                Ok(Converged { ms: after.as_millis() as u64, partitions: 0, keys })
            } else {
                let told = reading.first_violations.join("; ");
                Err(format!("nodes still differ after {} s: {told}", after.as_secs()))
            };
            match &found {
                Ok(found) => {
                    self.log_event(&format!("all nodes say the same after {} ms, {} keys", found.ms, found.keys))
                }
                Err(difference) => self.log_event(difference),
            }
            self.report.add_convergence(0, 0, found);
            return Ok(());
        }
    }

    async fn read(&self, required: usize) -> Result<ReadBack, String> {
        let of = ReadQuorum { required, replicas: self.report.replicas, agreement: Agreement::Required };
        let (fleet, records) = (Arc::clone(&self.load.tracker), Arc::clone(&self.load.records));
        let (tried, clients) = (self.load.with_stats(|book| book.attempted()), self.options.connections as usize);
        Ok(read_back(self.options.client()?, fleet, records, tried, of, clients).await)
    }

    /// Deletes every key of this run, unless they are to be kept.
    async fn remove(&mut self) {
        let told = match self.options.keep {
            true => format!("all keys are left under {}", self.prefix),
            false => self.delete().await.unwrap_or_else(|why| format!("keys remain under {}: {why}", self.prefix)),
        };
        self.log_event(&told);
    }

    async fn delete(&self) -> Result<String, String> {
        let tried = self.load.with_stats(|book| book.attempted());
        let keys = tried.iter().filter_map(|(number, _)| Some(self.load.records.get(*number)?.key.to_vec()));
        let keys: Arc<Vec<Vec<u8>>> =
            Arc::new(keys.chain(self.registers.keys()).chain([first_key(&self.prefix)]).collect());
        let client = self.options.client()?;
        let cluster = Cluster::connect_with_security(&self.options.url, client.security().clone()).await;
        let persistence = RetryPolicy { in_doubt: InDoubt::Retry, ..RetryPolicy::default() };
        let cluster = cluster.map_err(|error| error.to_string())?.with_retry_policy(persistence);
        let (mut deleting, clients) = (JoinSet::new(), self.options.connections as usize);
        for first in 0..clients {
            let (cluster, keys) = (cluster.clone(), Arc::clone(&keys));
            deleting.spawn(async move {
                let mut left = 0;
                for key in keys.iter().skip(first).step_by(clients) {
                    left += usize::from(cluster.delete(key).await.is_err());
                }
                left
            });
        }
        let left: usize = deleting.join_all().await.into_iter().sum();
        let all = keys.len();
        if left == 0 { Ok(format!("{all} keys deleted")) } else { Err(format!("{left} of {all} could not be deleted")) }
    }

    fn finish_report(&mut self) {
        // Who knows what happened to its disks.
        let (registers, wrong) = self.registers.check(Disks::Corrupted, &self.directory.path().join("registers"));
        self.report.registers = registers;
        self.report.timeline = self.load.with_stats(|book| self.timeline.intervals(book));
        self.report.violations.extend(wrong);
        let judged = check_external(&self.report);
        self.report.violations.extend(judged);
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

/// The first node that does not want clients, and why.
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

/// Do two writes stay that did not know of each other, and may a key be deleted by somebody who has not read it? The judge of
/// the registers counts on both; a namespace may say otherwise.
async fn keeps_siblings(options: &Options, prefix: &str) -> Result<bool, String> {
    let (client, key) = (options.client()?, first_key(prefix));
    let send = async |request: Request| client.send(request).await.map_err(|error| error.to_string());
    let seen = send(Request::get(&key)).await?.context().unwrap_or_default().to_owned();
    for value in ["one", "other"] {
        send(Request::put(&key, value).context(&seen)).await?;
    }
    let read = ReadResult::parse(&send(Request::get(&key)).await?)?;
    Ok(read.siblings.len() == 2 && send(Request::delete(&key)).await?.status.is_success())
}

/// How many replicas a key has, by the answer to a first write. It also shows whether writes are allowed.
async fn replicas(options: &Options, prefix: &str) -> Result<usize, String> {
    let request = Request::put(&first_key(prefix), "begun");
    let answer = options.client()?.send(request).await.map_err(|error| error.to_string())?;
    let acks = answer.header("dunlin-acks").and_then(|acks| acks.split_once('/'));
    match acks.and_then(|(_, replicas)| replicas.parse().ok()) {
        Some(replicas) if answer.status.is_success() => Ok(replicas),
        _ => Err(format!("the first write: {} {}", answer.status, String::from_utf8_lossy(&answer.body))),
    }
}

/// Returns at Ctrl-C, at SIGTERM, and when the terminal is closed.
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
        // Without them a signal ends the process the system's way, and the nodes see their input end.
        _ => std::future::pending().await,
    }
}
