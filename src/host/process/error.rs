//! Errors that prevent a node from starting or make it stop.

use crate::data_dir::state_files::StateError;
use dunlin_store::{DiskErrorKind, OpenError, ReadError};
use rustix::io::Errno;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::Path;

/// The reason that a node failed to start or stopped unexpectedly.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ServeError {
    /// The settings, or the files or addresses they name, are unusable. Restarting does not help.
    #[error("{0}")]
    Refused(String),
    /// A write or fsync failed, so the state of unsynced writes is unknown (fsync rule).
    #[error("the store is poisoned: {0}")]
    StorePoisoned(String),
    /// Another process is running with this node's identity.
    #[error("duplicate node identity: {0}")]
    IdentityTaken(String),
    /// The disk is full or the process has no free file descriptors. The condition may be temporary.
    #[error("{0}")]
    Exhausted(String),
    /// Any other failure.
    #[error("{0}")]
    Failed(String),
}

impl ServeError {
    /// Returns the error for a socket that cannot be bound. `what` names the socket.
    pub fn cannot_listen(what: &str, address: SocketAddr, error: &io::Error) -> ServeError {
        let message = format!("{what} {address}: cannot listen there: {error}");
        // An interface can get its address after the node has started, so a restart can help.
        if error.kind() == ErrorKind::AddrNotAvailable {
            ServeError::Failed(message)
        } else {
            ServeError::Refused(message)
        }
    }

    /// Returns the error for a peer port of 65535 without an explicit membership address.
    pub fn no_membership_port() -> ServeError {
        ServeError::Refused("membership.address must be set if the peer port is 65535".into())
    }

    /// Converts an I/O error on `path`. Errors that a restart cannot fix, such as missing permissions, become
    /// `Refused`.
    pub fn from_io(path: &Path, error: &io::Error) -> ServeError {
        let kind = kind_of(error);
        let message = format!("{}: {error}{}", path.display(), advice(kind));
        let wrong_name = matches!(
            error.kind(),
            ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::IsADirectory | ErrorKind::InvalidData
        );
        match kind {
            DiskErrorKind::Full | DiskErrorKind::TooManyOpenFiles => ServeError::Exhausted(message),
            DiskErrorKind::Refused => ServeError::Refused(message),
            _ if wrong_name => ServeError::Refused(message),
            _ => ServeError::Failed(message),
        }
    }

    /// Converts an error from a file beside the store in `directory`.
    pub fn from_state(directory: &Path, error: &StateError) -> ServeError {
        let StateError::Disk(disk) = error else {
            return ServeError::Refused(format!("{}: {error}", directory.display()));
        };
        let message = format!("{}: {error}{}", directory.display(), advice(disk.kind));
        match disk.kind {
            DiskErrorKind::Full | DiskErrorKind::TooManyOpenFiles => ServeError::Exhausted(message),
            DiskErrorKind::Refused | DiskErrorKind::NotFound => ServeError::Refused(message),
            DiskErrorKind::Locked | DiskErrorKind::Failed => ServeError::Failed(message),
        }
    }

    /// Converts an error from opening the store in `directory`.
    pub fn from_store(directory: &Path, error: &OpenError) -> ServeError {
        let kind = match error {
            OpenError::Disk(error) | OpenError::Read(ReadError::Disk(error)) => Some(error.kind),
            _ => None,
        };
        let message = format!("{}: {error}{}", directory.display(), kind.map_or("", advice));
        match (error, kind) {
            (OpenError::Disk(_) | OpenError::Read(_), kind) if kind != Some(DiskErrorKind::Refused) => {
                ServeError::Failed(message)
            }
            _ => ServeError::Refused(message),
        }
    }
}

/// Returns a remedy to append to the operating system's error message.
fn advice(kind: DiskErrorKind) -> &'static str {
    match kind {
        DiskErrorKind::Refused => {
            "; the node's user must own the data directory and its files, and the file system must be writable"
        }
        DiskErrorKind::TooManyOpenFiles => "; raise the open file limit (ulimit -Hn, LimitNOFILE=)",
        DiskErrorKind::Full => "; free up space for at least one segment",
        DiskErrorKind::NotFound | DiskErrorKind::Locked | DiskErrorKind::Failed => "",
    }
}

/// Classifies an I/O error.
pub fn kind_of(error: &io::Error) -> DiskErrorKind {
    let number = error.raw_os_error().map(Errno::from_raw_os_error);
    match error.kind() {
        _ if matches!(number, Some(Errno::MFILE | Errno::NFILE)) => DiskErrorKind::TooManyOpenFiles,
        ErrorKind::NotFound => DiskErrorKind::NotFound,
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => DiskErrorKind::Full,
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => DiskErrorKind::Refused,
        _ => DiskErrorKind::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_that_does_not_exist_yet_allows_a_restart() {
        let error =
            |kind: ErrorKind| ServeError::cannot_listen("peer_address", ([127, 0, 0, 1], 1).into(), &kind.into());
        assert!(matches!(error(ErrorKind::AddrNotAvailable), ServeError::Failed(_)));
        assert!(matches!(error(ErrorKind::AddrInUse), ServeError::Refused(_)));
    }
    use dunlin_store::DiskError;

    #[test]
    fn only_errors_that_need_an_operator_are_refused() {
        let refused = |errno: Errno| {
            let error = io::Error::from(errno);
            let of_file = ServeError::from_io(Path::new("/d/node"), &error);
            let disk =
                DiskError { kind: kind_of(&error), operation: "open", file: "f".into(), detail: error.to_string() };
            let of_store = ServeError::from_store(Path::new("/d"), &OpenError::Disk(disk));
            let message = of_store.to_string();
            assert!(message.starts_with("/d: open f: ") && message.contains(&error.to_string()), "{message}");
            (matches!(of_file, ServeError::Refused(_)), matches!(of_store, ServeError::Refused(_)))
        };
        for errno in [Errno::ACCESS, Errno::PERM, Errno::ROFS] {
            assert_eq!(refused(errno), (true, true), "{errno}");
        }
        for errno in [Errno::IO, Errno::MFILE, Errno::NOSPC] {
            assert_eq!(refused(errno), (false, false), "{errno}");
        }
        // A missing configured file is an operator error, whereas a missing store file is a fault.
        assert_eq!(refused(Errno::NOENT), (true, false));
    }

    #[test]
    fn file_from_a_newer_version_is_refused() {
        let error = OpenError::UnknownFormat { file: "manifest".into(), format: 99 };
        assert!(matches!(ServeError::from_store(Path::new("/d"), &error), ServeError::Refused(_)));
    }
}
