//! Reads the files in a directory and its subdirectories.

use super::record::{Location, NewValue, Record, RecordError};
use super::template::KeyTemplate;
use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use walkdir::{DirEntry, WalkDir};

/// The only field of a file in a key template: its path relative to the directory.
pub(super) const PATH_FIELD: &str = "path";

/// An iterator over the files, in order of their paths.
pub(super) struct Directory {
    root: PathBuf,
    /// The absolute path of `root`, without symbolic links.
    canonical_root: PathBuf,
    entries: walkdir::IntoIter,
    template: Option<KeyTemplate>,
}

/// A reader that fails at the end of the file if the file has changed since it was opened.
struct CheckedFile {
    file: File,
    opened: Metadata,
}

impl Directory {
    pub(super) fn open(root: &Path, template: Option<KeyTemplate>) -> io::Result<Directory> {
        let entries = WalkDir::new(root).min_depth(1).sort_by_file_name().into_iter();
        Ok(Directory { root: root.to_owned(), canonical_root: root.canonicalize()?, entries, template })
    }

    fn record(&self, entry: &DirEntry) -> Result<Record, RecordError> {
        let path = entry.path();
        if entry.file_type().is_symlink() {
            // A link in a downloaded archive could otherwise copy any file of this user into the cluster.
            match fs::canonicalize(path) {
                Ok(target) if target.starts_with(&self.canonical_root) && target.is_file() => {}
                _ => return Ok(Record::Skipped("the symbolic link does not lead to a file inside the directory")),
            }
        } else if !entry.file_type().is_file() {
            return Ok(Record::Skipped("it is not a regular file"));
        }
        let relative = path.strip_prefix(&self.root).map_err(io::Error::other)?.as_os_str().as_bytes();
        let key = match &self.template {
            Some(template) => template.key(|_| Ok(relative.to_vec()))?,
            None => relative.to_vec(),
        };
        let file = File::open(path)?;
        let opened = file.metadata()?;
        let size = opened.len();
        let content_type = mime_guess::from_path(path).first_raw();
        NewValue::new(key, Box::new(CheckedFile { file, opened }), size, content_type).map(Record::New)
    }
}

impl Iterator for Directory {
    type Item = (Location, Record);

    fn next(&mut self) -> Option<(Location, Record)> {
        loop {
            match self.entries.next()? {
                Ok(entry) if entry.file_type().is_dir() => {}
                Ok(entry) => {
                    let record = self.record(&entry).unwrap_or_else(Record::Invalid);
                    return Some((Location::File(entry.into_path()), record));
                }
                Err(error) => {
                    let location = Location::File(error.path().unwrap_or(&self.root).to_owned());
                    let cause =
                        error.into_io_error().unwrap_or_else(|| io::Error::other("the directories form a loop"));
                    return Some((location, Record::Invalid(cause.into())));
                }
            }
        }
    }
}

impl Read for CheckedFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.file.read(buffer)?;
        if length > 0 {
            return Ok(length);
        }
        let current = self.file.metadata()?;
        if current.len() != self.opened.len() || current.modified()? != self.opened.modified()? {
            return Err(io::Error::other("the file changed while it was read"));
        }
        Ok(0)
    }
}
