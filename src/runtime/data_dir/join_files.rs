//! The files that joining a cluster creates in the data directory.

use crate::store::FileName;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The settings that the node joined with. The file is written last, so it marks the join as complete.
pub(crate) const SETTINGS_FILE: &str = "joined.toml";
/// Holds the node's id while a join is in progress.
pub(crate) const JOINING_FILE: &str = "joining";
/// The cluster's CA certificates.
pub(crate) const AUTHORITY_FILE: &str = "ca.pem";
/// The node's certificate.
pub(crate) const CERTIFICATE_FILE: &str = "certificate.pem";
/// The node's private key.
pub(crate) const KEY_FILE: &str = "key.pem";
/// The secrets that sign context tokens: the current one, and the previous one during a rotation.
pub(crate) const SECRET_FILES: [&str; 2] = ["secret", "secret-previous"];
/// The issuer's list of used tickets.
pub(crate) const USED_TICKETS_FILE: &str = "invitations";

/// The files that a backup includes. Without them a restored node would have no name or certificate, and an issuer
/// would accept used tickets again.
pub(crate) const JOINED_FILES: [&str; 7] =
    [SETTINGS_FILE, AUTHORITY_FILE, CERTIFICATE_FILE, KEY_FILE, SECRET_FILES[0], SECRET_FILES[1], USED_TICKETS_FILE];

/// Returns whether joining creates a file with this name.
pub(crate) fn is_join_file(name: &str) -> bool {
    name == JOINING_FILE || JOINED_FILES.contains(&name)
}

/// Returns the path and text of the settings that the node joined with, or `None` if it has not joined. The
/// configuration file overrides these settings.
pub fn load_joined_settings(data_directory: &Path) -> io::Result<Option<(PathBuf, String)>> {
    let path = data_directory.join(SETTINGS_FILE);
    match fs::read_to_string(&path) {
        Ok(text) => Ok(Some((path, text))),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
        Err(error) => Err(io::Error::new(error.kind(), format!("{}: {error}", path.display()))),
    }
}

/// Returns whether this file may exist in a directory that is otherwise required to be empty.
pub(crate) fn is_ignorable(name: &FileName) -> bool {
    name.0 == "lost+found" || is_join_file(name.0.strip_suffix(".new").unwrap_or(&name.0))
}
