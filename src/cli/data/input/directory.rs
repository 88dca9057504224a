//! Reads the files in a directory and its subdirectories.

use super::open::BACKUP_MAGIC;
use super::record::{Location, NewValue, Record, RecordError};
use super::template::KeyTemplate;
use dunlin_host::data_dir::identity::load_node_id;
use dunlin_host::data_dir::join_files::AUTHORITY_FILE;
use dunlin_host::data_dir::state_files::table;
use rustix::fs::{Mode, OFlags, openat};
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Seek};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use walkdir::{DirEntry, WalkDir};

/// The only field of a file in a key template: its path relative to the directory.
pub(super) const PATH_FIELD: &str = "path";

/// Number of bytes at the start of a text file that determine its charset.
const MAX_DETECTION_BYTES: u64 = 1 << 20;

/// An upper bound on the size of the file that identifies a node.
const MAX_NODE_FILE_BYTES: u64 = 1 << 20;

/// An iterator over the files, in order of their paths.
pub(super) struct Directory {
    root: PathBuf,
    /// The absolute path of `root`, without symbolic links.
    canonical_root: PathBuf,
    opened_root: File,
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
        let entries = WalkDir::new(root).sort_by_file_name().into_iter();
        Ok(Directory {
            root: root.to_owned(),
            canonical_root: root.canonicalize()?,
            opened_root: File::open(root)?,
            entries,
            template,
        })
    }

    fn record(&self, entry: &DirEntry) -> Result<Record, RecordError> {
        let path = entry.path();
        let relative = path.strip_prefix(&self.root).map_err(io::Error::other)?;
        let file = if entry.file_type().is_symlink() {
            // A link in a downloaded archive could otherwise copy any file of this user into the cluster.
            let Some(target) = self.target_inside(path) else {
                return Ok(Record::Skipped("the symbolic link does not lead to a file inside the directory"));
            };
            self.open_without_links(&target)?
        } else if entry.file_type().is_file() {
            self.open_without_links(relative)?
        } else {
            return Ok(Record::Skipped("it is not a regular file"));
        };
        let relative = relative.as_os_str().as_bytes();
        let key = match &self.template {
            Some(template) => template.key(|_| Ok(relative.to_vec()))?,
            None => relative.to_vec(),
        };
        let opened = file.metadata()?;
        let start = read_start(&file)?;
        if start.starts_with(&BACKUP_MAGIC) {
            return Err(RecordError::HasSecrets);
        }
        let content_type = content_type_of(path, &start);
        let empty = NewValue::from_bytes(key, Vec::new(), content_type.as_deref())?;
        Ok(Record::New(NewValue { size: opened.len(), bytes: Box::new(CheckedFile { file, opened }), ..empty }))
    }

    /// Returns the target of `link` relative to the root, if it is a file below the root.
    fn target_inside(&self, link: &Path) -> Option<PathBuf> {
        let target = fs::canonicalize(link).ok()?;
        if !target.is_file() || target.parent().is_some_and(is_node_directory) {
            return None;
        }
        target.strip_prefix(&self.canonical_root).ok().map(Path::to_owned)
    }

    /// Opens a regular file below the root. Fails if another process has replaced a part of its path by a link or a
    /// pipe since the directory was read.
    fn open_without_links(&self, relative: &Path) -> io::Result<File> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let mut file = self.opened_root.try_clone()?;
        for name in relative {
            file = openat(&file, name, flags, Mode::empty())?.into();
        }
        if !file.metadata()?.is_file() {
            return Err(io::Error::other("the file was replaced during the import"));
        }
        Ok(file)
    }
}

/// Returns whether `path` is a node's data directory or backup, or comes from `dunlin cluster init`. All of these
/// contain private keys and secrets.
fn is_node_directory(path: &Path) -> bool {
    if path.join(AUTHORITY_FILE).exists() && path.join(table::LAYOUT.name).exists() {
        return true;
    }
    // The file name alone is not enough, because Node.js has a large program with the same name.
    let is_small_file = |file: Metadata| file.is_file() && file.len() <= MAX_NODE_FILE_BYTES;
    fs::metadata(path.join(table::NODE.name)).is_ok_and(is_small_file) && matches!(load_node_id(path), Ok(Some(_)))
}

/// Returns the content type for the file's extension. Browsers decode text as windows-1252 unless it names a charset.
fn content_type_of(path: &Path, start: &[u8]) -> Option<String> {
    let content_type = mime_guess::from_path(path).first_raw()?;
    let is_utf8 = match str::from_utf8(start) {
        Ok(text) => !text.is_ascii(),
        // The limit may have split the last character.
        Err(error) => error.error_len().is_none() && start.len() as u64 == MAX_DETECTION_BYTES,
    };
    if content_type.starts_with("text/") && is_utf8 {
        return Some(format!("{content_type}; charset=utf-8"));
    }
    Some(content_type.to_owned())
}

fn read_start(mut file: &File) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    file.take(MAX_DETECTION_BYTES).read_to_end(&mut start)?;
    file.rewind()?;
    Ok(start)
}

/// An imported directory is often a web site, whose visitors must not read hidden files. RFC 8615 reserves one name for
/// public ones.
fn is_private(name: &str) -> bool {
    name.starts_with('.') && name != ".well-known"
}

impl Iterator for Directory {
    type Item = (Location, Record);

    fn next(&mut self) -> Option<(Location, Record)> {
        loop {
            match self.entries.next()? {
                Ok(entry) if entry.depth() > 0 && is_private(&entry.file_name().to_string_lossy()) => {
                    if entry.file_type().is_dir() {
                        self.entries.skip_current_dir();
                    }
                    let skipped = Record::Skipped("hidden files often hold secrets; store it with a separate command");
                    return Some((Location::File(entry.into_path()), skipped));
                }
                // The root may be a link to a directory.
                Ok(entry) if entry.depth() == 0 || entry.file_type().is_dir() => {
                    if is_node_directory(entry.path()) {
                        self.entries.skip_current_dir();
                        return Some((Location::File(entry.into_path()), Record::Invalid(RecordError::HasSecrets)));
                    }
                }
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
