//! The state machine of one compaction.

use super::CompactionError;
use super::choice::choose;
use super::copy::Copying;
use super::estimate::Estimate;
use super::output::output_names;
use super::relocate::Relocations;
use super::source::{RecordRef, Source};
use crate::format::sealed::SealedSegment;
use crate::merged::{Family, MergedFiles};
use crate::{Disk, Relocation};
use dunlin_model::base::Random;
use std::collections::BTreeSet;
use std::mem;

/// Default live fraction below which a segment is compacted. It bounds space amplification at 1.43 and copies each record
/// at most 2.3 times on average.
pub const DEFAULT_LIVE_FRACTION: f64 = 0.7;

/// Maximum number of randomly chosen segments estimated per compaction. Later compactions cover the rest.
const MAX_ESTIMATED: usize = 32;

/// Budget charged for estimating one segment, which reads about 16 key file blocks and queries the shards.
const ESTIMATE_COST: u64 = 64 << 10;

/// Returns for each record whether it is current. Records without a result count as current.
pub(super) type CurrentCheck<'a> = &'a mut dyn FnMut(&[RecordRef]) -> Vec<bool>;

/// Options for one compaction.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct CompactionOptions {
    /// The seed for sampling. Use a different one for each compaction.
    pub seed: u64,
    /// Segments with a smaller fraction of current records are compacted. See [`DEFAULT_LIVE_FRACTION`].
    pub lowest_live_fraction: f64,
}

/// A compaction in progress.
pub struct Compaction<D: Disk> {
    source: Source<D>,
    options: CompactionOptions,
    random: Random,
    /// The segment number and generation of the output.
    number: (u32, u64),
    stage: Stage<D>,
    /// The number of segments that one step estimates.
    estimates_per_step: usize,
    /// The first error. It is permanent, because the failed step's progress is lost and a sync cannot be retried
    /// safely.
    failed: Option<CompactionError>,
    /// Handles of the previous compaction's deleted inputs. Their disk space is freed when they are closed.
    retired: Vec<D::File>,
}

enum Stage<D: Disk> {
    Choosing { candidates: Vec<u32>, estimates: Vec<Estimate> },
    Copying(Box<Copying<D>>),
    Copied(Box<Copied<D>>),
    Finished,
}

/// A durable output that is ready to be installed.
pub(crate) struct Copied<D: Disk> {
    pub(crate) inputs: BTreeSet<u32>,
    /// `None` if no record was kept.
    pub(crate) output: Option<SealedSegment>,
    dropped_deletes: u64,
    relocations: Option<Relocations<D>>,
}

/// The result of one compaction step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// The compaction is not finished. Call [`Compaction::step`] again.
    More,
    /// No segment is worth compacting. The compaction is finished.
    Nothing,
    /// All current records are copied and durable. The output can be installed.
    Copied,
}

impl<D: Disk> Compaction<D> {
    pub(crate) fn new(
        source: Source<D>,
        options: CompactionOptions,
        number: (u32, u64),
        retired: Vec<D::File>,
    ) -> Self {
        let mut random = Random::from_seed(options.seed);
        let sealed = source.sealed.iter().map(|sealed| sealed.segment);
        let mut candidates: Vec<u32> = sealed.filter(|segment| !source.excluded.contains(segment)).collect();
        random.shuffle(&mut candidates);
        // Prioritized segments must survive the truncation below.
        candidates.sort_by_key(|segment| !source.prioritized.contains(segment));
        candidates.truncate(MAX_ESTIMATED);
        let stage = Stage::Choosing { candidates, estimates: Vec::new() };
        Compaction { source, options, random, number, stage, estimates_per_step: 1, failed: None, retired }
    }

    /// Checks tombstones against the store's merged files, instead of the key file of every segment.
    pub fn use_merged_files(&mut self, files: &MergedFiles<D>) {
        self.source.merged = Some(files.sources(&Family::Keys, &self.source.sealed));
    }

    /// Chooses the inputs among at most `segments` segments, which the first step estimates together. This suits a disk
    /// whose reads cost less than a call of `is_current`.
    pub fn estimate_at_once(&mut self, segments: usize) {
        if let Stage::Choosing { candidates, .. } = &mut self.stage {
            candidates.truncate(segments);
            self.estimates_per_step = segments;
        }
    }

    /// Takes the handles of the previous compaction's deleted inputs. Closing one frees its disk space and can take
    /// tens of milliseconds, so the caller may want to pace that. Otherwise the first step closes them all.
    pub fn take_retired(&mut self) -> Vec<D::File> {
        mem::take(&mut self.retired)
    }

    /// Performs one bounded unit of work: estimates one segment, copies about `budget_bytes` (at least one record), or
    /// makes the output durable.
    ///
    /// `is_current` receives a batch of records and returns whether each is current. Records without a result count as
    /// current. After an error, every later step returns the same error.
    pub fn step(
        &mut self,
        budget_bytes: usize,
        is_current: &mut dyn FnMut(&[RecordRef]) -> Vec<bool>,
    ) -> Result<Progress, CompactionError> {
        self.retired.clear();
        self.unless_failed(|compaction| compaction.advance(budget_bytes, is_current))
    }

    fn unless_failed<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T, CompactionError>,
    ) -> Result<T, CompactionError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        work(self).inspect_err(|error| self.failed = Some(error.clone()))
    }

    fn advance(&mut self, budget_bytes: usize, is_current: CurrentCheck<'_>) -> Result<Progress, CompactionError> {
        match &mut self.stage {
            Stage::Choosing { candidates, estimates } => {
                let segments = candidates.split_off(candidates.len().saturating_sub(self.estimates_per_step));
                if !segments.is_empty() {
                    estimates.extend(Estimate::of_all(&mut self.source, segments, &mut self.random, is_current)?);
                    return Ok(Progress::More);
                }
                let estimates = mem::take(estimates);
                self.begin_copying(estimates)
            }
            Stage::Copying(copying) => {
                let Some(output) = copying.step(&mut self.source, budget_bytes.max(1), is_current)? else {
                    return Ok(Progress::More);
                };
                let inputs = mem::take(&mut copying.inputs);
                let dropped_deletes = copying.dropped_deletes;
                let copied = Copied { inputs, output, dropped_deletes, relocations: None };
                self.stage = Stage::Copied(Box::new(copied));
                Ok(Progress::Copied)
            }
            Stage::Copied(_) => Ok(Progress::Copied),
            Stage::Finished => Ok(Progress::Nothing),
        }
    }

    /// Returns the cost of the last step, expressed in bytes copied.
    pub fn spent_bytes(&self) -> u64 {
        match &self.stage {
            Stage::Choosing { .. } => ESTIMATE_COST,
            Stage::Copying(copying) => copying.spent_bytes.max(ESTIMATE_COST),
            Stage::Copied(_) | Stage::Finished => 0,
        }
    }

    fn begin_copying(&mut self, mut estimates: Vec<Estimate>) -> Result<Progress, CompactionError> {
        let free = self.source.reserve.free(&*self.source.disk);
        estimates.retain(|estimate| estimate.live_bytes <= free as f64);
        let lowest = self.options.lowest_live_fraction;
        let bytes = self.source.segment_bytes.min(free / 2) as f64;
        let inputs = choose(&estimates, &self.source.prioritized, lowest, bytes);
        if inputs.is_empty() {
            self.stage = Stage::Finished;
            return Ok(Progress::Nothing);
        }
        self.stage = Stage::Copying(Box::new(Copying::begin(&mut self.source, inputs, self.number)?));
        Ok(Progress::More)
    }

    /// Returns the next batch of relocations, or `None` at the end. Call this after installing the output, and pass
    /// every batch to the node before retiring the inputs. After an error the inputs cannot be retired.
    pub fn relocations(&mut self) -> Result<Option<Vec<Relocation>>, CompactionError> {
        self.unless_failed(Self::next_relocations)
    }

    fn next_relocations(&mut self) -> Result<Option<Vec<Relocation>>, CompactionError> {
        let Stage::Copied(copied) = &mut self.stage else { return Ok(None) };
        let Some(output) = &copied.output else { return Ok(None) };
        let relocations = match &mut copied.relocations {
            Some(relocations) => relocations,
            none => none.insert(Relocations::of(&mut self.source, &copied.inputs, output)?),
        };
        relocations.next()
    }

    /// Opens the files that abandoning this compaction would delete, so that the caller controls when their space is
    /// freed. See [`Compaction::take_retired`].
    pub fn open_output_files(&self) -> Vec<D::File> {
        output_names(self.number.0).iter().filter_map(|name| self.source.disk.open(name).ok()).collect()
    }

    /// Returns whether the inputs have been chosen.
    pub fn is_copying(&self) -> bool {
        matches!(self.stage, Stage::Copying(_) | Stage::Copied(_))
    }

    /// Returns the number of tombstones dropped because no older record of their key remains.
    pub fn dropped_deletes(&self) -> u64 {
        self.copied().map_or(0, |copied| copied.dropped_deletes)
    }

    /// Returns the number of the output segment.
    pub(crate) fn output_segment(&self) -> u32 {
        self.number.0
    }

    /// Returns the input segments, or an empty set if they have not been chosen.
    pub(crate) fn inputs(&self) -> BTreeSet<u32> {
        match &self.stage {
            Stage::Choosing { .. } | Stage::Finished => BTreeSet::new(),
            Stage::Copying(copying) => copying.inputs.clone(),
            Stage::Copied(copied) => copied.inputs.clone(),
        }
    }

    /// Returns the result of the copy phase, if it has finished and nothing has failed.
    pub(crate) fn copied(&self) -> Option<&Copied<D>> {
        match &self.stage {
            Stage::Copied(copied) if self.failed.is_none() => Some(copied),
            _ => None,
        }
    }
}
