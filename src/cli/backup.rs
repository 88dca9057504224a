//! `dunlin backup`: copies the data directory of a running or stopped node.

use crate::cli::process::exit::Failure;
use crate::cli::process::stdout::OutputFormat;
use crate::runtime::maintenance::backup::back_up;
use crate::runtime::process::open_files::OpenFiles;
use crate::store::{BackupError, BackupSummary, DiskErrorKind};
use serde_json::json;
use std::path::PathBuf;

/// Back up the data directory of a running or stopped node
///
/// The backup contains every write that the node acknowledged before the command started. To restore it, stop the node,
/// replace its data directory with the backup, and start the node. See docs/guide/backup.md.
///
/// Exit status: 0 success, 1 failure.
#[derive(clap::Args)]
pub(super) struct Backup {
    /// Data directory of the node
    dir: PathBuf,
    /// Target directory, which must be empty or absent. On the same file system, most files are hard-linked
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    #[command(flatten)]
    format: OutputFormat,
}

impl Backup {
    pub(super) fn run(&self) -> Result<(), Failure> {
        // Without hard links, every source file stays open until it has been copied.
        OpenFiles::raise();
        let done = back_up(&self.dir, &self.to).map_err(|error| self.failed(&error))?;
        let BackupSummary { linked, copied, copied_bytes, through } = done;
        let to = self.to.display();
        let summary = format!(
            "backed up records through {} to {to}: {linked} files linked, {copied} copied ({copied_bytes} \
             bytes)\n",
            through.0
        );
        let done = json!({
            "directory": to.to_string(), "through": through, "linked": linked, "copied": copied, "copied_bytes": copied_bytes,
        });
        if linked > 0 {
            eprintln!("hard-linked files share the node's disk; copy {to} elsewhere to protect against disk failure");
        }
        // The backup is complete, so a failure to print must not change the exit status.
        let _ = self.format.print(&done, &summary);
        Ok(())
    }

    fn failed(&self, error: &BackupError) -> Failure {
        let advice = match error {
            BackupError::NotEmpty => "",
            BackupError::Disk(error) if error.kind == DiskErrorKind::TooManyOpenFiles => {
                "; raise the open file limit (ulimit -Hn), or back up to the file system that holds the data"
            }
            _ if self.to.exists() => "; the target is not a valid backup and cannot be restored",
            _ => "",
        };
        Failure::new(format!("cannot back up {} to {}: {error}{advice}", self.dir.display(), self.to.display()))
    }
}
