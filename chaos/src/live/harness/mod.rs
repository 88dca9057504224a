//! A cluster under load, and what scenarios do with it.

pub(crate) mod external;

use crate::live::checkers::convergence::{CONVERGENCE_LIMIT, wait_for_convergence};
use crate::live::checkers::read_back::{Agreement, ReadQuorum, read_back};
use crate::live::cluster::clock::WrongClock;
use crate::live::cluster::local::{Cluster, find_binary};
use crate::live::cluster::memory::MemoryReport;
use crate::live::cluster::probe::Probe;
use crate::live::cluster::run_error::RunError;
use crate::live::config::options::Options;
use crate::live::config::scenario::Scenario;
use crate::live::report::faults::FaultKind;
use crate::live::report::summary::{DisturbanceReport, Latencies, Report};
use crate::live::report::timeline::Timeline;
use crate::live::report::verdict;
use crate::live::workload::hint_monitor::HintMonitor;
use crate::live::workload::history::History;
use crate::live::workload::load::Load;
use crate::live::workload::records::Records;
use crate::live::workload::registers::Registers;
use crate::live::workload::stats::{Latency, RecordState};
use crate::live::workload::tracker::NodeTracker;
use dunlin::base::Random;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_64;

/// How long nodes may take to be ready and to see each other, recovery included.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Between two looks whether they are.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Starts of one node before it is given up. Another process may take its port while it is away.
const MAX_STARTS: u32 = 3;

/// Everything of one run. The nodes end with it.
pub(crate) struct Harness {
    pub(crate) cluster: Cluster,
    pub(crate) load: Arc<Load>,
    pub(crate) monitor: HintMonitor,
    timeline: Timeline,
    pub(crate) random: Random,
    pub(crate) report: Report,
    /// Every node that was killed so far.
    pub(crate) killed: BTreeSet<String>,
    scenario: Scenario,
    options: Options,
    probe: Arc<Probe>,
    registers: Arc<Registers>,
    clients: JoinSet<()>,
    register_clients: JoinSet<()>,
    load_began: Option<Instant>,
    load_seconds: f64,
    /// When clients last ended, in the run's time. Beside them nodes repair at a pace that no promise is about.
    idle_since_ms: u64,
    /// Once something was broken.
    baseline: Option<Baseline>,
    /// Why the cluster lets the run go no further: a node has ended by itself, does not come back, or a change never ends.
    cluster_failure: Option<String>,
}

/// The node on a small disk, in the scenario that has one.
pub(crate) const SMALL_DISK_NODE: usize = 0;

/// The time before anything was broken.
#[derive(Debug, Clone, Copy)]
struct Baseline {
    until: Instant,
    /// Acknowledged by then.
    puts: usize,
    gets: usize,
}

/// A point of the load: a part of its records, or of its time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fraction(pub(crate) u32, pub(crate) u32);

impl Harness {
    /// Makes a cluster, and waits until it can be used.
    pub(crate) async fn start(scenario: Scenario, options: &Options) -> Result<Harness, RunError> {
        let seed = options.seed.unwrap_or(0);
        let binary = find_binary(options.binary.as_deref())?;
        let records = records(options, seed)?;
        let mut random = Random::from_seed(seed);
        let (nodes, more) = (options.nodes as usize, scenario.joining_nodes());
        let disturbed = scenario.disturbs_links().then(|| random.fork());
        let cluster = Cluster::create(&binary, (nodes, more), options.keep_policy(), disturbed)?;
        let history = Arc::new(History::create(&cluster.directory().join("history.ndjson"))?);
        let fleet = Arc::new(NodeTracker::new(nodes, more));
        let registers = Registers::new(
            cluster.client()?,
            Arc::clone(&fleet),
            Arc::clone(&history),
            format!("chaos/{seed:x}/"),
            random.fork(),
        );
        let registers = Arc::new(registers.with_token_secret(cluster.secret()?));
        let load = Load::new(cluster.client()?, fleet, Arc::new(records), random.fork(), history);
        let load = Arc::new(load.with_extra_retry_time(options.fault_duration()).with_rate_limit(options.rate));
        let probe = Arc::new(Probe::new(cluster.client()?));
        let mut report = options.report(nodes, cluster.replicas, &load.records);
        let program = std::fs::read(&binary).map_err(|error| format!("{}: {error}", binary.display()))?;
        report.build.binary = Some(format!("{:016x}", xxh3_64(&program)));
        let watch = HintMonitor::start(Arc::clone(&load), Some(Arc::clone(&probe)));
        let timeline = Timeline::start(Arc::clone(&load), watch.subscribe());
        let mut stage = Harness {
            cluster,
            load,
            monitor: watch,
            timeline,
            random,
            report,
            killed: BTreeSet::new(),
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
        if let Some((variable, value)) = scenario.setting() {
            stage.cluster.nodes.iter_mut().for_each(|node| node.set(variable, value));
        }
        stage.set_wrong_clocks(scenario.wrong_clocks(nodes));
        if scenario == Scenario::DiskFull {
            stage.cluster.use_small_disk(SMALL_DISK_NODE)?;
        }
        stage.cluster.start_all()?;
        if let Err(why) = stage.wait_until_ready().await {
            stage.cluster.keep();
            return Err(why.into());
        }
        Ok(stage)
    }

    /// So many nodes, which have not started yet, get clocks that are wrong, each in another way.
    fn set_wrong_clocks(&mut self, count: usize) {
        if count == 0 {
            return;
        }
        let mut clocks = WrongClock::ALL;
        self.random.shuffle(&mut clocks);
        let nodes = self.cluster.nodes.iter_mut().take(count);
        nodes.zip(clocks.iter().cycle()).for_each(|(node, clock)| node.set_clock(*clock));
        let names = self.names(&(0..count).collect::<Vec<_>>());
        let at_ms = self.log_event(&format!("the clocks of {} are wrong", names.join(", ")));
        self.report.faults.begin(FaultKind::WrongClock, at_ms, names);
    }

    /// Writes until something may happen: a short load must neither be over before, nor end while it lasts.
    pub(crate) async fn run_baseline(&mut self) {
        self.close_gate(Fraction(5, 6));
        self.start_load(Fraction::WHOLE);
        self.wait_for_progress(Fraction(1, 3)).await;
        let (puts, gets) = (self.load.with_stats(|book| book.latencies_us.len()), self.registers.with_gets(<[_]>::len));
        self.baseline = Some(Baseline { until: Instant::now(), puts, gets });
    }

    /// Everything is mended since then: the load goes to its end, and all must be as promised.
    pub(crate) async fn finish_and_verify(&mut self, mended_ms: u64) -> Result<(), String> {
        self.note_disturbance();
        self.open_gate();
        self.wait_until_ready().await?;
        self.join_clients().await;
        self.wait_for_handoff(mended_ms).await;
        self.wait_for_convergence(mended_ms).await;
        self.read_back(&BTreeSet::new()).await
    }

    /// Everything is mended: notes what clients have felt.
    pub(crate) fn note_disturbance(&mut self) {
        self.report.disturbance = self.disturbance();
    }

    /// How requests went before something was broken, and since.
    fn disturbance(&self) -> Option<DisturbanceReport> {
        let (began, quiet) = (self.load_began?, self.baseline?);
        let slow = self.report.faults.slow_nodes();
        let is_slow = |node: usize| slow.contains(self.load.tracker.name(node));
        let (before, during) = (quiet.until - began, quiet.until.elapsed());
        let puts = |which, length| {
            let latencies_us = self.load.with_stats(|book| book.latencies_us_without(which, is_slow));
            Latencies::of(&latencies_us, length)
        };
        let gets = |which: &[Latency], length| {
            let others = which.iter().filter(|get| !is_slow(get.node));
            Latencies::of(&others.map(|get| get.latency_us).collect::<Vec<_>>(), length)
        };
        let now = self.load.with_stats(|book| book.latencies_us.len());
        Some(DisturbanceReport {
            before: puts(0..quiet.puts, before),
            during: puts(quiet.puts..now, during),
            gets_before: self.registers.with_gets(|all| gets(&all[..quiet.gets], before)),
            gets_during: self.registers.with_gets(|all| gets(&all[quiet.gets..], during)),
        })
    }

    /// Writes all records once, by time for this part of it, and from then on again and again.
    pub(crate) async fn begin_rounds(&mut self, part: Fraction) {
        self.start_load(part);
        self.join_clients().await;
        self.load.repeat_records();
        self.start_load(Fraction::WHOLE);
        // The scenario says when.
        self.load.end_at(None);
    }

    /// Ends that, and all must be as promised.
    pub(crate) async fn end_rounds(&mut self) -> Result<(), String> {
        self.load.halt();
        let ended_ms = self.log_event("the load ends");
        self.finish_and_verify(ended_ms).await
    }

    /// Puts during the next while, with nothing else happening.
    pub(crate) async fn measure(&self, length: Duration) -> Latencies {
        let (begun, first) = (Instant::now(), self.load.with_stats(|book| book.latencies_us.len()));
        sleep(length).await;
        self.load.with_stats(|book| Latencies::of(&book.latencies_us[first..], begun.elapsed()))
    }

    /// Starts the clients. By time, they write for this part of the duration.
    pub(crate) fn start_load(&mut self, part: Fraction) {
        if let Some(duration) = self.options.duration {
            self.load.end_at(Some(Instant::now() + part.of(duration)));
        }
        self.load_began = Some(Instant::now());
        self.clients = self.load.start(self.options.connections as usize);
        self.register_clients = self.registers.start(self.options.register_clients as usize);
    }

    /// Returns when the load is so far.
    pub(crate) async fn wait_for_progress(&self, part: Fraction) {
        match (self.options.duration, self.load_began) {
            (Some(duration), Some(began)) => tokio::time::sleep_until((began + part.of(duration)).into()).await,
            _ => self.load.wait_until_settled(self.record_at(part)).await,
        }
    }

    /// Lets the load go no further than this, until the gate is opened. Not if it ends by time.
    fn close_gate(&self, part: Fraction) {
        if self.options.duration.is_none() {
            self.load.set_gate(self.record_at(part));
        }
    }

    /// Lets the load go on to its end.
    fn open_gate(&self) {
        self.load.set_gate(usize::MAX);
    }

    /// The load goes to its end.
    pub(crate) async fn finish_load(&mut self) {
        self.open_gate();
        self.join_clients().await;
    }

    /// Returns when all clients have ended.
    pub(crate) async fn join_clients(&mut self) {
        while self.clients.join_next().await.is_some() {}
        self.registers.halt();
        while self.register_clients.join_next().await.is_some() {}
        if let Some(began) = self.load_began.take() {
            self.load_seconds += began.elapsed().as_secs_f64();
            self.idle_since_ms = self.load.tracker.now_ms();
        }
        let seconds = self.load_seconds;
        self.load.with_stats(|book| self.report.set_load(book, seconds));
    }

    /// Writes one record once more, over whatever it has.
    pub(crate) async fn put_again(&mut self, record: usize) {
        self.load.put_again(record).await;
        self.idle_since_ms = self.load.tracker.now_ms();
    }

    /// Returns once all nodes are ready and see each other.
    pub(crate) async fn wait_until_ready(&mut self) -> Result<(), String> {
        self.cluster_failure = self.poll_until_ready().await.err();
        self.cluster_failure.clone().map_or(Ok(()), Err)
    }

    async fn poll_until_ready(&mut self) -> Result<(), String> {
        let (begun, mut starts) = (Instant::now(), 1);
        loop {
            if let Some(words) = self.cluster.unexpected_exits().into_iter().next() {
                starts += 1;
                if starts > MAX_STARTS || !words.contains("cannot listen") {
                    return Err(words);
                }
                self.cluster.nodes.iter_mut().try_for_each(|node| node.start_if_stopped())?;
            }
            match self.not_ready().await {
                None => break,
                Some(why) if begun.elapsed() >= READY_TIMEOUT => {
                    return Err(format!("not ready after {} s: {why}", READY_TIMEOUT.as_secs()));
                }
                Some(_) => sleep(POLL_INTERVAL).await,
            }
        }
        (0..self.cluster.nodes.len()).for_each(|node| self.load.tracker.mark_ready(node));
        let (nodes, took_ms) = (self.cluster.nodes.len(), begun.elapsed().as_millis());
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
                if alive == nodes { Ok(()) } else { Err(format!("sees {alive} of {nodes} nodes alive")) }
            };
            if let Err(why) = seen.await {
                return Some(format!("{}: {why}", process.name));
            }
        }
        None
    }

    /// Waits until no hint is left anywhere; reports how long after `since_ms` that was.
    pub(crate) async fn wait_for_handoff(&mut self, since_ms: u64) {
        let found = self.monitor.wait_for(CONVERGENCE_LIMIT, |hints| hints.now == Some(0)).await;
        let none_since_ms = found.and_then(|hints| hints.none_since_ms);
        let took_ms = none_since_ms.map(|at_ms| at_ms.saturating_sub(since_ms));
        self.report.hints.none_after_ms = took_ms;
        self.log_event(
            &took_ms.map_or("hints remain".into(), |ms| format!("no hint from {ms} ms after the restart on")),
        );
    }

    /// Waits until replicas are equal, for a report of how long after `mended_ms` that is.
    pub(crate) async fn wait_for_convergence(&mut self, mended_ms: u64) {
        let now_ms = self.load.tracker.now_ms();
        let names: Vec<String> = self.cluster.nodes.iter().map(|node| node.name.clone()).collect();
        let found = wait_for_convergence(&self.probe, &names).await;
        match &found {
            Ok(found) => self.log_event(&format!("replicas equal after {} ms, {} keys", found.ms, found.keys)),
            Err(difference) => self.log_event(difference),
        };
        self.report.add_convergence(now_ms.saturating_sub(mended_ms), now_ms - self.idle_since_ms, found);
    }

    /// Reads everything that was tried through every node from all replicas, except these records.
    pub(crate) async fn read_back(&mut self, except: &BTreeSet<usize>) -> Result<(), String> {
        self.registers.read_back(self.options.connections as usize).await;
        let replicas = self.cluster.replicas;
        self.read_from(ReadQuorum { required: replicas, replicas, agreement: Agreement::Required }, except).await
    }

    /// A record that so many clients have written at the same time must be there, with no more values than that.
    pub(crate) async fn check_siblings(&mut self, record: usize, writers: usize) -> Result<(), String> {
        let key = self.load.records.get(record).map(|record| record.key).unwrap_or_default();
        let siblings = self.probe.siblings(0, &key).await?;
        self.log_event(&format!("{writers} writers of one key have left {siblings} values"));
        if !(1..=writers).contains(&siblings) {
            self.report.violations.push(format!("{writers} writers of one key have left {siblings} values"));
        }
        Ok(())
    }

    /// Reads everything that was tried through every node from a majority: while a replica fills, there are no more.
    pub(crate) async fn read_from_majority(&mut self) -> Result<(), String> {
        let replicas = self.cluster.replicas;
        let of = ReadQuorum { required: replicas / 2 + 1, replicas, agreement: Agreement::NotRequired };
        self.read_from(of, &BTreeSet::new()).await
    }

    async fn read_from(&mut self, of: ReadQuorum, except: &BTreeSet<usize>) -> Result<(), String> {
        let tried = self.load.with_stats(|book| book.attempted());
        let tried: Vec<(usize, RecordState)> =
            tried.into_iter().filter(|(record, _)| !except.contains(record)).collect();
        let expected = (tried.len() * self.cluster.nodes.len()) as u64;
        let (fleet, records) = (Arc::clone(&self.load.tracker), Arc::clone(&self.load.records));
        let clients = self.options.connections as usize;
        let reading = read_back(self.cluster.client()?, fleet, records, tried, of, clients).await;
        self.idle_since_ms = self
            .log_event(&format!("{} reads in {:.1} s, {} wrong", reading.reads, reading.seconds, reading.violations));
        self.report.add_read_back(reading, expected);
        Ok(())
    }

    /// Tells of each failure at a living node who the primaries were, and counts those that the node asked
    /// had to pass on, and may have passed on to a killed one.
    async fn name_primaries(&mut self) {
        let failures = &mut self.report.failures;
        for failure in failures.told.iter_mut().filter(|failure| !failure.class.is_excused()) {
            let key = self.load.records.get(failure.record).map(|record| record.key).unwrap_or_default();
            failure.primaries = self.probe.primaries(&key).await.unwrap_or_default();
            let passed_on = !failure.primaries.contains(&failure.node);
            let to_killed = failure.primaries.iter().any(|primary| self.killed.contains(primary));
            failures.passed_on += u64::from(passed_on && to_killed);
        }
    }

    /// The error with which a scenario ends when the cluster is at fault, and not the harness.
    pub(crate) fn fail_cluster(&mut self, why: String) -> String {
        self.cluster_failure.insert(why).clone()
    }

    /// A cluster that has collapsed ends the run, and that is a violation. What went wrong otherwise is the harness's own.
    pub(crate) async fn abort(&mut self, why: String) -> Result<(), RunError> {
        if self.cluster_failure.is_none() {
            // Whoever wants to know why needs the logs.
            self.cluster.keep();
            return Err(why.into());
        }
        self.log_event(&why);
        self.load.halt();
        self.join_clients().await;
        self.report.violations.push(format!("the run did not come to its end: {why}"));
        Ok(())
    }

    /// The report, with what the nodes' processes have to say.
    pub(crate) async fn close(mut self) -> Report {
        if self.cluster_failure.is_none() {
            self.name_primaries().await;
        }
        self.report.timeline = self.load.with_stats(|book| self.timeline.intervals(book));
        self.report.memory = self.memory();
        self.report.violations.extend(self.cluster.unexpected_exits());
        self.report.violations.extend(self.cluster.nodes.iter().flat_map(|node| node.panics()));
        let (registers, wrong) =
            self.registers.check(self.scenario.disks(), &self.cluster.directory().join("registers"));
        self.report.registers = registers;
        self.report.violations.extend(wrong);
        if self.cluster_failure.is_none() {
            let judged = verdict::check(&self.report, self.options.strictness(self.scenario));
            self.report.violations.extend(judged);
        }
        self.report.conclude();
        if !self.report.passed() {
            self.cluster.keep();
        }
        self.report
    }

    /// What nodes had, and might have had.
    fn memory(&self) -> MemoryReport {
        let keys = self.report.convergence.iter().map(|found| found.keys).max().unwrap_or(0);
        let nodes = self.cluster.nodes.iter().map(|node| (node.name.clone(), node.memory())).collect();
        MemoryReport { allowed_bytes: self.scenario.body_memory().allowed_bytes(keys), nodes }
    }

    /// How long the whole load is to last; without a duration as long as a fault.
    pub(crate) fn duration(&self) -> Duration {
        self.options.duration.unwrap_or_else(|| self.fault_duration())
    }

    /// How long links are cut, slow or lossy.
    pub(crate) fn fault_duration(&self) -> Duration {
        self.options.fault_duration()
    }

    /// One of all nodes, at random.
    pub(crate) fn any_node(&mut self) -> usize {
        self.random.below(self.cluster.nodes.len() as u64) as usize
    }

    /// Fewer than half of the nodes, at random: one of three, two of five.
    pub(crate) fn minority(&mut self) -> Vec<usize> {
        let nodes = self.cluster.nodes.len();
        let mut side: Vec<usize> = (0..nodes).collect();
        self.random.shuffle(&mut side);
        side.truncate((nodes - 1) / 2);
        side.sort_unstable();
        side
    }

    /// What these nodes are called.
    pub(crate) fn names(&self, nodes: &[usize]) -> Vec<String> {
        nodes.iter().map(|node| self.cluster.nodes[*node].name.clone()).collect()
    }

    /// For questions to the nodes.
    pub(crate) fn probe(&self) -> &Probe {
        &self.probe
    }

    /// Notes what happened, and returns when.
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
    /// All of it.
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
