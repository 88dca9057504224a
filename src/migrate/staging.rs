//! Replaces many files of a directory as one atomic step.
//!
//! The new files are first written under prefixed names. The commit record then lists the old files that have no successor.
//! From that point on, the installation only deletes and renames files, so it needs no space and can be repeated.

use crate::context::files;
use dunlin_host::data_dir::state_files::{replace_files, table};
use dunlin_store::{Disk, DiskError, FileName};
use std::sync::Arc;

const PREFIX: &str = "migrated-";

/// Exists from the commit until the end of the installation. It has one file name on each line.
const COMMIT_RECORD: &str = "migration";

/// The staged files of a directory, as a directory of their own.
#[derive(Debug)]
pub(crate) struct Staging<D>(Arc<D>);

/// Returns whether the directory has an unfinished installation.
pub(crate) fn is_committed<D: Disk>(disk: &D) -> bool {
    disk.list().is_ok_and(|names| names.iter().any(|name| name.0 == COMMIT_RECORD))
}

impl<D: Disk> Staging<D> {
    pub(crate) fn new(disk: Arc<D>) -> Self {
        Self(disk)
    }

    /// Deletes the staged files, unless the commit record exists. A commit that has failed may still have created it.
    pub(crate) fn discard(&self) -> Result<(), DiskError> {
        if self.0.list()?.iter().any(|name| name.0 == COMMIT_RECORD) {
            return Ok(());
        }
        self.list()?.iter().try_for_each(|name| self.remove(name))
    }

    /// Durably decides that the staged files, which must be synced, take the place of the files `replaced`.
    pub(crate) fn commit(&self, replaced: &[FileName]) -> Result<(), DiskError> {
        self.sync_dir()?;
        // A repeated installation must not delete a file that the first one has renamed.
        let staged = self.list()?;
        let obsolete = replaced.iter().filter(|name| staged.binary_search(name).is_err());
        let record: String = obsolete.map(|name| format!("{name}\n")).collect();
        replace_files(&*self.0, &[(COMMIT_RECORD, record.as_bytes())])
    }

    /// Carries out the commit.
    pub(crate) fn install(&self) -> Result<(), DiskError> {
        let disk = &*self.0;
        // An earlier process may have been killed before it synced the commit.
        disk.sync_dir()?;
        // Old releases refuse the new `node` file, which keeps them from repairing a half-installed directory.
        let node = FileName(table::NODE.name.into());
        if self.list()?.contains(&node) {
            disk.rename(&staged_name(&node), &node)?;
            disk.sync_dir()?;
        }
        for name in self.list()? {
            disk.rename(&staged_name(&name), &name)?;
        }
        let record = files::read(disk, COMMIT_RECORD)?.unwrap_or_default();
        let present = disk.list()?;
        for line in String::from_utf8_lossy(&record).lines() {
            let name = FileName(line.into());
            if present.binary_search(&name).is_ok() {
                disk.remove(&name)?;
            }
        }
        disk.sync_dir()?;
        disk.remove(&FileName(COMMIT_RECORD.into()))?;
        disk.sync_dir()
    }
}

fn staged_name(name: &FileName) -> FileName {
    FileName(format!("{PREFIX}{name}"))
}

impl<D: Disk> Disk for Staging<D> {
    type File = D::File;

    fn create(&self, name: &FileName) -> Result<D::File, DiskError> {
        self.0.create(&staged_name(name))
    }

    fn open(&self, name: &FileName) -> Result<D::File, DiskError> {
        self.0.open(&staged_name(name))
    }

    fn allocate(&self, file: &D::File, length: u64) -> Result<(), DiskError> {
        self.0.allocate(file, length)
    }

    fn write_at(&self, file: &D::File, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.0.write_at(file, offset, bytes)
    }

    fn read_at(&self, file: &D::File, offset: u64, length: usize) -> Result<Vec<u8>, DiskError> {
        self.0.read_at(file, offset, length)
    }

    fn sync(&self, file: &D::File) -> Result<(), DiskError> {
        self.0.sync(file)
    }

    fn len(&self, file: &D::File) -> Result<u64, DiskError> {
        self.0.len(file)
    }

    fn list(&self) -> Result<Vec<FileName>, DiskError> {
        let names = self.0.list()?;
        Ok(names.iter().filter_map(|name| Some(FileName(name.0.strip_prefix(PREFIX)?.into()))).collect())
    }

    fn remove(&self, name: &FileName) -> Result<(), DiskError> {
        self.0.remove(&staged_name(name))
    }

    fn rename(&self, from: &FileName, to: &FileName) -> Result<(), DiskError> {
        self.0.rename(&staged_name(from), &staged_name(to))
    }

    fn sync_dir(&self) -> Result<(), DiskError> {
        self.0.sync_dir()
    }

    fn free_space(&self) -> Result<(u64, u64), DiskError> {
        self.0.free_space()
    }

    /// The migration has already locked the whole directory.
    fn lock(&self) -> Result<(), DiskError> {
        Ok(())
    }
}
