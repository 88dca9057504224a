//! Restores the backup of one node into a data directory. See docs/guide/backup.md.

use dunlin_host::data_dir::DataDir;
use dunlin_host::data_dir::disk::RealDisk;
use dunlin_host::data_dir::identity::load_node_id;
use dunlin_store::{Disk, DiskErrorKind, Encryption, InspectDepth, OpenOutcome, RotationReason};
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

/// No node starts in a directory that has this file.
const UNFINISHED_FILE: &str = "backup-unfinished";

/// The contents of [`UNFINISHED_FILE`] once all other files in the directory are copies from a backup.
const COPYING: &str = "restore\n";

/// Marks the data directory of a new cluster, which holds no data.
const GENESIS_FILE: &str = "genesis";

/// What to do if the target of a backup or restore already has contents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Existing {
    /// The restore fails.
    Refuse,
    /// The restore replaces the existing data.
    Overwrite,
}

/// Checks that `backup` is a complete and intact node backup. Without `encryption`, encrypted records are checked only
/// against their checksums.
pub fn verify_node(backup: &Path, encryption: Option<&Encryption>) -> io::Result<()> {
    let directory = DataDir::open(backup).map_err(io::Error::other)?;
    if directory.owner().map_err(io::Error::other)?.is_none() {
        return Err(io::Error::other("the directory is not a node backup"));
    }
    let disk = Arc::new(RealDisk::open_read_only(backup).map_err(io::Error::other)?);
    let inspection = match encryption {
        Some(encryption) => dunlin_store::inspect_encrypted(&disk, encryption, InspectDepth::Records),
        None => dunlin_store::inspect(&disk, InspectDepth::Records),
    };
    let inspection = inspection.map_err(io::Error::other)?;
    if inspection.is_corrupt() || inspection.outcome != (OpenOutcome::NewActor { reason: RotationReason::Restored }) {
        return Err(io::Error::other(
            "the directory is corrupt, or was not written by `dunlin backup`; `dunlin inspect --verify` shows details",
        ));
    }
    directory.check_restorable().map_err(io::Error::other)
}

/// Copies a verified backup into the data directory `data`. Returns the directory to which the previous files were
/// moved, if there were any. No node starts on `data` until the copy is durable, and an interrupted call can be repeated.
pub fn restore_node(backup: &Path, data: &Path, existing: Existing) -> io::Result<Option<PathBuf>> {
    DirBuilder::new().recursive(true).mode(0o700).create(data)?;
    if fs::canonicalize(data)?.starts_with(fs::canonicalize(backup)?) {
        return Err(io::Error::other("the data directory must be outside the backup"));
    }
    let disk = RealDisk::open(data).map_err(io::Error::other)?;
    disk.lock().map_err(|error| match error.kind {
        DiskErrorKind::Locked => io::Error::other("a node is running in the data directory; stop it first"),
        _ => io::Error::other(error),
    })?;
    let is_resumed = fs::read(data.join(UNFINISHED_FILE)).is_ok_and(|text| text == COPYING.as_bytes());
    let is_data = |path: &PathBuf| !path.ends_with(UNFINISHED_FILE) && !path.ends_with(GENESIS_FILE);
    let mut moved_to = None;
    if !is_resumed && files(data)?.iter().any(is_data) {
        check_replaceable(backup, data, existing)?;
        moved_to = Some(move_aside(data)?);
    }
    mark_unfinished(data, COPYING)?;
    files(data)?.iter().filter(|path| !path.ends_with(UNFINISHED_FILE)).try_for_each(fs::remove_file)?;
    // Hard links would let the node's recovery modify the backup.
    for path in files(backup)? {
        let copy = data.join(path.file_name().unwrap_or_default());
        // The store's files must be writable even if the backup was made read-only.
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(copy)?;
        io::copy(&mut File::open(&path)?, &mut file)?;
        file.sync_all()?;
    }
    File::open(data)?.sync_all()?;
    fs::remove_file(data.join(UNFINISHED_FILE))?;
    File::open(data)?.sync_all()?;
    Ok(moved_to)
}

fn check_replaceable(backup: &Path, data: &Path, existing: Existing) -> io::Result<()> {
    // An unreadable id is a reason to restore, not to refuse.
    let restored = load_node_id(backup).ok().flatten();
    let present = load_node_id(data).ok().flatten();
    if present.is_some() && present != restored {
        return Err(io::Error::other("the data directory belongs to another node than the backup"));
    }
    match existing {
        Existing::Refuse => Err(io::Error::other("the data directory is not empty; --force moves its files aside")),
        Existing::Overwrite => Ok(()),
    }
}

/// Moves all files into a new subdirectory. The data directory itself stays, because it may be a mount point.
fn move_aside(data: &Path) -> io::Result<PathBuf> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let aside = data.join(format!("replaced-{}", now.as_millis()));
    DirBuilder::new().mode(0o700).create(&aside)?;
    mark_unfinished(data, "")?;
    for path in files(data)?.iter().filter(|path| !path.ends_with(UNFINISHED_FILE)) {
        fs::rename(path, aside.join(path.file_name().unwrap_or_default()))?;
    }
    File::open(&aside)?.sync_all()?;
    File::open(data)?.sync_all()?;
    Ok(aside)
}

fn mark_unfinished(data: &Path, text: &str) -> io::Result<()> {
    let mut file = File::create(data.join(UNFINISHED_FILE))?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    File::open(data)?.sync_all()
}

/// Lists a directory without its subdirectories, such as `lost+found`.
fn files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let paths: io::Result<Vec<PathBuf>> = fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect();
    Ok(paths?.into_iter().filter(|path| !path.is_dir()).collect())
}
