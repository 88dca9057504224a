//! The files that creating or joining a cluster with `dunlin serve` puts in the data directory.

use super::state_files::table::{self, Backup, Kind};
use std::path::{Path, PathBuf};
use std::{fs, io};

pub use super::state_files::table::{
    AUTHORITY_FILE, AUTHORITY_KEY_FILE, CERTIFICATE_FILE, FOUNDING_FILE, JOINING_FILE, KEY_FILE, PROCESS_LOCK_FILE,
    SECRET_FILES, SETTINGS_FILE,
};

/// Returns whether joining creates a plain file or a marker with this name.
pub fn is_join_file(name: &str) -> bool {
    [JOINING_FILE, FOUNDING_FILE, PROCESS_LOCK_FILE].contains(&name)
        || table::find(name).is_some_and(|spec| spec.kind == Kind::Plain && spec.backup == Backup::Included)
}

/// Returns the path and text of the settings that the node joined with, or `None` if it has not joined. The
/// configuration file overrides these settings.
pub fn load_joined_settings(data_directory: &Path) -> io::Result<Option<(PathBuf, String)>> {
    let path = data_directory.join(SETTINGS_FILE);
    match crate::text::read_text(&path) {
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
