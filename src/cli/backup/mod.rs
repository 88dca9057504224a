//! `dunlin backup` and `dunlin restore`, for a whole cluster or for one node. See docs/guide/backup.md.
//!
//! A cluster backup is one file, written and restored through the HTTP API. A node backup is a copy of a data directory.

pub(super) mod archive;
pub(super) mod continuous;
mod create;
pub(super) mod manifest;
pub(super) mod marker;
mod node;
pub(super) mod pipe;
mod previous;
pub(super) mod removals;
pub(super) mod restore;
pub(super) mod restore_time;
pub(super) mod snapshot;

use crate::data::exporter::ReadQuorum;
use crate::data::session::ClusterArgs;
use crate::process::block_on::{block_on, cannot_start};
use crate::process::exit::usage;
use crate::process::shutdown::Signals;
use crate::process::stdout::OutputFormat;
use crate::serve::migrate::check_directory;
use anyhow::{Result, anyhow, bail};
use clap::builder::{OsStringValueParser, TypedValueParser};
use dunlin_host::process::open_files::OpenFiles;
use dunlin_runtime::maintenance::restore::{Existing, restore_node, verify_node};
use dunlin_runtime::storage::encryption::{encryption, key_variable};
use dunlin_store::{Encryption, SecretKey};
use restore::VerifiedBackup;
use serde_json::json;
use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const BACKUP_USAGE: &str = "dunlin backup --to <FILE> [--url <URL>] [OPTIONS]    (whole cluster)
       dunlin backup --follow --to <DIR> [OPTIONS]          (whole cluster, continuously)
       dunlin backup <DATA_DIR> --to <DIR>                  (one node)";

const RESTORE_USAGE: &str = "dunlin restore <FILE> [--url <URL>] [OPTIONS]    (whole cluster)
       dunlin restore <DIR> --at <TIME> [OPTIONS]       (a point in time)
       dunlin restore <DIR> --to <DATA_DIR>             (one node)";

/// Back up the whole cluster to one file, with its users, tokens and namespaces; or back up one node
///
/// A cluster backup runs on any machine and needs the admin role. It contains every key written before the command
/// started, and all strong keys as of one instant, for which their writers may wait briefly. `dunlin restore` loads it
/// into a cluster of any size. With a data directory as the argument, the command
/// copies that directory instead, whether or not its node is running. See docs/guide/backup.md.
///
/// Exit status: 0 success, 1 failure.
#[derive(clap::Args)]
#[command(override_usage = BACKUP_USAGE)]
pub(super) struct Backup {
    /// Back up only the node with this data directory
    #[arg(value_name = "DATA_DIR", conflicts_with_all = ["encryption_key_file", "force", "r", "prefix", "no_snapshot"])]
    dir: Option<PathBuf>,
    /// The file to write, or - for standard output. For one node, a directory, which must be empty or absent
    #[arg(long, value_name = "PATH")]
    pub(super) to: PathBuf,
    /// Encrypt the backup with this key: 32 random bytes or 64 hexadecimal digits
    #[arg(long, value_name = "FILE")]
    pub(super) encryption_key_file: Option<PathBuf>,
    /// Replace the file if it exists, once the new backup is complete. A backup is kept if it is of another cluster,
    /// extends beyond --prefix, has more than twice as many keys, or is encrypted while the new one is not
    #[arg(long)]
    pub(super) force: bool,
    /// Back up only the keys with this prefix, taken literally, and their namespaces, without users and tokens
    #[arg(long, value_parser = OsStringValueParser::new().try_map(nonempty_prefix))]
    pub(super) prefix: Option<OsString>,
    /// Keep running, and add a restore point to the directory --to every five seconds
    #[arg(long, conflicts_with_all = ["dir", "force", "r", "no_snapshot", "json"])]
    pub(super) follow: bool,
    /// With --follow: keep restore points for at least this long, such as 7d. The default is forever
    #[arg(long, value_name = "DURATION", requires = "follow", value_parser = humantime::parse_duration)]
    pub(super) keep: Option<Duration>,
    /// Never pause writers. The backup may then contain a part of a transaction
    #[arg(long)]
    no_snapshot: bool,
    #[command(flatten)]
    pub(super) quorum: ReadQuorum,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
    #[command(flatten)]
    pub(super) format: OutputFormat,
}

/// Restore a backup of the whole cluster or of one node
///
/// A cluster backup is loaded into a running, empty cluster of any size, and needs the admin role there. A node backup is
/// copied into the data directory of a stopped node. The backup is verified before anything is written. If the restore is
/// interrupted, run the same command again. See docs/guide/backup.md.
///
/// Exit status: 0 success, 1 failure.
#[derive(clap::Args)]
#[command(override_usage = RESTORE_USAGE)]
pub(super) struct Restore {
    /// The file or directory that `dunlin backup` wrote, or - for standard input
    #[arg(required_unless_present = "abandon")]
    pub(super) backup: Option<PathBuf>,
    /// End an unfinished restore, and keep what it has written. `dunlin cluster status` shows the id
    #[arg(long, value_name = "ID", conflicts_with_all = ["backup", "to", "check", "force", "prefix", "encryption_key_file"])]
    abandon: Option<String>,
    /// For a backup made with --follow: the time to return to, in RFC 3339 format or such as '10m ago'. The default is
    /// the last restore point. With --force, keys that did not exist then are deleted
    #[arg(long, value_name = "TIME", conflicts_with = "abandon")]
    pub(super) at: Option<restore_time::RestoreTime>,
    /// For a backup made with --follow: only show how many keys would be written and deleted
    #[arg(long, conflicts_with_all = ["abandon", "check"])]
    pub(super) dry_run: bool,
    /// Do not ask before overwriting and deleting keys
    #[arg(long)]
    pub(super) yes: bool,
    /// For a node backup: the data directory to restore into
    #[arg(long, value_name = "DATA_DIR")]
    pub(super) to: Option<PathBuf>,
    /// Only verify the backup. Needs no cluster
    #[arg(long, conflicts_with_all = ["to", "force"])]
    pub(super) check: bool,
    /// Restore even if the target is not empty. In a cluster, everything that is in the backup is overwritten and the rest
    /// is kept. In a data directory, the old files are moved to a subdirectory
    #[arg(long)]
    pub(super) force: bool,
    /// Restore only the keys with this prefix, taken literally, and their namespaces. Other keys, users and tokens are
    /// not changed, and --force is needed only if the prefix has keys
    #[arg(long, conflicts_with = "to", value_parser = OsStringValueParser::new().try_map(nonempty_prefix))]
    prefix: Option<OsString>,
    /// Restore all keys and namespaces, but no users or tokens
    #[arg(long, conflicts_with_all = ["to", "prefix", "abandon"])]
    keys_only: bool,
    /// The key of an encrypted backup
    #[arg(long, value_name = "FILE")]
    pub(super) encryption_key_file: Vec<PathBuf>,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
    #[command(flatten)]
    pub(super) format: OutputFormat,
}

impl Backup {
    pub(super) fn run(&self) -> Result<()> {
        if self.dir.is_some() && pipe::is_stdout(&self.to) {
            return Err(usage("a node backup cannot be written to standard output; pass a directory to --to"));
        }
        if let Some(data) = &self.dir {
            return node::back_up_node(data, &self.to, self.format);
        }
        let encryption = load_keys(self.encryption_key_file.as_slice())?;
        let key = encryption.as_ref().and_then(|encryption| encryption.master_keys.first());
        let to = self.to.display();
        let session = self.cluster.session().map_err(usage)?;
        let until_interrupted = async {
            // Signals keep their default action here, because a write to a pipe can block forever.
            let created = if let Some(output) = pipe::open_output(&self.to)? {
                create::stream(&session, self, key, &output).await?
            } else {
                // Unlike the default action of a signal, cancellation removes the temporary file.
                let mut signals = Signals::with_hangups()?;
                tokio::select! {
                    created = create::create(&session, self, key) => created?,
                    () = signals.next() => bail!("interrupted"),
                }
            };
            let prefix = self.prefix.as_deref().unwrap_or_default().as_encoded_bytes();
            marker::record_backup(&session, marker::BackupKind::File, prefix).await;
            anyhow::Ok(created)
        };
        let (contents, incomplete) = block_on(until_interrupted)
            .map_err(|error| cannot_start(&error))?
            .map_err(|error| anyhow!("cannot back up {} to {to}: {error:#}", self.cluster.url()))?;
        match key {
            Some(_) => eprintln!("the backup is encrypted, and cannot be restored without the key"),
            None => eprintln!(
                "warning: the backup is not encrypted, even if the cluster's disks are. It contains all values and \
                 password hashes; to encrypt it, pass --encryption-key-file"
            ),
        }
        let done = json!({"file": to.to_string(), "encrypted": key.is_some(), "contents": contents});
        if pipe::is_stdout(&self.to) {
            self.format.print_to_stderr(&done, &format!("backed up {contents}"));
        } else {
            // The backup is complete, so a failure to print must not change the exit status.
            let _ = self.format.print(&done, &format!("backed up {contents} to {to}\n"));
        }
        if incomplete > 0 {
            let remedy = "write or delete those keys";
            bail!("the backup is usable, but lacks {incomplete} incomplete values; {remedy}");
        }
        Ok(())
    }
}

/// An unset shell variable must not widen a restore to all keys, or leave the users out of a full backup.
fn nonempty_prefix(prefix: OsString) -> Result<OsString, &'static str> {
    if prefix.is_empty() {
        Err("the prefix is empty; omit it, or for all keys without users, use `dunlin restore --keys-only`")
    } else {
        Ok(prefix)
    }
}

impl Restore {
    /// Returns the prefix of the keys to restore, or `None` if users and tokens are restored too.
    pub(super) fn prefix(&self) -> Option<&OsStr> {
        if self.keys_only { Some(OsStr::new("")) } else { self.prefix.as_deref() }
    }

    pub(super) fn run(&self) -> Result<()> {
        if let Some(id) = &self.abandon {
            let session = self.cluster.session().map_err(usage)?;
            block_on(marker::remove(&session, id)).map_err(|error| cannot_start(&error))??;
            return self.format.print(&json!({"abandoned": id}), "abandoned the restore; its keys were kept\n");
        }
        let path = self.backup.as_deref().ok_or_else(|| usage("give the path of a backup"))?;
        let encryption = load_keys(&self.encryption_key_file)?;
        if self.at.is_some() || self.dry_run {
            return Err(invalid(
                path,
                &"--at and --dry-run need a directory with restore points of `dunlin backup --follow`",
            ));
        }
        if path.is_dir() {
            self.restore_node(path, encryption.as_ref())
        } else {
            self.restore_cluster(path, encryption)
        }
    }

    fn restore_cluster(&self, path: &Path, encryption: Option<Encryption>) -> Result<()> {
        let keys = master_keys(encryption);
        let backup = VerifiedBackup::open(path, &keys, self.prefix()).map_err(|error| invalid(path, &error))?;
        if self.to.is_some() {
            return Err(usage("a cluster backup is restored into a running cluster; use --url, not --to"));
        }
        let contents = backup.contents();
        let source = contents.cluster_id.as_ref().map(|id| format!(" of cluster {id}")).unwrap_or_default();
        let description = format!("{contents} from {}{source}", contents.created_at);
        if self.check {
            for key in backup.incomplete_keys() {
                eprintln!("key \"{}\": a value was already incomplete when it was backed up", key.escape_ascii());
            }
            return self
                .format
                .print(&json!({"contents": contents}), &format!("the backup is intact: {description}\n"));
        }
        let session = Arc::new(self.cluster.session().map_err(usage)?);
        let summary = block_on(backup.restore(&session, self.existing()))
            .map_err(|error| cannot_start(&error))?
            .map_err(|error| anyhow!("cannot restore into {}: {error}", self.cluster.url()))?;
        if !summary.is_complete() {
            bail!(
                "{summary}. The failed keys are counters in this cluster, which cannot hold their values from the \
                 backup. Everything else was restored. To read those values, restore the backup into a new cluster"
            );
        }
        let done = json!({"contents": contents, "keys": summary});
        self.format.print(&done, &format!("restored {description}: {summary}\n"))
    }

    fn restore_node(&self, path: &Path, encryption: Option<&Encryption>) -> Result<()> {
        if self.prefix().is_some() {
            return Err(usage("--prefix and --keys-only need a cluster backup, but this is a backup of one node"));
        }
        OpenFiles::raise();
        check_directory(path)?;
        verify_node(path, encryption).map_err(|error| invalid(path, &error))?;
        if self.check {
            return self.format.print(&json!({"directory": path.to_string_lossy()}), "the backup is intact\n");
        }
        let Some(data) = &self.to else {
            return Err(usage("this is a backup of one node; stop the node and pass --to with its data directory"));
        };
        let moved_to = restore_node(path, data, self.existing())
            .map_err(|error| anyhow!("cannot restore into {}: {error}", data.display()))?;
        let moved_to = moved_to.map(|path| path.display().to_string());
        if let Some(path) = &moved_to {
            eprintln!("the previous files are in {path}; delete it once the node is ready");
        }
        let done = json!({"directory": data.to_string_lossy(), "previous_files": moved_to});
        self.format.print(&done, &format!("restored {}; now start the node\n", data.display()))
    }

    pub(super) fn existing(&self) -> Existing {
        if self.force { Existing::Overwrite } else { Existing::Refuse }
    }
}

fn invalid(backup: &Path, error: &dyn Display) -> anyhow::Error {
    anyhow!("{}: {error}; nothing was written", backup.display())
}

pub(super) fn master_keys(encryption: Option<Encryption>) -> Vec<SecretKey> {
    encryption.map(|encryption| encryption.master_keys).unwrap_or_default()
}

/// Loads keys from `files`, or else from the environment variable that nodes use.
pub(super) fn load_keys(files: &[PathBuf]) -> Result<Option<Encryption>> {
    let variable = if files.is_empty() { key_variable() } else { None };
    encryption(files, variable.as_deref()).map_err(usage)
}
