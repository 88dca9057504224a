//! The file `policies.json`: the cluster's policies, as this node last had them.

use super::identity::write_durably;
use crate::policy::Policies;
use crate::runtime::process::error::ServeError;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

/// Written when the first policy is set. Readable by the node alone: passwords could be guessed at by it.
pub(crate) const POLICIES_FILE: &str = "policies.json";

/// Of the file.
const FORMAT: u32 = 1;

/// The file, as it is written.
#[derive(Serialize)]
struct PoliciesFile<'a> {
    format: u32,
    #[serde(flatten)]
    policies: &'a Policies,
}

/// What is read first.
#[derive(Deserialize)]
struct FormatHeader {
    format: u32,
}

/// The policies of this directory; none if it never had any.
pub(crate) fn load_policies(directory: &Path) -> Result<Policies, ServeError> {
    let path = directory.join(POLICIES_FILE);
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Policies::default()),
        Err(error) => return Err(ServeError::from_io(&path, &error)),
    };
    parse(&text).map_err(|why| ServeError::Refused(format!("{}: {why}", path.display())))
}

/// Makes the policies durable in place of those before.
pub(crate) fn save_policies(directory: &Path, policies: &Policies) -> Result<(), ServeError> {
    let text = serialize(policies).map_err(|error| ServeError::Failed(error.to_string()))?;
    write_durably(directory, POLICIES_FILE, text.as_bytes())
}

fn serialize(policies: &Policies) -> serde_json::Result<String> {
    serde_json::to_string(&PoliciesFile { format: FORMAT, policies })
}

fn parse(text: &str) -> Result<Policies, String> {
    let not_policies = |error| format!("not the policies of a cluster: {error}");
    let FormatHeader { format } = serde_json::from_str(text).map_err(not_policies)?;
    if format != FORMAT {
        return Err(format!("format {format}; this program knows format {FORMAT}: a later one has written it"));
    }
    serde_json::from_str(text).map_err(not_policies)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Kept as it was first written: every later program reads it.
    const GOLDEN: &str = include_str!("../../../tests/golden/policies-1.json");

    #[test]
    fn a_file_of_format_1_says_what_it_said() {
        let policies = parse(GOLDEN).unwrap();
        assert_eq!(policies.get("namespace/logs/"), Some(r#"{"ttl_ms":600000}"#));
        assert_eq!((policies.get("token/a1"), policies.version("token/a1").is_some()), (None, true));
        assert_eq!(serialize(&policies).unwrap(), GOLDEN.trim_end());
    }

    #[test]
    fn a_later_format_is_told_from_nonsense() {
        let later = GOLDEN.replacen("\"format\":1", "\"format\":2", 1);
        assert!(parse(&later).unwrap_err().contains("format 2; this program knows format 1"));
        assert!(parse("{}").unwrap_err().contains("not the policies of a cluster"));
    }

    #[test]
    fn what_is_kept_is_found_again_and_readable_by_its_owner_alone() {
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
