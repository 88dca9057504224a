//! The state files of a data directory on the real file system.

use super::disk::RealDisk;
use super::state_files::table::Kind;
use super::state_files::{Contents, Damage, Owner, Scope, StateDirectory, StateError, StateFile};
use crate::process::error::ServeError;
use std::path::Path;
use std::sync::Arc;

/// A [`StateDirectory`] whose errors name its path. All methods block. A node writes only through clones of one value.
#[derive(Debug, Clone)]
pub struct DataDir(Arc<StateDirectory<RealDisk>>);

impl DataDir {
    /// Opens an existing directory, and changes nothing. Only the process that has locked it may write.
    pub fn open(path: &Path) -> Result<DataDir, ServeError> {
        // State files are replaced and never modified, so they need not be writable.
        let disk = RealDisk::open_read_only(path).map_err(StateError::from);
        let files = disk.and_then(|disk| StateDirectory::open(Arc::new(disk)));
        files.map(|files| DataDir(Arc::new(files))).map_err(|error| ServeError::from_state(path, &error))
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        self.0.disk().path()
    }

    /// See [`StateDirectory::owner`].
    pub fn owner(&self) -> Result<Option<Owner>, ServeError> {
        self.0.owner().map_err(|error| self.error(&error))
    }

    /// See [`StateDirectory::initialize`].
    pub fn initialize(&self, owner: Owner) -> Result<(), ServeError> {
        self.0.initialize(owner).map_err(|error| self.error(&error))
    }

    /// See [`StateFile::load`].
    pub fn load<T: Contents>(&self, file: &StateFile<T>) -> Result<Option<T>, ServeError> {
        file.load(&self.0).map_err(|error| self.error(&error))
    }

    /// See [`StateFile::save`].
    pub fn save<T: Contents>(&self, file: &StateFile<T>, value: &T) -> Result<(), ServeError> {
        file.save(&self.0, value).map_err(|error| self.error(&error))
    }

    /// See [`StateFile::remove`].
    pub fn remove<T: Contents>(&self, file: &StateFile<T>) -> Result<(), ServeError> {
        file.remove(&self.0).map_err(|error| self.error(&error))
    }

    /// See [`StateDirectory::check`].
    pub fn check(&self, scope: Scope) -> Result<Vec<Damage>, ServeError> {
        self.0.check(scope).map_err(|error| self.error(&error))
    }

    /// Fails unless each file that a node backup needs has a usable copy.
    pub fn check_restorable(&self) -> Result<(), ServeError> {
        for damage in self.check(Scope::BackedUp)? {
            if damage.is_lost && damage.spec.kind != Kind::Removable {
                return Err(self.error(&StateError::Lost(damage)));
            }
        }
        self.owner()?.map(drop).ok_or_else(|| self.error(&StateError::NoOwner))
    }

    /// Fails if a node must not start with its state files, and logs all other damage.
    pub(super) fn check_startable(&self) -> Result<(), ServeError> {
        for damage in self.check(Scope::StateFiles)? {
            if damage.is_fatal() {
                return Err(self.error(&StateError::Lost(damage)));
            }
            tracing::warn!(directory = %self.path().display(), "{damage}");
        }
        Ok(())
    }

    pub(super) fn files(&self) -> &StateDirectory<RealDisk> {
        &self.0
    }

    pub(super) fn error(&self, error: &StateError) -> ServeError {
        ServeError::from_state(self.path(), error)
    }

    /// Returns a temporary directory with an owner.
    #[cfg(test)]
    pub(super) fn temporary() -> (tempfile::TempDir, DataDir) {
        use dunlin_model::base::{ClusterId, NodeId};
        let home = tempfile::tempdir().unwrap();
        let directory = DataDir::open(home.path()).unwrap();
        directory.initialize(Owner { node: NodeId(1), cluster: ClusterId(2) }).unwrap();
        (home, directory)
    }
}
