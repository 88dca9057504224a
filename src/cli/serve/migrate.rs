//! `dunlin migrate`, and the check with which other commands ask for it.

use super::overrides::Overrides;
use super::setup::{has_directory, invalid_settings, saved_settings};
use crate::cluster::{DATA_DIRECTORY, NODE_FILE, replace_file};
use crate::process::exit::usage;
use anyhow::{Context, Result, anyhow};
use dunlin_host::data_dir::disk::RealDisk;
use dunlin_host::platform::platform;
use dunlin_host::process::open_files::OpenFiles;
use dunlin_host::process::wall_clock::system_wall_clock;
use dunlin_host::settings::{Settings, Sources};
use dunlin_migrate::settings::{Converted, convert};
use dunlin_migrate::{MigrateError, Options, Outcome, TARGET_VERSION, is_needed, migrate};
use dunlin_model::base::NodeId;
use dunlin_runtime::storage::encryption::{encryption, key_variable};
use dunlin_server::join::DEFAULT_DIRECTORY;
use dunlin_store::{DiskErrorKind, OpenError};
use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The variable of the former setting `cluster.banned`.
const BANNED_VARIABLE: &str = "DUNLIN_CLUSTER_BANNED";

/// Convert the data directory of a release that is too old for a rolling upgrade
///
/// Stop all nodes of the cluster, run this command on each with the settings that `dunlin serve` gets, and start them again.
/// The old release cannot use the directory afterwards. If the command is interrupted or the disk is full, repeat it.
///
/// Exit status: 0 the directory is converted or needs no conversion, 1 a disk operation failed, 2 any other failure.
#[derive(clap::Args)]
pub(crate) struct Migrate {
    /// The node's configuration file. Settings that were renamed or removed are converted in it
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    overrides: Overrides,
}

impl Migrate {
    pub(crate) fn run(self) -> Result<()> {
        let sources = super::sources(self.config.as_deref(), self.overrides)?;
        let settings = read_old_settings(&sources)?;
        let config = convert(&sources.text);
        let directory = &settings.node.data_dir;
        let options = Options {
            encryption: encryption(&settings.storage.encryption_key_file, key_variable().as_deref()).map_err(usage)?,
            segment_bytes: u32::try_from(settings.storage.segment_bytes.0).unwrap_or(u32::MAX),
            banned: banned(&sources, &config),
            boot: platform().boot_id(),
            now: system_wall_clock(),
        };
        if !directory.is_dir() {
            let directory = directory.display();
            return Err(usage(format!("{directory} is not a directory; pass the node's --config or --node-data-dir")));
        }
        let config_inside = directory.join(NODE_FILE);
        if config_inside.is_file() && directory.join(DATA_DIRECTORY).is_dir() {
            let option = option("config", config_inside);
            return Err(usage(format!(
                "{} is not a data directory. Run: dunlin migrate {option}",
                directory.display()
            )));
        }
        // All segments of an old store stay open while it is copied.
        OpenFiles::raise();
        let disk = RealDisk::open(directory).map_err(MigrateError::from);
        let outcome =
            disk.and_then(|disk| migrate(&Arc::new(disk), &options)).map_err(|error| failed(directory, &error))?;
        give_files_to_owner(directory).map_err(|error| anyhow!("{}: {error}", directory.display()))?;
        save_config(&sources.file, &config)?;
        report(directory, outcome);
        Ok(())
    }
}

/// Fails with the command to run if the node that `sources` describe needs a migration.
pub(super) fn check_node(sources: &Sources, ticket: Option<&str>) -> Result<()> {
    // `serve` reports invalid settings itself.
    let Ok(settings) = read_old_settings(sources) else { return Ok(()) };
    let mut directories = vec![settings.node.data_dir];
    if ticket.is_some() && !has_directory(sources) {
        let names = fs::read_dir(".").into_iter().flatten().flatten().map(|entry| entry.file_name());
        directories
            .extend(names.filter(|name| name.to_string_lossy().starts_with(DEFAULT_DIRECTORY)).map(PathBuf::from));
    }
    let Some(directory) = directories.iter().find(|directory| is_old(directory)) else { return Ok(()) };
    let mut words = Vec::new();
    if !sources.file.as_os_str().is_empty() {
        words.push(option("config", &sources.file));
    }
    // The operator's shell lacks the environment of a service.
    let is_in_command = |flag: &str| sources.flags.iter().any(|(name, _)| name == flag);
    let has_variable = sources.variables.iter().any(|(name, _)| name == "DUNLIN_NODE_DATA_DIR");
    if !is_in_command("node-data-dir") && (words.is_empty() || has_variable) {
        words.push(option("node-data-dir", directory));
    }
    let needed = sources.flags.iter().filter(|(name, _)| name == "node-data-dir" || name.starts_with("storage-"));
    words.extend(needed.map(|(name, value)| option(name, value)));
    Err(usage(format!(
        "{} is from a release that is too old for a rolling upgrade. Either upgrade one release at a time, each with its `dunlin \
         cluster upgrade`, or stop all nodes of the cluster and migrate each. For this node, run: dunlin migrate {}",
        directory.display(),
        words.join(" ")
    )))
}

/// Fails with the command to run if a data directory or a node backup needs a migration.
pub(crate) fn check_directory(directory: &Path) -> Result<()> {
    if !is_old(directory) {
        return Ok(());
    }
    Err(usage(format!(
        "{} is from an older release. Use that release, or convert the directory after you have copied it: dunlin migrate {}",
        directory.display(),
        option("node-data-dir", directory)
    )))
}

/// Fails with the commands to run if any of these stopped nodes needs a migration. Each is a configuration file and a data
/// directory.
pub(crate) fn check_cluster(nodes: impl Iterator<Item = (PathBuf, PathBuf)>) -> Result<()> {
    let old = nodes.filter(|(_, directory)| is_old(directory));
    let commands: String = old.map(|(file, _)| format!("\n  dunlin migrate {}", option("config", file))).collect();
    if commands.is_empty() {
        Ok(())
    } else {
        Err(usage(format!("the cluster is from an older release. First run:{commands}")))
    }
}

fn is_old(directory: &Path) -> bool {
    RealDisk::open_read_only(directory).is_ok_and(|disk| is_needed(&disk))
}

/// Formats an option for a shell.
fn option(name: &str, value: impl AsRef<OsStr>) -> String {
    let value = value.as_ref().to_string_lossy();
    let quoted = shlex::try_quote(&value).unwrap_or_default();
    // After a space, the value would be taken for another option.
    if value.starts_with('-') || value == "true" || value == "false" {
        format!("--{name}={quoted}")
    } else {
        format!("--{name} {quoted}")
    }
}

/// Reads the settings as `serve` would after their conversion.
fn read_old_settings(sources: &Sources) -> Result<Settings> {
    let mut sources = Sources { text: convert(&sources.text).text, ..sources.clone() };
    if !has_directory(&sources) {
        sources.defaults.push(("node.data_dir", DEFAULT_DIRECTORY.into()));
    }
    let given = sources.read().map_err(|error| invalid_settings(&error))?;
    sources.fallback_file = saved_settings(&given.node.data_dir)?.map(|(path, text)| (path, convert(&text).text));
    sources.read().map_err(|error| invalid_settings(&error))
}

fn banned(sources: &Sources, config: &Converted) -> Vec<NodeId> {
    match sources.variables.iter().find(|(name, _)| name == BANNED_VARIABLE) {
        Some((_, ids)) => ids.split(',').filter_map(|id| id.trim().parse().ok()).collect(),
        None => config.banned.clone(),
    }
}

fn failed(directory: &Path, error: &MigrateError) -> anyhow::Error {
    let message = format!("{}: {error}", directory.display());
    match error {
        MigrateError::Disk(error) | MigrateError::Store(OpenError::Disk(error)) => match error.kind {
            DiskErrorKind::Full => anyhow!(
                "{message}. Nothing is lost. Free some space, up to the size of this directory, and repeat the command"
            ),
            DiskErrorKind::Refused => anyhow!("{message}. Run the command as the node's user, or as root"),
            _ => anyhow!(message),
        },
        _ => usage(message),
    }
}

/// After `sudo`, the node must still be able to use its files.
fn give_files_to_owner(directory: &Path) -> std::io::Result<()> {
    let owner = fs::metadata(directory)?;
    if !rustix::process::geteuid().is_root() || owner.uid() == 0 {
        return Ok(());
    }
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let file = entry.metadata()?;
        // A file with another link is not from the migration, and may be outside the directory.
        if file.is_file() && file.uid() == 0 && file.nlink() == 1 {
            lchown(entry.path(), Some(owner.uid()), Some(owner.gid()))?;
        }
    }
    Ok(())
}

fn save_config(file: &Path, config: &Converted) -> Result<()> {
    if config.changes.is_empty() {
        return Ok(());
    }
    let save = || -> Result<()> {
        let file = fs::canonicalize(file)?;
        let permissions = fs::metadata(&file)?.permissions();
        replace_file(&file, &config.text)?;
        Ok(fs::set_permissions(&file, permissions)?)
    };
    let changes = config.changes.join("\n  ");
    let file = file.display();
    save().with_context(|| {
        format!("the directory is migrated, but {file} cannot be replaced. Edit it so that it has these changes:\n  {changes}")
    })?;
    eprintln!("changed {file}:\n  {changes}");
    Ok(())
}

fn report(directory: &Path, outcome: Outcome) {
    let directory = directory.display();
    if outcome == Outcome::Unchanged {
        return eprintln!("{directory} has no data of an older release, and needs no migration");
    }
    if outcome == Outcome::MigratedWithCorruption {
        eprintln!("warning: some records were corrupt. The node copies them from the other replicas, if there are any");
    }
    eprintln!(
        "migrated {directory} to cluster version {TARGET_VERSION}. Once all nodes are migrated, start them and run `dunlin \
         cluster upgrade`"
    );
}
