//! Writes and reads restore points. A file has a [`Header`] as its first line, and then a run.

use super::directory::{FileKind, FileName, list};
use crate::backup::archive::{ArchiveReader, ArchiveWriter};
use crate::backup::manifest::Manifest;
use crate::backup::new_file::NewFile;
use crate::backup::runs::{RecordKind, Run, Runs, Scratch};
use crate::data::namespaces::Namespace;
use crate::process::paths::with_path;
use dunlin_api::Timestamp;
use dunlin_model::base::KeyPrefix;
use dunlin_store::SecretKey;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, ErrorKind};
use std::path::{Path, PathBuf};

/// The properties that all files of a directory share.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Origin {
    pub(super) cluster_id: Option<String>,
    pub(super) prefix: KeyPrefix,
    pub(super) is_encrypted: bool,
    /// The id of a restore derives from this random number.
    pub(super) secret: [u64; 2],
}

/// Describes a restore point.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) origin: Origin,
    pub(super) number: u64,
    /// A random id. Two copies of a directory can continue differently, so the number does not suffice.
    pub(super) id: u64,
    /// The id of the restore point that this file changes, or `None` in a base.
    pub(super) previous: Option<u64>,
    /// The restore point has all earlier writes.
    pub(super) started_at: Timestamp,
    /// It has no later write.
    pub(super) ended_at: Timestamp,
    /// The backup resumes from this position in the change logs.
    pub(super) cursor: String,
    /// The prefixes of the restores that were unfinished.
    pub(super) restoring: Vec<KeyPrefix>,
    /// For each of those prefixes, the ends of the restore points that can repeat or undo its restore. They do not expire.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) pinned: Vec<(KeyPrefix, Timestamp)>,
    /// A JSON Patch (RFC 6902) for the previous result of [`policies_of`], or in a base for null.
    pub(super) policies: json_patch::Patch,
}

/// The contents of a restore point.
pub(super) struct State {
    pub(super) header: Header,
    pub(super) policies: Value,
    pub(super) records: Runs,
}

/// The restore points in one directory.
#[derive(Clone)]
pub(super) struct Points {
    directory: PathBuf,
    keys: Vec<SecretKey>,
    scratch: Scratch,
}

/// Returns a manifest with its namespaces as an object. In an array, one insertion would change all later elements.
pub(super) fn policies_of(mut manifest: Manifest) -> io::Result<Value> {
    manifest.created_at.clear();
    let mut namespaces = serde_json::Map::new();
    for namespace in std::mem::take(&mut manifest.namespaces) {
        namespaces.insert(namespace.prefix.as_bytes().escape_ascii().to_string(), serde_json::to_value(namespace)?);
    }
    Ok(serde_json::to_value((manifest, namespaces))?)
}

/// Returns the namespaces whose `conflicts` differs between two results of [`policies_of`], of which one may be null.
pub(super) fn changed_conflict_policies(before: &Value, after: &Value) -> io::Result<BTreeSet<KeyPrefix>> {
    let mut changed = BTreeSet::new();
    for (one, other) in [(before, after), (after, before)] {
        for (name, namespace) in one.get(1).and_then(Value::as_object).into_iter().flatten() {
            if namespace.get("conflicts") != other.get(1).and_then(|all| all.get(name)?.get("conflicts")) {
                changed.insert(Namespace::deserialize(namespace)?.prefix);
            }
        }
    }
    Ok(changed)
}

impl Header {
    /// Returns the prefixes of the unfinished restores that were writing keys with `prefix`.
    pub(super) fn restores_of(&self, prefix: &[u8]) -> impl Iterator<Item = &KeyPrefix> {
        let prefix = KeyPrefix::new(prefix);
        self.restoring.iter().filter(move |other| other.overlaps(&prefix) && other.overlaps(&self.origin.prefix))
    }

    pub(super) fn file_name(&self) -> FileName {
        let kind = if self.previous.is_some() { FileKind::Changes } else { FileKind::Base };
        FileName { number: self.number, kind, ended_at: self.ended_at.0 }
    }
}

impl State {
    pub(super) fn manifest(&self) -> io::Result<Manifest> {
        let (mut manifest, namespaces): (Manifest, serde_json::Map<_, _>) = Deserialize::deserialize(&self.policies)?;
        manifest.namespaces = serde_json::from_value(namespaces.into_values().collect())?;
        manifest.namespaces.sort_by(|one, other| one.prefix.cmp(&other.prefix));
        manifest.created_at = self.header.ended_at.to_string();
        Ok(manifest)
    }
}

impl Points {
    /// New files are encrypted with the first of `keys`. Temporary files go to `temporary`.
    pub(super) fn new(directory: &Path, keys: Vec<SecretKey>, temporary: &Path) -> Points {
        let scratch = Scratch { directory: temporary.into(), key: keys.first().cloned() };
        Points { directory: directory.into(), keys, scratch }
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(super) fn scratch(&self) -> &Scratch {
        &self.scratch
    }

    pub(super) fn files(&self) -> io::Result<Vec<FileName>> {
        list(&self.directory)
    }

    /// Returns the origin of the files, if there are any. One corrupt file does not make this fail.
    pub(super) fn origin(&self) -> io::Result<Option<Origin>> {
        let files = self.files()?;
        let Some((first, last)) = files.first().zip(files.last()) else { return Ok(None) };
        Ok(Some(self.open(*last, &[]).or_else(|_| self.open(*first, &[]))?.0.origin))
    }

    /// Returns the header of a file, and its records with `prefix`.
    pub(super) fn open(&self, name: FileName, prefix: &[u8]) -> io::Result<(Header, Run)> {
        let open = || {
            let mut archive = ArchiveReader::new(File::open(self.directory.join(name.to_string()))?, &self.keys)?;
            let mut line = String::new();
            archive.read_line(&mut line)?;
            let header: Header = serde_json::from_str(&line)?;
            if header.file_name() != name {
                return Err(invalid(format!("the file has the contents of {}", header.file_name())));
            }
            Ok((header, archive))
        };
        let (header, archive) = open().map_err(|error| with_path(name.to_string(), &error))?;
        Ok((header, Run::new(archive, name.to_string(), prefix)?))
    }

    /// Returns the keys with `prefix` at the restore point of the file `point`. Fails if a needed file is missing.
    pub(super) fn state(&self, point: FileName, prefix: &[u8]) -> io::Result<State> {
        let mut wanted = None;
        let (base, changes) = self.chain(point, |file| {
            let header = self.open(file, &[])?.0;
            let is_wanted = wanted.is_none_or(|id| id == header.id);
            if is_wanted {
                wanted = header.previous;
            }
            Ok(is_wanted)
        })?;
        let (header, run) = self.open(base, prefix)?;
        let mut state = State { policies: Value::Null, records: Runs::with_base(run), header };
        json_patch::patch(&mut state.policies, &state.header.policies).map_err(io::Error::other)?;
        for file in changes {
            let (header, run) = self.open(file, prefix)?;
            json_patch::patch(&mut state.policies, &header.policies).map_err(io::Error::other)?;
            state.records.push(run, &self.scratch)?;
            state.header = header;
        }
        Ok(state)
    }

    /// Returns the base of a restore point and its changes, oldest first. It goes back from `point`, and of the files with
    /// each earlier number it takes the newest that `accepts`.
    fn chain(
        &self,
        point: FileName,
        mut accepts: impl FnMut(FileName) -> io::Result<bool>,
    ) -> io::Result<(FileName, Vec<FileName>)> {
        let files = self.files()?;
        let mut changes = Vec::<FileName>::new();
        for &file in files.iter().rev() {
            let is_candidate = match changes.last() {
                Some(next) => next.number.checked_sub(1) == Some(file.number),
                None => FileName { kind: point.kind, ..file } == point,
            };
            if !is_candidate || !accepts(file)? {
                continue;
            }
            if file.kind == FileKind::Base {
                changes.reverse();
                return Ok((file, changes));
            }
            changes.push(file);
        }
        let first = changes.pop().unwrap_or(point);
        Err(broken_before(first, &files))
    }

    /// Writes a file and makes its contents durable.
    pub(super) fn write(&self, header: &Header, mut records: Runs) -> io::Result<NewFile> {
        let file = NewFile::create(&self.directory)?;
        let mut archive = ArchiveWriter::new(file.file(), self.keys.first(), None)?;
        archive.write_line(&serde_json::to_string(header)?)?;
        let mut follows_part = false;
        while let Some(record) = records.pop()? {
            // A base needs a deletion only to cancel the parts of a value that was deleted while it was read.
            if record.kind != RecordKind::Deletion || header.previous.is_some() || follows_part {
                archive.write_line(&record.line)?;
            }
            follows_part = record.kind == RecordKind::Part;
        }
        archive.finish()?.sync_all()?;
        Ok(file)
    }

    /// Returns the files that the restore point of `point` needs. Fails unless it is the last one, and has all of them.
    /// Reads only the names.
    pub(super) fn check_names(&self, point: FileName) -> io::Result<Vec<FileName>> {
        if self.files()?.last().is_some_and(|last| last.ended_at > point.ended_at) {
            return Err(invalid("another program has added files to the backup".into()));
        }
        let deleted = |_| invalid("files of the backup were deleted; use --keep to limit its size".into());
        let (base, mut needed) = self.chain(point, |_| Ok(true)).map_err(deleted)?;
        needed.push(base);
        Ok(needed)
    }

    /// Reads all files, and passes their headers to `visit`. Fails if one is corrupt, or lacks the file that it changes.
    pub(super) fn verify(&self, mut visit: impl FnMut(&Header)) -> io::Result<()> {
        let files = self.files()?;
        let mut ids = BTreeSet::new();
        for &file in files.iter().skip_while(|file| file.kind != FileKind::Base) {
            let (header, mut run) = self.open(file, &[])?;
            while run.pop()?.is_some() {}
            if header.previous.is_some_and(|previous| !ids.contains(&previous)) {
                return Err(broken_before(file, &files));
            }
            ids.insert(header.id);
            visit(&header);
        }
        Ok(())
    }
}

/// Returns the error for a file of changes whose predecessor is not among `files`.
fn broken_before(file: FileName, files: &[FileName]) -> io::Error {
    let Some(earlier) = files.iter().rfind(|other| other.ended_at < file.ended_at) else {
        return invalid("the base file of this restore point is missing".into());
    };
    invalid(format!(
        "the file before {file} is missing or belongs to another backup; the last restore point before it is --at {}",
        Timestamp(earlier.ended_at)
    ))
}

fn invalid(problem: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, problem)
}
