//! A test harness that plays the node's role for one store.

use super::{JobRunner, JobSchedule};
use crate::SimDisk;
use dunlin_model::base::Key;
use dunlin_model::ring::PartitionId;
use dunlin_store::{
    AppendError, Body, Compaction, CompactionError, CompactionOptions, DiskError, KeyFinder, MergeOptions, OpenError,
    OpenOptions, Opened, PartitionTable, PreviousEntry, Progress, Record, RecordLocation, RecordOwner, RecordRef,
    Relocation, Sequence, open,
};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The budget of one compaction step.
const BUDGET_BYTES: usize = 1500;

/// A merge takes several steps with these options.
pub(super) const MERGE_OPTIONS: MergeOptions = MergeOptions { entries: 16, reserve_bytes: 0 };

/// An open store, the tables that a node would keep for it, and an incremental compaction.
pub struct StoreHarness {
    /// The open store.
    pub store: Opened<SimDisk>,
    /// The partition tables as of the last append.
    pub tables: BTreeMap<PartitionId, PartitionTable>,
    slots: BTreeMap<(PartitionId, Key), PreviousEntry>,
    /// The state of the current compaction.
    pub stage: Stage,
    /// Runs the log's background jobs.
    pub jobs: JobRunner,
    finder: KeyFinder<SimDisk>,
    seed: u64,
    /// The live fraction below which segments are compacted.
    pub lowest_live_fraction: f64,
    /// The number of completed compactions.
    pub retired: usize,
}

/// The stage of the harness's compaction.
pub enum Stage {
    /// No compaction is running.
    Idle,
    /// The compaction is estimating or copying.
    Stepping(Compaction<SimDisk>),
    /// The manifest lists both the output and the inputs.
    Installed(Compaction<SimDisk>),
    /// The tables point to the output.
    Relocated(Compaction<SimDisk>),
}

impl Stage {
    /// Returns the name of the next step, for reports.
    pub fn next(&self) -> &'static str {
        match self {
            Stage::Idle => "compaction: begin",
            Stage::Stepping(_) => "compaction: copy, install",
            Stage::Installed(_) => "compaction: relocate",
            Stage::Relocated(_) => "compaction: retire",
        }
    }
}

impl StoreHarness {
    /// Opens the store and copies its recovered tables.
    pub fn open(disk: &Arc<SimDisk>, options: OpenOptions) -> Result<StoreHarness, OpenError> {
        let store = open(disk.clone(), options)?;
        let tables = store.recovered.tables.clone();
        let mut slots = BTreeMap::new();
        for (id, table) in &tables {
            for (_, location) in table.index.from(0) {
                let Ok(Record { body: Body::Object { key, object, .. }, .. }) = store.reader.read(location) else {
                    continue;
                };
                let entry_hash = dunlin_model::causal::entry_hash(&key, &object.versions);
                slots.insert((*id, key), PreviousEntry { location: Some(location), entry_hash });
            }
        }
        let stage = Stage::Idle;
        let jobs = JobRunner::new(JobSchedule::Immediate);
        let finder = KeyFinder::new(disk.clone(), store.reader.clone());
        Ok(StoreHarness { store, finder, tables, slots, stage, jobs, seed: 0, lowest_live_fraction: 0.9, retired: 0 })
    }

    /// Runs the background work that is due after a batch.
    pub fn step_jobs(&mut self) -> Result<(), AppendError> {
        self.jobs.step(&mut self.store.log)
    }

    /// Runs one step of merging key files. Errors are ignored, as they are by a node.
    pub fn step_merge(&self) {
        let _ = self.finder.merge_files(&self.store.log.key_snapshot(), &[], MERGE_OPTIONS);
    }

    /// Closes the log cleanly.
    pub fn close(mut self) -> Result<(), DiskError> {
        // A failed job poisons the log, so `close` reports the error.
        let _ = self.jobs.end(&mut self.store.log);
        self.store.log.close()
    }

    /// Appends a batch and applies it to the tables. Returns the locations and sequence numbers of the records.
    pub fn append(&mut self, batch: &[Record]) -> Result<Vec<(RecordLocation, Sequence)>, AppendError> {
        let locations = self.store.log.append(batch)?;
        for (record, (location, _)) in batch.iter().zip(locations.iter().copied()) {
            let table = self.tables.entry(record.partition).or_default();
            match &record.body {
                Body::Object { key, .. } => {
                    let slot = self.slots.entry((record.partition, key.clone())).or_default();
                    *slot = table.apply(record, location, slot);
                }
                _ => drop(table.apply(record, location, &PreviousEntry::default())),
            }
            if record.body == Body::Drop {
                self.slots.retain(|(partition, _), _| *partition != record.partition);
            }
        }
        Ok(locations)
    }

    /// Returns whether the key has an index entry.
    pub fn is_indexed(&self, partition: u32, key: &str) -> bool {
        let Ok(key) = Key::new(key) else { return false };
        self.slots.get(&(PartitionId(partition), key)).is_some_and(|slot| slot.location.is_some())
    }

    /// Advances the compaction by one step, starting a new one if none is running.
    pub fn step_compaction(&mut self) -> Result<CompactionStatus, CompactionError> {
        let poisoned = |error| match error {
            AppendError::Full => CompactionError::Full,
            AppendError::Poisoned(error) => CompactionError::Failed(error),
        };
        self.stage = match std::mem::replace(&mut self.stage, Stage::Idle) {
            Stage::Idle => {
                self.seed += 1;
                let options = CompactionOptions { seed: self.seed, lowest_live_fraction: self.lowest_live_fraction };
                Stage::Stepping(self.store.log.begin_compaction(options))
            }
            Stage::Stepping(mut compaction) => {
                compaction.use_merged_files(self.finder.merged_files());
                match compaction.step(BUDGET_BYTES, &mut |records| self.are_current(records)) {
                    Ok(Progress::More) => Stage::Stepping(compaction),
                    Ok(Progress::Nothing) => return Ok(CompactionStatus::Finished),
                    Ok(Progress::Copied) => {
                        self.store.log.install(&compaction).map_err(poisoned)?;
                        Stage::Installed(compaction)
                    }
                    Err(error) => {
                        self.store.log.abandon(compaction, error.clone()).map_err(poisoned)?;
                        return Err(error);
                    }
                }
            }
            Stage::Installed(mut compaction) => {
                while let Some(moved) = compaction.relocations()? {
                    moved.iter().for_each(|moved| self.relocate(moved));
                }
                Stage::Relocated(compaction)
            }
            Stage::Relocated(compaction) => {
                self.store.log.retire(&compaction).map_err(poisoned)?;
                self.retired += 1;
                return Ok(CompactionStatus::Finished);
            }
        };
        Ok(CompactionStatus::Running)
    }

    /// Compacts until no segment qualifies.
    pub fn compact(&mut self) -> Result<(), CompactionError> {
        loop {
            let retired = self.retired;
            while self.step_compaction()? == CompactionStatus::Running {}
            if self.retired == retired {
                return Ok(());
            }
        }
    }

    fn are_current(&self, records: &[RecordRef]) -> Vec<bool> {
        let is_current = |record: &RecordRef| {
            let RecordOwner::Key(key) = &record.owner else { panic!("compaction checks only keys against the index") };
            self.tables.get(&record.partition).is_some_and(|table| table.index.holds(key.hash64(), record.location))
        };
        records.iter().map(is_current).collect()
    }

    fn relocate(&mut self, moved: &Relocation) {
        let (RecordOwner::Key(key), Some(table)) = (&moved.owner, self.tables.get_mut(&moved.partition)) else {
            return;
        };
        table.relocate(key, moved.from, moved.to);
        let slot = self.slots.get_mut(&(moved.partition, key.clone()));
        if let Some(slot) =
            slot.filter(|slot| slot.location.is_some_and(|location| location.is_same_record(&moved.from)))
        {
            slot.location = Some(moved.to);
        }
    }
}

/// Whether a compaction is still running after a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CompactionStatus {
    /// More steps are needed.
    Running,
    /// The compaction completed or found nothing to do.
    Finished,
}
