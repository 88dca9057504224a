//! Backs up the data directory of a running or stopped node. See docs/guide/backup.md.

use dunlin_host::data_dir::disk::RealDisk;
use dunlin_host::data_dir::state_files::table::{Backup, FILES, FileSpec};
use dunlin_host::data_dir::{DataDir, IN_MEMORY_FILE};
use dunlin_host::process::error::kind_of;
use dunlin_store::{BackupError, BackupSummary, Disk, DiskError, DiskErrorKind, FileName, Linked};
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

/// Backs up the data directory `data` into `to`, which must be empty and is created if necessary.
///
/// Files are hard-linked where possible and copied otherwise. The backup is durable when this function returns.
pub fn back_up(data: &Path, to: &Path) -> Result<BackupSummary, BackupError> {
    let source = RealDisk::open_read_only(data)?;
    if data.join(IN_MEMORY_FILE).exists() {
        let why = "this node keeps its data in memory, so back up the cluster with --url instead";
        return Err(failure("back up", data, &io::Error::other(why)).into());
    }
    let checked = DataDir::open(data).and_then(|directory| directory.check_restorable());
    checked.map_err(|error| failure("back up", data, &io::Error::other(error)))?;
    make(data, to).map_err(|error| failure("make", to, &error))?;
    let target = RealDisk::open(to)?;
    // Otherwise two backups could both find the directory empty.
    target.lock()?;
    let included = FILES.iter().filter(|spec| spec.backup == Backup::Included);
    let beside = Vec::from_iter(included.flat_map(FileSpec::names).map(FileName));
    dunlin_store::back_up(&source, &target, &beside, &mut |name| link(&source, &target, name))
}

/// Creates the target directory with owner-only permissions, because a backup contains the node's secrets.
fn make(data: &Path, to: &Path) -> io::Result<()> {
    let to = std::path::absolute(to)?;
    let missing: Vec<&Path> = to.ancestors().take_while(|directory| !directory.exists()).collect();
    if missing.iter().any(|directory| directory.file_name().is_none()) {
        return Err(io::Error::new(
            ErrorKind::InvalidInput,
            "the path must not contain .. after a directory that does not exist",
        ));
    }
    let there = to.ancestors().find(|directory| directory.exists()).unwrap_or(Path::new("/"));
    if fs::canonicalize(there)?.starts_with(fs::canonicalize(data)?) {
        return Err(io::Error::new(ErrorKind::InvalidInput, "the target is inside the data directory"));
    }
    for directory in missing.into_iter().rev() {
        DirBuilder::new().mode(0o700).create(directory)?;
        File::open(directory.parent().unwrap_or(there))?.sync_all()?;
    }
    Ok(())
}

fn link(source: &RealDisk, target: &RealDisk, name: &FileName) -> Result<Linked, DiskError> {
    match fs::hard_link(source.path().join(&name.0), target.path().join(&name.0)) {
        Ok(()) => Ok(Linked::Yes),
        Err(error) if kind_of(&error) == DiskErrorKind::Full => {
            Err(failure("link", &target.path().join(&name.0), &error))
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Err(failure("link", Path::new(&name.0), &error)),
        // Copying may still work: the link may have crossed file systems, be unsupported or forbidden, or exceed the
        // link limit.
        Err(_) => Ok(Linked::No),
    }
}

fn failure(operation: &'static str, path: &Path, error: &io::Error) -> DiskError {
    DiskError { kind: kind_of(error), operation, file: path.display().to_string(), detail: error.to_string() }
}
