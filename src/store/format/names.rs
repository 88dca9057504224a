//! The names of all files that the store keeps in a data directory.

use super::error::OpenError;
use super::location::Sequence;
use crate::FileName;

pub(crate) fn manifest_name() -> FileName {
    FileName("manifest".into())
}

/// Returns the temporary name of a manifest that is being written.
pub(crate) fn new_manifest_name() -> FileName {
    FileName("manifest.new".into())
}

/// Returns the name of the file with the wrapped data keys.
pub(crate) fn keys_name() -> FileName {
    FileName("keys".into())
}

/// Returns the temporary name of a `keys` file that is being written.
pub(crate) fn new_keys_name() -> FileName {
    FileName("keys.new".into())
}

/// Returns the name of the marker that makes recovery reset all clocks. It is created after a failed write or sync
/// (fsync rule), and exists while recovery repairs corruption.
pub(crate) fn poison_marker_name() -> FileName {
    FileName("poisoned".into())
}

/// Returns the name of the marker that makes recovery verify every record. It is created after a failed read.
pub(crate) fn verify_marker_name() -> FileName {
    FileName("needs-verification".into())
}

/// Returns the name of the marker that exists in a backup until it is complete.
pub(crate) fn unfinished_backup_name() -> FileName {
    FileName("backup-unfinished".into())
}

/// Returns the name of the marker that identifies the data directory of a newly created cluster.
pub(crate) fn genesis_name() -> FileName {
    FileName("genesis".into())
}

/// Returns the name of the file that holds the change log between a clean shutdown and the next start.
pub(crate) fn change_log_name() -> FileName {
    FileName("change-log".into())
}

pub(crate) fn segment_name(segment: u32) -> FileName {
    FileName(format!("segment-{segment:08x}.log"))
}

/// Returns the temporary name of a preallocated segment or a compaction output. Recovery deletes such files.
pub(crate) fn unfinished_name(segment: u32) -> FileName {
    FileName(format!("segment-{segment:08x}.new"))
}

/// Returns the new name for a segment with an unreadable header. The file is kept only for the operator.
pub(crate) fn quarantine_name(segment: u32) -> FileName {
    FileName(format!("corrupt-{segment:08x}.log"))
}

/// Returns the name of the file that identifies the records of an unsealed segment.
pub(crate) fn identifiers_name(segment: u32) -> FileName {
    FileName(format!("records-{segment:08x}.ids"))
}

pub(crate) fn segment_of_identifiers(name: &FileName) -> Option<u32> {
    number_in(name, identifiers_name)
}

pub(crate) fn key_file_name(segment: u32) -> FileName {
    FileName(format!("keys-{segment:08x}.idx"))
}

/// Returns the name of a segment's index file. `stamp` identifies its definitions and the segment's contents.
pub(crate) fn index_file_name(segment: u32, stamp: u64) -> FileName {
    FileName(format!("index-{segment:08x}-{stamp:016x}.terms"))
}

/// Returns the segment and the stamp if `name` is an index file.
pub(crate) fn parse_index_file_name(name: &FileName) -> Option<(u32, u64)> {
    let stamp = u64::from_str_radix(name.0.split(['-', '.']).nth(2)?, 16).ok()?;
    Some((number_in(name, |segment| index_file_name(segment, stamp))?, stamp))
}

pub(crate) fn is_index_file(name: &FileName) -> bool {
    parse_index_file_name(name).is_some()
}

/// Returns the name of a merged file. `family` identifies the kind of its entries, and `stamp` its segments.
pub(crate) fn merged_file_name(family: u64, stamp: u64) -> FileName {
    FileName(format!("merged-{family:016x}-{stamp:016x}.keys"))
}

/// Returns the family and the stamp if `name` is a merged file.
pub(crate) fn parse_merged_file_name(name: &FileName) -> Option<(u64, u64)> {
    let stamp = u64::from_str_radix(name.0.split(['-', '.']).nth(2)?, 16).ok()?;
    Some((number_in(name, |family| merged_file_name(family, stamp))?, stamp))
}

/// Returns the name of the checkpoint that covers all records up to `sequence`.
pub(crate) fn checkpoint_name(sequence: Sequence) -> FileName {
    FileName(format!("checkpoint-{:016x}", sequence.0))
}

/// Returns the segment number if `name` is a segment file.
pub(crate) fn segment_of(name: &FileName) -> Option<u32> {
    number_in(name, segment_name)
}

/// Returns the segment number if `name` is a key file.
pub(crate) fn segment_of_key_file(name: &FileName) -> Option<u32> {
    number_in(name, key_file_name)
}

pub(crate) fn is_unfinished(name: &FileName) -> bool {
    number_in(name, unfinished_name).is_some()
}

pub(crate) fn is_quarantine(name: &FileName) -> bool {
    number_in(name, quarantine_name).is_some()
}

pub(crate) fn is_checkpoint(name: &FileName) -> bool {
    number_in(name, |sequence| checkpoint_name(Sequence(sequence))).is_some()
}

/// Returns the number for which `name_of` produces exactly `name`.
fn number_in<N: Copy + TryFrom<u64>>(name: &FileName, name_of: impl Fn(N) -> FileName) -> Option<N> {
    let digits = name.0.split(['-', '.']).nth(1)?;
    let number = N::try_from(u64::from_str_radix(digits, 16).ok()?).ok()?;
    (name_of(number) == *name).then_some(number)
}

/// Returns whether `name` is the manifest of a pre-release store, which called that file `identity`.
fn is_pre_release_manifest(name: &FileName) -> bool {
    matches!(name.0.as_str(), "identity" | "identity.new")
}

/// Fails if the file names show that the directory must be neither opened nor repaired.
pub(crate) fn check_usable(names: &[FileName]) -> Result<(), OpenError> {
    if names.contains(&unfinished_backup_name()) {
        return Err(OpenError::UnfinishedBackup);
    }
    if names.iter().any(is_pre_release_manifest) {
        return Err(OpenError::PreReleaseFormat);
    }
    Ok(())
}

/// Returns whether the store creates or reads a file of this name. The store ignores all other files.
pub fn is_store_file(name: &FileName) -> bool {
    let markers = [genesis_name(), unfinished_backup_name()];
    let own = [manifest_name(), new_manifest_name(), keys_name(), new_keys_name(), change_log_name()];
    own.contains(name)
        || markers.contains(name)
        || is_unfinished(name)
        || is_index_file(name)
        || parse_merged_file_name(name).is_some()
        || segment_of_identifiers(name).is_some()
        || is_evidence_of_log(name)
}

/// Returns whether this file holds records: a segment, or one that is still being written.
pub fn is_segment_file(name: &FileName) -> bool {
    segment_of(name).is_some() || is_unfinished(name)
}

/// Returns whether this file can exist only after a log was started. A directory that has one is never new.
pub(crate) fn is_evidence_of_log(name: &FileName) -> bool {
    [poison_marker_name(), verify_marker_name()].contains(name)
        || is_pre_release_manifest(name)
        || segment_of(name).is_some()
        || segment_of_key_file(name).is_some()
        || is_quarantine(name)
        || is_checkpoint(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CodecOptions, Disk, Encryption, MemoryDisk, OpenOptions, SecretKey, open};
    use std::sync::Arc;

    #[test]
    fn recognizes_exactly_the_files_that_a_store_creates() {
        let disk = Arc::new(MemoryDisk::default());
        let secret = SecretKey::new([1; 32]);
        let encryption = Encryption { master_keys: vec![secret.clone()], fresh_data_key: secret };
        let options = OpenOptions {
            codec: CodecOptions { encryption: Some(encryption), ..CodecOptions::default() },
            ..OpenOptions::new(dunlin_model::causal::Actor(7), 4096)
        };
        let mut log = open(disk.clone(), options).unwrap().log;
        let body = crate::Body::Join { dots: dunlin_model::causal::DotSet::EMPTY };
        let record = crate::Record { partition: dunlin_model::ring::PartitionId(1), body };
        (0..300).for_each(|_| drop(log.append(std::slice::from_ref(&record)).unwrap()));
        log.run_jobs().unwrap();
        let names = disk.list().unwrap();
        let has = |part: &str| names.iter().any(|name| name.0.contains(part));
        assert!([".log", ".idx", "checkpoint-"].into_iter().all(has), "{names:?}");
        assert!(names.contains(&manifest_name()) && names.contains(&keys_name()), "{names:?}");
        assert_eq!(names.iter().find(|name| !is_store_file(name)), None);
        assert!(is_store_file(&quarantine_name(7)) && is_store_file(&unfinished_name(7)));
        assert!(is_store_file(&new_keys_name()) && is_store_file(&FileName("identity".into())));
    }

    #[test]
    fn numbered_names_must_match_exactly() {
        assert_eq!(segment_of(&segment_name(0xab)), Some(0xab));
        assert_eq!(segment_of_key_file(&key_file_name(0xab)), Some(0xab));
        assert!(is_unfinished(&unfinished_name(0xab)) && is_checkpoint(&checkpoint_name(Sequence(0xab))));
        assert!(!is_unfinished(&segment_name(0xab)) && !is_unfinished(&new_manifest_name()));
        assert_eq!((segment_of(&manifest_name()), segment_of_key_file(&manifest_name())), (None, None));
        assert!(!is_checkpoint(&manifest_name()) && is_store_file(&index_file_name(0xab, 0xcd)));
        for name in [
            "segment-ab.log",
            "segment-000000AB.log",
            "segment-+00000ab.log",
            "segment-000000ab.tmp",
            "segment-00000001.log.bak",
            "segment-ab.new",
            "segment-000000AB.new",
            "keys-ab.idx",
            "keys-000000AB.idx",
            "keys-+00000ab.idx",
            "keys-000000ab.new",
            "index-000000ab-cd.terms",
            "checkpoint",
            "checkpoint-",
            "checkpoint-ab",
            "checkpoint-00000000000000AB",
            "corrupt-7.log",
            "manifest~",
            "layout.json",
        ] {
            assert!(!is_store_file(&FileName(name.into())), "{name}");
        }
    }
}
