//! Keeps `dunlin backup --force` from replacing the backup of another cluster, or any backup by an empty one.

use super::archive::ArchiveReader;
use super::manifest::Manifest;
use crate::data::entry::Line;
use crate::data::input::open::BACKUP_MAGIC;
use anyhow::{Result, anyhow, bail, ensure};
use dunlin_model::base::ClusterId;
use dunlin_store::SecretKey;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::time::SystemTime;

const REMEDY: &str = "Check --url; to back up this cluster anyway, choose another name or move the file away";

/// The file that a new backup replaces.
#[derive(Default)]
pub(super) struct PreviousBackup {
    /// Whether the file has unexpired keys.
    has_keys: bool,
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
            let has_keys = lines.any(
                |line| matches!(Line::parse(&line), Ok(Line::Entry(entry)) if entry.is_live_at(SystemTime::now())),
            );
            return Ok(PreviousBackup { has_keys });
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

    /// Fails if a backup with this number of keys would lose all keys, as after a restart in in-memory mode.
    pub(super) fn check_replaceable(&self, keys: u64) -> Result<()> {
        ensure!(
            keys > 0 || !self.has_keys,
            "the existing file was kept, because it has keys and the new backup has none. {REMEDY}"
        );
        Ok(())
    }
}
