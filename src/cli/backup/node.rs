//! Backs up the data directory of one node.

use crate::process::stdout::OutputFormat;
use crate::serve::migrate::check_directory;
use anyhow::{Result, anyhow};
use dunlin_host::process::open_files::OpenFiles;
use dunlin_runtime::maintenance::backup::back_up;
use dunlin_store::{BackupError, BackupSummary, DiskErrorKind};
use serde_json::json;
use std::path::Path;

/// Backs up the data directory `data` into the directory `to`.
pub(super) fn back_up_node(data: &Path, to: &Path, format: OutputFormat) -> Result<()> {
    check_directory(data)?;
    // Without hard links, every source file stays open until it has been copied.
    OpenFiles::raise();
    let done = back_up(data, to).map_err(|error| backup_failed(data, to, &error))?;
    let BackupSummary { linked, copied, copied_bytes, through } = done;
    let to = to.display();
    let summary = format!(
        "backed up records through {} to {to}: {linked} files linked, {copied} copied ({copied_bytes} bytes)\n",
        through.0
    );
    let done = json!({
        "directory": to.to_string(), "through": through, "linked": linked, "copied": copied, "copied_bytes": copied_bytes,
    });
    if linked > 0 {
        eprintln!("hard-linked files share the node's disk; copy {to} elsewhere to protect against disk failure");
    }
    // The backup is complete, so a failure to print must not change the exit status.
    let _ = format.print(&done, &summary);
    Ok(())
}

fn backup_failed(data: &Path, to: &Path, error: &BackupError) -> anyhow::Error {
    let advice = match error {
        BackupError::NotEmpty => "",
        BackupError::Disk(error) if error.kind == DiskErrorKind::TooManyOpenFiles => {
            "; raise the open file limit (ulimit -Hn), or back up to the file system that holds the data"
        }
        _ if to.exists() => "; the target is not a valid backup and cannot be restored",
        _ => "",
    };
    anyhow!("cannot back up {} to {}: {error}{advice}", data.display(), to.display())
}
