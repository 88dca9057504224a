//! A state file with the type of its value.

use super::damage::StateError;
use super::directory::StateDirectory;
use super::table::{FileSpec, Loss};
use dunlin_store::Disk;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::marker::PhantomData;

/// A value that is saved as a JSON object with at least one member. The names `format`, `state_file` and `checksum` are
/// reserved. A type with flattened fields implements this trait by hand if Serde cannot deserialize it in one pass.
pub trait Contents: Sized {
    /// Serializes the value.
    fn to_json(&self) -> serde_json::Result<String>;
    /// Parses and validates the value.
    fn from_json(text: &str) -> serde_json::Result<Self>;
}

impl<T: Serialize + DeserializeOwned> Contents for T {
    fn to_json(&self) -> serde_json::Result<String> {
        serde_json::to_string(self)
    }

    fn from_json(text: &str) -> serde_json::Result<Self> {
        serde_json::from_str(text)
    }
}

/// A file of the table that holds a `T`.
#[derive(Debug)]
pub struct StateFile<T> {
    spec: &'static FileSpec,
    contents: PhantomData<fn() -> T>,
}

impl<T: Contents> StateFile<T> {
    /// Gives the state file `spec` its type.
    pub const fn new(spec: &'static FileSpec) -> Self {
        Self { spec, contents: PhantomData }
    }

    /// Returns the value in the newest usable copy. Returns `None` if the file has never existed, or is lost and the table
    /// allows a reset.
    pub fn load<D: Disk>(&self, directory: &StateDirectory<D>) -> Result<Option<T>, StateError> {
        match directory.load(self.spec)?.as_deref().map(T::from_json).transpose() {
            Err(_) if self.spec.loss == Loss::Reset => Ok(None),
            parsed => parsed.map_err(|error| StateError::Invalid(self.spec.name, error)),
        }
    }

    /// Durably replaces both copies. A crash leaves the old or the new value, and a full disk leaves the old one.
    pub fn save<D: Disk>(&self, directory: &StateDirectory<D>, value: &T) -> Result<(), StateError> {
        directory.save(self.spec, &value.to_json().map_err(|error| StateError::Invalid(self.spec.name, error))?)
    }

    /// Durably deletes a file whose kind is `Removable`. Needs no disk space.
    pub fn remove<D: Disk>(&self, directory: &StateDirectory<D>) -> Result<(), StateError> {
        directory.remove(self.spec)
    }
}
