//! The services that all simulator components borrow: time, scheduling, randomness and recording.

use super::counters::Counters;
use super::event::Event;
use super::queue::EventQueue;
use super::trace::{Trace, TraceEntry, Verbosity};
use crate::checkers::{Property, Violation};
use crate::config::RunConfig;
use dunlin_model::base::{Random, Time};
use std::time::Duration;

/// A run with more trace entries than this is considered a livelock.
const MAX_EVENTS: u64 = 5_000_000;

/// The phase of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Clients send requests while faults are injected. Every response is checked.
    Safety,
    /// Faults and load have stopped. The cluster must converge.
    Liveness,
}

/// A random stream for one optional feature, so that disabling the feature leaves the other draws unchanged.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Stream {
    Compaction,
    Scrub,
    Backup,
    Layout,
    ActorGc,
    Survivors,
    Strong,
}

/// The configuration, clock, event queue and random streams of a run, and everything it records.
pub(crate) struct Context {
    config: RunConfig,
    phase: Phase,
    events: EventQueue,
    random: Random,
    /// Indexed by [`Stream`].
    streams: [Random; 7],
    trace: Trace,
    counters: Counters,
    violations: Vec<Violation>,
}

impl Context {
    pub(crate) fn new(config: RunConfig, random: Random, verbosity: Verbosity) -> Self {
        let mut parent = random.clone();
        let streams = std::array::from_fn(|_| {
            parent = parent.fork();
            parent.clone()
        });
        Self {
            config,
            phase: Phase::Safety,
            events: EventQueue::new(),
            random,
            streams,
            trace: Trace::new(verbosity),
            counters: Counters::default(),
            violations: Vec::new(),
        }
    }

    pub(crate) fn config(&self) -> &RunConfig {
        &self.config
    }

    pub(crate) fn phase(&self) -> Phase {
        self.phase
    }

    pub(crate) fn begin_liveness_phase(&mut self) {
        self.phase = Phase::Liveness;
    }

    pub(crate) fn now(&self) -> Time {
        self.events.now()
    }

    pub(crate) fn schedule(&mut self, at: Time, event: Event) {
        self.events.schedule(at, event);
    }

    pub(crate) fn after(&mut self, delay: Duration, event: Event) {
        self.schedule(self.now() + delay, event);
    }

    pub(crate) fn events(&mut self) -> &mut EventQueue {
        &mut self.events
    }

    /// Returns the next event that is due by `until`.
    ///
    /// If there is none, or if the run has failed, advances the clock to `until` and returns `None`.
    pub(crate) fn next_event(&mut self, until: Time) -> Option<Event> {
        let event = if self.has_failed() { None } else { self.events.pop(until) };
        if event.is_none() {
            self.events.advance_to(until);
        } else if self.trace.events() > MAX_EVENTS {
            self.fail(Property::BoundedWork, format!("the run exceeded {MAX_EVENTS} events"));
            return None;
        }
        event
    }

    /// Returns the main random stream.
    pub(crate) fn random(&mut self) -> &mut Random {
        &mut self.random
    }

    pub(crate) fn stream(&mut self, stream: Stream) -> &mut Random {
        &mut self.streams[stream as usize]
    }

    /// Draws a duration uniformly from `0..=max`.
    pub(crate) fn up_to(&mut self, max: Duration) -> Duration {
        Duration::from_micros(self.random.below(max.as_micros() as u64 + 1))
    }

    /// Draws a duration log-uniformly from `min_ms..max_ms`, so that short durations are more likely.
    pub(crate) fn long_tailed(&mut self, min_ms: u64, max_ms: u64) -> Duration {
        let factor = (max_ms as f64 / min_ms as f64).powf(self.random.unit());
        Duration::from_micros((min_ms as f64 * factor * 1_000.0) as u64)
    }

    /// Draws a duration uniformly from zero to twice `mean`.
    pub(crate) fn interval(&mut self, stream: Stream, mean: Duration) -> Duration {
        Duration::from_micros(self.stream(stream).below(mean.as_micros() as u64 * 2 + 1))
    }

    /// Adds an entry to the trace. See [`TraceEntry`] for the arguments.
    pub(crate) fn record(&mut self, node: usize, kind: &'static str, subject: u64, content: u64) {
        self.trace.record(TraceEntry { at: self.now(), node, kind, subject, content });
    }

    pub(crate) fn trace(&self) -> &Trace {
        &self.trace
    }

    pub(crate) fn count(&mut self, name: &str) {
        self.counters.count(name);
    }

    pub(crate) fn counters(&mut self) -> &mut Counters {
        &mut self.counters
    }

    /// Records a violation, which ends the run.
    pub(crate) fn fail(&mut self, property: Property, detail: String) {
        self.violations.push(Violation::new(property, detail));
    }

    pub(crate) fn report(&mut self, violations: impl IntoIterator<Item = Violation>) {
        self.violations.extend(violations);
    }

    pub(crate) fn has_failed(&self) -> bool {
        !self.violations.is_empty()
    }

    pub(crate) fn violations(&self) -> &[Violation] {
        &self.violations
    }
}
