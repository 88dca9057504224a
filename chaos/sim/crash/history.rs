//! Tracks the records submitted to a store, and checks the recovered state against them.

use super::model::Model;
use crate::SimDisk;
use dunlin_model::base::Random;
use dunlin_model::causal::Actor;
use dunlin_store::{Body, Durability, OpenOptions, OpenOutcome, Opened, Record, RotationReason};
use std::collections::BTreeSet;

/// The history of one store, as its node would observe it.
#[derive(Debug, Clone)]
pub(super) struct History {
    /// The state returned by the last completed recovery.
    pub(super) base: Model,
    /// The actor after that recovery. The counters in `base` belong to it.
    pub(super) actor: u64,
    /// The records submitted since that recovery, in order.
    pub(super) submitted: Vec<Submitted>,
    /// The number of submitted records that were acknowledged.
    pub(super) acknowledged: usize,
    pub(super) durability: Durability,
    /// The number of machine boots so far.
    pub(super) boot: u64,
    /// Whether the next recovery may or must reset the clocks.
    pub(super) reset_expectation: ResetExpectation,
    /// The number of recoveries started. Each is offered a different actor.
    pub(super) recoveries: u64,
    /// The current master key and the previous one. Empty while the store is not encrypted.
    pub(super) masters: Vec<u8>,
    /// All acknowledged local dots, as actor, partition and counter.
    pub(super) allocated: BTreeSet<(u64, u32, u64)>,
}

/// A record submitted to the log.
#[derive(Debug, Clone)]
pub(super) struct Submitted {
    /// The record's expected sequence number. Valid only after an acknowledgement in the same session.
    pub(super) sequence: u64,
    pub(super) record: Record,
}

/// Whether the next recovery is allowed to reset the clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ResetExpectation {
    /// Only a crash happened, so the clocks must be kept.
    None,
    /// A fault was injected, which may have left a poison marker.
    Possible,
    /// The log was poisoned or the directory was copied, so the clocks must be reset and the actor replaced.
    Certain,
}

/// How the previous session ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Interruption {
    /// Only the process ended, so the page cache is intact.
    Process,
    /// The machine lost power.
    Machine,
}

/// The base for actor ids. Each recovery is offered the next one.
const FIRST_ACTOR: u64 = 1000;

impl History {
    /// Creates an empty history with random durability and encryption settings.
    pub(super) fn new(random: &mut Random) -> History {
        let durability = if random.chance(0.2) { Durability::Os } else { Durability::Fsync };
        History {
            base: Model::default(),
            actor: FIRST_ACTOR,
            submitted: Vec::new(),
            acknowledged: 0,
            durability,
            boot: 1,
            reset_expectation: ResetExpectation::None,
            recoveries: 0,
            masters: if random.chance(0.4) { vec![1] } else { Vec::new() },
            allocated: BTreeSet::new(),
        }
    }

    /// Returns the options for the most recently started recovery.
    pub(super) fn options(&self) -> OpenOptions {
        let plain = super::model::options(self.fresh_actor());
        let options = OpenOptions { durability: self.durability, boot: self.boot, ..plain };
        super::model::encrypted(options, &self.masters, 100 + self.recoveries as u8)
    }

    /// Returns the actor offered to that recovery.
    fn fresh_actor(&self) -> u64 {
        FIRST_ACTOR + self.recoveries
    }

    /// Switches to a new master key for later recoveries. This enables encryption or causes a data key rotation.
    pub(super) fn change_master(&mut self) {
        self.masters.insert(0, self.masters.first().map_or(1, |master| master + 1));
        self.masters.truncate(2);
    }

    /// Records that `batch` was submitted after sequence number `last`.
    pub(super) fn submit(&mut self, last: u64, batch: &[Record]) {
        let numbered = batch.iter().zip(last + 1..);
        self.submitted.extend(numbered.map(|(record, sequence)| Submitted { sequence, record: record.clone() }));
    }

    /// Marks all submitted records as acknowledged. Fails if one of their dots was allocated before.
    pub(super) fn acknowledge(&mut self) -> Result<(), String> {
        for submitted in self.submitted.get(self.acknowledged..).unwrap_or_default() {
            let dots = match &submitted.record.body {
                Body::Object { dots, .. } | Body::Abort { dots, .. } => dots,
                Body::Hint(hint) => &hint.dots,
                _ => continue,
            };
            for dot in dots.dots().filter(|dot| dot.actor.0 == self.actor) {
                if !self.allocated.insert((dot.actor.0, submitted.record.partition.0, dot.counter)) {
                    return Err(format!("{dot} was allocated twice in {:?}", submitted.record.partition));
                }
            }
        }
        self.acknowledged = self.submitted.len();
        Ok(())
    }

    /// Restarts the history from a recovered state that has passed the check.
    pub(super) fn restart_from(&mut self, opened: &Opened<SimDisk>, model: Model) {
        self.base = model;
        self.actor = opened.recovered.actor.0;
        self.submitted.clear();
        self.acknowledged = 0;
        self.reset_expectation = ResetExpectation::None;
    }

    /// Checks that the recovered state equals an allowed prefix of the history.
    pub(super) fn check(
        &self,
        opened: &Opened<SimDisk>,
        model: &Model,
        interruption: Interruption,
    ) -> Result<(), String> {
        let recovered = &opened.recovered;
        let renewed = !matches!(recovered.outcome, OpenOutcome::New | OpenOutcome::SameActor);
        let fresh = Actor(self.fresh_actor());
        if renewed && recovered.actor != fresh && recovered.actor != fresh.provisional() {
            return Err(format!("recovery reported {:?} but kept the old actor", recovered.outcome));
        }
        let reset = matches!(recovered.outcome, OpenOutcome::NewActor { reason } if reason.resets_clocks());
        if reset && self.reset_expectation == ResetExpectation::None {
            return Err(format!("a plain crash was reported as {:?}: {:?}", recovered.outcome, recovered.findings));
        }
        let restarted = recovered.outcome == OpenOutcome::NewActor { reason: RotationReason::MachineRestart };
        if restarted && (self.durability == Durability::Fsync || interruption == Interruption::Process) {
            return Err("the actor was replaced although no write could have been lost".into());
        }
        let plain = self.reset_expectation != ResetExpectation::Certain && !reset;
        let spared = self.reset_expectation == ResetExpectation::None;
        if self.some_prefix(interruption, |expected| {
            (plain && expected == model) || (!spared && is_reset_of(model, expected) && recovered.actor.0 != self.actor)
        }) {
            return Ok(());
        }
        let lowest = self.lowest(interruption);
        let highest = self.submitted.len();
        Err(format!(
            "state recovered as {:?} matches no prefix of {lowest}..={highest} records: {model:#?}\nfull \
             history: {:#?}\n{:?}",
            recovered.outcome,
            self.expected(highest),
            recovered.findings
        ))
    }

    /// Returns the number of submitted records that must survive.
    fn lowest(&self, interruption: Interruption) -> usize {
        let unsynced = interruption == Interruption::Machine || self.reset_expectation != ResetExpectation::None;
        if self.durability == Durability::Os && unsynced { 0 } else { self.acknowledged }
    }

    fn some_prefix(&self, interruption: Interruption, fits: impl Fn(&Model) -> bool) -> bool {
        let lowest = self.lowest(interruption);
        let mut expected = self.expected(lowest);
        fits(&expected)
            || self.submitted.iter().skip(lowest).any(|submitted| {
                expected.play(submitted.sequence, &submitted.record);
                fits(&expected)
            })
    }

    /// Returns the base state plus the first `records` records.
    fn expected(&self, records: usize) -> Model {
        let mut expected = self.base.clone();

        self.submitted.iter().take(records).for_each(|submitted| expected.play(submitted.sequence, &submitted.record));
        expected
    }
}

/// Returns whether `model` equals `expected` after a clock reset. Ignores tombstones, whose residual contexts may
/// reappear when the clock shrinks.
fn is_reset_of(model: &Model, expected: &Model) -> bool {
    let mut model = model.clone();
    model
        .partitions
        .values_mut()
        .for_each(|partition| partition.objects.retain(|_, object| !object.versions.is_empty()));
    model == expected.clone().reset()
}
