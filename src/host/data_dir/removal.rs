//! The file `removed`, which exists while this node knows that it was removed from its cluster (removal rule).

use super::identity::{INCARNATION_FILE, replace_file};
use crate::process::error::ServeError;
use dunlin_core::control::Removal;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;

pub(super) const REMOVED_FILE: &str = "removed";

/// Precedes the reporter's id. A file with any other contents records a removal without a reporter.
const REPORTER_PREFIX: &str = "reported by ";

/// Explains why a removed node does not serve, and the remedy.
pub const REMOVAL_ADVICE: &str = "this node was removed from the cluster or declared dead, so it serves no requests. To \
     rejoin, move the data directory aside and join as a new node, with a ticket from `dunlin cluster invite`. An admin can \
     also undo a removal with `dunlin cluster readmit`, and then start this node while the cluster is running";

pub(super) fn load_removal(directory: &Path) -> Result<Option<Removal>, ServeError> {
    let path = directory.join(REMOVED_FILE);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(ServeError::from_io(&path, &error)),
    };
    let reporter = String::from_utf8_lossy(&bytes).trim().strip_prefix(REPORTER_PREFIX).and_then(|id| id.parse().ok());
    Ok(Some(Removal { reporter }))
}

/// Durably records a removal or, with `None`, its end. Blocks. On a full disk, only the reporter is lost.
pub fn save_removal(directory: &Path, removal: Option<Removal>) -> Result<(), ServeError> {
    save(directory, removal).map_err(|error| ServeError::from_io(&directory.join(REMOVED_FILE), &error))
}

fn save(directory: &Path, removal: Option<Removal>) -> io::Result<()> {
    let path = directory.join(REMOVED_FILE);
    if let Some(Removal { reporter }) = removal {
        let text = reporter.map(|id| format!("{REPORTER_PREFIX}{id}\n")).unwrap_or_default();
        if replace_file(directory, REMOVED_FILE, text.as_bytes()).is_err() && !path.try_exists()? {
            // Renaming needs no data block and no inode. Every start writes that file, and can do without the old one.
            fs::rename(directory.join(INCARNATION_FILE), &path)?;
        }
    } else if path.try_exists()? {
        fs::remove_file(&path)?;
    }
    File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::NodeId;

    #[test]
    fn removal_is_saved_even_if_no_file_can_be_written() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let removal = Some(Removal { reporter: Some(NodeId(7)) });
        for state in [removal, None] {
            save_removal(directory, state).unwrap();
            assert_eq!(load_removal(directory).unwrap(), state);
        }
        fs::write(directory.join(INCARNATION_FILE), "1234567890123456").unwrap();
        fs::create_dir(directory.join("removed.new")).unwrap();
        save_removal(directory, removal).unwrap();
        assert_eq!(load_removal(directory).unwrap(), Some(Removal { reporter: None }));
    }
}
