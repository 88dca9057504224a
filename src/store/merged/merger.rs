//! Opens, writes and deletes merged files in the background.

use super::choice::Plan;
use super::family::Family;
use super::files::{MergedFile, MergedFiles};
use super::job::MergeJob;
use crate::cipher::SegmentKey;
use crate::disk::files::remove_if_exists;
use crate::format::names::parse_merged_file_name;
use crate::format::sealed::SealedSegment;
use crate::key_file::{KeyFile, KeyFileError};
use crate::{Disk, DiskError, DiskErrorKind, FileName};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum number of merges in progress. Each has one open file.
const MAX_JOBS: usize = 6;

/// A merge pauses for one that is this many times smaller, so that new segments do not accumulate during a long merge.
const PREEMPTION_FACTOR: u64 = 4;

/// Number of steps that start no merge after an error.
const RETRY_AFTER_STEPS: u32 = 20;

/// The limits for one step of merging.
#[derive(Debug, Clone, Copy)]
pub struct MergeOptions {
    /// The maximum number of entries to read.
    pub entries: usize,
    /// The disk reserve. A merge starts only if twice this much stays free. With less than this, all merged files are
    /// deleted.
    pub reserve_bytes: u64,
}

/// A step of merging has failed. This affects only the speed of readers, and a later step repeats the work.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{error}")]
pub struct MergeError {
    /// The family whose merge has failed, if any.
    pub(crate) family: Option<u64>,
    pub(crate) error: KeyFileError,
}

/// The state of a store for one step.
pub(crate) struct MergeInput<'a, D: Disk> {
    pub(crate) disk: &'a Arc<D>,
    pub(crate) files: &'a MergedFiles<D>,
    pub(crate) sealed: &'a Arc<[SealedSegment]>,
    pub(crate) families: Vec<Family>,
    /// The current data key. Files with another key are rebuilt.
    pub(crate) key: SegmentKey,
    /// Returns a segment's own file for a family, if it is available.
    pub(crate) open: &'a dyn Fn(u64, &SealedSegment) -> Option<KeyFile<D>>,
}

pub(crate) struct Merger<D: Disk> {
    /// The last job is the smallest, and the only one that runs.
    jobs: Vec<MergeJob<D>>,
    /// The merged files in the directory, usable or not.
    on_disk: BTreeSet<FileName>,
    is_loaded: bool,
    postponed_steps: u32,
}

impl MergeError {
    /// Returns whether a file was missing, which is normal if compaction has just deleted its segment.
    pub fn is_missing_file(&self) -> bool {
        matches!(&self.error, KeyFileError::Disk(error) if error.kind == DiskErrorKind::NotFound)
    }
}

impl From<DiskError> for MergeError {
    fn from(error: DiskError) -> Self {
        MergeError { family: None, error: error.into() }
    }
}

impl<D: Disk> Merger<D> {
    pub(crate) fn new() -> Self {
        Merger { jobs: Vec::new(), on_disk: BTreeSet::new(), is_loaded: false, postponed_steps: 0 }
    }

    /// Deletes unused files and advances one merge. Returns whether there was a merge.
    pub(crate) fn step(&mut self, mut input: MergeInput<'_, D>, options: MergeOptions) -> Result<bool, MergeError> {
        if !self.is_loaded {
            self.load(&input)?;
        }
        let free = input.disk.free_space().map_or(u64::MAX, |(free, _)| free);
        if free < options.reserve_bytes {
            input.families.clear();
        }
        self.remove_unused(&input)?;
        self.postponed_steps = self.postponed_steps.saturating_sub(1);
        let max_bytes = free.saturating_sub(options.reserve_bytes.saturating_mul(2));
        let (family, job) = if let Some(plan) = self.plan(&input, max_bytes) {
            (plan.family, MergeJob::begin(&**input.disk, plan, input.key))
        } else if let Some(job) = self.jobs.pop() {
            (job.family, Ok(job))
        } else {
            return Ok(false);
        };
        self.on_disk.extend(job.iter().map(MergeJob::name));
        let job = job.and_then(|job| job.step(input.disk, input.files, options.entries));
        let job = job.inspect_err(|_| self.postponed_steps = RETRY_AFTER_STEPS);
        self.jobs.extend(job.map_err(|error| MergeError { family: Some(family), error })?);
        Ok(true)
    }

    /// Opens the files that an earlier process has written. Those that cannot be opened are unused.
    fn load(&mut self, input: &MergeInput<'_, D>) -> Result<(), DiskError> {
        for name in input.disk.list()? {
            let Some((family, stamp)) = parse_merged_file_name(&name) else { continue };
            if let Ok(file) = MergedFile::open(Arc::clone(input.disk), family, stamp, input.key.clone()) {
                input.files.insert(file, &[]);
            }
            self.on_disk.insert(name);
        }
        self.is_loaded = true;
        Ok(())
    }

    fn remove_unused(&mut self, input: &MergeInput<'_, D>) -> Result<(), DiskError> {
        self.jobs.retain(|job| input.families.iter().any(|family| family.id() == job.family));
        let mut used: BTreeSet<FileName> =
            self.jobs.iter().flat_map(|job| job.replaced.iter().cloned().chain([job.name()])).collect();
        for family in &input.families {
            used.extend(input.files.sources(family, input.sealed).merged.iter().map(|source| source.file.name.clone()));
        }
        for name in &self.on_disk - &used {
            input.files.remove(&name);
            remove_if_exists(&**input.disk, &name)?;
            self.on_disk.remove(&name);
        }
        Ok(())
    }

    /// Returns the smallest merge that is due, if it may start now.
    fn plan(&self, input: &MergeInput<'_, D>, max_bytes: u64) -> Option<Plan<D>> {
        if self.postponed_steps > 0 || self.jobs.len() >= MAX_JOBS || max_bytes == 0 {
            return None;
        }
        let plans = input.families.iter().flat_map(|family| {
            let sources = input.files.sources(family, input.sealed);
            let jobs = || self.jobs.iter().filter(|job| job.family == family.id());
            let unmerged =
                sources.unmerged.iter().filter(|sealed| !jobs().any(|job| job.segments.contains_key(&sealed.segment)));
            let merged =
                sources.merged.iter().filter(|source| !jobs().any(|job| job.replaced.contains(&source.file.name)));
            [
                Plan::of_segments(family, unmerged.collect(), |sealed| (input.open)(family.id(), sealed)),
                Plan::of_merged(family.id(), merged.collect()),
            ]
        });
        let max_bytes = self.jobs.last().map_or(max_bytes, |job| max_bytes.min(job.bytes / PREEMPTION_FACTOR));
        plans.flatten().min_by_key(Plan::bytes).filter(|plan| plan.bytes() <= max_bytes)
    }
}
