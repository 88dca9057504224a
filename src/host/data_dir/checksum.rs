//! JSON files with a checksum and a second copy. Nodes gossip their contents, so a flipped bit could otherwise spread.

use std::path::Path;
use std::{fs, io};

use serde::de::IgnoredAny;
use xxhash_rust::xxh3::xxh3_64;

use super::identity::replace_file;

const FIELD: &str = r#","checksum":"#;

/// The advice for a file that cannot be used. Without the file, a node would serve wrong layouts or no access control.
pub(super) const REMEDY: &str =
    "Do not remove a corrupt file. Restore a backup of this node, or treat its disk as lost";

/// Atomically replaces the file `name` with a JSON object. The copy is written first, so it is never older.
pub(super) fn write_with_copy(directory: &Path, name: &str, object: &str) -> io::Result<()> {
    let text = with_checksum(object);
    [&copy_of(name), name].into_iter().try_for_each(|name| replace_file(directory, name, text.as_bytes()))
}

/// Reads the file `name`, or its copy if the file is missing, unreadable or corrupt. Returns `None` if both are missing. The caller must
/// still check [`is_intact`].
pub(super) fn read_or_copy(directory: &Path, name: &str) -> io::Result<Option<String>> {
    let copy = copy_of(name);
    for name in [name, &copy] {
        if let Some(text) = valid_text(read(&directory.join(name)))? {
            return Ok(Some(text));
        }
    }
    // An unreadable file must not count as missing.
    match read(&directory.join(name))? {
        Some(text) => Ok(Some(text)),
        None => read(&directory.join(copy)),
    }
}

/// Makes the file `name` and its copy equal to the result of [`read_or_copy`], if that is valid. Without this, a second
/// fault would lose a file that rarely changes. The caller must have locked the directory.
pub(super) fn repair(directory: &Path, name: &str) -> io::Result<()> {
    let copy = copy_of(name);
    let read_valid = |name: &str| valid_text(read(&directory.join(name)));
    if let Some(text) = read_valid(name)? {
        // A difference need not be a fault: a write may have been interrupted, or an operator may have restored only the file.
        if !read_valid(&copy).is_ok_and(|other| other.as_ref() == Some(&text)) {
            replace_file(directory, &copy, text.as_bytes())?;
        }
    } else if let Some(text) = read_valid(&copy)? {
        tracing::error!(file = %directory.join(name).display(), "the file is missing or corrupt; using its copy");
        replace_file(directory, name, text.as_bytes())?;
    }
    Ok(())
}

fn copy_of(name: &str) -> String {
    format!("{name}.copy")
}

fn read(path: &Path) -> io::Result<Option<String>> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns `None` if the file is missing, unreadable or corrupt. Fails if access is denied: the file is then intact, and is
/// newer than its copy if another user has restored it.
fn valid_text(contents: io::Result<Option<String>>) -> io::Result<Option<String>> {
    match contents {
        Ok(text) => Ok(text.filter(|text| is_intact(text) && serde_json::from_str::<IgnoredAny>(text).is_ok())),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Err(error),
        Err(_) => Ok(None),
    }
}

/// Adds the checksum to a non-empty JSON object.
fn with_checksum(object: &str) -> String {
    let fields = object.strip_suffix('}').unwrap_or(object);
    format!("{fields}{FIELD}\"{:016x}\"}}", xxh3_64(fields.as_bytes()))
}

/// Returns whether `text` matches its checksum, or has none.
pub(super) fn is_intact(text: &str) -> bool {
    text.rsplit_once(FIELD).is_none_or(|(fields, _)| with_checksum(&format!("{fields}}}")) == text.trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_file_replaces_and_repairs_the_other() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        repair(directory, "a.json").unwrap();
        assert_eq!(read_or_copy(directory, "a.json").unwrap(), None);
        write_with_copy(directory, "a.json", r#"{"a":{"t/":1}}"#).unwrap();
        let text = fs::read_to_string(directory.join("a.json")).unwrap();
        for path in ["a.json", "a.json.copy"].map(|name| directory.join(name)) {
            for remainder in [Some(text.replace("t/", "u/")), Some("{".into()), None] {
                match remainder {
                    Some(corrupt) => fs::write(&path, corrupt).unwrap(),
                    None => fs::remove_file(&path).unwrap(),
                }
                assert_eq!(read_or_copy(directory, "a.json").unwrap().as_ref(), Some(&text));
                repair(directory, "a.json").unwrap();
                assert_eq!(fs::read_to_string(&path).unwrap(), text);
            }
        }
    }

    #[test]
    fn outdated_copy_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        write_with_copy(directory, "a.json", r#"{"a":1}"#).unwrap();
        fs::write(directory.join("a.json"), r#"{"a":2}"#).unwrap();
        repair(directory, "a.json").unwrap();
        assert_eq!(fs::read_to_string(directory.join("a.json.copy")).unwrap(), r#"{"a":2}"#);
    }

    #[test]
    fn unreadable_file_is_read_from_its_copy_but_never_counts_as_missing() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        fs::create_dir(directory.join("a.json")).unwrap();
        assert!(read_or_copy(directory, "a.json").is_err());
        fs::write(directory.join("a.json.copy"), "{}").unwrap();
        assert_eq!(read_or_copy(directory, "a.json").unwrap().unwrap(), "{}");
    }

    #[test]
    fn denied_access_does_not_count_as_corruption() {
        use rustix::io::Errno;
        assert!(valid_text(Err(Errno::ACCESS.into())).is_err());
        assert_eq!(valid_text(Err(Errno::IO.into())).unwrap(), None);
    }
}
