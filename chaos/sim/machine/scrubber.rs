//! The scrub on a node of the simulator: every step apart, so that anything may happen between two.

use super::traits::JobStep;
use dunlin_core::node::{Input, Node};
use dunlin_core::store::{AppendError, CorruptRecords, Disk, Log, LostRecord, Reader, ScrubProgress, SegmentScrub};
use std::collections::BTreeSet;

/// Bytes verified by one step: several steps to a segment.
const BUDGET_BYTES: usize = 4096;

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
                    log.prioritize_compaction(examination.segment());
                    return settle(log, &examination, &damage, "scrub: damage that does not count");
                }
                let partitions: BTreeSet<_> = counting.iter().filter_map(LostRecord::corrupt_partition).collect();
                self.stage = Stage::Repairing(examination, damage, counting);
                JobStep::Notify("scrub: damage told", Box::new(Input::Corrupted(partitions)))
            }
            Stage::Repairing(examination, damage, before) => {
                let counting = counting(node, &before);
                if counting.is_empty() {
                    log.prioritize_compaction(examination.segment());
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
    match log.resolve_corruption(examination, damage) {
        Ok(()) | Err(AppendError::Full) => JobStep::Progress(step),
        Err(AppendError::Poisoned(_)) => JobStep::Poisoned,
    }
}
