//! Copies a store of cluster version 1 or earlier into a new one. Running nodes read all later stores.
//!
//! A frame's checksum and encryption cover its format and its position, so the old segments cannot be patched in place. The
//! copy keeps all dots, clocks, hints and votes, but not the sequence numbers.

mod log;
mod manifest;
mod partitions;
mod records;
mod segment;
mod votes;
mod writer;

use crate::{MigrateError, Options};
use dunlin_host::data_dir::state_files::replace_files;
use dunlin_model::base::ClusterVersion;
use dunlin_store::{Body, Compression, Disk, FileName, RawReader, is_store_file};
use log::OldLog;
use manifest::Manifest;
use partitions::Partitions;
use records::OldRecord;
use std::sync::Arc;
use writer::Writer;

/// Makes the next recovery reset all clocks (clock-reset rule).
const POISON_MARKER: &str = "poisoned";

/// The name of `needs-verification` before cluster version 1. The copy verifies all records.
const VERIFICATION_MARKER: &str = "doubted";

/// The properties of a store that was copied.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rewritten {
    pub(crate) is_pre_release: bool,
    pub(crate) is_backup: bool,
    /// Whether durable records were missing.
    pub(crate) is_corrupt: bool,
    pub(crate) may_have_lost_unsynced_records: bool,
}

/// Returns whether the new store makes this file of the old one obsolete. Quarantined segments belong to the operator.
pub(crate) fn is_replaced(name: &FileName) -> bool {
    (is_store_file(name) && !name.0.starts_with("corrupt-")) || name.0 == VERIFICATION_MARKER
}

/// Copies the store of `disk`, whose layouts have the cluster version `version`, to the empty directory `target`. Returns `None` if that is not needed.
pub(crate) fn rewrite<D: Disk, T: Disk>(
    disk: &D,
    version: ClusterVersion,
    target: &Arc<T>,
    options: &Options,
) -> Result<Option<Rewritten>, MigrateError> {
    let Some(manifest) = Manifest::read(disk, version)? else { return Ok(None) };
    let reader = RawReader::new(disk, options.encryption.as_ref())?;
    let old = OldLog::scan(disk, &reader, &manifest)?;
    let mut partitions = Partitions::new(manifest.initial_state, manifest.read_checkpoint(disk)?, &reader)?;
    for &(sequence, location) in old.records().iter().filter(|(sequence, _)| *sequence > manifest.sealed.through) {
        match old.read(location)?.0 {
            OldRecord::Vote(partition, vote) => partitions.set_vote(partition, vote),
            OldRecord::Other(record) => partitions.apply(sequence, &record),
        }
    }
    let final_records = partitions.to_records()?;

    let mut writer = Writer::create(target, &manifest, options)?;
    copy_keys_and_hints(&old, &partitions, &mut writer)?;
    for record in final_records {
        writer.push(record, Compression::None)?;
    }
    let log = writer.finish()?;
    if manifest.is_backup() { log.close_as_backup() } else { log.close() }?;
    if old.is_corrupt() || disk.list()?.iter().any(|name| name.0 == POISON_MARKER) {
        replace_files(&**target, &[(POISON_MARKER, b"")])?;
    }
    Ok(Some(Rewritten {
        is_pre_release: manifest::is_pre_release(disk)?,
        is_backup: manifest.is_backup(),
        is_corrupt: old.is_corrupt(),
        may_have_lost_unsynced_records: manifest.may_have_lost_unsynced_records(options.boot),
    }))
}

/// Copies the records in their order, so that the last one of each key still counts. Compaction removes the others.
fn copy_keys_and_hints<D: Disk, T: Disk>(
    old: &OldLog<'_, D>,
    partitions: &Partitions,
    writer: &mut Writer<T>,
) -> Result<(), MigrateError> {
    for &(sequence, location) in old.records() {
        let (OldRecord::Other(mut record), compression) = old.read(location)? else { continue };
        match &mut record.body {
            Body::Object { .. } if partitions.keeps(record.partition, sequence) => {}
            Body::Hint(hint) if !partitions.targets_of(sequence).is_empty() => {
                hint.targets = partitions.targets_of(sequence).into();
            }
            _ => continue,
        }
        writer.push(record, compression)?;
    }
    Ok(())
}
