//! Sample values of the state files, and the check that a repair keeps them.

use crate::disk::SimDisk;
use dunlin_host::data_dir::state_files::table::{self, FileSpec, Kind, state_files};
use dunlin_host::data_dir::state_files::{Owner, Scope, StateDirectory, StateError, StateFile};
use dunlin_model::base::{ClusterId, NodeId};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;

pub(super) type Directory = StateDirectory<SimDisk>;

/// The values of the files that exist, by name.
pub(super) type Values = BTreeMap<&'static str, Value>;

/// The error describes a violation.
pub(super) type Checked<T = ()> = Result<T, Box<dyn Error>>;

pub(super) const OWNER: Owner = Owner { node: NodeId(1), cluster: ClusterId(2) };

pub(super) fn open(disk: SimDisk) -> Result<Directory, StateError> {
    StateDirectory::open(Arc::new(disk))
}

pub(super) fn file(spec: &'static FileSpec) -> StateFile<Value> {
    StateFile::new(spec)
}

pub(super) fn value(spec: &FileSpec, number: u8) -> Value {
    let number = if spec.kind == Kind::Constant { 0 } else { number };
    if *spec == table::NODE { json!({ "owner": OWNER }) } else { json!({ "entries": [number] }) }
}

pub(super) fn load_all(directory: &Directory) -> Result<Values, StateError> {
    let mut values = Values::new();
    for spec in state_files() {
        if let Some(value) = file(spec).load(directory)? {
            values.insert(spec.name, value);
        }
    }
    Ok(values)
}

/// Checks that the directory has one of the `allowed` sets of values, and that a repair keeps it and leaves no damage.
pub(super) fn check_recovery(directory: &Directory, allowed: &[&Values]) -> Checked {
    let found = load_all(directory)?;
    if !allowed.contains(&&found) {
        return Err(format!("expected one of {allowed:?}, but found {found:?}").into());
    }
    directory.repair()?;
    let repaired = open(directory.disk().snapshot())?;
    if let Some(damage) = repaired.check(Scope::All)?.first() {
        return Err(format!("after the repair, {damage}").into());
    }
    if load_all(&repaired)? != found {
        return Err("the repair has changed a value".into());
    }
    Ok(())
}
