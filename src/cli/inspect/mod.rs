//! `dunlin inspect`: reports the contents and integrity of a data directory.

mod as_json;

use crate::process::exit::usage;
use crate::process::stdout::OutputFormat;
use crate::serve::migrate::check_directory;
use anyhow::{Result, anyhow};
use dunlin_host::data_dir::DataDir;
use dunlin_host::data_dir::disk::RealDisk;
use dunlin_host::data_dir::state_files::{Damage, Scope, table};
use dunlin_runtime::storage::encryption::{KEY_VARIABLE, encryption, key_variable};
use dunlin_store::{
    Closed, Encryption, Finding, FindingKind, Inconsistency, InspectDepth, InspectedSealed, InspectedSegment,
    Inspection, LockedFiles, OpenOutcome, RotationReason, Sequence, inspect as inspect_plain, inspect_encrypted,
};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Inspect a data directory offline and check it for corruption
///
/// Exit status: 0 no corruption found; 1 corruption found, the directory is unreadable, or --verify lacks the
/// encryption key.
#[derive(clap::Args)]
pub(super) struct Inspect {
    /// Data directory; if the node is running, its newest records may appear torn
    dir: PathBuf,
    /// Read every record and cross-check the key files, checkpoint and manifest
    #[arg(long)]
    verify: bool,
    /// Encryption key file, as in storage.encryption_key_file; without it, only the file structure is checked
    #[arg(long, value_name = "FILE")]
    encryption_key_file: Vec<PathBuf>,
    #[command(flatten)]
    format: OutputFormat,
}

impl Inspect {
    pub(super) fn run(&self) -> Result<()> {
        let depth = if self.verify { InspectDepth::Records } else { InspectDepth::Frames };
        let failed = |error: &dyn fmt::Display| anyhow!("{}: {error}", self.dir.display());
        let encryption = encryption(&self.encryption_key_file, key_variable().as_deref());
        let encryption = encryption.map_err(usage)?;
        check_directory(&self.dir)?;
        let report = inspect(&self.dir, encryption.as_ref(), depth)?;
        self.format.print(&as_json::as_json(&report), &report.to_string())?;
        match depth {
            _ if report.is_corrupt() => Err(failed(&"corruption found")),
            InspectDepth::Records if report.store.locked != LockedFiles::default() => {
                Err(failed(&"verification is incomplete: no encryption key was given"))
            }
            _ => Ok(()),
        }
    }
}

/// The result of an inspection.
#[derive(Debug)]
pub(super) struct Report {
    store: Inspection,
    /// The damaged files beside the store.
    damage: Vec<Damage>,
}

impl Report {
    fn is_corrupt(&self) -> bool {
        self.store.is_corrupt() || !self.damage.is_empty()
    }
}

/// Inspects a data directory without modifying it. The result is only exact if the node is stopped.
pub(super) fn inspect(directory: &Path, encryption: Option<&Encryption>, depth: InspectDepth) -> Result<Report> {
    let failed = |error: &dyn fmt::Display| anyhow!("{}: {error}", directory.display());
    let disk = Arc::new(RealDisk::open_read_only(directory).map_err(|error| failed(&error))?);
    let store = match encryption {
        Some(encryption) => inspect_encrypted(&disk, encryption, depth),
        None => inspect_plain(&disk, depth),
    };
    let store = store.map_err(|error| failed(&error))?;
    let is_backup = store.outcome == OpenOutcome::NewActor { reason: RotationReason::Restored };
    let scope = if is_backup { Scope::BackedUp } else { Scope::All };
    // The exit status of a `ServeError` would be that of a node.
    let damage = DataDir::open(directory).and_then(|files| files.check(scope)).map_err(|error| anyhow!("{error}"))?;
    Ok(Report { store, damage })
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let inspection = &self.store;
        match &inspection.manifest {
            Some(manifest) => {
                let closed = match manifest.closed {
                    Closed::Cleanly => "closed cleanly",
                    Closed::NotYet => "in use, or not closed cleanly",
                };
                writeln!(f, "actor {}, durability {:?}, {closed}", manifest.actor, manifest.durability)?;
            }
            None => writeln!(f, "the manifest is missing or unreadable")?,
        }
        let durable = inspection.durable.0;
        let last = inspection.last.0;
        let lost = inspection.lost;
        writeln!(f, "records 1 to {last}, durable through {durable}, {lost} lost to corruption")?;
        if !inspection.sealed.is_empty() {
            let segments = inspection.sealed.len();
            let through = inspection.sealed_through.0;
            writeln!(f, "manifest: {segments} sealed segments cover the records through {through}")?;
        }
        for sealed in &inspection.sealed {
            let InspectedSealed { segment, records, bytes, entries, key_file_bytes, data_key, .. } = sealed;
            let sequences = range(sealed.sequences);
            let garbage = garbage(sealed);
            let under = data_key_note(*data_key);
            writeln!(
                f,
                "segment {segment:08x}: sealed, {sequences}, {bytes} bytes in {records} frames{garbage}; key file: \
                 {entries} entries, {key_file_bytes} bytes{under}"
            )?;
        }
        for InspectedSegment { segment, frames, bytes, sequences, data_key } in &inspection.segments {
            let sequences = range(*sequences);
            let under = data_key_note(*data_key);
            writeln!(f, "segment {segment:08x}: {sequences}, {bytes} bytes in {frames} frames{under}")?;
        }
        write_locked(f, inspection)?;
        if let Some(contents) = &inspection.contents {
            writeln!(f, "partitions with records: {}", contents.partitions.len())?;
            for (kind, count) in &contents.kinds {
                writeln!(f, "{kind}: {count}")?;
            }
            if contents.undecodable > 0 {
                writeln!(f, "intact records that cannot be decoded: {}", contents.undecodable)?;
            }
        }
        for name in &inspection.quarantined {
            writeln!(f, "quarantined: {name} (the segment header is unreadable, so the file is ignored)")?;
        }
        inspection.findings.iter().try_for_each(|finding| write_finding(f, finding))?;
        inspection
            .inconsistencies
            .iter()
            .try_for_each(|found| writeln!(f, "found: {}", describe_inconsistency(found)))?;
        write_next_start(f, self)
    }
}

/// Reports the damaged files beside the store, and what a node would do with the directory.
fn write_next_start(f: &mut fmt::Formatter<'_>, report: &Report) -> fmt::Result {
    for damage in &report.damage {
        writeln!(f, "found: {damage}")?;
    }
    match report.store.outcome {
        _ if report.damage.iter().any(Damage::is_fatal) => writeln!(f, "on next start: the node refuses to start"),
        OpenOutcome::New if report.damage.iter().any(|damage| *damage.spec == table::MANIFEST) => {
            writeln!(
                f,
                "on next start: the node bootstraps from the other replicas, or refuses to start if it has no peer"
            )
        }
        OpenOutcome::New => writeln!(f, "on next start: a new store is created"),
        OpenOutcome::SameActor => writeln!(f, "on next start: the node keeps its data and clocks"),
        OpenOutcome::NewActor { reason } if reason.resets_clocks() => {
            writeln!(f, "on next start: the node takes a new actor and bootstraps from the other replicas: {reason:?}")
        }
        OpenOutcome::NewActor { reason: RotationReason::Restored } => {
            writeln!(f, "on next start: this is a backup, so the node takes a new actor and runs anti-entropy")
        }
        OpenOutcome::NewActor { reason } => writeln!(f, "on next start: the node takes a new actor: {reason:?}"),
    }
}

/// Reports the files that could not be checked without the encryption key.
fn write_locked(f: &mut fmt::Formatter<'_>, inspection: &Inspection) -> fmt::Result {
    let LockedFiles { segments, key_files } = inspection.locked;
    if segments == 0 {
        return Ok(());
    }
    write!(f, "encrypted: {segments} segments and {key_files} key files not decrypted")?;
    if inspection.contents.is_some() {
        write!(f, " (checksums of frames, indexes and filters were verified; records and key file blocks were not)")?;
    }
    writeln!(f, "; pass the key with --encryption-key-file or {KEY_VARIABLE}")
}

/// Formats the fraction of a segment that compaction could reclaim.
fn garbage(sealed: &InspectedSealed) -> String {
    let fraction = |current: u64| 100 * sealed.bytes.saturating_sub(current) / sealed.bytes.max(1);
    sealed.current_bytes.map(|current| format!(", {} % garbage", fraction(current))).unwrap_or_default()
}

fn data_key_note(data_key: u8) -> String {
    if data_key == 0 { String::new() } else { format!(", encrypted under data key {data_key}") }
}

fn range(sequences: Option<(Sequence, Sequence)>) -> String {
    sequences.map_or("no records".into(), |(lowest, highest)| format!("{} to {}", lowest.0, highest.0))
}

fn write_finding(f: &mut fmt::Formatter<'_>, finding: &Finding) -> fmt::Result {
    let Finding { kind, segment, offset, bytes } = finding;
    match kind {
        FindingKind::LostRecords => writeln!(f, "found: {bytes} records are missing, starting at sequence {offset}"),
        FindingKind::LostSegment => writeln!(f, "found: segment {segment:08x} is missing"),
        FindingKind::UnfinishedSegment => writeln!(f, "found: segment {segment:08x} was created but never used"),
        FindingKind::ObsoleteSegment => writeln!(f, "found: segment {segment:08x} is obsolete"),
        FindingKind::CorruptKeyFile => writeln!(f, "found: the key file of segment {segment:08x} is corrupt"),
        FindingKind::CorruptCheckpoint => writeln!(f, "found: the checkpoint is corrupt"),
        FindingKind::TornTail | FindingKind::CorruptBytes | FindingKind::UnreadableBytes => {
            let what = match kind {
                FindingKind::TornTail => "a torn tail",
                FindingKind::CorruptBytes => "corrupt bytes",
                _ => "unreadable bytes",
            };
            writeln!(f, "found: {what} in segment {segment:08x}, {bytes} bytes at offset {offset}")
        }
    }
}

fn describe_inconsistency(found: &Inconsistency) -> String {
    match found {
        Inconsistency::Manifest { segment } => {
            format!("the manifest does not match the contents of segment {segment:08x}")
        }
        Inconsistency::KeyFileEntry { segment, offset, key } => {
            format!(
                "the key file of segment {segment:08x} lists {key:?} at offset {offset}, but that record is missing"
            )
        }
        Inconsistency::MissingKeyFileEntry { segment, offset, key } => {
            format!("the record of {key:?} at offset {offset} of segment {segment:08x} is not in the key file")
        }
        Inconsistency::Checkpoint { partition } => {
            format!("the checkpoint does not match the records of partition {}", partition.0)
        }
        Inconsistency::Clock { partition, dot } => {
            format!("the clock of partition {} does not contain the live dot {dot}", partition.0)
        }
        Inconsistency::Hint { sequence } => format!("pending hint {} has no record", sequence.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::causal::{Actor, Dot, DotSet};
    use dunlin_model::ring::PartitionId;
    use dunlin_store::{Body, OpenOptions, Record, open};

    #[test]
    fn report_shows_contents_and_next_start_behavior() {
        let directory = tempfile::tempdir().unwrap();
        let options = OpenOptions::new(Actor(7), 4096);
        let text = || inspect(directory.path(), None, InspectDepth::Records).unwrap().to_string();
        assert!(text().contains("a new store is created"));
        let mut log = open(Arc::new(RealDisk::open(directory.path()).unwrap()), options).unwrap().log;
        let dots = DotSet::from(Dot { actor: Actor(7), counter: 1 });
        log.append(&[Record { partition: PartitionId(3), body: Body::Abort { dots } }]).unwrap();
        assert!(text().contains("in use, or not closed cleanly") && text().contains("abort: 1"), "{}", text());
        let json = as_json::as_json(&inspect(directory.path(), None, InspectDepth::Records).unwrap());
        assert_eq!((&json["contents"]["kinds"]["abort"], &json["records"]["last"]), (&1.into(), &1.into()));
        assert_eq!((&json["manifest"]["closed_cleanly"], &json["corrupt"]), (&false.into(), &false.into()));
        log.close().unwrap();
        assert!(text().contains(", closed cleanly") && text().contains("keeps its data and clocks"), "{}", text());
        std::fs::remove_file(directory.path().join("manifest")).unwrap();
        assert!(text().contains("bootstraps from the other replicas: ManifestLost"), "{}", text());
    }
}
