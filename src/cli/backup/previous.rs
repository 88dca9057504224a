//! Keeps `dunlin backup --force` from replacing the backup of another cluster, or any backup by one that lacks most of its keys.

use super::archive::ArchiveReader;
use super::manifest::Manifest;
use crate::data::entry::Line;
use crate::data::input::open::BACKUP_MAGIC;
use anyhow::{Result, anyhow, bail, ensure};
use dunlin_model::base::{ClusterId, KeyPrefix};
use dunlin_store::SecretKey;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::Path;
use std::time::SystemTime;

const REMEDY: &str = "Check --url; to back up this cluster anyway, choose another name or move the file away";

/// A backup is not replaced by one that is smaller by more than this factor.
const MAX_SHRINK_FACTOR: u64 = 2;

/// The numbers of keys in a backup. Many short-lived keys must not hide the loss of the permanent ones.
#[derive(Default)]
pub(super) struct KeyCounts {
    pub(super) all: u64,
    pub(super) permanent: u64,
}

/// The file that a new backup replaces.
#[derive(Default)]
pub(super) struct PreviousBackup {
    /// The prefix of all its keys, or `None` if the file is not a backup.
    prefix: Option<KeyPrefix>,
    /// Its unexpired keys.
    keys: KeyCounts,
    /// The size of the file if not all keys could be counted, and otherwise 0.
    unreadable_bytes: u64,
}

impl PreviousBackup {
    /// Fails if the file is a backup of another cluster, or if its cluster cannot be read with `keys`.
    pub(super) fn open(path: &Path, keys: &[SecretKey], cluster: Option<ClusterId>) -> Result<PreviousBackup> {
        Self::read(path, keys, cluster).map_err(|error| anyhow!("the existing file was kept: {error}. {REMEDY}"))
    }

    fn read(path: &Path, keys: &[SecretKey], cluster: Option<ClusterId>) -> Result<PreviousBackup> {
        let mut file = BufReader::new(File::open(path)?);
        if !file.fill_buf()?.starts_with(&BACKUP_MAGIC) {
            return Ok(PreviousBackup::default());
        }
        let archive = ArchiveReader::new(file, keys)?;
        if cluster.is_some_and(|cluster| archive.is_of(cluster)) {
            if archive.is_encrypted() && keys.is_empty() {
                bail!("it is encrypted, and the new backup would not be; pass --encryption-key-file");
            }
            let mut previous = PreviousBackup { prefix: Some(KeyPrefix::default()), ..PreviousBackup::default() };
            // A file that is corrupt, or has an earlier encryption key, must not stop further full backups.
            if previous.count_keys(archive).is_err() {
                previous.unreadable_bytes = path.metadata()?.len();
            }
            return Ok(previous);
        }
        let mut lines = archive.split(b'\n');
        let first = lines.next().transpose().map_err(|error| anyhow!("it may be of another cluster, and {error}"))?;
        let manifest: Manifest = serde_json::from_slice(&first.unwrap_or_default())?;
        if let Some(previous) = manifest.cluster_id
            && let Some(cluster) = cluster
        {
            bail!("it is a backup of cluster {previous}, but the URL leads to cluster {cluster}");
        }
        bail!("it may be of another cluster, because it records no cluster id")
    }

    fn count_keys(&mut self, archive: impl BufRead) -> io::Result<()> {
        let mut lines = archive.split(b'\n');
        let manifest: Manifest = serde_json::from_slice(&lines.next().transpose()?.unwrap_or_default())?;
        self.prefix = Some(manifest.prefix.unwrap_or_default());
        let now = SystemTime::now();
        for line in lines {
            if let Ok(Line::Entry(entry)) = Line::parse(&line?) {
                self.keys.all += u64::from(entry.is_live_at(now));
                self.keys.permanent += u64::from(entry.is_permanent());
            }
        }
        Ok(())
    }

    /// Returns whether `key` has the prefix of this backup.
    pub(super) fn covers(&self, key: &[u8]) -> bool {
        self.prefix.as_ref().is_some_and(|prefix| key.starts_with(prefix.as_bytes()))
    }

    /// Fails unless a backup of `prefix` includes the whole prefix of this backup.
    pub(super) fn check_prefix(&self, prefix: &[u8]) -> Result<()> {
        ensure!(
            self.prefix.as_ref().is_none_or(|own| own.as_bytes().starts_with(prefix)),
            "the existing file was kept, because it may have keys outside this prefix; choose another name or move the \
             file away"
        );
        Ok(())
    }

    /// Fails if the new backup is much smaller, as after a mass deletion. `keys` counts its keys that this backup covers.
    pub(super) fn check_size(&self, keys: &KeyCounts, bytes: u64) -> Result<()> {
        let counts = [(self.keys.all, keys.all, "keys"), (self.keys.permanent, keys.permanent, "keys without a TTL")];
        for (old, new, kind) in counts {
            ensure!(
                new * MAX_SHRINK_FACTOR >= old,
                "the existing file was kept, because it has {old} {kind} and the new backup has {new}. {REMEDY}"
            );
        }
        ensure!(
            bytes * MAX_SHRINK_FACTOR >= self.unreadable_bytes,
            "the existing file was kept, because it has {} bytes and the new backup has {bytes}. {REMEDY}",
            self.unreadable_bytes
        );
        Ok(())
    }
}
