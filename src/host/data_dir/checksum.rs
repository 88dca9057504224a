//! JSON files with a checksum and a second copy. Nodes gossip their contents, so a flipped bit could otherwise spread.

use std::path::Path;
use std::{fs, io};

use serde::de::IgnoredAny;
use xxhash_rust::xxh3::xxh3_64;

use super::identity::replace_file;

const FIELD: &str = r#","checksum":"#;

/// The advice for a file that cannot be used. Without the file, a node would serve wrong layouts or no access control.
pub(super) const REMEDY: &str =
    "If the file is corrupt, do not remove it; restore a backup of this node, or treat its disk as lost";

/// Atomically replaces the file `name` with a JSON object. The copy is written first, so it is never older.
pub(super) fn write_with_copy(directory: &Path, name: &str, object: &str) -> io::Result<()> {
    let text = with_checksum(object);
    [&format!("{name}.copy"), name].into_iter().try_for_each(|name| replace_file(directory, name, text.as_bytes()))
}

/// Reads a file, or its copy if the file exists but is corrupt. The caller must still check [`is_intact`].
pub(super) fn read_or_copy(path: &Path) -> io::Result<String> {
    let text = String::from_utf8_lossy(&fs::read(path)?).into_owned();
    if is_intact(&text) && serde_json::from_str::<IgnoredAny>(&text).is_ok() {
        return Ok(text);
    }
    tracing::error!(file = %path.display(), "the file is corrupt; reading its copy");
    Ok(fs::read_to_string(path.with_extension("json.copy")).unwrap_or(text))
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
    fn copy_replaces_a_corrupt_file() {
        let directory = tempfile::tempdir().unwrap();
        write_with_copy(directory.path(), "a.json", r#"{"a":{"t/":1}}"#).unwrap();
        let path = directory.path().join("a.json");
        let text = fs::read_to_string(&path).unwrap();
        for corrupt in [text.replace("t/", "u/"), "{".into()] {
            fs::write(&path, corrupt).unwrap();
            assert_eq!(read_or_copy(&path).unwrap(), text);
        }
    }
}
