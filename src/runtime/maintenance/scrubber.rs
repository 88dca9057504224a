//! The scrub thread: it goes round all sealed segments at a pace, looks at once where a reader has met damage, and
//! has what is lost repaired from the other replicas while clients are served (docs/damage.md).

use super::handle::{MaintenanceHandle, Stopped};
use crate::node::Input;
use crate::runtime::storage::backend::NodeDisk;
use crate::runtime::telemetry::metrics::Metrics;
use crate::store::{CorruptRecords, LostRecord, Reader, RecordRef, ScrubProgress, SegmentScrub};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Between two looks whether a reader has met damage.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Verified in one step, then the pace is kept.
const STEP_BYTES: usize = 1 << 20;

/// At least so fast goes what looks at a segment in which a reader has met damage: until then its keys fail here.
const URGENT_BYTES_PER_SECOND: u64 = 64 << 20;

/// Between two tries to take lost records out: a clock is void after one sync, unless the disk is full.
const RETRY: Duration = Duration::from_millis(100);

/// Lost records told at once: bounds what the node does in one turn.
const MAX_BATCH: usize = 1024;

/// A round is begun so long after the one before at the earliest: a small log is not read all the time.
const MIN_ROUND_INTERVAL: Duration = Duration::from_secs(60);

/// Starts the thread. It verifies about `bytes_per_second`; with 0 only what readers have met.
pub(crate) fn start(
    upkeep: MaintenanceHandle,
    reader: Reader<NodeDisk>,
    bytes_per_second: u64,
    metrics: Arc<Metrics>,
) -> std::io::Result<()> {
    let scrubber = Scrubber { upkeep, reader, bytes_per_second, metrics };
    std::thread::Builder::new().name("scrubber".into()).spawn(move || {
        // The node ends: so does this.
        let _ = scrubber.run();
    })?;
    Ok(())
}

/// The thread.
struct Scrubber {
    upkeep: MaintenanceHandle,
    reader: Reader<NodeDisk>,
    bytes_per_second: u64,
    metrics: Arc<Metrics>,
}

/// Was a segment examined?
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ScrubResult {
    Done,
    Skipped,
}

impl Scrubber {
    fn run(self) -> Result<(), Stopped> {
        let mut behind = 0;
        let mut rested = MIN_ROUND_INTERVAL;
        loop {
            self.scrub_suspects()?;
            self.upkeep.wait(POLL_INTERVAL)?;
            rested += POLL_INTERVAL;
            if self.bytes_per_second == 0 || rested < MIN_ROUND_INTERVAL {
                continue;
            }
            match self.upkeep.with_log(move |log| log.next_sealed_after(behind))? {
                Some(segment) => {
                    if self.scrub_segment(segment, self.bytes_per_second)? == ScrubResult::Done {
                        behind = segment;
                    }
                }
                None => {
                    self.metrics.scrubbed_round();
                    (behind, rested) = (0, Duration::ZERO);
                }
            }
        }
    }

    fn scrub_suspects(&self) -> Result<(), Stopped> {
        for segment in self.reader.suspect_segments() {
            self.scrub_segment(segment, self.bytes_per_second.max(URGENT_BYTES_PER_SECOND))?;
        }
        Ok(())
    }

    fn scrub_segment(&self, segment: u32, bytes_per_second: u64) -> Result<ScrubResult, Stopped> {
        let Some(mut examination) = self.upkeep.with_log(move |log| log.begin_scrub(segment))? else {
            // Not sealed yet, compacted away, or about to count. A full disk or a failed one says so elsewhere.
            self.upkeep.with_log(move |log| drop(log.force_seal(segment)))?;
            return Ok(ScrubResult::Skipped);
        };
        let pace = Duration::from_secs_f64(STEP_BYTES as f64 / bytes_per_second.max(1) as f64);
        let examined = loop {
            match examination.step(STEP_BYTES) {
                Ok(ScrubProgress::More) => {}
                Ok(examined) => break examined,
                Err(error) => {
                    tracing::warn!(segment, %error, "a segment could not be verified");
                    return Ok(ScrubResult::Skipped);
                }
            }
            self.metrics.scrubbed(STEP_BYTES as u64);
            // A segment of many steps must not keep others waiting that a reader has met.
            self.upkeep.wait(pace)?;
        };
        self.handle_result(examination, examined)?;
        Ok(ScrubResult::Done)
    }

    fn handle_result(&self, examination: SegmentScrub<NodeDisk>, examined: ScrubProgress) -> Result<(), Stopped> {
        let segment = examination.segment();
        match examined {
            ScrubProgress::More | ScrubProgress::Intact => self.settle(examination, CorruptRecords::default()),
            ScrubProgress::KeyFileRebuilt => {
                self.metrics.count_corrupt(1);
                self.metrics.count_repaired(1);
                tracing::warn!(segment, "a damaged key file was written anew");
                self.settle(examination, CorruptRecords::default())
            }
            ScrubProgress::Corrupt(damage) => self.repair(examination, damage),
            ScrubProgress::NeedsRecovery => {
                if self.upkeep.with_log(move |log| log.begin_scrub(segment).is_some())? {
                    self.reader.defer_to_recovery(segment);
                    self.metrics.restart_needed();
                    tracing::error!(
                        segment,
                        "records and the key file beside are damaged: a restart repairs this node"
                    );
                }
                Ok(())
            }
        }
    }

    /// Has what counts of the damage replaced, and waits until nothing of it does.
    fn repair(&self, examination: SegmentScrub<NodeDisk>, damage: CorruptRecords) -> Result<(), Stopped> {
        let (segment, count) = (examination.segment(), damage.count() as u64);
        self.metrics.count_corrupt(count);
        let mut counting = self.live_records(damage.records.clone());
        tracing::error!(segment, records = count, counting = counting.len(), "damaged records found");
        if !counting.is_empty() {
            let partitions: BTreeSet<_> = counting.iter().filter_map(LostRecord::corrupt_partition).collect();
            self.upkeep.notify(&Input::Corrupted(partitions))?;
        }
        while !counting.is_empty() {
            for told in counting.chunks(MAX_BATCH) {
                self.upkeep.notify(&Input::Lost(told.to_vec()))?;
            }
            // Behind what the node has just appended.
            self.upkeep.with_log(|_| ())?;
            counting = self.live_records(counting);
            if !counting.is_empty() {
                self.upkeep.wait(RETRY)?;
            }
        }
        self.upkeep.with_log(move |log| log.prioritize_compaction(segment))?;
        self.settle(examination, damage)?;
        self.metrics.count_repaired(count);
        tracing::warn!(segment, records = count, "damaged records do not count any more; their partitions fill");
        Ok(())
    }

    fn live_records(&self, records: Vec<LostRecord>) -> Vec<LostRecord> {
        let questions: Vec<RecordRef> = records.iter().map(RecordRef::from).collect();
        let mut current = Vec::with_capacity(questions.len());
        for asked in questions.chunks(MAX_BATCH) {
            let mut answers = self.upkeep.check_live(asked);
            // What is not answered counts as current.
            answers.resize(asked.len(), true);
            current.extend(answers);
        }
        records.into_iter().zip(current).filter_map(|(record, current)| current.then_some(record)).collect()
    }

    /// If the disk is full the marker stays; the next look at the segment settles it.
    fn settle(&self, examination: SegmentScrub<NodeDisk>, damage: CorruptRecords) -> Result<(), Stopped> {
        self.upkeep.with_log(move |log| drop(log.resolve_corruption(&examination, &damage)))
    }
}
