//! The scrubber thread, which verifies sealed segments in the background and repairs corruption from other replicas.
//!
//! Segments in which a reader has found corruption are verified first. See docs/internals/corruption.md.

use super::handle::{MaintenanceHandle, Stopped};
use crate::storage::backend::NodeDisk;
use crate::telemetry::metrics::Metrics;
use dunlin_core::node::Input;
use dunlin_host::data_dir::DataDir;
use dunlin_host::data_dir::state_files::{StateFile, table};
use dunlin_store::{CorruptRecords, LostRecord, Reader, RecordRef, ScrubProgress, SegmentScrub};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks for corruption reported by readers.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Bytes verified between pauses.
const STEP_BYTES: usize = 1 << 20;

/// Minimum rate for verifying a segment with reported corruption. Reads of the affected keys fail on this node until it
/// is done.
const URGENT_BYTES_PER_SECOND: u64 = 64 << 20;

/// Interval between attempts to discard corrupt records. One fsync is normally enough, unless the disk is full.
const RETRY: Duration = Duration::from_millis(100);

/// Maximum records per message to the drivers, which bounds the work of one turn.
const MAX_BATCH: usize = 1024;

/// Minimum pause between scrub passes, so that a small log is not read continuously.
const MIN_ROUND_INTERVAL: Duration = Duration::from_secs(60);

const POSITION: StateFile<Position> = StateFile::new(&table::SCRUB_POSITION);

#[derive(Serialize, Deserialize)]
struct Position {
    segment: u32,
}

/// Starts the scrubber thread at about `bytes_per_second`. With 0 it only verifies segments that readers have reported.
pub(crate) fn start(
    handle: MaintenanceHandle,
    reader: Reader<NodeDisk>,
    bytes_per_second: u64,
    directory: DataDir,
    metrics: Arc<Metrics>,
) -> std::io::Result<()> {
    let scrubber = Scrubber { handle, reader, bytes_per_second, directory, metrics };
    std::thread::Builder::new().name("scrubber".into()).spawn(move || {
        // `run` returns only when the node shuts down.
        let _ = scrubber.run();
    })?;
    Ok(())
}

struct Scrubber {
    handle: MaintenanceHandle,
    reader: Reader<NodeDisk>,
    bytes_per_second: u64,
    directory: DataDir,
    metrics: Arc<Metrics>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ScrubResult {
    Done,
    Skipped,
}

impl Scrubber {
    fn run(self) -> Result<(), Stopped> {
        // A pass can take days. If each restart began a new one, the newest segments might never be verified.
        let mut last_scrubbed = self.directory.load(&POSITION).ok().flatten().map_or(0, |saved| saved.segment);
        // A resumed pass is followed by a whole one without a pause, because files may have changed while the node was down.
        let mut is_resumed = last_scrubbed != 0;
        let mut waited = MIN_ROUND_INTERVAL;
        loop {
            self.scrub_suspects()?;
            self.handle.wait(POLL_INTERVAL)?;
            waited += POLL_INTERVAL;
            if self.bytes_per_second == 0 || waited < MIN_ROUND_INTERVAL {
                continue;
            }
            match self.handle.with_log(move |log| log.next_sealed_after(last_scrubbed))? {
                Some(segment) => {
                    if self.scrub_segment(segment, self.bytes_per_second)? == ScrubResult::Done {
                        last_scrubbed = segment;
                        self.save_position(segment);
                    }
                }
                None => {
                    if !std::mem::take(&mut is_resumed) {
                        self.metrics.scrubbed_round();
                        waited = Duration::ZERO;
                    }
                    if std::mem::take(&mut last_scrubbed) != 0 {
                        self.save_position(0);
                    }
                }
            }
        }
    }

    /// A failure only repeats work.
    fn save_position(&self, segment: u32) {
        if let Err(error) = self.directory.save(&POSITION, &Position { segment }) {
            tracing::debug!(%error, "cannot save the scrub position");
        }
    }

    fn scrub_suspects(&self) -> Result<(), Stopped> {
        for segment in self.reader.suspect_segments() {
            self.scrub_segment(segment, self.bytes_per_second.max(URGENT_BYTES_PER_SECOND))?;
        }
        Ok(())
    }

    fn scrub_segment(&self, segment: u32, bytes_per_second: u64) -> Result<ScrubResult, Stopped> {
        let Some(mut scrub) = self.handle.with_log(move |log| log.begin_scrub(segment))? else {
            // The segment is not sealed yet, was compacted away, or is not installed yet. Disk errors are reported by
            // the flusher.
            self.handle.with_log(move |log| drop(log.force_seal(segment)))?;
            return Ok(ScrubResult::Skipped);
        };
        let pause = Duration::from_secs_f64(STEP_BYTES as f64 / bytes_per_second.max(1) as f64);
        let result = loop {
            match scrub.step(STEP_BYTES) {
                Ok(ScrubProgress::More) => {}
                Ok(result) => break result,
                Err(error) => {
                    tracing::warn!(segment, %error, "cannot verify a segment");
                    return Ok(ScrubResult::Skipped);
                }
            }
            self.metrics.scrubbed(STEP_BYTES as u64);
            self.handle.wait(pause)?;
        };
        self.handle_result(scrub, result)?;
        Ok(ScrubResult::Done)
    }

    fn handle_result(&self, scrub: SegmentScrub<NodeDisk>, result: ScrubProgress) -> Result<(), Stopped> {
        let segment = scrub.segment();
        match result {
            ScrubProgress::More | ScrubProgress::Intact => self.settle(scrub, CorruptRecords::default()),
            ScrubProgress::KeyFileRebuilt => {
                self.metrics.count_corrupt(1);
                self.metrics.count_repaired(1);
                tracing::warn!(segment, "rebuilt a corrupt key file");
                self.settle(scrub, CorruptRecords::default())
            }
            ScrubProgress::Corrupt(corruption) => self.repair(scrub, corruption),
            ScrubProgress::NeedsRecovery => {
                if self.handle.with_log(move |log| log.begin_scrub(segment).is_some())? {
                    self.reader.defer_to_recovery(segment);
                    self.metrics.restart_needed();
                    tracing::error!(
                        segment,
                        "a segment and its key file are both corrupt; restart this node to repair it"
                    );
                }
                Ok(())
            }
        }
    }

    /// Has the shards discard the corrupt records that are still live, and waits until none is.
    fn repair(&self, scrub: SegmentScrub<NodeDisk>, corruption: CorruptRecords) -> Result<(), Stopped> {
        let segment = scrub.segment();
        let count = corruption.count() as u64;
        self.metrics.count_corrupt(count);
        let mut live = self.live_records(corruption.records.clone());
        tracing::error!(segment, records = count, live = live.len(), "found corrupt records");
        if !live.is_empty() {
            let partitions: BTreeSet<_> = live.iter().filter_map(LostRecord::corrupt_partition).collect();
            self.handle.notify(&Input::Corrupted(partitions))?;
        }
        while !live.is_empty() {
            for chunk in live.chunks(MAX_BATCH) {
                self.handle.notify(&Input::Lost(chunk.to_vec()))?;
            }
            // Wait until the shards' resulting appends are durable.
            self.handle.with_log(|_| ())?;
            live = self.live_records(live);
            if !live.is_empty() {
                self.handle.wait(RETRY)?;
            }
        }
        self.handle.with_log(move |log| log.prioritize_compaction(segment))?;
        self.settle(scrub, corruption)?;
        self.metrics.count_repaired(count);
        tracing::warn!(
            segment,
            records = count,
            "discarded corrupt records; their partitions will bootstrap from other replicas"
        );
        Ok(())
    }

    fn live_records(&self, records: Vec<LostRecord>) -> Vec<LostRecord> {
        let queries: Vec<RecordRef> = records.iter().map(RecordRef::from).collect();
        let mut current = Vec::with_capacity(queries.len());
        for chunk in queries.chunks(MAX_BATCH) {
            let mut responses = self.handle.check_live(chunk);
            // Records without a response count as live.
            responses.resize(chunk.len(), true);
            current.extend(responses);
        }
        records.into_iter().zip(current).filter_map(|(record, current)| current.then_some(record)).collect()
    }

    /// Records that the segment was handled. On a full disk the corruption marker stays until the segment's next scrub.
    fn settle(&self, scrub: SegmentScrub<NodeDisk>, corruption: CorruptRecords) -> Result<(), Stopped> {
        self.handle.with_log(move |log| drop(log.resolve_corruption(&scrub, &corruption)))
    }
}
