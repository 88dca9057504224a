//! Reads a backup file for a restore.

use crate::backup::archive::ArchiveReader;
use crate::backup::manifest::Manifest;
use crate::backup::pipe::open_input;
use crate::backup::runs::{Record, Run, Runs, Scratch};
use crate::data::entry::Line;
use dunlin_store::SecretKey;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead, Seek};
use std::path::Path;

/// A backup file that has been read once without errors.
pub(super) struct BackupFile {
    file: File,
    encryption_keys: Vec<SecretKey>,
    prefix: Vec<u8>,
    /// The number of lines before the first one that is out of order, if there is one.
    sorted_lines: Option<usize>,
    /// Identifies the backup and the prefix.
    pub(super) id: String,
    pub(super) keys: u64,
    /// The keys with a value of which the cluster had lost a part.
    pub(super) incomplete: Vec<Vec<u8>>,
}

impl BackupFile {
    /// Reads and checks the whole file. If it is encrypted, one of `encryption_keys` must be its key. With a `prefix`, the
    /// results have only those keys and their namespaces.
    pub(super) fn open(
        path: &Path,
        encryption_keys: Vec<SecretKey>,
        prefix: Option<&OsStr>,
    ) -> io::Result<(BackupFile, Manifest)> {
        let file = open_input(path)?;
        let archive = ArchiveReader::new(file.try_clone()?, &encryption_keys)?;
        let mut id = archive.id();
        let mut lines = archive.split(b'\n');
        let mut manifest: Manifest = serde_json::from_slice(&lines.next().transpose()?.unwrap_or_default())?;
        manifest.limit_to(prefix)?;
        // An interrupted restore must not allow a restore of other keys without --force.
        id.extend(manifest.prefix.iter().map(|prefix| format!("-{:.16}", blake3::hash(prefix.as_bytes()).to_hex())));
        let mut backup = BackupFile {
            file,
            encryption_keys,
            prefix: manifest.key_prefix().to_vec(),
            sorted_lines: None,
            id,
            keys: 0,
            incomplete: Vec::new(),
        };
        let mut previous = Vec::new();
        for (number, line) in lines.enumerate() {
            let line = Line::parse(&line?)
                .map_err(|error| io::Error::other(format!("key number {}: {error}", backup.keys + 1)))?;
            if line.key() < previous.as_slice() {
                backup.sorted_lines.get_or_insert(number);
            }
            previous = line.key().to_vec();
            if let Line::Entry(entry) = line
                && entry.key.starts_with(&backup.prefix)
            {
                backup.keys += 1;
                if entry.is_incomplete() {
                    backup.incomplete.push(entry.key);
                }
            }
        }
        if prefix.is_some() && backup.keys == 0 {
            return Err(io::Error::other("the backup has no keys with this prefix"));
        }
        Ok((backup, manifest))
    }

    /// Returns the records in the order of their keys. Earlier results become unusable.
    pub(super) fn records(&self, scratch: &Scratch) -> io::Result<Runs> {
        // The strong keys can follow the eventual ones, in several runs.
        let mut rest = Runs::default();
        if let Some(sorted_lines) = self.sorted_lines {
            let mut run = scratch.writer()?;
            let mut previous = Vec::new();
            for line in self.reopen()?.lines().skip(sorted_lines) {
                let Record { key, line, .. } = Record::parse(line?)?;
                if key < previous {
                    rest.push(scratch.run_of(std::mem::replace(&mut run, scratch.writer()?))?, scratch)?;
                }
                if key.starts_with(&self.prefix) {
                    run.write_line(&line)?;
                }
                previous = key;
            }
            rest.push(scratch.run_of(run)?, scratch)?;
        }
        let lines = self.sorted_lines.unwrap_or(usize::MAX);
        Ok(rest.on_top_of(Run::of_first_lines(self.reopen()?, lines, "the backup".into(), &self.prefix)?))
    }

    /// Returns a reader that is positioned at the first key.
    fn reopen(&self) -> io::Result<ArchiveReader<File>> {
        let mut file = self.file.try_clone()?;
        file.rewind()?;
        let mut archive = ArchiveReader::new(file, &self.encryption_keys)?;
        archive.skip_until(b'\n')?;
        Ok(archive)
    }
}
