//! Chooses and locks the data directory of a node that creates or joins its cluster.

use dunlin_host::data_dir::identity::{create_data_dir, is_founder};
use dunlin_host::data_dir::join_files::{PROCESS_LOCK_FILE, load_joined_settings};
use dunlin_host::data_dir::state_files::table::REMOVED;
use dunlin_host::process::error::ServeError;
use dunlin_host::settings::{Settings, Sources};
use dunlin_service::join::ticket::Ticket;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use std::fs::{File, OpenOptions};
use std::path::{Path, PathBuf};

/// The data directory of a node without a configuration file.
pub const DEFAULT_DIRECTORY: &str = "dunlin-data";

/// Maximum number of default data directories in one working directory.
const MAX_DEFAULT_DIRECTORIES: usize = 64;

/// Exclusive use of a data directory, until this value is dropped. The store has its own lock, but takes it only after
/// the node has joined.
pub struct DirectoryLock {
    directory: PathBuf,
    _file: File,
}

impl DirectoryLock {
    /// Creates the directory if necessary and locks it. Fails if another process has the lock.
    pub fn acquire(directory: &Path) -> Result<Self, ServeError> {
        Self::try_acquire(directory)?.ok_or_else(|| {
            ServeError::Refused(format!(
                "{} is locked by another process that runs this node. To add a node, pass --join with a ticket from \
                 `dunlin cluster invite`, and another --node-data-dir if you set one",
                directory.display()
            ))
        })
    }

    /// Locks one of `dunlin-data`, `dunlin-data-2` and so on for a node with a ticket, so that the same command starts
    /// and restarts several nodes on one machine. A stopped node that joined earlier is preferred to a new directory,
    /// unless `wanted` or the ticket has another name. Nodes that know that they were removed come last.
    pub fn default_with_ticket(wanted: &Settings, ticket: &str) -> Result<Self, ServeError> {
        let mut name = wanted.node.name.clone();
        if name.is_empty() {
            // Joining reports an invalid ticket.
            name = Ticket::parse(ticket).map(|ticket| ticket.invitation.name).unwrap_or_default();
        }
        let mut joined = joined_nodes()?;
        joined.retain(|(_, saved)| name.is_empty() || name == saved.node.name);
        joined.sort_by_key(|(directory, saved)| {
            (saved.node.http_address != wanted.node.http_address, directory.join(REMOVED.name).exists())
        });
        for (directory, _) in joined {
            if let Some(lock) = Self::try_acquire(&directory)? {
                return Ok(lock);
            }
        }
        for directory in default_directories() {
            // Check before and after locking: the owner of a used directory may be about to lock it.
            if saved_settings(&directory)?.is_none()
                && let Some(lock) = Self::try_acquire(&directory)?
                && saved_settings(&directory)?.is_none()
            {
                return Ok(lock);
            }
        }
        Err(ServeError::Refused(format!(
            "all {MAX_DEFAULT_DIRECTORIES} default data directories are in use; pass --node-data-dir"
        )))
    }

    /// Returns the locked directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    fn try_acquire(directory: &Path) -> Result<Option<Self>, ServeError> {
        create_data_dir(directory)?;
        let path = directory.join(PROCESS_LOCK_FILE);
        let file = OpenOptions::new().append(true).create(true).open(&path);
        let file = file.map_err(|error| ServeError::from_io(&path, &error))?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Some(Self { directory: directory.into(), _file: file })),
            Err(Errno::WOULDBLOCK) => Ok(None),
            Err(error) => Err(ServeError::from_io(&path, &error.into())),
        }
    }
}

/// Fails if nodes next to the empty default directory have joined a cluster.
pub fn check_no_joined_nodes() -> Result<(), ServeError> {
    let Some((other, _)) = joined_nodes()?.into_iter().next() else { return Ok(()) };
    Err(ServeError::Refused(format!(
        "{DEFAULT_DIRECTORY} has no node, but {} belongs to an existing cluster. Start that node with \
         --node-data-dir, add a node with --join TICKET, or delete the directory to create a new cluster",
        other.display()
    )))
}

fn default_directories() -> impl Iterator<Item = PathBuf> {
    let numbered = (2..=MAX_DEFAULT_DIRECTORIES).map(|number| format!("{DEFAULT_DIRECTORY}-{number}"));
    std::iter::once(DEFAULT_DIRECTORY.to_owned()).chain(numbered).map(PathBuf::from)
}

/// Returns the default directories whose nodes joined with a ticket, with their saved settings.
fn joined_nodes() -> Result<Vec<(PathBuf, Settings)>, ServeError> {
    let mut joined = Vec::new();
    for directory in default_directories() {
        // A damaged directory must not keep the nodes next to it from starting. Its own node reports the damage.
        if let Some(saved) = saved_settings(&directory)?
            && !is_founder(&directory).unwrap_or(directory == Path::new(DEFAULT_DIRECTORY))
        {
            joined.push((directory, saved));
        }
    }
    Ok(joined)
}

fn saved_settings(directory: &Path) -> Result<Option<Settings>, ServeError> {
    let file = load_joined_settings(directory).map_err(|error| ServeError::from_io(directory, &error))?;
    let read = |file| Sources { fallback_file: Some(file), ..Sources::default() }.read();
    file.map(read).transpose().map_err(|error| ServeError::Refused(error.to_string()))
}
