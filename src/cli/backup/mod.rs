//! `dunlin backup` and `dunlin restore`, for a whole cluster or for one node. See docs/guide/backup.md.
//!
//! A cluster backup is one file, written and restored through the HTTP API. A node backup is a copy of a data directory.

pub(super) mod archive;
pub(super) mod continuous;
mod create;
pub(super) mod manifest;
pub(super) mod marker;
pub(super) mod new_file;
mod node;
pub(super) mod pipe;
mod previous;
mod restore;
pub(super) mod restore_time;
mod runs;
pub(super) mod snapshot;

use crate::data::exporter::{ClearText, ReadQuorum};
use crate::data::session::{ClusterArgs, Session};
use crate::process::block_on::block_on;
use crate::process::exit::usage;
use crate::process::shutdown::Signals;
use crate::process::stdout::OutputFormat;
use anyhow::{Result, anyhow, bail};
use clap::builder::{OsStringValueParser, TypedValueParser};
use dunlin_runtime::maintenance::restore::Existing;
use dunlin_runtime::storage::encryption::{encryption, key_variable};
use dunlin_store::{Encryption, SecretKey};
use serde_json::json;
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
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
    #[arg(value_name = "DATA_DIR", conflicts_with_all = ["encryption_key_file", "force", "r", "prefix", "no_snapshot", "unencrypted"])]
    dir: Option<PathBuf>,
    /// The file to write, or - for standard output. For one node, a directory, which must be empty or absent
    #[arg(long, value_name = "PATH")]
    pub(super) to: PathBuf,
    /// Encrypt the backup with this key: 32 random bytes or 64 hexadecimal digits
    #[arg(long, value_name = "FILE", conflicts_with = "unencrypted")]
    pub(super) encryption_key_file: Option<PathBuf>,
    #[command(flatten)]
    clear_text: ClearText,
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
    #[arg(long, value_name = "DURATION", requires = "follow", value_parser = crate::process::duration::duration)]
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
/// interrupted, other clients cannot use its keys until you run the same command again. See docs/guide/backup.md.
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
    /// For a cluster backup: only show how many keys would be written and deleted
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
    /// The cluster version at the time of a backup from release 0.3.0 or earlier, if the restore asks for it
    #[arg(long, value_name = "NUMBER", hide_short_help = true)]
    cluster_version: Option<u32>,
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
            if key.is_none() {
                self.check_clear_text(&session).await?;
            }
            let prefix = self.prefix.as_deref().unwrap_or_default().as_encoded_bytes();
            // Signals keep their default action here, because a write to a pipe can block forever.
            let created = if let Some(output) = pipe::open_output(&self.to)? {
                let created = create::stream(&session, self, key, &output).await?;
                // The reader of a pipe can still fail, so only the caller knows whether the backup exists.
                if !output.metadata()?.is_file() {
                    return Ok(created);
                }
                created
            } else {
                // Unlike the default action of a signal, cancellation removes the temporary file.
                let mut signals = Signals::with_hangups()?;
                tokio::select! {
                    created = create::create(&session, self, key) => created?,
                    () = signals.next() => bail!("interrupted"),
                }
            };
            marker::record_backup(&session, marker::BackupKind::File, prefix).await;
            anyhow::Ok(created)
        };
        let (contents, incomplete) = block_on(until_interrupted)?
            .map_err(|error| anyhow!("cannot back up {} to {to}: {error:#}", self.cluster.url()))?;
        match key {
            Some(_) => eprintln!("the backup is encrypted, and cannot be restored without the key"),
            None => eprintln!(
                "warning: the backup is not encrypted. It contains all values and password hashes; to encrypt it, pass \
                 --encryption-key-file"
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

    /// Fails if a backup without a key would undo the cluster's encryption at rest.
    async fn check_clear_text(&self, session: &Session) -> Result<()> {
        if self.clear_text.is_allowed(session).await? {
            return Ok(());
        }
        Err(usage(
            "the cluster encrypts its data at rest, but the backup would not be encrypted; pass --encryption-key-file, or \
             --unencrypted if something else protects the backup",
        ))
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

    pub(super) fn existing(&self) -> Existing {
        if self.force { Existing::Overwrite } else { Existing::Refuse }
    }
}

pub(super) fn master_keys(encryption: Option<Encryption>) -> Vec<SecretKey> {
    encryption.map(|encryption| encryption.master_keys).unwrap_or_default()
}

/// Loads keys from `files`, or else from the environment variable that nodes use.
pub(super) fn load_keys(files: &[PathBuf]) -> Result<Option<Encryption>> {
    let variable = if files.is_empty() { key_variable() } else { None };
    encryption(files, variable.as_deref()).map_err(usage)
}
