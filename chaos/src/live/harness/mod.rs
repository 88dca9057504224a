//! [`Harness`]: a local cluster, its clients, and the phases and checks that all scenarios share.

pub(crate) mod external;
pub(crate) mod single_node;
pub(crate) mod transactions;

use crate::live::checkers::convergence::{CONVERGENCE_LIMIT, wait_for_convergence};
use crate::live::checkers::read_back::{Agreement, ReadQuorum, read_back};
use crate::live::cluster::clock::WrongClock;
use crate::live::cluster::local::{Cluster, Topology, find_binary};
use crate::live::cluster::memory::MemoryReport;
use crate::live::cluster::probe::Probe;
use crate::live::cluster::process::NodeProcess;
use crate::live::cluster::run_error::RunError;
use crate::live::config::options::Options;
use crate::live::config::scenario::Scenario;
use crate::live::report::faults::FaultKind;
use crate::live::report::summary::{BuildReport, DisturbanceReport, Latencies, Report};
use crate::live::report::timeline::Timeline;
use crate::live::report::verdict;
use crate::live::workload::hint_monitor::HintMonitor;
use crate::live::workload::history::History;
use crate::live::workload::load::Load;
use crate::live::workload::records::Records;
use crate::live::workload::registers::Registers;
use crate::live::workload::stats::{Latency, RecordState};
use crate::live::workload::tracker::NodeTracker;
use dunlin_model::base::Random;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Time allowed for all nodes to recover, become ready and report each other alive.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// In `soak`, a node may first have to bootstrap large values, which can take as long as a layout change.
const SOAK_READY_TIMEOUT: Duration = Duration::from_secs(600);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Limit on start attempts. A start can fail because another process took a port while the node was down.
const MAX_STARTS: u32 = 3;

/// The state of one scenario run. Dropping it kills the nodes.
pub(crate) struct Harness {
    pub(crate) cluster: Cluster,
    pub(crate) load: Arc<Load>,
    pub(crate) monitor: HintMonitor,
    timeline: Timeline,
    pub(crate) random: Random,
    pub(crate) report: Report,
    scenario: Scenario,
    options: Options,
    probe: Arc<Probe>,
    registers: Arc<Registers>,
    clients: JoinSet<()>,
    register_clients: JoinSet<()>,
    load_began: Option<Instant>,
    load_seconds: f64,
    /// Run time at which the clients last stopped. The convergence guarantee applies only without client load.
    idle_since_ms: u64,
    /// Set when the baseline phase ends.
    baseline: Option<Baseline>,
    /// Set if the cluster prevents the run from continuing: a node crashed or did not recover, or a change stalled.
    cluster_failure: Option<String>,
}

/// Index of the node on the small disk in the disk-full scenario.
pub(crate) const SMALL_DISK_NODE: usize = 0;

/// Size of the small disk: enough for a few hundred thousand generated records.
const SMALL_DISK_MEBIBYTES: u32 = 256;

/// The end of the fault-free phase at the start of a run.
#[derive(Debug, Clone, Copy)]
struct Baseline {
    until: Instant,
    /// Numbers of puts and gets that succeeded in the phase.
    puts: usize,
    gets: usize,
}

/// A fraction of the load's records or duration, as numerator and denominator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fraction(pub(crate) u32, pub(crate) u32);

impl Harness {
    /// Creates and starts a cluster, and waits until it is ready.
    pub(crate) async fn start(scenario: Scenario, options: &Options) -> Result<Harness, RunError> {
        let seed = options.seed.unwrap_or(0);
        let binary = find_binary(options.binary.as_deref())?;
        let records = records(options, seed)?;
        let mut random = Random::from_seed(seed);
        let topology = scenario.sites().unwrap_or(Topology::single_zone(options.nodes as usize));
        let nodes = topology.nodes;
        let more = scenario.joining_nodes();
        let link_random = if scenario.disturbs_links() { Some(random.fork()) } else { None };
        let first = options.old_binary.as_ref().filter(|_| scenario == Scenario::Upgrade).unwrap_or(&binary);
        let mut cluster =
            Cluster::create(first, (topology, more), options.partitions, options.keep_policy(), link_random)?;
        if scenario == Scenario::Soak {
            cluster.prepare_soak()?;
        }
        let history = Arc::new(History::create(&cluster.directory().join("history.ndjson"))?);
        let tracker = Arc::new(NodeTracker::new(nodes, more));
        let registers = Registers::new(
            cluster.client()?,
            Arc::clone(&tracker),
            Arc::clone(&history),
            format!("chaos/{seed:x}/"),
            random.fork(),
        );
        let registers = Arc::new(registers.with_token_secret(cluster.secret()?));
        let load = Load::new(cluster.client()?, tracker, Arc::new(records), random.fork(), history);
        let load = Arc::new(load.with_extra_retry_time(options.fault_duration()).with_rate_limit(options.rate));
        let probe = Arc::new(Probe::new(cluster.client()?));
        let mut report = options.report(nodes, cluster.replicas, &load.records);
        report.build = BuildReport::of(&binary)?;
        let monitor = HintMonitor::start(Arc::clone(&load), Some(Arc::clone(&probe)));
        let timeline = Timeline::start(Arc::clone(&load), monitor.subscribe());
        let mut harness = Harness {
            cluster,
            load,
            monitor,
            timeline,
            random,
            report,
            scenario,
            options: options.clone(),
            probe,
            registers,
            clients: JoinSet::new(),
            register_clients: JoinSet::new(),
            load_began: None,
            load_seconds: 0.0,
            idle_since_ms: 0,
            baseline: None,
            cluster_failure: None,
        };
        if options.shipped_settings {
            harness.cluster.nodes.iter_mut().for_each(NodeProcess::use_default_settings);
        } else {
            for (variable, value) in scenario.settings() {
                harness.cluster.nodes.iter_mut().for_each(|node| node.set(variable, value));
            }
        }
        harness.set_wrong_clocks(scenario.wrong_clocks(nodes));
        if scenario == Scenario::DiskFull {
            harness.cluster.use_small_disk(SMALL_DISK_NODE, SMALL_DISK_MEBIBYTES)?;
        }
        harness.cluster.start_all()?;
        if let Err(why) = harness.wait_until_ready().await {
            harness.cluster.keep();
            return Err(why.into());
        }
        Ok(harness)
    }

    /// Gives each of the first `count` nodes a different clock fault. Call it before they start.
    fn set_wrong_clocks(&mut self, count: usize) {
        if count == 0 {
            return;
        }
        let mut clocks = WrongClock::ALL;
        self.random.shuffle(&mut clocks);
        let nodes = self.cluster.nodes.iter_mut().take(count);
        nodes.zip(clocks.iter().cycle()).for_each(|(node, clock)| node.set_clock(*clock));
        let names = self.names(&(0..count).collect::<Vec<_>>());
        let at_ms = self.log_event(&format!("faulty wall clocks on {}", names.join(", ")));
        self.report.faults.begin(FaultKind::WrongClock, at_ms, names);
    }

    /// Starts the load and waits for the first third of it, which serves as the baseline. The last sixth is held back
    /// so that a short load cannot finish during the fault.
    pub(crate) async fn run_baseline(&mut self) {
        self.close_gate(Fraction(5, 6));
        self.start_load(Fraction::WHOLE);
        self.wait_for_progress(Fraction(1, 3)).await;
        let puts = self.load.with_stats(|stats| stats.latencies_us.len());
        let gets = self.registers.with_gets(<[_]>::len);
        self.baseline = Some(Baseline { until: Instant::now(), puts, gets });
    }

    /// Finishes the load after the fault has ended at `healed_ms`, then checks hints, convergence and all data.
    pub(crate) async fn finish_and_verify(&mut self, healed_ms: u64) -> Result<(), String> {
        self.note_disturbance();
        self.open_gate();
        self.wait_until_ready().await?;
        self.join_clients().await;
        self.wait_for_handoff(healed_ms).await;
        self.wait_for_convergence(healed_ms).await;
        self.read_back(&BTreeSet::new()).await
    }

    /// Adds the latencies before and during the fault to the report. Call it when the fault ends.
    pub(crate) fn note_disturbance(&mut self) {
        self.report.disturbance = self.disturbance();
    }

    /// Returns the latencies of the baseline phase and of the time since.
    fn disturbance(&self) -> Option<DisturbanceReport> {
        let began = self.load_began?;
        let baseline = self.baseline?;
        let slow = self.report.faults.slow_nodes();
        let is_slow = |node: usize| slow.contains(self.load.tracker.name(node));
        let before = baseline.until - began;
        let during = baseline.until.elapsed();
        let puts = |which, length| {
            let latencies_us = self.load.with_stats(|stats| stats.latencies_us_without(which, is_slow));
            Latencies::of(&latencies_us, length)
        };
        let gets = |which: &[Latency], length| {
            let others = which.iter().filter(|get| !is_slow(get.node));
            Latencies::of(&others.map(|get| get.latency_us).collect::<Vec<_>>(), length)
        };
        let now = self.load.with_stats(|stats| stats.latencies_us.len());
        Some(DisturbanceReport {
            before: puts(0..baseline.puts, before),
            during: puts(baseline.puts..now, during),
            gets_before: self.registers.with_gets(|all| gets(&all[..baseline.gets], before)),
            gets_during: self.registers.with_gets(|all| gets(&all[baseline.gets..], during)),
        })
    }

    /// Writes all records once (with `--duration`, for this fraction of it), then starts rewriting them in a loop.
    pub(crate) async fn begin_rounds(&mut self, part: Fraction) {
        self.start_load(part);
        self.join_clients().await;
        self.load.repeat_records();
        self.start_load(Fraction::WHOLE);
        // The loop runs until the scenario calls `end_rounds`.
        self.load.end_at(None);
    }

    /// Stops the loop started by [`Harness::begin_rounds`] and runs the final checks.
    pub(crate) async fn end_rounds(&mut self) -> Result<(), String> {
        self.load.halt();
        let ended_ms = self.log_event("load stopped");
        self.finish_and_verify(ended_ms).await
    }

    /// Measures put throughput and latency for `length`.
    pub(crate) async fn measure(&self, length: Duration) -> Latencies {
        let begun = Instant::now();
        let first = self.load.with_stats(|stats| stats.latencies_us.len());
        sleep(length).await;
        self.load.with_stats(|stats| Latencies::of(&stats.latencies_us[first..], begun.elapsed()))
    }

    /// Starts the clients. With `--duration`, they write for this fraction of it.
    pub(crate) fn start_load(&mut self, part: Fraction) {
        if let Some(duration) = self.options.duration {
            self.load.end_at(Some(Instant::now() + part.of(duration)));
        }
        self.load_began = Some(Instant::now());
        self.clients = self.load.start(self.options.connections as usize);
        self.register_clients = self.registers.start(self.options.register_clients as usize);
    }

    /// Waits until this fraction of the load is complete.
    pub(crate) async fn wait_for_progress(&self, part: Fraction) {
        match (self.options.duration, self.load_began) {
            (Some(duration), Some(began)) => tokio::time::sleep_until((began + part.of(duration)).into()).await,
            _ => self.load.wait_until_settled(self.record_at(part)).await,
        }
    }

    /// Holds the load at this fraction until the gate is opened. Has no effect with `--duration`.
    fn close_gate(&self, part: Fraction) {
        if self.options.duration.is_none() {
            self.load.set_gate(self.record_at(part));
        }
    }

    fn open_gate(&self) {
        self.load.set_gate(usize::MAX);
    }

    /// Opens the gate and waits for the load to finish.
    pub(crate) async fn finish_load(&mut self) {
        self.open_gate();
        self.join_clients().await;
    }

    /// Waits for the record clients to finish, then stops the register clients.
    pub(crate) async fn join_clients(&mut self) {
        while self.clients.join_next().await.is_some() {}
        self.registers.halt();
        while self.register_clients.join_next().await.is_some() {}
        if let Some(began) = self.load_began.take() {
            self.load_seconds += began.elapsed().as_secs_f64();
            self.idle_since_ms = self.load.tracker.now_ms();
        }
        let seconds = self.load_seconds;
        self.load.with_stats(|stats| self.report.set_load(stats, seconds));
    }

    /// Writes a record again, superseding all its siblings.
    pub(crate) async fn put_again(&mut self, record: usize) {
        self.load.put_again(record).await;
        self.idle_since_ms = self.load.tracker.now_ms();
    }

    /// Waits until all nodes are ready and report each other alive.
    pub(crate) async fn wait_until_ready(&mut self) -> Result<(), String> {
        self.cluster_failure = self.poll_until_ready().await.err();
        self.cluster_failure.clone().map_or(Ok(()), Err)
    }

    async fn poll_until_ready(&mut self) -> Result<(), String> {
        let begun = Instant::now();
        let timeout = if self.scenario == Scenario::Soak { SOAK_READY_TIMEOUT } else { READY_TIMEOUT };
        let mut starts = 1;
        loop {
            if let Some(message) = self.cluster.unexpected_exits().into_iter().next() {
                starts += 1;
                if starts > MAX_STARTS || !message.contains("cannot listen") {
                    return Err(message);
                }
                self.cluster.nodes.iter_mut().try_for_each(|node| node.start_if_stopped())?;
            }
            match self.not_ready().await {
                None => break,
                Some(why) if begun.elapsed() >= timeout => {
                    return Err(format!("not ready after {} s: {why}", timeout.as_secs()));
                }
                Some(_) => sleep(POLL_INTERVAL).await,
            }
        }
        (0..self.cluster.nodes.len()).for_each(|node| self.load.tracker.mark_ready(node));
        let nodes = self.cluster.nodes.len();
        let took_ms = begun.elapsed().as_millis();
        let at_ms = self.log_event(&format!("{nodes} nodes ready after {took_ms} ms"));
        self.report.faults.end(&[FaultKind::Returning], at_ms, None);
        Ok(())
    }

    async fn not_ready(&self) -> Option<String> {
        let nodes = self.cluster.nodes.len();
        for (node, process) in self.cluster.nodes.iter().enumerate() {
            let seen = async {
                self.probe.ready(node).await?;
                let alive = self.probe.cluster(node).await?.alive();
                if alive == nodes { Ok(()) } else { Err(format!("reports {alive} of {nodes} nodes alive")) }
            };
            if let Err(why) = seen.await {
                return Some(format!("{}: {why}", process.name));
            }
        }
        None
    }

    /// Waits until no node holds a hint, and reports how long after `since_ms` that happened.
    pub(crate) async fn wait_for_handoff(&mut self, since_ms: u64) {
        let found = self.monitor.wait_for(CONVERGENCE_LIMIT, |hints| hints.now == Some(0)).await;
        let none_since_ms = found.and_then(|hints| hints.none_since_ms);
        let took_ms = none_since_ms.map(|at_ms| at_ms.saturating_sub(since_ms));
        self.report.hints.none_after_ms = took_ms;
        self.log_event(
            &took_ms.map_or("hints remain".into(), |ms| format!("all hints delivered {ms} ms after the fault ended")),
        );
    }

    /// Waits until replicas are equal, and reports how long after `healed_ms` that happened.
    pub(crate) async fn wait_for_convergence(&mut self, healed_ms: u64) {
        let now_ms = self.load.tracker.now_ms();
        let names: Vec<String> = self.cluster.nodes.iter().map(|node| node.name.clone()).collect();
        let found = wait_for_convergence(&self.probe, &names).await;
        match &found {
            Ok(found) => self.log_event(&format!("replicas converged after {} ms, {} keys", found.ms, found.keys)),
            Err(difference) => self.log_event(difference),
        };
        self.report.add_convergence(now_ms.saturating_sub(healed_ms), now_ms - self.idle_since_ms, found);
    }

    /// Reads all registers, sets and attempted records, other than `except`, through every node from all replicas.
    pub(crate) async fn read_back(&mut self, except: &BTreeSet<usize>) -> Result<(), String> {
        self.registers.read_back(self.options.connections as usize).await;
        let replicas = self.cluster.replicas;
        self.read_from(ReadQuorum { required: replicas, replicas, agreement: Agreement::Required }, except).await
    }

    /// Checks that a record written by `writers` concurrent clients has between one and `writers` siblings.
    pub(crate) async fn check_siblings(&mut self, record: usize, writers: usize) -> Result<(), String> {
        let key = self.load.records.get(record).map(|record| record.key).unwrap_or_default();
        let siblings = self.probe.siblings(0, &key).await?;
        self.log_event(&format!("{writers} concurrent writers of one key left {siblings} siblings"));
        if !(1..=writers).contains(&siblings) {
            self.report.violations.push(format!(
                "{writers} concurrent writers of one key left {siblings} siblings; expected at least 1 and at most \
             one each"
            ));
        }
        Ok(())
    }

    /// Reads all attempted records through every node from a majority, which works while one replica is bootstrapping.
    pub(crate) async fn read_from_majority(&mut self) -> Result<(), String> {
        let replicas = self.cluster.replicas;
        let quorum = ReadQuorum { required: replicas / 2 + 1, replicas, agreement: Agreement::NotRequired };
        self.read_from(quorum, &BTreeSet::new()).await
    }

    async fn read_from(&mut self, quorum: ReadQuorum, except: &BTreeSet<usize>) -> Result<(), String> {
        let attempted = self.load.with_stats(|stats| stats.attempted());
        let attempted: Vec<(usize, RecordState)> =
            attempted.into_iter().filter(|(record, _)| !except.contains(record)).collect();
        let expected = (attempted.len() * self.cluster.nodes.len()) as u64;
        let tracker = Arc::clone(&self.load.tracker);
        let records = Arc::clone(&self.load.records);
        let clients = self.options.connections as usize;
        let results = read_back(self.cluster.client()?, tracker, records, attempted, quorum, clients).await;
        self.idle_since_ms = self
            .log_event(&format!("{} reads in {:.1} s, {} wrong", results.reads, results.seconds, results.violations));
        self.report.add_read_back(results, expected);
        Ok(())
    }

    /// Records that the cluster, not the harness, caused the error `why`, and returns that error.
    pub(crate) fn fail_cluster(&mut self, why: String) -> String {
        self.cluster_failure.insert(why).clone()
    }

    /// Ends a scenario that failed. A failure of the cluster becomes a violation; any other error is returned.
    pub(crate) async fn abort(&mut self, why: String) -> Result<(), RunError> {
        if self.cluster_failure.is_none() {
            // Keep the logs for debugging.
            self.cluster.keep();
            return Err(why.into());
        }
        self.log_event(&why);
        self.load.halt();
        self.join_clients().await;
        self.report.violations.push(format!("the run was aborted: {why}"));
        Ok(())
    }

    /// Collects crashes, panics and memory usage, runs the remaining checks and returns the report.
    pub(crate) fn close(mut self) -> Report {
        self.report.requests = self.load.tracker.tally();
        self.report.timeline = self.load.with_stats(|stats| self.timeline.intervals(stats));
        self.report.memory = self.memory();
        self.report.violations.extend(self.cluster.unexpected_exits());
        self.report.violations.extend(self.cluster.nodes.iter().flat_map(|node| node.panics()));
        let (registers, wrong) =
            self.registers.check(self.scenario.disks(), &self.cluster.directory().join("registers"));
        let checked_earlier = std::mem::replace(&mut self.report.registers, registers);
        self.report.registers.add(&checked_earlier);
        self.report.violations.extend(wrong);
        if self.cluster_failure.is_none() {
            let checked = verdict::check(&self.report, self.options.strictness(self.scenario));
            self.report.violations.extend(checked);
        }
        self.report.conclude();
        if !self.report.passed() {
            self.cluster.keep();
        }
        self.report
    }

    /// Returns each node's memory usage and the allowed maximum.
    fn memory(&self) -> MemoryReport {
        let keys = self.report.convergence.iter().map(|found| found.keys).max().unwrap_or(0);
        let nodes = self.cluster.nodes.iter().map(|node| (node.name.clone(), node.memory())).collect();
        MemoryReport { allowed_bytes: self.scenario.body_memory().allowed_bytes(keys), nodes }
    }

    /// Returns `--duration`, or the fault duration if that flag is not set.
    pub(crate) fn duration(&self) -> Duration {
        self.options.duration.unwrap_or_else(|| self.fault_duration())
    }

    /// Returns how long a fault lasts (`--cut`).
    pub(crate) fn fault_duration(&self) -> Duration {
        self.options.fault_duration()
    }

    /// Returns a random node.
    pub(crate) fn any_node(&mut self) -> usize {
        self.random.below(self.cluster.nodes.len() as u64) as usize
    }

    /// Returns a random largest minority of the nodes, such as one of three or two of five.
    pub(crate) fn minority(&mut self) -> Vec<usize> {
        let nodes = self.cluster.nodes.len();
        let mut side: Vec<usize> = (0..nodes).collect();
        self.random.shuffle(&mut side);
        side.truncate((nodes - 1) / 2);
        side.sort_unstable();
        side
    }

    /// Returns the names of `nodes`.
    pub(crate) fn names(&self, nodes: &[usize]) -> Vec<String> {
        nodes.iter().map(|node| self.cluster.nodes[*node].name.clone()).collect()
    }

    /// Returns the client for status queries.
    pub(crate) fn probe(&self) -> &Probe {
        &self.probe
    }

    /// Logs an event in the history and the report. Returns the run time in milliseconds.
    pub(crate) fn log_event(&mut self, what: &str) -> u64 {
        let at_ms = self.load.event(what);
        self.report.note(at_ms, what);
        at_ms
    }

    fn record_at(&self, part: Fraction) -> usize {
        let count = self.load.records.count() as u64;
        (count * u64::from(part.0)).div_ceil(u64::from(part.1)) as usize
    }
}

impl Fraction {
    /// The entire load.
    pub(crate) const WHOLE: Fraction = Fraction(1, 1);

    fn of(self, duration: Duration) -> Duration {
        duration * self.0 / self.1
    }
}

fn records(options: &Options, seed: u64) -> Result<Records, String> {
    match &options.input {
        Some(path) => Records::read(path),
        None => Ok(options.generate_records(format!("chaos/{seed:x}/"))),
    }
}
