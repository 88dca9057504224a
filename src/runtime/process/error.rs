//! Why a node does not start, or ends.

use crate::store::{DiskErrorKind, OpenError, ReadError};
use rustix::io::Errno;
use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::Path;

/// Why a node ended other than by being asked to.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ServeError {
    /// Files or addresses the settings name cannot be used: starting again does not help.
    #[error("{0}")]
    Refused(String),
    /// A failed fsync: nothing is known about un-synced writes (PROTOCOL R17).
    #[error("the store is poisoned: {0}")]
    StorePoisoned(String),
    /// Another process has this node's identity: the two must not go on side by side.
    #[error("the node's identity is taken: {0}")]
    IdentityTaken(String),
    /// No space or no descriptor for a file: that passes.
    #[error("{0}")]
    Exhausted(String),
    /// Anything else.
    #[error("{0}")]
    Failed(String),
}

impl ServeError {
    /// Returns the error for a socket that cannot be bound. `what` names the socket.
    pub(crate) fn cannot_listen(what: &str, address: SocketAddr, error: &impl Display) -> ServeError {
        ServeError::Refused(format!("{what} {address}: cannot listen there: {error}"))
    }

    /// Returns the error for a peer port of 65535 without an explicit membership address.
    pub(crate) fn no_membership_port() -> ServeError {
        ServeError::Refused("membership.address must be set if the peer port is 65535".into())
    }

    /// A file or directory cannot be read or written. Whether starting again may help is the system's word: it does
    /// after a failed disk or with more descriptors, not without permission.
    pub(crate) fn from_io(path: &Path, error: &io::Error) -> ServeError {
        let kind = kind_of(error);
        let said = format!("{}: {error}{}", path.display(), advice(kind));
        let wrong_name = matches!(
            error.kind(),
            ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::IsADirectory | ErrorKind::InvalidData
        );
        match kind {
            DiskErrorKind::Full | DiskErrorKind::TooManyOpenFiles => ServeError::Exhausted(said),
            DiskErrorKind::Refused => ServeError::Refused(said),
            _ if wrong_name => ServeError::Refused(said),
            _ => ServeError::Failed(said),
        }
    }

    /// The store cannot be opened.
    pub(crate) fn from_store(directory: &Path, error: &OpenError) -> ServeError {
        let kind = match error {
            OpenError::Disk(error) | OpenError::Read(ReadError::Disk(error)) => Some(error.kind),
            _ => None,
        };
        let said = format!("{}: {error}{}", directory.display(), kind.map_or("", advice));
        match (error, kind) {
            (OpenError::Disk(_) | OpenError::Read(_), kind) if kind != Some(DiskErrorKind::Refused) => {
                ServeError::Failed(said)
            }
            _ => ServeError::Refused(said),
        }
    }
}

/// What an operator can do about it, behind the system's words.
fn advice(kind: DiskErrorKind) -> &'static str {
    match kind {
        DiskErrorKind::Refused => {
            "; the node's user has to own the data directory and its files, on a file system that is not read-only"
        }
        DiskErrorKind::TooManyOpenFiles => "; raise the limit on open files (ulimit -Hn, LimitNOFILE=)",
        DiskErrorKind::Full => "; make room there, for a segment at least",
        DiskErrorKind::NotFound | DiskErrorKind::Locked | DiskErrorKind::Failed => "",
    }
}

/// What an error of the system is to the store.
pub(crate) fn kind_of(error: &io::Error) -> DiskErrorKind {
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
    use crate::store::DiskError;

    #[test]
    fn only_what_the_operator_has_to_mend_is_refused() {
        let refused = |errno: Errno| {
            let error = io::Error::from(errno);
            let of_file = ServeError::from_io(Path::new("/d/node"), &error);
            let disk =
                DiskError { kind: kind_of(&error), operation: "open", file: "f".into(), detail: error.to_string() };
            let of_store = ServeError::from_store(Path::new("/d"), &OpenError::Disk(disk));
            let said = of_store.to_string();
            assert!(said.starts_with("/d: open f: ") && said.contains(&error.to_string()), "{said}");
            (matches!(of_file, ServeError::Refused(_)), matches!(of_store, ServeError::Refused(_)))
        };
        for errno in [Errno::ACCESS, Errno::PERM, Errno::ROFS] {
            assert_eq!(refused(errno), (true, true), "{errno}");
        }
        for errno in [Errno::IO, Errno::MFILE, Errno::NOSPC] {
            assert_eq!(refused(errno), (false, false), "{errno}");
        }
        // A file that the settings name may be missing for good, one of the store's only by a fault.
        assert_eq!(refused(Errno::NOENT), (true, false));
    }

    #[test]
    fn a_later_version_s_file_is_refused() {
        let error = OpenError::UnknownFormat { file: "identity".into(), format: 99 };
        assert!(matches!(ServeError::from_store(Path::new("/d"), &error), ServeError::Refused(_)));
    }
}
