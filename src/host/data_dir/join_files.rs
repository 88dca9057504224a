//! The files that creating or joining a cluster with `dunlin serve` puts in the data directory.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// The settings that the node joined with. The file is written last, so it marks the join as complete.
pub const SETTINGS_FILE: &str = "joined.toml";
/// Holds the node's id while a join is in progress.
pub const JOINING_FILE: &str = "joining";
/// Exists while the node is creating a new cluster.
pub const FOUNDING_FILE: &str = "founding";
/// Locked by the process that uses the directory, from before it creates or joins a cluster.
pub const PROCESS_LOCK_FILE: &str = "process-lock";
/// The CA's private key, if the node can admit other nodes.
pub const AUTHORITY_KEY_FILE: &str = "ca-key.pem";
/// The cluster's CA certificates.
pub const AUTHORITY_FILE: &str = "ca.pem";
/// The node's certificate.
pub const CERTIFICATE_FILE: &str = "certificate.pem";
/// The node's private key.
pub const KEY_FILE: &str = "key.pem";
/// The secrets that sign context tokens: the current one, and the previous one during a rotation.
pub const SECRET_FILES: [&str; 2] = ["secret", "secret-previous"];
/// The issuer's list of the nodes that it has admitted.
pub const USED_TICKETS_FILE: &str = "invitations";

/// The files that a backup includes. Without them a restored node would have no name or certificate, and an issuer
/// would accept used tickets again.
pub const JOINED_FILES: [&str; 8] = [
    SETTINGS_FILE,
    AUTHORITY_FILE,
    AUTHORITY_KEY_FILE,
    CERTIFICATE_FILE,
    KEY_FILE,
    SECRET_FILES[0],
    SECRET_FILES[1],
    USED_TICKETS_FILE,
];

/// Returns whether joining creates a file with this name.
pub fn is_join_file(name: &str) -> bool {
    [JOINING_FILE, FOUNDING_FILE, PROCESS_LOCK_FILE].contains(&name) || JOINED_FILES.contains(&name)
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

/// Returns the names in the directory, except hidden files and those that say nothing about its state.
pub fn significant_files(directory: &Path) -> io::Result<Vec<String>> {
    let entries = fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?;
    let names = entries.iter().map(|entry| entry.file_name().to_string_lossy().into_owned());
    let is_ignorable = |name: &str| {
        let is_temporary = name.strip_suffix(".new").is_some_and(is_join_file);
        name.starts_with('.') || is_temporary || ["lost+found", PROCESS_LOCK_FILE].contains(&name)
    };
    Ok(names.filter(|name| !is_ignorable(name)).collect())
}
