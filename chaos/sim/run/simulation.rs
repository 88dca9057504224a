//! One run: a storm under load, then a calm that must mend everything.

use super::WriteSet;
use super::checkers::{
    ReplicaState, ResidualContexts, Violation, check_accurate_errors, check_converged, check_lost,
    check_resurrected_at_end, check_views,
};
use super::cluster::full_layout;
use super::machine::Machine;
use super::reduction::Reduction;
use super::report::Report;
use super::station::Station;
use super::swarm::{Detection, RunConfig, Survivors};
use super::trace::Verbosity;
use super::world::{Happening, World};
use dunlin_core::base::{NodeId, Random};
use dunlin_core::replication::{Outcome, Quorum};
use dunlin_core::ring::PartitionId;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long detectors have to find each other before clients come: what `/readyz` waits for.
pub(super) const FIRST_MEETING: Duration = Duration::from_secs(3);

/// From the end of all faults to equal replicas, at most.
const LONGEST_CALM: Duration = Duration::from_secs(120);

/// Between two looks whether replicas are equal.
pub(super) const LOOK: Duration = Duration::from_millis(500);

/// How long the last reads may take: their own time-out is shorter.
const LAST_READS: Duration = Duration::from_secs(10);

/// How long a forwarded command may still work after its arrival: its own time-out, and what its append takes.
const LATE_COMMAND: Duration = Duration::from_secs(6);

/// Makes the machine of one node.
pub(super) type Build<'a> = &'a dyn Fn(NodeId, &mut Random) -> Box<dyn Machine>;

/// Runs a seed on machines of this make.
pub fn run(seed: u64, build: Build<'_>, voice: Verbosity) -> Report {
    run_reduced(seed, &Reduction::default(), build, voice)
}

/// Runs what is left of a seed.
pub fn run_reduced(seed: u64, reduction: &Reduction, build: Build<'_>, voice: Verbosity) -> Report {
    let mut random = Random::from_seed(seed);
    let swarm = reduction.draw(&mut random);
    let mut world = World::built(swarm, random, build, voice);
    let storm = world.storm();
    world.calm();
    Report { safety_phase: storm, ..world.report(seed, format!("--seed {seed}{reduction}")) }
}

impl World {
    /// A cluster of machines of this make.
    pub(super) fn built(swarm: RunConfig, mut random: Random, build: Build<'_>, voice: Verbosity) -> Self {
        let layout = full_layout(&swarm, &mut random);
        let machines = layout.nodes.iter().map(|node| build(node.id, &mut random)).collect();
        World::new(swarm, layout, random, machines, voice)
    }

    /// How it has ended.
    pub(super) fn report(self, seed: u64, replay: String) -> Report {
        Report {
            seed,
            trace_hash: self.trace.hash(),
            events: self.trace.events(),
            succeeded: self.workload.succeeded,
            last_events: if self.broken.is_empty() { Vec::new() } else { self.trace.last_lines() },
            config: format!("{:#?}", self.swarm),
            violations: self.broken,
            counters: self.tally,
            safety_phase: Duration::ZERO,
            replay,
        }
    }

    /// Faults and load, until all clients are done. Returns how long that took.
    pub(super) fn storm(&mut self) -> Duration {
        self.begin();
        let begun = self.now;
        let end = begun + self.swarm.max_safety_phase;
        while (self.workload.remaining > 0 || !self.requests.is_empty()) && self.now < end && self.broken.is_empty() {
            let until = (self.now + LOOK).min(end);
            while self.step(until) {}
        }
        self.now.since(begun)
    }

    /// Lets time pass.
    pub(super) fn go_on_for(&mut self, length: Duration) {
        let end = self.now + length;
        while self.step(end) {}
    }

    /// Every node starts.
    pub(super) fn start(&mut self) {
        (0..self.swarm.nodes).for_each(|node| self.restart(node));
        for node in 0..self.swarm.nodes {
            self.detect(node);
            self.watch(node);
        }
    }

    /// Every node starts, then the clients do.
    pub(super) fn begin(&mut self) {
        self.start();
        self.plan_disturbance();
        if self.swarm.layout_changes.is_some() {
            self.after(FIRST_MEETING, Happening::ChangeLayout);
        }
        if self.swarm.actor_gc_requests.is_some() {
            self.after(FIRST_MEETING, Happening::Seal);
        }
        if self.swarm.policy_changes.is_some() {
            self.after(FIRST_MEETING, Happening::ChangePolicy);
        }
        if self.swarm.detection == Detection::Real {
            let met = self.now + FIRST_MEETING;
            while self.step(met) {}
        }
        (0..self.swarm.clients).for_each(|client| self.go_on(client));
    }

    /// No fault, no load: replicas must become equal, and then every node must show the same.
    pub(super) fn calm(&mut self) {
        self.heal();
        self.converge();
        if self.broken.is_empty() && !self.rotten_tails.is_empty() {
            // A scrub goes by what is sealed: rot in the rest is found by whoever reads it, and repaired after that.
            self.ask_for_everything();
            self.last_answers.clear();
            self.scrub_rotten_tails();
            self.converge();
        }
        if self.broken.is_empty() {
            self.read_everything();
        }
        if self.broken.is_empty() && self.swarm.survivors == Survivors::Quorum {
            self.write_everything();
        }
    }

    pub(super) fn converge(&mut self) {
        let end = (self.now + LONGEST_CALM).max(self.last_straggler + LATE_COMMAND * 2);
        let begun = self.now;
        loop {
            let until = self.now + LOOK;
            while self.step(until) {}
            if !self.broken.is_empty() {
                return;
            }
            let unequal = self.judge_convergence();
            // A late command is carried out when it arrives, though its client has long given up.
            let settled = self.last_straggler + LATE_COMMAND < self.now;
            if unequal.is_empty() && self.requests.is_empty() && settled {
                break;
            }
            if self.now >= end {
                self.broken.extend(unequal);
                return;
            }
        }
        self.tally.add("seconds to converge, summed", self.now.since(begun).as_secs());
    }

    fn judge_convergence(&mut self) -> Vec<Violation> {
        let unscrubbed: Vec<usize> = self.living().into_iter().filter(|node| !self.is_scrubbed(*node)).collect();
        if !unscrubbed.is_empty() {
            let detail = format!("nodes {unscrubbed:?} have not found what has rotted");
            return vec![Violation { property: "P7 no corrupt bytes", detail }];
        }
        let partitions: Vec<Vec<ReplicaState>> =
            (0..self.swarm.partitions).map(|number| self.holdings(PartitionId(number))).collect();
        let missing = self.missing();
        let present = self.layout.nodes.iter().map(|node| node.id).filter(|node| !missing.contains(node)).collect();
        let held = |station: &mut Station| station.running.as_mut().map_or(0, |r| r.process.hints(&present));
        let hints: Vec<usize> = self.stations.iter_mut().map(held).collect();
        // What only a node that left had seen, and nobody was ever told of, is lost with what it held.
        let gaps = self.swarm.layout_changes.is_some() || self.workload.oracle.has_gaps();
        let whole = self.losses == 0 && !gaps;
        let leftovers = if whole { ResidualContexts::Forbidden } else { ResidualContexts::Allowed };
        let mut broken = check_converged(&partitions, &hints, leftovers);
        broken.extend(check_views(self.views(), &missing));
        broken.extend(self.unfinished_changes());
        broken.extend(self.judge_seals(&partitions));
        broken.extend(self.unequal_policies());
        broken.extend(self.unheard_failures());
        for node in
            (0..self.swarm.nodes).filter(|node| !self.is_buried(*node) && self.stations[*node].running.is_none())
        {
            let what = format!("node {node} does not run; it was booted {} times", self.stations[node].boot);
            broken.push(Violation { property: "P4 converges", detail: what });
        }
        broken
    }

    fn holdings(&self, partition: PartitionId) -> Vec<ReplicaState> {
        let layout = self.newest_layout();
        let primaries = layout.primaries(partition);
        let nodes = self.layout.nodes.iter().enumerate().filter(|(_, node)| primaries.contains(&node.id));
        nodes
            .filter_map(|(number, _)| {
                let holding = self.stations[number].running.as_ref()?.process.replica_state(partition)?;
                Some(ReplicaState { node: number, ..holding })
            })
            .collect()
    }

    /// Every key from every node, of all replicas, or of a majority where nodes are missing. By the request: which key, at which node.
    fn ask_for_everything(&mut self) -> BTreeMap<u64, (usize, usize)> {
        (0..self.swarm.nodes).for_each(|node| self.detect(node));
        let mut asked = BTreeMap::new();
        let r = if self.missing().is_empty() { Quorum::All } else { Quorum::Majority };
        for key in 0..self.swarm.keys {
            for node in self.living() {
                let request = self.new_request();
                let command = self.workload.final_read(key, r, request, self.now);
                self.command(node, request, command);
                asked.insert(request, (key, node));
            }
        }
        let until = self.now + LAST_READS;
        while self.step(until) && !self.requests.is_empty() {}
        asked
    }

    /// A core must do all that the cluster did: every key takes a write at every node.
    fn write_everything(&mut self) {
        let living = self.living();
        for (key, node) in (0..self.swarm.keys).flat_map(|key| living.iter().map(move |node| (key, *node))) {
            let mut answer = self.write_last(key, node);
            // A disk that went dark in the storm is noticed at the next append: that process ends, and its successor is asked.
            if answer.is_none() && self.stations[node].running.is_none() {
                self.go_on_for(FIRST_MEETING);
                answer = self.write_last(key, node);
            }
            if !matches!(answer, Some(Outcome::Written(_))) {
                let what = format!("after the storm a write of key {key} at node {node} ends as {answer:?}");
                return self.breaks("P6 available", what);
            }
        }
    }

    fn write_last(&mut self, key: usize, node: usize) -> Option<Outcome> {
        let request = self.new_request();
        let command = self.workload.final_write(key, request, self.now);
        self.command(node, request, command);
        let until = self.now + LAST_READS;
        while !self.requests.is_empty() && self.step(until) {}
        self.last_answers.remove(&request)
    }

    fn read_everything(&mut self) {
        let asked = self.ask_for_everything();
        if !self.broken.is_empty() {
            return;
        }
        let mut live: BTreeMap<usize, (usize, WriteSet)> = BTreeMap::new();
        let mut contexts = BTreeMap::new();
        for (request, (key, node)) in asked {
            let answer = self.last_answers.remove(&request);
            let Some(Outcome::Read(result)) = answer else {
                let what = format!("the last read of key {key} at node {node} ends as {answer:?}");
                self.broken.push(Violation { property: "P6 available", detail: what });
                continue;
            };
            let (shown, broken) = self.workload.observed_values(key, &result);
            self.broken.extend(broken);
            // Between two of these reads a value may expire, late by a clock that has jumped.
            let oracle = &self.workload.oracle;
            let shown: WriteSet = shown.iter().filter(|id| oracle.write(*id).expires.is_none()).collect();
            let (first, before) = live.entry(key).or_insert_with(|| (node, shown.clone()));
            if *before != shown {
                let what = format!("key {key}: node {first} shows {before:?}, node {node} shows {shown:?}");
                self.broken.push(Violation { property: "P4 converges", detail: what });
            }
            contexts.entry(key).or_insert(result.state.context);
        }
        self.judge_history(&live);
        for (key, context) in contexts {
            let judged = live.get(&key).map(|(_, live)| self.workload.check_dots(key, live, &context));
            self.broken.extend(judged.into_iter().flatten());
        }
    }

    /// Judges the writes by what is live, and the core by its own alarm: equal clocks over different data
    /// mean that some dot is claimed without its effect (PROTOCOL R20).
    fn judge_history(&mut self, live: &BTreeMap<usize, (usize, WriteSet)>) {
        let alarms = self.tally.get("DataHashesDiffer");
        if alarms > 0 && self.losses == 0 {
            let what = format!("{alarms} alarms: clocks equal, data not, and no disk was lost");
            self.broken.push(Violation { property: "R20 no clock without data", detail: what });
        }
        let behind = self.tally.get("CounterBehind");
        if behind > 0 {
            let what =
                format!("{behind} writes that their coordinator could not do: its counter was behind its own dots");
            self.broken.push(Violation { property: "R9 no counter goes back", detail: what });
        }
        let oracle = &self.workload.oracle;
        for (key, (_, live)) in live {
            self.broken.extend(check_accurate_errors(oracle, *key, live));
            self.broken.extend(check_lost(oracle, *key, live));
            self.broken.extend(check_resurrected_at_end(oracle, *key, live));
        }
    }
}
