//! The scrub on a node of the simulator: every step apart, so that anything may happen between two.

use super::machine::JobStep;
use super::world::{Happening, Phase, World};
use dunlin_core::node::{Input, Node};
use dunlin_core::store::{AppendError, CorruptRecords, Disk, Log, LostRecord, Reader, ScrubProgress, SegmentScrub};
use std::collections::BTreeSet;
use std::time::Duration;

/// Bytes verified by one step: several steps to a segment.
const BUDGET_BYTES: usize = 4096;

/// Between two rounds there is so much more time than between two steps of one.
const RARELY: u32 = 10;

/// In the calm a round must end soon, however long the log has become.
const CALM_STEP: Duration = Duration::from_millis(2);

/// Goes round all sealed segments, and looks at those first in which a reader met damage.
pub(super) struct Scrubber<D: Disk> {
    /// The last segment looked at in this round.
    cursor: u32,
    /// Whole rounds.
    rounds: u64,
    stage: Stage<D>,
}

/// How far it is with one segment.
enum Stage<D: Disk> {
    /// With none.
    Idle,
    /// It verifies.
    Verifying(SegmentScrub<D>),
    /// Records are lost; which of them count?
    Found(SegmentScrub<D>, CorruptRecords),
    /// The node knows of these, and has to take them out.
    Repairing(SegmentScrub<D>, CorruptRecords, Vec<LostRecord>),
}

impl<D: Disk> Scrubber<D> {
    pub(super) fn new() -> Self {
        Scrubber { cursor: 0, rounds: 0, stage: Stage::Idle }
    }

    pub(super) fn rounds(&self) -> u64 {
        self.rounds
    }

    /// Goes one step on.
    pub(super) fn step(&mut self, log: &mut Log<D>, reader: &Reader<D>, node: &Node) -> JobStep {
        match std::mem::replace(&mut self.stage, Stage::Idle) {
            Stage::Idle => self.choose(log, reader),
            Stage::Verifying(examination) => self.examine(log, reader, examination),
            Stage::Found(examination, damage) => {
                let counting = counting(node, &damage.records);
                if counting.is_empty() {
                    return settle(log, &examination, &damage, "scrub: damage that does not count");
                }
                let partitions: BTreeSet<_> = counting.iter().filter_map(LostRecord::corrupt_partition).collect();
                self.stage = Stage::Repairing(examination, damage, counting);
                JobStep::Notify("scrub: damage told", Box::new(Input::Corrupted(partitions)))
            }
            Stage::Repairing(examination, damage, before) => {
                let counting = counting(node, &before);
                if counting.is_empty() {
                    return settle(log, &examination, &damage, "scrub: damage repaired");
                }
                self.stage = Stage::Repairing(examination, damage, counting.clone());
                JobStep::Notify("scrub: lost records told", Box::new(Input::Lost(counting)))
            }
        }
    }

    fn choose(&mut self, log: &mut Log<D>, reader: &Reader<D>) -> JobStep {
        if let Some(suspect) = reader.suspect_segments().first() {
            if let Some(examination) = log.begin_scrub(*suspect) {
                self.stage = Stage::Verifying(examination);
                return JobStep::Progress("scrub: a suspect");
            }
            return match log.force_seal(*suspect) {
                Ok(()) | Err(AppendError::Full) => JobStep::Progress("scrub: a suspect that is not sealed"),
                Err(AppendError::Poisoned(_)) => JobStep::Poisoned,
            };
        }
        match log.next_sealed_after(self.cursor) {
            Some(segment) => match log.begin_scrub(segment) {
                Some(examination) => {
                    self.cursor = segment;
                    self.stage = Stage::Verifying(examination);
                    JobStep::Progress("scrub: a segment")
                }
                None => JobStep::Progress("scrub: waits for a compaction"),
            },
            None => {
                (self.cursor, self.rounds) = (0, self.rounds + 1);
                JobStep::Finished("scrub: a round")
            }
        }
    }

    fn examine(&mut self, log: &mut Log<D>, reader: &Reader<D>, mut examination: SegmentScrub<D>) -> JobStep {
        match examination.step(BUDGET_BYTES) {
            Ok(ScrubProgress::More) => {
                self.stage = Stage::Verifying(examination);
                JobStep::Progress("scrub: verifying")
            }
            Ok(ScrubProgress::Intact) => settle(log, &examination, &CorruptRecords::default(), "scrub: sound"),
            Ok(ScrubProgress::KeyFileRebuilt) => {
                settle(log, &examination, &CorruptRecords::default(), "scrub: key file mended")
            }
            Ok(ScrubProgress::Corrupt(damage)) => {
                self.stage = Stage::Found(examination, damage);
                JobStep::Progress("scrub: damage found")
            }
            Ok(ScrubProgress::NeedsRecovery) if log.begin_scrub(examination.segment()).is_none() => {
                JobStep::Progress("scrub: compacted meanwhile")
            }
            Ok(ScrubProgress::NeedsRecovery) => {
                reader.defer_to_recovery(examination.segment());
                JobStep::NeedsRestart("scrub: left to an opening")
            }
            // The disk is full or out of order: this segment again, later.
            Err(_) => {
                self.cursor = self.cursor.min(examination.segment().saturating_sub(1));
                JobStep::Progress("scrub: put off")
            }
        }
    }
}

fn counting(node: &Node, records: &[LostRecord]) -> Vec<LostRecord> {
    let counts = |lost: &&LostRecord| node.is_current(lost.partition, &lost.owner, lost.location);
    records.iter().filter(counts).cloned().collect()
}

/// Nothing of what was found counts any more.
fn settle<D: Disk>(
    log: &mut Log<D>,
    examination: &SegmentScrub<D>,
    damage: &CorruptRecords,
    step: &'static str,
) -> JobStep {
    if step.contains("damage") {
        log.prioritize_compaction(examination.segment());
    }
    match log.resolve_corruption(examination, damage) {
        Ok(()) | Err(AppendError::Full) => JobStep::Progress(step),
        Err(AppendError::Poisoned(_)) => JobStep::Poisoned,
    }
}

/// Rot that may still be unknown on a node's disk: gone once its process, this one, has scrubbed so often.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Rotten {
    pub(super) boot: u64,
    pub(super) rounds: u64,
}

impl World {
    /// A step of the scrub, then the next some time later.
    pub(super) fn scrub(&mut self, node: usize, boot: u64) {
        if !self.is_current(node, boot) {
            return;
        }
        let before = self.stations[node].machine.arming();
        let Some(running) = &mut self.stations[node].running else { return };
        let done = running.process.scrub();
        running.scrubbing = done.unfinished();
        self.note_strike(node, before);
        let (step, input) = match done {
            JobStep::Idle => return,
            JobStep::Poisoned => return self.poisoned(node),
            JobStep::NeedsRestart(step) => {
                self.tally.count(step);
                self.note(node, step, 0, 0);
                return self.power_off(node);
            }
            JobStep::Finished(step) => {
                self.tally.count(step);
                return self.plan_scrub(node, RARELY);
            }
            JobStep::Progress(step) => (step, None),
            JobStep::Notify(step, input) => (step, Some(input)),
        };
        self.tally.count(step);
        self.note(node, step, 0, 0);
        if let Some(input) = input {
            self.feed(node, *input);
        }
        self.plan_scrub(node, 1);
    }

    pub(super) fn plan_scrub(&mut self, node: usize, times: u32) {
        let Some(mean) = self.swarm.scrub else { return };
        if self.stations[node].running.is_some() {
            let mean = if self.phase == Phase::Calm { CALM_STEP } else { mean };
            let delay = Duration::from_micros(self.scrub_random.below((mean * 2 * times).as_micros() as u64 + 1));
            let boot = self.stations[node].boot;
            self.after(delay, Happening::Scrub { node, boot });
        }
    }

    /// Is everything that ever rotted on this node's disk found and dealt with?
    pub(super) fn is_scrubbed(&mut self, node: usize) -> bool {
        let station = &mut self.stations[node];
        let Some(Rotten { boot, rounds }) = station.rotten else { return true };
        let current = station.boot == boot;
        let scrubbed = |process: &dyn super::machine::Process| current && process.scrub_rounds() >= rounds;
        if station.running.as_ref().is_some_and(|running| scrubbed(&*running.process)) {
            station.rotten = None;
        }
        station.rotten.is_none()
    }

    /// Bits of a running node's sealed files flip; nobody knows.
    pub(super) fn rot_under_way(&mut self, node: usize) -> bool {
        let station = &mut self.stations[node];
        let rounds = station.running.as_ref().map_or(0, |running| running.process.scrub_rounds());
        // The round that is under way may have passed the place.
        station.rotten = Some(Rotten { boot: station.boot, rounds: rounds + 2 });
        station.has_rotted = true;
        self.losses += 1;
        let segments = station.machine.corrupt_sealed(&mut self.scrub_random);
        // A key file is there before the manifest has its segment: until then no round comes by.
        let is_sealed =
            |segment: &u32| station.running.as_ref().is_some_and(|running| running.process.is_sealed(*segment));
        if !segments.iter().all(is_sealed) {
            self.rotten_tails.insert(node);
        }
        !segments.is_empty()
    }

    /// Whatever readers have found on these disks is to be dealt with before anything is judged.
    pub(super) fn scrub_rotten_tails(&mut self) {
        for node in std::mem::take(&mut self.rotten_tails) {
            let station = &mut self.stations[node];
            if let Some(running) = &station.running {
                station.rotten = Some(Rotten { boot: station.boot, rounds: running.process.scrub_rounds() + 1 });
            }
        }
    }

    /// A process has started on a disk that may have rotted: its first whole round tells. An opening that voids the clocks has lost
    /// what the disk knew.
    pub(super) fn rotten_at_boot(&mut self, node: usize) {
        let station = &mut self.stations[node];
        if let Some(rotten) = &mut station.rotten {
            *rotten = Rotten { boot: station.boot, rounds: 1 };
        }
        let was_reset = station.running.as_ref().is_some_and(|running| running.process.was_reset());
        if station.has_rotted && was_reset {
            self.lose_clocks(node);
        }
    }
}
