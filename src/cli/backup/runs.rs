//! A run is an archive of export lines in the order of their keys. A key without siblings was deleted.

use super::archive::{ArchiveReader, ArchiveWriter};
use crate::process::paths::with_path;
use dunlin_api::{bytes_of, text_or_base64};
use dunlin_store::SecretKey;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use std::fs::File;
use std::io::{self, BufRead, Seek};
use std::iter::Take;
use std::path::PathBuf;

/// The number of runs that are merged into one. Each open run holds a block and a line in memory.
pub(super) const FAN_IN: usize = 16;

/// One line of a run.
#[derive(Debug)]
pub(super) struct Record {
    pub(super) key: Vec<u8>,
    pub(super) kind: RecordKind,
    pub(super) line: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RecordKind {
    /// A part of a large value. A record of another kind follows for the same key.
    Part,
    Values,
    Deletion,
}

#[derive(Deserialize)]
struct Outline {
    key: Option<String>,
    key_b64: Option<String>,
    siblings: Option<Vec<IgnoredAny>>,
}

/// Where temporary files go. They have no names, and are encrypted if the backup is.
#[derive(Clone)]
pub(super) struct Scratch {
    pub(super) directory: PathBuf,
    pub(super) key: Option<SecretKey>,
}

/// Reads the records of a run that have a prefix.
pub(super) struct Run {
    lines: Take<io::Lines<ArchiveReader<File>>>,
    name: String,
    prefix: Vec<u8>,
    next: Option<Record>,
}

/// Merges runs, of which a later one overrides the earlier ones. The number of open runs grows logarithmically.
#[derive(Default)]
pub(super) struct Runs {
    /// Oldest first, each with the number of merges that have led to it.
    runs: Vec<(u32, Run)>,
}

/// Returns the line that deletes `key`.
pub(super) fn deletion_line(key: &[u8]) -> String {
    match text_or_base64(key) {
        (Some(key), _) => json!({"key": key, "siblings": []}).to_string(),
        (None, key) => json!({"key_b64": key, "siblings": []}).to_string(),
    }
}

impl Record {
    pub(super) fn parse(line: String) -> io::Result<Record> {
        let Outline { key, key_b64, siblings } = serde_json::from_str(&line)?;
        let key = bytes_of(key.as_deref(), key_b64.as_deref()).ok_or(io::ErrorKind::InvalidData)?;
        let kind = match siblings.as_deref() {
            None => RecordKind::Part,
            Some([]) => RecordKind::Deletion,
            Some(_) => RecordKind::Values,
        };
        Ok(Record { key, kind, line })
    }
}

impl Scratch {
    pub(super) fn writer(&self) -> io::Result<ArchiveWriter<File>> {
        ArchiveWriter::new(tempfile::tempfile_in(&self.directory)?, self.key.as_ref(), None)
    }

    pub(super) fn read_back(&self, writer: ArchiveWriter<File>) -> io::Result<ArchiveReader<File>> {
        let mut file = writer.finish()?;
        file.rewind()?;
        ArchiveReader::new(file, self.key.as_slice())
    }

    pub(super) fn run_of(&self, writer: ArchiveWriter<File>) -> io::Result<Run> {
        Run::new(self.read_back(writer)?, "a temporary file".into(), &[])
    }
}

impl Run {
    /// `name` appears in errors.
    pub(super) fn new(archive: ArchiveReader<File>, name: String, prefix: &[u8]) -> io::Result<Run> {
        Run::of_first_lines(archive, usize::MAX, name, prefix)
    }

    /// Like [`Self::new`], for an archive of which only the next `lines` are in order.
    pub(super) fn of_first_lines(
        archive: ArchiveReader<File>,
        lines: usize,
        name: String,
        prefix: &[u8],
    ) -> io::Result<Run> {
        let mut run = Run { lines: archive.lines().take(lines), name, prefix: prefix.to_vec(), next: None };
        run.pop()?;
        Ok(run)
    }

    pub(super) fn pop(&mut self) -> io::Result<Option<Record>> {
        for line in &mut self.lines {
            let record = line.and_then(Record::parse).map_err(|error| with_path(&self.name, &error))?;
            if record.key.starts_with(&self.prefix) {
                return Ok(self.next.replace(record));
            }
        }
        Ok(self.next.take())
    }

    pub(super) fn key(&self) -> Option<&[u8]> {
        self.next.as_ref().map(|record| record.key.as_slice())
    }
}

impl Runs {
    /// Starts with a run that is too large to be worth copying.
    pub(super) fn with_base(base: Run) -> Runs {
        Runs { runs: vec![(u32::MAX, base)] }
    }

    /// Adds a run that all others override.
    pub(super) fn on_top_of(mut self, base: Run) -> Runs {
        self.runs.insert(0, (u32::MAX, base));
        self
    }

    /// Adds the newest run. This can merge earlier ones, which takes as long as copying them.
    pub(super) fn push(&mut self, run: Run, scratch: &Scratch) -> io::Result<()> {
        if run.key().is_none() {
            return Ok(());
        }
        let mut level = 0;
        self.runs.push((level, run));
        while self.runs.iter().filter(|(other, _)| *other == level).count() == FAN_IN {
            let mut merged = Runs { runs: self.runs.split_off(self.runs.len() - FAN_IN) };
            let mut writer = scratch.writer()?;
            while let Some(record) = merged.pop()? {
                writer.write_line(&record.line)?;
            }
            level += 1;
            self.runs.push((level, scratch.run_of(writer)?));
        }
        Ok(())
    }

    /// Returns the key of the next record.
    pub(super) fn key(&self) -> Option<&[u8]> {
        self.runs.iter().filter_map(|(_, run)| run.key()).min()
    }

    /// Returns the next record of the newest run that has the lowest key.
    pub(super) fn pop(&mut self) -> io::Result<Option<Record>> {
        let Some(key) = self.key().map(<[u8]>::to_vec) else { return Ok(None) };
        let mut with_key = self.runs.iter_mut().map(|(_, run)| run).filter(|run| run.key() == Some(&key));
        let newest = with_key.next_back();
        for older in with_key {
            while older.key() == Some(&key) {
                older.pop()?;
            }
        }
        newest.map_or(Ok(None), Run::pop)
    }
}
