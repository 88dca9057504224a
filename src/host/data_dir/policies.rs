//! The file `policies.json`, which holds this node's copy of the cluster's policies.

use super::checksum::{REMEDY, is_intact, read_or_copy, write_with_copy};
use super::identity::{GENESIS_FILE, has_store};
use super::runs::RUNS_FILE;
use crate::process::error::{ServeError, kind_of};
use crate::process::log_throttle::LogThrottle;
use dunlin_core::control::PolicyInput;
use dunlin_model::base::{NodeId, WallTime};
use dunlin_model::policy::{AUTHENTICATION_ENTRY, Policies};
use dunlin_store::DiskErrorKind;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Created when the node first synchronizes its policies, or starts without peers. Only the owner can read it, because
/// it contains password hashes.
pub(crate) const POLICIES_FILE: &str = "policies.json";

/// The file's format version.
const FORMAT: u32 = 1;

/// Interval between attempts to save while the process has no free file descriptor.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Interval between attempts to save policies that took effect while the disk was full.
const FULL_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Whether a node has ever had all policies of its cluster. Only then does the absence of users on its disk mean that
/// the cluster had none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PolicyHistory {
    /// The policies include those of the cluster.
    #[default]
    Synchronized,
    /// The data directory is new or was wiped.
    NeverSynchronized,
}

/// The contents of the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedPolicies {
    /// The document.
    pub policies: Policies,
    /// Whether the document has been synchronized with the cluster.
    pub history: PolicyHistory,
}

/// Writes the file for a running node. Its synchronous methods block.
#[derive(Debug, Clone)]
pub struct PolicyWriter {
    directory: PathBuf,
    /// Locked during a write.
    saved: Arc<Mutex<SavedPolicies>>,
    /// Whether the last attempt to save found the disk full.
    is_full: Arc<AtomicBool>,
    /// Counts the publications of policies, so that a retry ends once its policies are outdated.
    published: Arc<AtomicU64>,
}

#[derive(Serialize)]
struct PoliciesFile<'a> {
    format: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    history: Option<PolicyHistory>,
    #[serde(flatten)]
    policies: &'a Policies,
}

/// The part of the file that is parsed first, to check the format version.
#[derive(Deserialize)]
struct Header {
    format: u32,
    #[serde(default)]
    history: PolicyHistory,
}

impl PolicyWriter {
    /// Creates the writer for a file that holds `saved`.
    pub fn new(directory: PathBuf, saved: SavedPolicies) -> PolicyWriter {
        PolicyWriter {
            directory,
            saved: Arc::new(Mutex::new(saved)),
            is_full: Arc::default(),
            published: Arc::default(),
        }
    }

    /// Saves the policies on a blocking thread, retrying for as long as the process has no free file descriptor.
    /// Returns the response for the policy replicator.
    pub async fn save_with_retry(self, policies: Arc<Policies>) -> Result<PolicyInput, ServeError> {
        let mut throttle = LogThrottle::default();
        loop {
            let writer = self.clone();
            let policies = Arc::clone(&policies);
            let saved = tokio::task::spawn_blocking(move || writer.save(&policies)).await;
            let Err(error) = saved.map_err(|error| ServeError::Failed(error.to_string()))? else {
                return Ok(PolicyInput::Persisted);
            };
            let why = ServeError::from_io(&self.directory.join(POLICIES_FILE), &error).to_string();
            match kind_of(&error) {
                DiskErrorKind::TooManyOpenFiles => {}
                DiskErrorKind::Full => {
                    tracing::error!(why, "cannot save a change to users, tokens or namespaces");
                    self.is_full.store(true, Ordering::Relaxed);
                    return Ok(PolicyInput::DiskFull);
                }
                _ => return Err(ServeError::Failed(why)),
            }
            if throttle.allows(Instant::now()) {
                tracing::error!(why, "cannot save a change to users, tokens or namespaces; retrying");
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Must be called when `policies` take effect. If a full disk has kept them from being saved, retries in the
    /// background.
    pub fn on_published(&self, policies: Arc<Policies>) {
        let writer = self.clone();
        let number = self.published.fetch_add(1, Ordering::Relaxed) + 1;
        if !self.is_full.load(Ordering::Relaxed) {
            return;
        }
        let is_settled = move || {
            let mut saved = writer.saved.lock().unwrap_or_else(PoisonError::into_inner);
            let is_needed =
                writer.is_full.load(Ordering::Relaxed) && writer.published.load(Ordering::Relaxed) == number;
            !is_needed || writer.save_locked(&mut saved, &policies).is_ok()
        };
        tokio::spawn(async move {
            while tokio::task::spawn_blocking(is_settled.clone()).await.is_ok_and(|is_settled| !is_settled) {
                tokio::time::sleep(FULL_RETRY_DELAY).await;
            }
        });
    }

    /// Atomically replaces the saved policies.
    fn save(&self, policies: &Policies) -> io::Result<()> {
        self.save_locked(&mut self.saved.lock().unwrap_or_else(PoisonError::into_inner), policies)
    }

    fn save_locked(&self, saved: &mut SavedPolicies, policies: &Policies) -> io::Result<()> {
        write(&self.directory, policies, saved.history)?;
        self.is_full.store(false, Ordering::Relaxed);
        saved.policies = policies.clone();
        Ok(())
    }

    /// Records that the saved policies are complete. Writes the file only the first time.
    pub fn mark_synchronized(&self) -> Result<(), ServeError> {
        let mut saved = self.saved.lock().unwrap_or_else(PoisonError::into_inner);
        match std::mem::replace(&mut saved.history, PolicyHistory::Synchronized) {
            PolicyHistory::Synchronized => Ok(()),
            PolicyHistory::NeverSynchronized => save_policies(&self.directory, &saved.policies),
        }
    }
}

/// Loads the policies. If the file and its copy are missing, they count as empty and never synchronized.
pub fn load_policies(directory: &Path) -> Result<SavedPolicies, ServeError> {
    let path = directory.join(POLICIES_FILE);
    let Some(text) = read_or_copy(directory, POLICIES_FILE).map_err(|error| ServeError::from_io(&path, &error))? else {
        return Ok(SavedPolicies { policies: Policies::default(), history: PolicyHistory::NeverSynchronized });
    };
    parse(&text).map_err(|why| ServeError::Refused(format!("{}: {why}. {REMEDY}", path.display())))
}

/// Creates the file, if it and its copy are missing, for a node that has no peer to get the policies from.
///
/// Call it before the store is created and the run is recorded. A node that has either has then lost the files, and may
/// have had users, so its new policies require authentication.
pub(super) fn create_missing_policies(directory: &Path, node: NodeId, now: WallTime) -> Result<(), ServeError> {
    let path = directory.join(POLICIES_FILE);
    let exists = |path: &Path| path.try_exists().map_err(|error| ServeError::from_io(path, &error));
    if exists(&path)? || exists(&path.with_extension("json.copy"))? {
        return Ok(());
    }
    let mut policies = Policies::default();
    // A node in in-memory mode has no store, and a restored backup has no runs.
    let has_created_store = has_store(directory)? && !exists(&directory.join(GENESIS_FILE))?;
    if has_created_store || exists(&directory.join(RUNS_FILE))? {
        tracing::error!(
            file = %path.display(),
            "the users, tokens and namespace settings are lost, so authentication is now on. Restore the file, or run \
             `dunlin token create` or `dunlin auth disable` with the admin-token file in the data directory"
        );
        let written = policies.write(now, node, AUTHENTICATION_ENTRY, Some("true".into()));
        written.map_err(|error| ServeError::Failed(error.to_string()))?;
    }
    write(directory, &policies, PolicyHistory::NeverSynchronized).map_err(|error| ServeError::from_io(&path, &error))
}

/// Atomically replaces the saved policies with a complete copy of the cluster's.
pub fn save_policies(directory: &Path, policies: &Policies) -> Result<(), ServeError> {
    let written = write(directory, policies, PolicyHistory::Synchronized);
    written.map_err(|error| ServeError::from_io(&directory.join(POLICIES_FILE), &error))
}

fn write(directory: &Path, policies: &Policies, history: PolicyHistory) -> io::Result<()> {
    write_with_copy(directory, POLICIES_FILE, &serialize(policies, history)?)
}

fn serialize(policies: &Policies, history: PolicyHistory) -> serde_json::Result<String> {
    let history = (history != PolicyHistory::default()).then_some(history);
    serde_json::to_string(&PoliciesFile { format: FORMAT, history, policies })
}

#[derive(Debug, thiserror::Error)]
enum ParseError {
    #[error("invalid policies file: {0}")]
    Json(#[from] serde_json::Error),
    #[error("unsupported format {0}; this version supports format {FORMAT}")]
    Format(u32),
    #[error("the checksum does not match")]
    Checksum,
}

fn parse(text: &str) -> Result<SavedPolicies, ParseError> {
    let Header { format, history } = serde_json::from_str(text)?;
    if format != FORMAT {
        return Err(ParseError::Format(format));
    }
    if !is_intact(text) {
        return Err(ParseError::Checksum);
    }
    Ok(SavedPolicies { policies: serde_json::from_str(text)?, history })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file in the released format, which all later versions must be able to read.
    const GOLDEN: &str = include_str!("../../../tests/golden/policies-1.json");

    #[test]
    fn golden_file_round_trips() {
        let SavedPolicies { policies, history } = parse(GOLDEN).unwrap();
        assert_eq!(policies.get("namespace/logs/"), Some(r#"{"ttl_ms":600000}"#));
        assert_eq!((policies.get("token/a1"), policies.version("token/a1").is_some()), (None, true));
        assert_eq!(serialize(&policies, history).unwrap(), GOLDEN.trim_end());
    }

    #[test]
    fn loss_of_both_files_turns_authentication_on() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let starts_with_authentication = || {
            create_missing_policies(directory, NodeId(1), WallTime(1_000)).unwrap();
            std::fs::write(directory.join(RUNS_FILE), "").unwrap();
            load_policies(directory).unwrap().policies.get(AUTHENTICATION_ENTRY).is_some()
        };
        assert!(!starts_with_authentication());
        std::fs::remove_file(directory.join(POLICIES_FILE)).unwrap();
        assert!(!starts_with_authentication());
        std::fs::remove_file(directory.join("policies.json.copy")).unwrap();
        assert!(starts_with_authentication());
        assert!(starts_with_authentication(), "the change is saved");
    }

    #[test]
    fn newer_format_and_invalid_file_give_different_errors() {
        let later = GOLDEN.replacen("\"format\":1", "\"format\":2", 1);
        assert!(
            parse(&later).unwrap_err().to_string().contains("unsupported format 2; this version supports format 1")
        );
        assert!(parse("{}").unwrap_err().to_string().contains("invalid policies file"));
    }

    #[test]
    fn saved_policies_are_reloaded_and_readable_only_by_the_owner() {
        use std::os::unix::fs::PermissionsExt;
        let directory = tempfile::tempdir().unwrap();
        let load = || load_policies(directory.path()).unwrap();
        assert_eq!(load().policies, Policies::default());
        let (writer, golden) = (PolicyWriter::new(directory.path().into(), load()), parse(GOLDEN).unwrap());
        writer.save(&golden.policies).unwrap();
        assert_eq!(load(), SavedPolicies { history: PolicyHistory::NeverSynchronized, ..golden.clone() });
        writer.mark_synchronized().unwrap();
        assert_eq!(load(), golden);
        let mode = std::fs::metadata(directory.path().join(POLICIES_FILE)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}
