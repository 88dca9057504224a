//! The main loop of a run: a safety phase with faults and load, then a liveness phase without them.

use super::report::Report;
use super::{convergence, final_reads, lasting_faults};
use crate::checkers::{Property, Violation};
use crate::config::{Detection, Reduction, RunConfig, Survivors};
use crate::engine::{Event, NO_NODE, Verbosity};
use crate::faults::{ActorGcOperator, FaultScheduler, LayoutOperator, PolicyOperator, StrongOperator};
use crate::machine::Build;
use crate::node::SimNode;
use crate::watch::Watchers;
use crate::workload::Clients;
use crate::world::{World, operate_upgrade};
use dunlin_model::base::{Random, Time};
use dunlin_store::Durability;
use std::time::Duration;

/// The time that failure detectors get to find each other before clients start, like waiting for `/readyz`.
pub(crate) const STARTUP_TIME: Duration = Duration::from_secs(3);

/// The time between two checks of a condition that the simulator waits for.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The cluster must converge within this time after all faults have ended.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(120);

/// The time that a forwarded request may take after it arrives: its timeout plus one append.
const LATE_WRITE_TIME: Duration = Duration::from_secs(6);

/// The shortest time between two [`Event::Poll`]s of a node.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The maximum random delay that is added to [`MIN_POLL_INTERVAL`].
const POLL_JITTER: Duration = Duration::from_millis(1_500);

/// Runs one seed on the machines that `build` creates.
pub fn run(seed: u64, build: Build<'_>, verbosity: Verbosity) -> Report {
    run_reduced(seed, &Reduction::default(), build, verbosity)
}

/// Runs one seed with its configuration restricted by `reduction`.
pub fn run_reduced(seed: u64, reduction: &Reduction, build: Build<'_>, verbosity: Verbosity) -> Report {
    let mut random = Random::from_seed(seed);
    let config = reduction.draw(&mut random);
    let mut simulation = Simulation::new(config, random, build, verbosity);
    let safety_phase = simulation.run_safety_phase();
    simulation.run_liveness_phase();
    Report { safety_phase, ..simulation.into_report(seed, format!("--seed {seed}{reduction}")) }
}

/// A cluster together with the fault injectors and operators that act on it.
pub(crate) struct Simulation {
    pub(crate) world: World,
    faults: FaultScheduler,
    layouts: Option<LayoutOperator>,
    policies: Option<PolicyOperator>,
    actor_gc: Option<ActorGcOperator>,
    strong: Option<StrongOperator>,
}

impl Simulation {
    pub(crate) fn new(config: RunConfig, random: Random, build: Build<'_>, verbosity: Verbosity) -> Self {
        let layouts = LayoutOperator::new(&config);
        let policies = PolicyOperator::new(&config);
        let actor_gc = ActorGcOperator::new(&config);
        let strong = StrongOperator::new(&config);
        let mut world = World::new(config, random, build, verbosity);
        Self { faults: FaultScheduler::new(&mut world.cx), world, layouts, policies, actor_gc, strong }
    }

    pub(crate) fn now(&self) -> Time {
        self.world.cx.now()
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.world.cx.has_failed()
    }

    /// Handles the next event. Returns `false` if none is due by `until` or the run has failed.
    pub(crate) fn step(&mut self, until: Time) -> bool {
        let Some(event) = self.world.cx.next_event(until) else { return false };
        match event.node().map(|node| self.world.nodes[node].paused_until()) {
            Some(resume_at) if resume_at > self.now() => {
                if matches!(event, Event::Deliver { kind: "forward", .. }) {
                    self.world.transport.expect_late_write(resume_at);
                }
                self.world.cx.schedule(resume_at, event);
            }
            _ if event.is_disk_io() && event.node().is_some_and(|node| self.world.nodes[node].storage.is_stalled()) => {
                self.world.cx.after(CHECK_INTERVAL, event);
            }
            _ => self.dispatch(event),
        }
        true
    }

    pub(crate) fn run_for(&mut self, duration: Duration) {
        let until = self.now() + duration;
        while self.step(until) {}
    }

    /// Runs until `is_done` returns true or the run has failed. Returns `false` after `timeout`.
    pub(super) fn wait_until(&mut self, timeout: Duration, mut is_done: impl FnMut(&mut Self) -> bool) -> bool {
        let end = self.now() + timeout;
        while !self.has_failed() && !is_done(self) {
            if self.now() >= end {
                return false;
            }
            self.run_for(CHECK_INTERVAL);
        }
        true
    }

    fn dispatch(&mut self, event: Event) {
        let world = &mut self.world;
        match event {
            Event::Process { node, boot, event } => world.handle(node, boot, event),
            Event::Deliver { to, from, kind, packet } => world.deliver(to, from, kind, &packet),
            Event::Gossip { to, from, gossip } => world.deliver_gossip(to, from, gossip),
            Event::Detect { node } => world.detect(node),
            Event::Poll { node } => {
                world.detect(node);
                world.check_space(node);
                operate_upgrade(world, node);
                self.layouts.iter().for_each(|operator| operator.inspect(world, node));
                self.strong.iter_mut().for_each(|operator| operator.inspect(world, node));
                if let Some(chunked) = world.clients.chunked() {
                    chunked.start_tasks(&mut world.cx, &world.nodes, node);
                }
                self.schedule_poll(node);
            }
            Event::Chunked { call, .. } => {
                if let Some(chunked) = world.clients.chunked() {
                    chunked.resume(&mut world.cx, &world.nodes, call);
                }
            }
            Event::Client { client } => world.clients.send_next(&mut world.cx, &world.nodes, client),
            Event::Watcher { watcher } => world.watchers.start_call(&mut world.cx, &world.nodes, watcher),
            Event::BulkRead { call } => world.clients.resume_bulk_read(&mut world.cx, &world.nodes, call),
            Event::RequestDeadline { request } => world.clients.check_deadline(&mut world.cx, request),
            Event::Restart { node } => world.restart(node),
            Event::InjectFault => self.faults.step(world),
            Event::HealPartitions => {
                world.cx.record(NO_NODE, "partitions healed", 0, 0);
                world.transport.network().heal_partitions();
            }
            Event::RepairDisk { node } => world.nodes[node].storage.clear_faults(),
            Event::ChangeLayout => self.layouts.iter().for_each(|operator| operator.step(world)),
            Event::ChangePolicy => self.policies.iter().for_each(|operator| operator.step(world)),
            Event::RequestActorGc => self.actor_gc.iter().for_each(|operator| operator.step(world)),
        }
    }

    fn schedule_poll(&mut self, node: usize) {
        let delay = MIN_POLL_INTERVAL + self.world.cx.up_to(POLL_JITTER);
        self.world.cx.after(delay, Event::Poll { node });
    }

    pub(crate) fn start_nodes(&mut self) {
        (0..self.world.nodes.len()).for_each(|node| self.world.restart(node));
        for node in 0..self.world.nodes.len() {
            self.world.detect(node);
            self.schedule_poll(node);
        }
    }

    /// Starts the nodes, the fault injectors, the operators and the clients.
    pub(super) fn start(&mut self) {
        self.start_nodes();
        self.start_activity();
    }

    /// Starts everything but the nodes.
    pub(super) fn start_activity(&mut self) {
        self.faults.schedule_next(&mut self.world.cx);
        let first_steps = [
            self.layouts.as_ref().map(|_| Event::ChangeLayout),
            self.actor_gc.as_ref().map(|_| Event::RequestActorGc),
            self.policies.as_ref().map(|_| Event::ChangePolicy),
        ];
        first_steps.into_iter().flatten().for_each(|event| self.world.cx.after(STARTUP_TIME, event));
        if self.world.cx.config().detection == Detection::Real {
            self.run_for(STARTUP_TIME);
        }
        let clients = self.world.cx.config().clients + self.world.cx.config().strong.map_or(0, |strong| strong.clients);
        (0..clients).for_each(|client| Clients::schedule_next(&mut self.world.cx, client));
        (0..self.world.cx.config().watchers).for_each(|at| Watchers::schedule_connection(&mut self.world.cx, at));
        let World { cx, nodes, clients, .. } = &mut self.world;
        if cx.config().has_service_clients() {
            let config = cx.config().clone();
            let services = clients.services();
            clients.start_script(cx, nodes, |cluster| Box::pin(services.run(cluster, &config)));
        }
    }

    /// Waits until the strong namespace exists, if the run has one, and stops the operator who forces recoveries.
    pub(super) fn finish_strong_namespace(&mut self) {
        let is_created = |simulation: &mut Self| {
            simulation.strong.as_ref().is_none_or(|operator| operator.is_settled(&simulation.world.nodes))
        };
        if !self.wait_until(CONVERGENCE_TIMEOUT, is_created) {
            self.world.cx.fail(Property::SafeMembershipChanges, "the strong namespace was not created".into());
        }
        self.strong = None;
    }

    /// Runs with faults until the clients have finished. Returns the virtual time that this took.
    fn run_safety_phase(&mut self) -> Duration {
        self.start();
        let start = self.now();
        let end = start + self.world.cx.config().max_safety_phase;
        let is_done = |clients: &Clients| clients.is_exhausted() && clients.is_idle();
        while !is_done(&self.world.clients) && self.now() < end && !self.has_failed() {
            self.run_for(CHECK_INTERVAL.min(end.since(self.now())));
        }
        self.now().since(start)
    }

    /// Ends all faults, waits for convergence, and checks the final value of every key at every node.
    pub(crate) fn run_liveness_phase(&mut self) {
        self.world.clients.services().stop();
        self.heal();
        let checks_progress = self.world.cx.config().checks_progress;
        if checks_progress && !self.has_failed() && self.any_majority_can_serve() {
            self.world.cx.count("progress: only a majority healed");
            lasting_faults::faulty_minority(self);
            self.heal();
        }
        self.converge();
        if !self.has_failed() && self.world.nodes.iter().any(|node| node.storage.tail_may_be_corrupt()) {
            // The scrubber visits only sealed segments. Corruption elsewhere is repaired after a read has hit it.
            final_reads::read_all_keys(self);
            self.world.nodes.iter_mut().for_each(SimNode::require_tail_scrub);
            self.converge();
        }
        if !self.has_failed() {
            final_reads::check_values(self);
        }
        self.check_watchers();
        if !self.has_failed() && self.world.cx.config().survivors == Survivors::Quorum {
            final_reads::check_writable(self);
        }
        if !self.has_failed() && self.world.cx.config().strong.is_some() {
            final_reads::check_strong_keys(self);
        }
        if !self.has_failed() && self.world.cx.config().has_service_clients() {
            final_reads::check_services(self);
        }
        if !self.has_failed() {
            final_reads::check_chunks(self);
        }
        if checks_progress && !self.has_failed() {
            self.check_lasting_fault();
        }
    }

    /// Injects one kind of lasting fault into the converged cluster, without the operators and the other clients.
    fn check_lasting_fault(&mut self) {
        self.layouts = None;
        self.strong = None;
        self.world.clients.stop_chunked();
        let config = self.world.cx.config().clone();
        match self.world.cx.random().below(3) {
            0 if config.compaction.is_some() && config.durability != Durability::Memory => {
                lasting_faults::full_disks(self)
            }
            1 if config.detection == Detection::Real && self.world.nodes.newest_layout().nodes.len() > 1 => {
                lasting_faults::lost_majority(self)
            }
            _ => lasting_faults::faulty_minority(self),
        }
    }

    /// Returns whether the safety phase has left no bootstrap or layout change, which would need all nodes.
    fn any_majority_can_serve(&self) -> bool {
        let config = self.world.cx.config();
        let nodes = &self.world.nodes;
        let has_lost_data = nodes.disk_losses() > 0 || config.durability != Durability::Fsync;
        !has_lost_data
            && config.layout_changes.is_none()
            && self.strong.as_ref().is_none_or(|operator| operator.is_settled(nodes))
    }

    /// Waits until the map of every watcher equals the store. It must precede the final writes, whose events would hide
    /// missed ones.
    fn check_watchers(&mut self) {
        self.world.watchers.start_comparing();
        let end = self.now() + CONVERGENCE_TIMEOUT;
        while let Some(difference) = self.world.watchers.difference().filter(|_| !self.has_failed()) {
            if self.now() >= end {
                return self.world.cx.fail(Property::Watch, difference);
            }
            self.run_for(CHECK_INTERVAL);
        }
    }

    /// Ends all faults.
    pub(super) fn heal(&mut self) {
        self.faults.heal(&mut self.world);
    }

    pub(super) fn converge(&mut self) {
        let start = self.now();
        let end = (start + CONVERGENCE_TIMEOUT).max(self.world.transport.last_late_write() + LATE_WRITE_TIME * 2);
        loop {
            self.run_for(CHECK_INTERVAL);
            if self.has_failed() {
                return;
            }
            let mut violations = convergence::check(&mut self.world);
            if self.strong.as_ref().is_some_and(|operator| !operator.is_finished(&self.world)) {
                let detail = "the strong namespace was not created, or its recovery has not started".into();
                violations.push(Violation::new(Property::SafeMembershipChanges, detail));
            }
            // An operation that began on a slow disk can outlast the fault.
            if self.world.nodes.iter_mut().any(SimNode::is_disk_stalled) {
                violations.push(Violation::new(Property::Availability, "a disk is still stalled".into()));
            }
            // A node executes a late write even if its client has given up.
            let is_quiet = self.world.transport.last_late_write() + LATE_WRITE_TIME < self.now();
            if violations.is_empty()
                && self.world.clients.is_idle()
                && is_quiet
                && !self.world.clients.services().is_running()
            {
                break;
            }
            if self.now() >= end {
                return self.world.cx.report(violations);
            }
        }
        let seconds = self.now().since(start).as_secs();
        self.world.cx.counters().add("liveness: total seconds to converge", seconds);
    }

    /// Returns the report of the run. `replay` holds the `chaos sim` options that reproduce it.
    pub(crate) fn into_report(self, seed: u64, replay: String) -> Report {
        let World { mut cx, clients, .. } = self.world;
        Report {
            seed,
            trace_hash: cx.trace().hash(),
            events: cx.trace().events(),
            succeeded: clients.succeeded(),
            last_events: if cx.has_failed() { cx.trace().last_lines() } else { Vec::new() },
            config: format!("{:#?}", cx.config()),
            violations: cx.violations().to_vec(),
            counters: std::mem::take(cx.counters()),
            safety_phase: Duration::ZERO,
            replay,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::NetworkFaults;
    use crate::machine::DunlinMachine;

    /// Lost messages leave gaps in the clock of the only partition, and small quorums let coordinators miss values.
    #[test]
    fn plain_writes_spare_the_values_that_their_coordinators_have_missed() {
        for seed in 0..2 {
            let mut random = Random::from_seed(seed);
            let config = RunConfig {
                partitions: 1,
                keys: 16,
                clients: 12,
                operations: 300,
                think_time: Duration::from_millis(20),
                plain: 1.0,
                reads: 0.1,
                deletes: 0.1,
                expiring: 0.0,
                other_quorums: 1.0,
                padding: 0,
                network: NetworkFaults { loss: 0.3, delay: Duration::from_millis(20), ..NetworkFaults::NONE },
                ..RunConfig::scripted(&mut random, 3, 3)
            };
            let mut simulation = Simulation::new(config, random, &DunlinMachine::build, Verbosity::Quiet);
            simulation.run_safety_phase();
            simulation.run_liveness_phase();
            let report = simulation.into_report(seed, String::new());
            assert!(report.passed(), "{report}");
        }
    }

    /// Runs the safety phase of a seed. If data from a node that stays down is still in transit afterwards, returns the
    /// simulation and the arrival time of the data.
    fn with_late_data(seed: u64) -> Option<(Simulation, Time)> {
        let mut random = Random::from_seed(seed);
        let mut config = Reduction::default().draw(&mut random);
        if config.survivors == Survivors::All {
            return None;
        }
        // Many messages are delayed, and the phase ends while the clients are still writing.
        config.network.tail = 0.1;
        config.max_safety_phase = Duration::from_secs(2);
        let mut simulation = Simulation::new(config, random, &DunlinMachine::build, Verbosity::Quiet);
        simulation.run_safety_phase();
        simulation.faults.heal(&mut simulation.world);
        let World { cx, nodes, .. } = &mut simulation.world;
        let arrival = cx.events().last_time_of(|event| {
            matches!(event, Event::Deliver { from, kind: "replicate" | "pull response", .. } if nodes[*from].stays_down())
        })?;
        (arrival > simulation.now()).then_some((simulation, arrival))
    }

    /// Not every seed has such data, so the test searches for four of them.
    #[test]
    #[ignore = "slow tier"]
    fn final_reads_wait_for_messages_from_nodes_that_stay_down() {
        let mut runs = (0..3000).filter_map(with_late_data);
        for _ in 0..4 {
            let (mut simulation, arrival) = runs.next().unwrap();
            simulation.converge();
            assert!(simulation.now() > arrival, "converged at {:?}, before {arrival:?}", simulation.now());
        }
    }
}
