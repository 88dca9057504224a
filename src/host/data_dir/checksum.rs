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

/// Reads the file `name`, or its copy if the file is missing or corrupt. Returns `None` if both are missing. The caller must
/// still check [`is_intact`].
pub(super) fn read_or_copy(directory: &Path, name: &str) -> io::Result<Option<String>> {
    let text = read(&directory.join(name))?;
    if text.as_deref().is_some_and(is_valid) {
        return Ok(text);
    }
    Ok(read(&directory.join(copy_of(name)))?.or(text))
}

/// Rewrites the file `name` or its copy if it is missing or corrupt, and the other one is valid. Without this, a second
/// fault would lose a file that rarely changes. The caller must have locked the directory.
pub(super) fn repair(directory: &Path, name: &str) -> io::Result<()> {
    let copy = copy_of(name);
    let read_valid = |name: &str| read(&directory.join(name)).map(|text| text.filter(|text| is_valid(text)));
    match (read_valid(name)?, read_valid(&copy)?) {
        (None, Some(text)) => {
            tracing::error!(file = %directory.join(name).display(), "the file is missing or corrupt; using its copy");
            replace_file(directory, name, text.as_bytes())
        }
        // Backups of version 0.1.0 have no copies, so this is not necessarily a fault.
        (Some(text), None) => replace_file(directory, &copy, text.as_bytes()),
        (Some(_), Some(_)) | (None, None) => Ok(()),
    }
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

fn is_valid(text: &str) -> bool {
    is_intact(text) && serde_json::from_str::<IgnoredAny>(text).is_ok()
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
}
