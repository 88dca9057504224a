//! The log's side of compaction: starting one, the two manifest changes, and deleting obsolete files and data keys.

use super::directory::{AppendError, LogDirectory};
use super::manifest::ManifestStore;
use super::writer::Writer;
use crate::cipher::DataKeys;
use crate::compaction::{Source, remove_output};
use crate::disk::files::remove_if_exists;
use crate::format::names::{is_quarantine, key_file_name, segment_name};
use crate::{Compaction, CompactionError, CompactionOptions, Disk, DiskError, FileName, Sequence};
use std::collections::{BTreeMap, BTreeSet};

/// The state that a log keeps between compactions.
#[derive(Debug, Default)]
pub(super) struct CompactionState {
    /// Segments removed from the manifest whose files are kept for reads in flight.
    retired: Vec<u32>,
    /// Segments in which compaction found corruption. They are skipped until a scrub has resolved it.
    excluded: BTreeSet<u32>,
    /// Segments with corrupt records that are no longer needed.
    prioritized: BTreeSet<u32>,
    /// The installed output whose relocations the node is still applying.
    relocating: Option<u32>,
    /// Data keys already removed from the `keys` file.
    removed_keys: BTreeSet<u8>,
}

impl CompactionState {
    pub(super) fn is_relocating(&self, segment: u32) -> bool {
        self.relocating == Some(segment)
    }

    pub(super) fn prioritize(&mut self, segment: u32) {
        self.excluded.remove(&segment);
        self.prioritized.insert(segment);
    }

    pub(super) fn begin<D: Disk>(
        &mut self,
        options: CompactionOptions,
        directory: &mut LogDirectory<D>,
        writer: &mut Writer<D>,
        manifest: &ManifestStore,
    ) -> Compaction<D> {
        let retired = self.delete_retired(directory);
        self.remove_unused_data_keys(directory, writer, manifest);
        self.relocating = None;
        let allocator = writer.allocator();
        let output = allocator.reserve_number();
        let source = Source {
            disk: directory.shared_disk(),
            reader: directory.reader().clone(),
            sealed: manifest.shared_segments(),
            merged: None,
            through: manifest.sealed().through,
            hints: manifest.meta_state().hints.keys().copied().collect(),
            excluded: self.excluded.clone(),
            prioritized: self.prioritized.clone(),
            segment_bytes: u64::from(allocator.segment_bytes()),
            reserve: allocator.reserve(),
            key_files: BTreeMap::new(),
        };
        Compaction::new(source, options, (output, allocator.generation(output)), retired)
    }

    pub(super) fn install<D: Disk>(
        &mut self,
        compaction: &Compaction<D>,
        directory: &mut LogDirectory<D>,
        durable: Sequence,
        manifest: &mut ManifestStore,
    ) -> Result<(), AppendError> {
        let Some(output) = compaction.copied().and_then(|copied| copied.output.clone()) else { return Ok(()) };
        let segment = output.segment;
        let generation = output.generation;
        manifest.commit(directory, durable, |next| next.sealed.put(output))?;
        self.relocating = Some(segment);
        directory.reader().register(segment, generation, None);
        Ok(())
    }

    pub(super) fn retire<D: Disk>(
        &mut self,
        compaction: &Compaction<D>,
        directory: &mut LogDirectory<D>,
        writer: &mut Writer<D>,
        manifest: &mut ManifestStore,
    ) -> Result<(), AppendError> {
        let Some(copied) = compaction.copied() else { return Ok(()) };
        if copied.output.as_ref().is_some_and(|output| manifest.sealed().get(output.segment).is_none()) {
            return Ok(());
        }
        directory.check()?;
        // The records that supersede the dropped ones must be durable, and the manifest must record that. If they are
        // lost later, recovery then reports corruption instead of a torn tail.
        writer.sync_pending(directory)?;
        manifest.commit(directory, writer.durable(), |next| {
            next.sealed.segments.retain(|sealed| !copied.inputs.contains(&sealed.segment));
        })?;
        self.relocating = None;
        self.prioritized.retain(|segment| !copied.inputs.contains(segment));
        self.retired.extend(&copied.inputs);
        Ok(())
    }

    pub(super) fn abandon<D: Disk>(
        &mut self,
        compaction: Compaction<D>,
        error: CompactionError,
        directory: &mut LogDirectory<D>,
        manifest: &ManifestStore,
    ) -> Result<(), AppendError> {
        let output = compaction.output_segment();
        let inputs = compaction.inputs();
        drop(compaction);
        self.relocating = None;
        match error {
            CompactionError::Failed(error) => return Err(directory.poison(error)),
            // An I/O error during the merge does not identify the segment, so exclude all inputs.
            CompactionError::Corrupt(finding) if finding.segment == 0 => self.excluded.extend(inputs),
            CompactionError::Corrupt(finding) => drop(self.excluded.insert(finding.segment)),
            CompactionError::Full => {}
        }
        if manifest.sealed().get(output).is_none() {
            remove_output(directory.disk(), output);
        }
        Ok(())
    }

    /// Deletes the files of retired segments. Failures are retried by the next call.
    ///
    /// Returns open handles to the files, so that the slow freeing of their space does not delay appends.
    fn delete_retired<D: Disk>(&mut self, directory: &LogDirectory<D>) -> Vec<D::File> {
        let disk = directory.disk();
        let mut retired = std::mem::take(&mut self.retired);
        retired.sort_unstable();
        let handles = retired.iter().copied().flat_map(files_of).filter_map(|name| disk.open(&name).ok()).collect();
        for segment in retired {
            directory.reader().unregister(segment);
            if files_of(segment).iter().any(|name| remove_if_exists(disk, name).is_err()) {
                self.retired.push(segment);
            }
        }
        handles
    }

    /// Removes data keys that no segment uses from the `keys` file. Waits until all retired files are deleted,
    /// because recovery reads them if the manifest is lost.
    fn remove_unused_data_keys<D: Disk>(
        &mut self,
        directory: &mut LogDirectory<D>,
        writer: &Writer<D>,
        manifest: &ManifestStore,
    ) {
        let keys = directory.reader().codec().keys();
        let sealed = manifest.sealed().segments.iter().map(|sealed| sealed.data_key);
        let unsealed = writer.tails().map(|tail| tail.run.segment_key().number);
        let checkpoint = manifest.sealed().checkpoint.map(|stamp| stamp.data_key);
        let in_use = sealed.chain(unsealed).chain(checkpoint).chain([keys.current()]).collect();
        let unused: BTreeSet<u8> = keys.numbers().difference(&in_use).copied().collect();
        if unused.is_subset(&self.removed_keys) || !self.retired.is_empty() || directory.failure().is_some() {
            return;
        }
        // A failed directory sync is reported only once and may have lost earlier renames, so it poisons the log.
        if let Err(error) = self.remove_data_keys(directory.disk(), keys, unused) {
            directory.poison_unless_full(error);
        }
    }

    fn remove_data_keys<D: Disk>(&mut self, disk: &D, keys: &DataKeys, unused: BTreeSet<u8>) -> Result<(), DiskError> {
        // A quarantined segment has lost the header that names its data key, so salvaging it may need any of them.
        if disk.list()?.iter().any(is_quarantine) {
            return Ok(());
        }
        disk.sync_dir()?;
        keys.remove(disk, &unused)?;
        self.removed_keys = unused;
        Ok(())
    }
}

fn files_of(segment: u32) -> [FileName; 2] {
    [segment_name(segment), key_file_name(segment)]
}
