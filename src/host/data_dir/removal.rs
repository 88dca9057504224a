//! The file `removed`, which exists while this node knows that it was removed from its cluster (removal rule).

use super::directory::DataDir;
use super::state_files::{StateError, StateFile, table};
use crate::process::error::ServeError;
use dunlin_core::control::Removal;
use dunlin_model::base::NodeId;
use dunlin_store::{Disk, FileName};
use serde::{Deserialize, Serialize};

const REMOVED: StateFile<SavedRemoval> = StateFile::new(&table::REMOVED);

#[derive(Serialize, Deserialize)]
struct SavedRemoval {
    reporter: Option<NodeId>,
}

/// Explains why a removed node does not serve, and the remedy.
pub const REMOVAL_ADVICE: &str = "this node was removed from the cluster or declared dead, so it serves no requests. To \
     rejoin, move the data directory aside and join as a new node, with a ticket from `dunlin cluster invite`. An admin can \
     also undo a removal with `dunlin cluster readmit`, and then start this node while the cluster is running";

pub(super) fn load_removal(directory: &DataDir) -> Result<Option<Removal>, ServeError> {
    match REMOVED.load(directory.files()) {
        Ok(saved) => Ok(saved.map(|SavedRemoval { reporter }| Removal { reporter })),
        Err(StateError::Lost(_)) => Ok(Some(Removal { reporter: None })),
        Err(error) => Err(directory.error(&error)),
    }
}

/// Durably records a removal or, with `None`, its end. Blocks. On a full disk, only the reporter is lost.
pub fn save_removal(directory: &DataDir, removal: Option<Removal>) -> Result<(), ServeError> {
    let Some(Removal { reporter }) = removal else { return directory.remove(&REMOVED) };
    if directory.save(&REMOVED, &SavedRemoval { reporter }).is_ok() {
        return Ok(());
    }
    let disk = directory.files().disk();
    if !directory.path().join(table::REMOVED.name).exists() {
        // Renaming needs no data block and no inode. Every start writes that file, and can do without the old one.
        let [from, to] = [table::INCARNATION, table::REMOVED].map(|spec| FileName(spec.name.into()));
        disk.rename(&from, &to).map_err(|error| directory.error(&error.into()))?;
    }
    disk.sync_dir().map_err(|error| directory.error(&error.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn removal_is_saved_even_if_no_file_can_be_written() {
        let (home, directory) = &DataDir::temporary();
        let removal = Some(Removal { reporter: Some(NodeId(7)) });
        for state in [removal, None] {
            save_removal(directory, state).unwrap();
            assert_eq!(load_removal(directory).unwrap(), state);
        }
        fs::write(home.path().join(table::INCARNATION.name), "1234567890123456").unwrap();
        fs::create_dir(home.path().join("removed.new")).unwrap();
        save_removal(directory, removal).unwrap();
        assert_eq!(load_removal(directory).unwrap(), Some(Removal { reporter: None }));
    }
}
