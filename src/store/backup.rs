//! Online backup of a data directory that another process may be writing to.
//!
//! 1. Read the manifest.
//! 2. Hard-link or copy the immutable files: sealed segments, key files, the checkpoint and finished segments.
//! 3. Copy the active segment up to its last complete record.
//! 4. Write a manifest marked as a backup, then remove the `backup-unfinished` marker.
//!
//! The backup needs no cooperation from the node, which need not be running. The manifest is replaced atomically, and
//! the files it lists stay until compaction deletes them. If a file disappears before it is linked or opened, the
//! backup starts over. The node may also rebuild a corrupt key file, so a restore verifies all key files.

use crate::cipher::intact_keys;
use crate::disk::files::put_marker;
use crate::format::manifest::{DirectoryKind, Manifest, ManifestState};
use crate::format::names::{
    check_usable, checkpoint_name, key_file_name, keys_name, manifest_name, poison_marker_name, quarantine_name,
    segment_name, segment_of, unfinished_backup_name,
};
use crate::segment::header::{Origin, SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::segment::scan::{FrameRef, Scan};
use crate::{Disk, DiskError, DiskErrorKind, FileName, OpenError, Sequence};

/// Maximum number of attempts. Linking is much faster than compaction, so repeated failures mean that a file is
/// permanently missing.
const MAX_ATTEMPTS: usize = 16;

/// Size of the copy buffer.
const COPY_BYTES: usize = 1 << 20;

/// Size limit for files that are read in one piece.
const MAX_SMALL_BYTES: usize = 16 << 20;

/// Whether a file could be hard-linked into the backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Linked {
    /// The target directory now has a hard link to the file.
    Yes,
    /// Hard links are not possible between these directories, so the file must be copied.
    No,
}

/// Statistics of a completed backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct BackupSummary {
    /// Number of files hard-linked.
    pub linked: u64,
    /// Number of files copied.
    pub copied: u64,
    /// Total size of the copied files.
    pub copied_bytes: u64,
    /// Sequence number of the last record in the backup.
    pub through: Sequence,
}

/// An error from [`back_up`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// The target directory already contains files.
    #[error("the target directory is not empty")]
    NotEmpty,
    /// The source's manifest is missing or corrupt.
    #[error(
        "the source has no valid manifest; if it is a data directory, start a node on it to run recovery, then retry"
    )]
    NoStore,
    /// The source has a poison marker, left by a failed write or an interrupted repair.
    #[error("the source is poisoned by an earlier disk failure; start a node on it to run recovery, then retry")]
    Poisoned,
    /// A required file was missing in every attempt.
    #[error("{0} is missing, or files were deleted faster than the backup could link them")]
    Missing(FileName),
    /// A small file was replaced during the last attempt, and the earlier attempts failed too.
    #[error("{0} keeps changing, so it may not match the data; retry when the cluster's settings change less often")]
    Changing(FileName),
    /// The source cannot be read, for example because its format is unsupported.
    #[error(transparent)]
    Source(#[from] OpenError),
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// The files that make up the source at the time its manifest was read.
struct SourceState {
    manifest: Manifest,
    /// Files that will not be written again.
    immutable: Vec<FileName>,
    /// The segment that may still receive appends. `None` if it is sealed.
    newest: Option<u32>,
    /// Contents of the data key file and the caller's extra files. `None` for a file that does not exist.
    small: Vec<(FileName, Option<Vec<u8>>)>,
}

/// A file to copy. The open handle keeps it readable even if compaction deletes it.
struct OpenFile<F> {
    name: FileName,
    file: F,
    bytes: u64,
}

/// Backs up `source` into the empty directory `target`.
///
/// The backup holds every write acknowledged before this call and is durable on return. [`open`](super::open) refuses
/// an interrupted backup.
///
/// `link` hard-links the named file into the target and must return `NotFound` if the source no longer has it.
/// `extra_files` names small files of the caller that are also copied if they exist.
pub fn back_up<S: Disk, T: Disk>(
    source: &S,
    target: &T,
    extra_files: &[FileName],
    link: &mut dyn FnMut(&FileName) -> Result<Linked, DiskError>,
) -> Result<BackupSummary, BackupError> {
    if !target.list()?.is_empty() {
        return Err(BackupError::NotEmpty);
    }
    put_marker(target, &unfinished_backup_name())?;
    let small = [&[keys_name()], extra_files].concat();
    let mut attempts = 0;
    loop {
        attempts += 1;
        match attempt(source, target, &small, link) {
            Err(BackupError::Missing(_) | BackupError::Changing(_)) if attempts < MAX_ATTEMPTS => {}
            Err(error) => return Err(error),
            Ok(done) => {
                target.remove(&unfinished_backup_name())?;
                target.sync_dir()?;
                return Ok(done);
            }
        }
        for name in target.list()?.iter().filter(|name| **name != unfinished_backup_name()) {
            target.remove(name)?;
        }
    }
}

fn attempt<S: Disk, T: Disk>(
    source: &S,
    target: &T,
    small: &[FileName],
    link: &mut dyn FnMut(&FileName) -> Result<Linked, DiskError>,
) -> Result<BackupSummary, BackupError> {
    let SourceState { manifest, immutable, newest, small } = SourceState::take(source, small)?;
    let mut done = BackupSummary { through: manifest.durable.max(manifest.sealed.through), ..BackupSummary::default() };
    let mut to_copy = Vec::new();
    for name in immutable {
        match link(&name).map_err(|error| or_vanished(error, &name))? {
            Linked::Yes => done.linked += 1,
            Linked::No => to_copy.push(open_source(source, name)?),
        }
    }
    let active = newest.map(|segment| open_source(source, segment_name(segment))).transpose()?;
    // A file that changed during this attempt may not match the segments. Everything slow follows this check, because a
    // busy node replaces some of these files many times per second.
    for (name, bytes) in &small {
        if read_extra_file(source, name)? != *bytes {
            return Err(BackupError::Changing(name.clone()));
        }
    }
    if let Some((segment, mut active)) = newest.zip(active) {
        done.through = limit_to_valid_records(source, segment, &mut active, done.through)?;
        to_copy.push(active);
    }
    for (name, bytes) in &small {
        bytes.iter().try_for_each(|bytes| write_small(target, name, bytes))?;
    }
    for OpenFile { name, file, bytes } in to_copy {
        copy(source, target, &name, &file, bytes)?;
        done.copied += 1;
        done.copied_bytes += bytes;
    }
    // Record everything as durable, so that a truncated copy of the backup is detected as corruption instead of being
    // accepted as a torn tail.
    Manifest { kind: DirectoryKind::Backup, durable: done.through, ..manifest }.replace(target)?;
    Ok(done)
}

impl SourceState {
    fn take<S: Disk>(source: &S, small: &[FileName]) -> Result<SourceState, BackupError> {
        // These files are read before the manifest and again after linking. If they are unchanged, no data key that the
        // backup needs was added or removed in between.
        let mut found = Vec::new();
        for name in small {
            found.push((name.clone(), read_extra_file(source, name)?));
        }
        let names = source.list()?;
        check_usable(&names)?;
        if names.contains(&poison_marker_name()) {
            return Err(BackupError::Poisoned);
        }
        let manifest = match Manifest::read(source)? {
            ManifestState::Known(manifest) => *manifest,
            ManifestState::UnknownFormat(format) => {
                return Err(OpenError::UnknownFormat { file: manifest_name().0, format }.into());
            }
            ManifestState::Absent | ManifestState::Corrupt => return Err(BackupError::NoStore),
        };
        let sealed = &manifest.sealed;
        let mut immutable: Vec<FileName> =
            sealed.checkpoint.iter().map(|stamp| checkpoint_name(stamp.sequence)).collect();
        for sealed in &sealed.segments {
            immutable.extend([segment_name(sealed.segment), key_file_name(sealed.segment)]);
        }
        immutable.extend(finished_tail(source, &manifest)?.into_iter().map(segment_name));
        // On an idle node, the newest segment may have been sealed and then removed by compaction.
        let newest =
            Some(manifest.newest).filter(|newest| *newest >= sealed.first_tail.max(1) && sealed.get(*newest).is_none());
        Ok(SourceState { manifest, immutable, newest, small: found })
    }
}

/// Returns the segments that are finished but not yet sealed. Includes those with unreadable headers, so that a restore
/// detects the corruption.
fn finished_tail<S: Disk>(source: &S, manifest: &Manifest) -> Result<Vec<u32>, BackupError> {
    let sealed = &manifest.sealed;
    let is_tail =
        |segment: u32| (sealed.first_tail.max(1)..=manifest.newest).contains(&segment) && sealed.get(segment).is_none();
    let names = source.list()?;
    let mut finished = Vec::new();
    for segment in names.iter().filter_map(segment_of).filter(|segment| is_tail(*segment)) {
        let header = read_header(source, segment)?;
        if header.is_some_and(|header| header.origin == Origin::Compacted) {
            // A compaction output that the manifest does not list yet.
            continue;
        }
        // The predecessor may have been sealed, compacted and deleted since the manifest was read.
        let before = header.map_or(0, |header| header.predecessor);
        if is_tail(before) && ![segment_name(before), quarantine_name(before)].iter().any(|name| names.contains(name)) {
            return Err(BackupError::Missing(segment_name(before)));
        }
        if segment != manifest.newest {
            finished.push(segment);
        }
    }
    Ok(finished)
}

fn read_header<S: Disk>(source: &S, segment: u32) -> Result<Option<SegmentHeader>, BackupError> {
    let name = segment_name(segment);
    let file = source.open(&name).map_err(|error| or_vanished(error, &name))?;
    Ok(SegmentHeader::decode(&source.read_at(&file, 0, SEGMENT_HEADER_BYTES)?, segment).ok())
}

fn open_source<S: Disk>(source: &S, name: FileName) -> Result<OpenFile<S::File>, BackupError> {
    let file = source.open(&name).map_err(|error| or_vanished(error, &name))?;
    let bytes = source.len(&file)?;
    Ok(OpenFile { name, file, bytes })
}

/// Limits the copy of the active segment to the end of its last valid record. Returns the last sequence number that
/// follows `before` without a gap. A batch still being written is either left out or becomes a torn tail in the backup.
fn limit_to_valid_records<S: Disk>(
    source: &S,
    segment: u32,
    to_copy: &mut OpenFile<S::File>,
    before: Sequence,
) -> Result<Sequence, BackupError> {
    let header = SegmentHeader::decode(&source.read_at(&to_copy.file, 0, SEGMENT_HEADER_BYTES)?, segment);
    let Ok(header) = header else { return Ok(before) };
    let scan = Scan::run(source, &to_copy.file, &header, to_copy.bytes.min(u64::from(u32::MAX)))?;
    // Unsynced records must not leave the node (durable-state rule): if the node lost them in a crash, it would
    // allocate their dots again.
    source.sync(&to_copy.file)?;
    let follows = |through: Sequence, frame_ref: &FrameRef| {
        if frame_ref.sequence.0 == through.0 + 1 { frame_ref.sequence } else { through }
    };
    to_copy.bytes = FrameRef::end(&scan.frames).max(SEGMENT_HEADER_BYTES as u64);
    Ok(scan.frames.iter().fold(before, follows))
}

/// Returns the contents to back up for `name`, or `None` if the file does not exist. A corrupt copy inside the data key
/// file is repaired, because a running node does not notice it and the backup is useless without the keys.
fn read_extra_file<S: Disk>(source: &S, name: &FileName) -> Result<Option<Vec<u8>>, BackupError> {
    if *name == keys_name() { Ok(intact_keys(source)?) } else { Ok(read_small(source, name)?) }
}

/// Reads a whole file, or returns `None` if it does not exist.
fn read_small<S: Disk>(source: &S, name: &FileName) -> Result<Option<Vec<u8>>, DiskError> {
    match source.open(name) {
        Ok(file) => source.read_at(&file, 0, MAX_SMALL_BYTES).map(Some),
        Err(error) if error.kind == DiskErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn write_small<T: Disk>(target: &T, name: &FileName, bytes: &[u8]) -> Result<(), DiskError> {
    let file = target.create(name)?;
    target.write_at(&file, 0, bytes)?;
    target.sync(&file)
}

fn copy<S: Disk, T: Disk>(
    source: &S,
    target: &T,
    name: &FileName,
    file: &S::File,
    bytes: u64,
) -> Result<(), DiskError> {
    let written = target.create(name)?;
    let mut at = 0;
    while at < bytes {
        let chunk = usize::try_from(bytes - at).unwrap_or(COPY_BYTES).min(COPY_BYTES);
        let read = source.read_at(file, at, chunk)?;
        if read.is_empty() {
            break;
        }
        target.write_at(&written, at, &read)?;
        at += read.len() as u64;
    }
    target.sync(&written)
}

fn or_vanished(error: DiskError, name: &FileName) -> BackupError {
    match error.kind {
        DiskErrorKind::NotFound => BackupError::Missing(name.clone()),
        _ => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Body, CompactionOptions, Log, MemoryDisk, OpenOptions, OpenOutcome, Opened, PartitionTable, Progress, Record,
        RotationReason, open,
    };
    use dunlin_model::base::{HybridTime, Key};
    use dunlin_model::causal::{Actor, Content, Dot, DotSet, Object, Version, Versions, WriteMode};
    use dunlin_model::ring::PartitionId;
    use std::sync::Arc;

    const PARTITION: PartitionId = PartitionId(3);

    fn options(actor: u64) -> OpenOptions {
        OpenOptions::new(Actor(actor), 4096)
    }

    fn opened(disk: &Arc<MemoryDisk>, actor: u64) -> Opened<MemoryDisk> {
        open(disk.clone(), options(actor)).unwrap()
    }

    /// Builds write number `counter`. Every seventh is a tombstone.
    fn write(counter: u64) -> Record {
        let dot = Dot { actor: Actor(7), counter };
        let content = Content {
            value: vec![counter as u8; 50].into(),
            content_type: String::new(),
            metadata: vec![],
            written_at: HybridTime(1),
            expires_at: None,
            mode: WriteMode::WithContext,
            chunks: None,
        };
        let versions =
            if counter.is_multiple_of(7) { Versions::new() } else { [Version { dot, content: content.into() }].into() };
        let object = Object { versions, residual: DotSet::EMPTY };
        let key = Key::new(format!("key {}", counter % 40)).unwrap();
        let dots =
            (1..=counter).filter(|other| other % 40 == counter % 40).map(|counter| Dot { counter, ..dot }).collect();
        Record { partition: PARTITION, body: Body::Object { key, object, dots } }
    }

    fn write_all(log: &mut Log<MemoryDisk>, counters: std::ops::Range<u64>) {
        counters.for_each(|counter| drop(log.append(&[write(counter)]).unwrap()));
    }

    /// Builds an open store with sealed segments, a finished segment and an active one.
    fn source() -> (Arc<MemoryDisk>, Opened<MemoryDisk>) {
        let disk = Arc::new(MemoryDisk::default());
        let mut store = opened(&disk, 7);
        write_all(&mut store.log, 1..150);
        store.log.run_jobs().unwrap();
        while store.log.writer().tails().count() < 2 {
            write_all(&mut store.log, 150..151);
        }
        (disk, store)
    }

    fn no_links(_: &FileName) -> Result<Linked, DiskError> {
        Ok(Linked::No)
    }

    fn table(opened: &Opened<MemoryDisk>) -> &PartitionTable {
        &opened.recovered.tables[&PARTITION]
    }

    #[test]
    fn restored_backup_has_all_data_and_bootstraps_under_new_actor() {
        let (disk, store) = source();
        let before = disk.contents();
        for linking in [Linked::Yes, Linked::No] {
            let target = Arc::new(MemoryDisk::default());
            let mut link = |name: &FileName| {
                if linking == Linked::Yes {
                    disk.link_to(&target, name);
                }
                Ok(linking)
            };
            let done = back_up(&*disk, &*target, &[], &mut link).unwrap();
            assert_eq!((done.through, done.copied == 1), (store.log.writer().last(), linking == Linked::Yes));
            assert_eq!(disk.contents(), before, "the backup modified its source");
            let crashed = opened(&Arc::new(disk.copied()), 8);
            let restored = opened(&target, 9);
            assert_eq!(restored.recovered.outcome, OpenOutcome::NewActor { reason: RotationReason::Restored });
            assert_eq!((restored.recovered.actor, &restored.recovered.findings), (Actor(9).provisional(), &vec![]));
            let (now, then) = (table(&restored), table(&crashed));
            assert_eq!((&now.clock, now.hash, now.index.len()), (&then.clock, then.hash, then.index.len()));
            assert_eq!((now.complete, then.complete), (false, true));
            assert!(!restored.recovered.complete_by_default);
            // The first open turns the backup into a normal data directory, even without a clean shutdown.
            let again = opened(&Arc::new(target.copied()), 10);
            assert_eq!(
                (again.recovered.outcome, again.recovered.actor),
                (OpenOutcome::SameActor, Actor(9).provisional())
            );
            assert_eq!((&table(&again).clock, table(&again).complete), (&then.clock, false));
        }
        assert_eq!(disk.contents(), before, "opening a hard-linked backup modified the source");
    }

    #[test]
    fn truncated_backup_is_detected_as_corrupt() {
        let (disk, store) = source();
        let target = Arc::new(MemoryDisk::default());
        back_up(&*disk, &*target, &[], &mut no_links).unwrap();
        let newest = segment_name(store.log.writer().active_segment());
        let header = target.read_at(&target.open(&newest).unwrap(), 0, SEGMENT_HEADER_BYTES).unwrap();
        target.remove(&newest).unwrap();
        write_small(&*target, &newest, &header).unwrap();
        let restored = opened(&target, 9);
        assert_eq!(restored.recovered.outcome, OpenOutcome::NewActor { reason: RotationReason::Corruption });
    }

    fn extra_file() -> FileName {
        FileName("node".into())
    }

    #[test]
    fn extra_files_are_included() {
        let (disk, _) = source();
        write_small(&*disk, &extra_file(), b"one").unwrap();
        let target = MemoryDisk::default();
        back_up(&*disk, &target, &[extra_file(), FileName("absent".into())], &mut no_links).unwrap();
        assert_eq!(read_small(&target, &extra_file()).unwrap().unwrap(), b"one");
        assert!(!target.list().unwrap().contains(&unfinished_backup_name()));
    }

    /// Runs two compactions. Starting the second deletes the input files of the first.
    fn compact(store: &mut Opened<MemoryDisk>) {
        for seed in [1, 2] {
            let mut compaction = store.log.begin_compaction(CompactionOptions { seed, lowest_live_fraction: 0.99 });
            loop {
                match compaction.step(1 << 20, &mut |records| vec![true; records.len()]).unwrap() {
                    Progress::More => {}
                    Progress::Nothing => return,
                    Progress::Copied => break,
                }
            }
            store.log.install(&compaction).unwrap();
            store.log.retire(&compaction).unwrap();
        }
    }

    #[test]
    fn idle_store_can_be_backed_up_after_its_newest_segment_was_compacted() {
        let (disk, store) = source();
        store.log.close().unwrap();
        let mut store = opened(&disk, 7);
        store.log.run_jobs().unwrap();
        let ManifestState::Known(manifest) = Manifest::read(&*disk).unwrap() else { panic!() };
        store.log.prioritize_compaction(manifest.newest);
        compact(&mut store);
        assert!(disk.open(&segment_name(manifest.newest)).is_err());
        let target = Arc::new(MemoryDisk::default());
        back_up(&*disk, &*target, &[], &mut no_links).unwrap();
        assert_eq!(table(&opened(&target, 8)).hash, table(&store).hash);
    }

    #[test]
    fn backup_restarts_when_compaction_deletes_files() {
        let (disk, mut store) = source();
        let (target, mut calls) = (Arc::new(MemoryDisk::default()), 0);
        let mut link = |name: &FileName| {
            calls += 1;
            if calls == 3 {
                compact(&mut store);
            }
            disk.open(name)?;
            disk.link_to(&target, name);
            Ok(Linked::Yes)
        };
        back_up(&*disk, &*target, &[], &mut link).unwrap();
        assert!(calls > 3 + 2, "{calls}");
        let restored = opened(&target, 9);
        assert_eq!(restored.recovered.outcome, OpenOutcome::NewActor { reason: RotationReason::Restored });
        assert_eq!(restored.recovered.findings, []);
        assert_eq!(table(&restored).index.len(), table(&opened(&disk, 8)).index.len());
    }

    #[test]
    fn missing_finished_segment_fails_the_backup() {
        let (disk, store) = source();
        let finished = store.log.writer().tails().next().unwrap().segment;
        disk.remove(&segment_name(finished)).unwrap();
        let refused = back_up(&*disk, &MemoryDisk::default(), &[], &mut no_links).unwrap_err();
        assert_eq!(refused, BackupError::Missing(segment_name(finished)));
    }

    #[test]
    fn backup_restarts_when_extra_file_is_replaced() {
        let (disk, _) = source();
        let name = extra_file();
        write_small(&*disk, &name, b"one").unwrap();
        let (target, mut calls) = (MemoryDisk::default(), 0);
        let mut link = |_: &FileName| {
            calls += 1;
            if calls == 1 {
                disk.remove(&name)?;
                write_small(&*disk, &name, b"another")?;
            }
            Ok(Linked::No)
        };
        back_up(&*disk, &target, &[extra_file()], &mut link).unwrap();
        assert_eq!(read_small(&target, &name).unwrap().unwrap(), b"another");
    }

    #[test]
    fn extra_file_that_changes_in_every_attempt_is_not_reported_as_missing() {
        let (disk, _) = source();
        let mut calls = 0_u32;
        write_small(&*disk, &extra_file(), b"").unwrap();
        let mut link = |_: &FileName| {
            calls += 1;
            disk.remove(&extra_file())?;
            write_small(&*disk, &extra_file(), &calls.to_le_bytes())?;
            Ok(Linked::No)
        };
        let refused = back_up(&*disk, &MemoryDisk::default(), &[extra_file()], &mut link).unwrap_err();
        assert_eq!(refused, BackupError::Changing(extra_file()));
    }

    #[test]
    fn extra_file_created_during_backup_is_included() {
        let (disk, _) = source();
        let name = extra_file();
        let (target, mut calls) = (MemoryDisk::default(), 0);
        let mut link = |_: &FileName| {
            calls += 1;
            if calls == 1 {
                write_small(&*disk, &name, b"the first")?;
            }
            Ok(Linked::No)
        };
        back_up(&*disk, &target, &[extra_file()], &mut link).unwrap();
        assert_eq!(read_small(&target, &name).unwrap().unwrap(), b"the first");
    }

    #[test]
    fn restore_resets_clocks_when_a_record_is_corrupt() {
        let (disk, _) = source();
        let target = Arc::new(MemoryDisk::default());
        back_up(&*disk, &*target, &[], &mut no_links).unwrap();
        let sealed = target.open(&segment_name(1)).unwrap();
        let at = target.read_at(&sealed, 0, 4096).unwrap().windows(20).position(|bytes| bytes == [9; 20]).unwrap();
        target.write_at(&sealed, at as u64, &[0]).unwrap();
        let restored = opened(&target, 9);
        assert_eq!(restored.recovered.outcome, OpenOutcome::NewActor { reason: RotationReason::Corruption });
        assert!(!table(&restored).complete && table(&restored).clock.len() <= 40);
    }

    #[test]
    fn invalid_source_or_non_empty_target_is_refused() {
        let refused =
            |source: &MemoryDisk, target: &MemoryDisk| back_up(source, target, &[], &mut no_links).unwrap_err();
        let (disk, _) = source();
        let none = MemoryDisk::default();
        assert_eq!(refused(&disk, &disk.copied()), BackupError::NotEmpty);
        assert_eq!(refused(&none, &MemoryDisk::default()), BackupError::NoStore);
        let poisoned = disk.copied();
        put_marker(&poisoned, &poison_marker_name()).unwrap();
        assert_eq!(refused(&poisoned, &MemoryDisk::default()), BackupError::Poisoned);
        let missing = disk.copied();
        missing.remove(&key_file_name(1)).unwrap();
        let target = Arc::new(MemoryDisk::default());
        assert_eq!(refused(&missing, &target), BackupError::Missing(key_file_name(1)));
        assert_eq!(open(target.clone(), options(1)).err(), Some(OpenError::UnfinishedBackup));
        assert_eq!(refused(&target, &MemoryDisk::default()), OpenError::UnfinishedBackup.into());
    }
}
