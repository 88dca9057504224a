//! The file `policies.json`, which holds this node's copy of the cluster's policies.

use super::identity::write_durably;
use crate::policy::Policies;
use crate::runtime::process::error::ServeError;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

/// Created when the first policy is set. Only the owner can read it, because it contains password hashes.
pub(crate) const POLICIES_FILE: &str = "policies.json";

/// The file's format version.
const FORMAT: u32 = 1;

#[derive(Serialize)]
struct PoliciesFile<'a> {
    format: u32,
    #[serde(flatten)]
    policies: &'a Policies,
}

/// The part of the file that is parsed first, to check the format version.
#[derive(Deserialize)]
struct FormatHeader {
    format: u32,
}

/// Loads the policies. A missing file counts as empty.
pub(crate) fn load_policies(directory: &Path) -> Result<Policies, ServeError> {
    let path = directory.join(POLICIES_FILE);
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Policies::default()),
        Err(error) => return Err(ServeError::from_io(&path, &error)),
    };
    parse(&text).map_err(|why| ServeError::Refused(format!("{}: {why}", path.display())))
}

/// Atomically replaces the saved policies.
pub(crate) fn save_policies(directory: &Path, policies: &Policies) -> Result<(), ServeError> {
    let text = serialize(policies).map_err(|error| ServeError::Failed(error.to_string()))?;
    write_durably(directory, POLICIES_FILE, text.as_bytes())
}

fn serialize(policies: &Policies) -> serde_json::Result<String> {
    serde_json::to_string(&PoliciesFile { format: FORMAT, policies })
}

fn parse(text: &str) -> Result<Policies, String> {
    let not_policies = |error| format!("invalid policies file: {error}");
    let FormatHeader { format } = serde_json::from_str(text).map_err(not_policies)?;
    if format != FORMAT {
        return Err(format!("unsupported format {format}; this version supports format {FORMAT}"));
    }
    serde_json::from_str(text).map_err(not_policies)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file in the released format, which all later versions must be able to read.
    const GOLDEN: &str = include_str!("../../../tests/golden/policies-1.json");

    #[test]
    fn golden_file_round_trips() {
        let policies = parse(GOLDEN).unwrap();
        assert_eq!(policies.get("namespace/logs/"), Some(r#"{"ttl_ms":600000}"#));
        assert_eq!((policies.get("token/a1"), policies.version("token/a1").is_some()), (None, true));
        assert_eq!(serialize(&policies).unwrap(), GOLDEN.trim_end());
    }

    #[test]
    fn newer_format_and_invalid_file_give_different_errors() {
        let later = GOLDEN.replacen("\"format\":1", "\"format\":2", 1);
        assert!(parse(&later).unwrap_err().contains("unsupported format 2; this version supports format 1"));
        assert!(parse("{}").unwrap_err().contains("invalid policies file"));
    }

    #[test]
    fn saved_policies_are_reloaded_and_readable_only_by_the_owner() {
        use std::os::unix::fs::PermissionsExt;
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(load_policies(directory.path()).unwrap(), Policies::default());
        let policies = parse(GOLDEN).unwrap();
        save_policies(directory.path(), &policies).unwrap();
        assert_eq!(load_policies(directory.path()).unwrap(), policies);
        let mode = fs::metadata(directory.path().join(POLICIES_FILE)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}
