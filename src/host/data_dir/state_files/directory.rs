//! All state files of one data directory.

use super::copies::{self, Reading, replace_files};
use super::damage::{Damage, Defect, StateError};
use super::table::{Backup, FILES, FileSpec, Kind, Loss, NODE, implied_files, state_files};
use super::trailer::{Catalog, Owner, Trailer, WRITTEN_UNDER};
use dunlin_store::{Disk, DiskErrorKind};
use serde_json::json;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The files that a check covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// The whole table.
    All,
    /// The files that a node backup includes.
    BackedUp,
    /// The state files. A starting node needs only those plain files that its settings name.
    StateFiles,
}

/// The state files on a disk. All methods block. Any number of processes may read, but all writes must go through one value,
/// in the process that has locked the directory.
#[derive(Debug)]
pub struct StateDirectory<D> {
    disk: Arc<D>,
    /// Locked during each read and write.
    metadata: Mutex<Metadata>,
}

/// The source of the next trailer.
#[derive(Debug)]
struct Metadata {
    owner: Option<Owner>,
    generation: u64,
    catalog: Catalog,
}

impl Metadata {
    fn record(&mut self, spec: &FileSpec, generation: u64) {
        let lowest = match spec.kind {
            Kind::Mutable => generation,
            Kind::Constant | Kind::Plain => 0,
            Kind::Removable | Kind::Transient => return,
        };
        self.catalog.insert(spec.name.into(), lowest);
    }
}

impl<D: Disk> StateDirectory<D> {
    /// Reads all trailers, and changes nothing. The node that most copies name is the owner, and its newest copy has the
    /// catalog. Without any valid copy, the remaining files show which ones are lost.
    pub fn open(disk: Arc<D>) -> Result<Self, StateError> {
        let mut trailers = Vec::new();
        for spec in state_files() {
            for bytes in copies::read(&*disk, spec)?.into_iter().flatten() {
                if let Ok((trailer, _)) = Trailer::decode(&bytes) {
                    trailers.push(trailer);
                }
            }
        }
        let owners = || trailers.iter().map(|trailer| trailer.owner);
        let owner = owners().max_by_key(|owner| owners().filter(|other| other == owner).count());
        trailers.retain(|trailer| Some(trailer.owner) == owner);
        let metadata = match trailers.into_iter().max_by_key(|trailer| trailer.generation) {
            Some(Trailer { generation, catalog, .. }) => Metadata { owner, generation, catalog },
            None => {
                let names = disk.list()?;
                let implied = implied_files(|file| names.iter().any(|name| name.0 == file));
                Metadata { owner, generation: 0, catalog: implied.into_iter().map(|name| (name.into(), 0)).collect() }
            }
        };
        Ok(Self { disk, metadata: Mutex::new(metadata) })
    }

    /// Returns the disk.
    pub fn disk(&self) -> &D {
        &self.disk
    }

    /// Returns the owner, or `None` if the directory is not initialized.
    pub fn owner(&self) -> Result<Option<Owner>, StateError> {
        let is_initialized = self.load(&NODE)?.is_some();
        Ok(self.lock().owner.filter(|_| is_initialized))
    }

    /// Gives the directory an owner. Deletes the state files of any other owner, which an interrupted attempt to create a
    /// cluster leaves behind.
    pub fn initialize(&self, owner: Owner) -> Result<(), StateError> {
        let mut metadata = self.lock();
        if metadata.owner != Some(owner) {
            if metadata.owner.is_some() {
                state_files().try_for_each(|spec| copies::remove(self.disk(), spec))?;
            }
            *metadata = Metadata { owner: Some(owner), generation: 0, catalog: Catalog::new() };
        }
        self.write(&mut metadata, &NODE, &json!({ "owner": owner }).to_string())
    }

    /// Returns the damaged files, and changes nothing.
    pub fn check(&self, scope: Scope) -> Result<Vec<Damage>, StateError> {
        let metadata = self.lock();
        let names = self.disk.list()?;
        let mut found = Vec::new();
        for spec in FILES.iter().filter(|spec| scope != Scope::BackedUp || spec.backup == Backup::Included) {
            if spec.is_state_file() {
                let reading = self.read(&metadata, spec)?;
                if spec.loss != Loss::Reset {
                    reading.check_conclusive(spec)?;
                }
                found.extend(reading.damage(spec));
            } else if scope != Scope::StateFiles
                && metadata.catalog.contains_key(spec.name)
                && names.iter().all(|name| name.0 != spec.name)
            {
                found.push(Damage { spec, defects: vec![(spec.name.into(), Defect::Missing)], is_lost: true });
            }
        }
        Ok(found)
    }

    /// Returns whether the catalog lists the file.
    pub fn has_had(&self, spec: &FileSpec) -> bool {
        self.lock().catalog.contains_key(spec.name)
    }

    /// Gives each file two equal copies again, and resets lost files where the table allows it. After an error, continues
    /// with the other files and returns the first error.
    pub fn repair(&self) -> Result<(), StateError> {
        let metadata = &mut *self.lock();
        // The catalog must list only durable files, and a process may have crashed between a rename and its sync.
        self.disk.sync_dir()?;
        let mut result = Ok(());
        for spec in state_files() {
            result = result.and(self.repair_file(metadata, spec));
        }
        result.and(self.save_catalog(metadata))
    }

    /// Makes the catalog list exactly those plain files that exist now.
    pub fn record_plain_files(&self) -> Result<(), StateError> {
        let mut metadata = self.lock();
        let names = self.disk.list()?;
        for spec in FILES.iter().filter(|spec| spec.kind == Kind::Plain) {
            if names.iter().any(|name| name.0 == spec.name) {
                metadata.record(spec, 0);
            } else {
                metadata.catalog.remove(spec.name);
            }
        }
        self.save_catalog(&mut metadata)
    }

    pub(super) fn load(&self, spec: &'static FileSpec) -> Result<Option<String>, StateError> {
        let reading = self.read(&self.lock(), spec)?;
        reading.check_conclusive(spec)?;
        match reading.damage(spec) {
            Some(damage) if damage.is_fatal() || (damage.is_lost && spec.loss == Loss::KeepAsMarker) => {
                Err(StateError::Lost(damage))
            }
            _ => Ok(reading.value),
        }
    }

    pub(super) fn save(&self, spec: &FileSpec, value: &str) -> Result<(), StateError> {
        let mut metadata = self.lock();
        let listed = metadata.catalog.len();
        self.write(&mut metadata, spec, value)?;
        if metadata.catalog.len() == listed {
            return Ok(());
        }
        match self.save_catalog(&mut metadata) {
            // The value is saved, and the next write of any file saves the catalog.
            Err(StateError::Disk(error))
                if matches!(error.kind, DiskErrorKind::Full | DiskErrorKind::TooManyOpenFiles) =>
            {
                Ok(())
            }
            result => result,
        }
    }

    pub(super) fn remove(&self, spec: &FileSpec) -> Result<(), StateError> {
        let _metadata = self.lock();
        Ok(copies::remove(self.disk(), spec)?)
    }

    fn repair_file(&self, metadata: &mut Metadata, spec: &'static FileSpec) -> Result<(), StateError> {
        let reading = self.read(metadata, spec)?;
        if reading.check_conclusive(spec).is_err() {
            // Loading the file reports the error.
            return Ok(());
        }
        let damage = reading.damage(spec);
        if damage.is_none() && !reading.copies_differ {
            if let Some(trailer) = &reading.trailer {
                metadata.record(spec, trailer.generation);
            }
        } else if let Some(value) = &reading.value {
            self.write(metadata, spec, value)?;
        } else if damage.is_none_or(|damage| !damage.is_fatal() && spec.loss != Loss::KeepAsMarker) {
            copies::remove(self.disk(), spec)?;
            metadata.catalog.remove(spec.name);
        }
        Ok(())
    }

    /// Rewrites the file `node` unless its catalog has the current names. A file cannot report its own deletion, and the
    /// newest file may not be part of a backup.
    fn save_catalog(&self, metadata: &mut Metadata) -> Result<(), StateError> {
        let Reading { value: Some(value), trailer, .. } = self.read(metadata, &NODE)? else { return Ok(()) };
        if trailer.is_some_and(|trailer| trailer.catalog.keys().eq(metadata.catalog.keys())) {
            return Ok(());
        }
        self.write(metadata, &NODE, &value)
    }

    fn read(&self, metadata: &Metadata, spec: &FileSpec) -> Result<Reading, StateError> {
        let copies = copies::read(self.disk(), spec)?;
        Ok(Reading::new(spec, &copies, metadata.owner, &metadata.catalog))
    }

    fn write(&self, metadata: &mut Metadata, spec: &FileSpec, value: &str) -> Result<(), StateError> {
        metadata.generation = metadata.generation.saturating_add(1);
        let trailer = Trailer {
            name: spec.name.into(),
            owner: metadata.owner.ok_or(StateError::NoOwner)?,
            written_under: WRITTEN_UNDER,
            generation: metadata.generation,
            catalog: metadata.catalog.clone(),
        };
        let text = trailer.encode(value).map_err(|error| StateError::Invalid(spec.name, error))?;
        let [first, second] = spec.copies();
        replace_files(self.disk(), &[(&second, text.as_bytes()), (&first, text.as_bytes())])?;
        metadata.record(spec, trailer.generation);
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Metadata> {
        self.metadata.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
