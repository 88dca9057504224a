//! Keeps `dunlin backup --force` from replacing the backup of another cluster, or any backup by an empty one.

use super::archive::ArchiveReader;
use super::manifest::Manifest;
use crate::data::entry::{Line, key_bytes};
use crate::data::input::open::BACKUP_MAGIC;
use anyhow::{Result, anyhow, bail, ensure};
use dunlin_model::base::ClusterId;
use dunlin_store::SecretKey;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::time::SystemTime;

/// Maximum number of keys by which two backups are compared.
const MAX_SAMPLE_KEYS: usize = 1000;

const REMEDY: &str = "Check --url; to back up this cluster anyway, choose another name or move the file away";

/// The file that a new backup replaces. If either has no cluster id, they must have most of a sample of keys in common.
#[derive(Default)]
pub(super) struct PreviousBackup {
    /// Whether the file is of the same cluster and has unexpired keys, while the new backup has no key so far.
    loses_all_keys: bool,
    sampled: usize,
    /// The sampled keys that the new backup does not have so far.
    missing: BTreeSet<Vec<u8>>,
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
            // A file that is corrupt, or has an earlier encryption key, must not stop further backups.
            let mut lines = archive.split(b'\n').map_while(Result::ok).skip(1);
            let loses_all_keys = lines.any(
                |line| matches!(Line::parse(&line), Ok(Line::Entry(entry)) if entry.is_live_at(SystemTime::now())),
            );
            return Ok(PreviousBackup { loses_all_keys, ..PreviousBackup::default() });
        }
        let mut lines = archive.split(b'\n');
        let first = lines.next().transpose().map_err(|error| anyhow!("it may be of another cluster, and {error}"))?;
        let manifest: Manifest = serde_json::from_slice(&first.unwrap_or_default())?;
        if let Some(previous) = manifest.cluster_id
            && let Some(cluster) = cluster
        {
            bail!("it is a backup of cluster {previous}, but the URL leads to cluster {cluster}");
        }
        let mut sample = BTreeSet::new();
        while sample.len() < MAX_SAMPLE_KEYS
            && let Some(line) = lines.next()
        {
            if let Line::Entry(entry) = Line::parse(&line?).map_err(|error| anyhow!("{error}"))?
                && entry.is_live_at(SystemTime::now())
            {
                sample.insert(entry.key);
            }
        }
        Ok(PreviousBackup { loses_all_keys: false, sampled: sample.len(), missing: sample })
    }

    /// Records a key line of the new backup.
    pub(super) fn compare(&mut self, line: &Value) {
        self.loses_all_keys = false;
        if let Some(key) = key_bytes(line) {
            self.missing.remove(&key);
        }
    }

    /// Fails if the new backup lacks most of the sample, or is empty, as after a restart in in-memory mode.
    pub(super) fn check_replaceable(&self) -> Result<()> {
        ensure!(
            !self.loses_all_keys,
            "the existing file was kept, because it has keys and the new backup has none. {REMEDY}"
        );
        ensure!(
            2 * self.missing.len() <= self.sampled,
            "the existing file was kept: it seems to be of another cluster, because this one lacks {} of its first {} \
             keys. {REMEDY}",
            self.missing.len(),
            self.sampled
        );
        Ok(())
    }
}
