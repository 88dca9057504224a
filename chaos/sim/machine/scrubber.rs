//! Drives the store's scrubbing in small steps, so that other events can occur between any two.

use super::traits::JobStep;
use dunlin_core::node::{Input, Node};
use dunlin_store::{AppendError, CorruptRecords, Disk, Log, LostRecord, Reader, ScrubProgress, SegmentScrub};
use std::collections::BTreeSet;

/// The number of bytes to verify per step. It is small, so that a segment takes several steps.
const BUDGET_BYTES: usize = 4096;

/// Verifies all sealed segments in rounds. Segments in which a read found corruption come first.
pub(super) struct Scrubber<D: Disk> {
    /// The last segment that the current round has started.
    cursor: u32,
    /// The number of completed rounds.
    rounds: u64,
    stage: Stage<D>,
}

/// The progress on the current segment.
enum Stage<D: Disk> {
    Idle,
    Verifying(SegmentScrub<D>),
    /// Corrupt records were found, and the core has not been notified yet.
    Found(SegmentScrub<D>, CorruptRecords),
    /// The core has been notified, and must drop the listed records, which are still live.
    Repairing(SegmentScrub<D>, CorruptRecords, Vec<LostRecord>),
}

impl<D: Disk> Scrubber<D> {
    pub(super) fn new() -> Self {
        Scrubber { cursor: 0, rounds: 0, stage: Stage::Idle }
    }

    pub(super) fn rounds(&self) -> u64 {
        self.rounds
    }

    /// Runs one step.
    pub(super) fn step(&mut self, log: &mut Log<D>, reader: &Reader<D>, node: &Node) -> JobStep {
        match std::mem::replace(&mut self.stage, Stage::Idle) {
            Stage::Idle => self.choose(log, reader),
            Stage::Verifying(scrub) => self.verify(log, reader, scrub),
            Stage::Found(scrub, corrupt) => {
                let live_records = live_records(node, &corrupt.records);
                if live_records.is_empty() {
                    log.prioritize_compaction(scrub.segment());
                    return finish(log, &scrub, &corrupt, "scrub: only obsolete records corrupt");
                }
                let partitions: BTreeSet<_> = live_records.iter().filter_map(LostRecord::corrupt_partition).collect();
                self.stage = Stage::Repairing(scrub, corrupt, live_records);
                JobStep::Notify("scrub: corruption reported", Box::new(Input::Corrupted(partitions)))
            }
            Stage::Repairing(scrub, corrupt, before) => {
                let live_records = live_records(node, &before);
                if live_records.is_empty() {
                    log.prioritize_compaction(scrub.segment());
                    return finish(log, &scrub, &corrupt, "scrub: corruption repaired");
                }
                self.stage = Stage::Repairing(scrub, corrupt, live_records.clone());
                JobStep::Notify("scrub: lost records reported", Box::new(Input::Lost(live_records)))
            }
        }
    }

    fn choose(&mut self, log: &mut Log<D>, reader: &Reader<D>) -> JobStep {
        if let Some(suspect) = reader.suspect_segments().first() {
            if let Some(scrub) = log.begin_scrub(*suspect) {
                self.stage = Stage::Verifying(scrub);
                return JobStep::Progress("scrub: suspect segment");
            }
            return match log.force_seal(*suspect) {
                Ok(()) | Err(AppendError::Full) => JobStep::Progress("scrub: suspect segment not sealed"),
                Err(AppendError::Poisoned(_)) => JobStep::Poisoned,
            };
        }
        match log.next_sealed_after(self.cursor) {
            Some(segment) => match log.begin_scrub(segment) {
                Some(scrub) => {
                    self.cursor = segment;
                    self.stage = Stage::Verifying(scrub);
                    JobStep::Progress("scrub: next segment")
                }
                None => JobStep::Progress("scrub: waiting for compaction"),
            },
            None => {
                self.cursor = 0;
                self.rounds += 1;
                JobStep::Finished("scrub: round completed")
            }
        }
    }

    fn verify(&mut self, log: &mut Log<D>, reader: &Reader<D>, mut scrub: SegmentScrub<D>) -> JobStep {
        match scrub.step(BUDGET_BYTES) {
            Ok(ScrubProgress::More) => {
                self.stage = Stage::Verifying(scrub);
                JobStep::Progress("scrub: verifying")
            }
            Ok(ScrubProgress::Intact) => finish(log, &scrub, &CorruptRecords::default(), "scrub: segment intact"),
            Ok(ScrubProgress::KeyFileRebuilt) => {
                finish(log, &scrub, &CorruptRecords::default(), "scrub: key file rebuilt")
            }
            Ok(ScrubProgress::Corrupt(corrupt)) => {
                self.stage = Stage::Found(scrub, corrupt);
                JobStep::Progress("scrub: corruption found")
            }
            Ok(ScrubProgress::NeedsRecovery) if log.begin_scrub(scrub.segment()).is_none() => {
                JobStep::Progress("scrub: segment already compacted")
            }
            Ok(ScrubProgress::NeedsRecovery) => {
                reader.defer_to_recovery(scrub.segment());
                JobStep::NeedsRestart("scrub: deferred to recovery")
            }
            // The disk is full or failing. Retry this segment later.
            Err(_) => {
                self.cursor = self.cursor.min(scrub.segment().saturating_sub(1));
                JobStep::Progress("scrub: postponed")
            }
        }
    }
}

fn live_records(node: &Node, records: &[LostRecord]) -> Vec<LostRecord> {
    let counts = |lost: &&LostRecord| node.is_current(lost.partition, &lost.owner, lost.location);
    records.iter().filter(counts).cloned().collect()
}

/// Completes the scrub of a segment in which no live record is corrupt any more.
fn finish<D: Disk>(log: &mut Log<D>, scrub: &SegmentScrub<D>, corrupt: &CorruptRecords, step: &'static str) -> JobStep {
    match log.resolve_corruption(scrub, corrupt) {
        Ok(()) | Err(AppendError::Full) => JobStep::Progress(step),
        Err(AppendError::Poisoned(_)) => JobStep::Poisoned,
    }
}
