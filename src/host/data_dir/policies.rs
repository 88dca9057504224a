//! The files that hold this node's copy of the cluster's policies.
//!
//! `policies.json` is a snapshot of the document. If it is large, later changes are saved in `policy-changes.json`, which
//! applies only to the snapshot whose hash it has.

use super::directory::DataDir;
use super::identity::{GENESIS_FILE, has_store};
use super::state_files::{Contents, StateError, StateFile, table};
use crate::process::error::ServeError;
use crate::process::log_throttle::LogThrottle;
use dunlin_core::control::PolicyInput;
use dunlin_model::base::{ClusterVersion, NodeId, WallTime};
use dunlin_model::policy::{AUTHENTICATION_ENTRY, Policies, PolicyEntries};
use dunlin_store::DiskErrorKind;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Created when the node first synchronizes its policies, or starts without peers. Only the owner can read it, because
/// it contains password hashes.
const POLICIES: StateFile<SavedPolicies> = StateFile::new(&table::POLICIES);
const CHANGES: StateFile<Changes> = StateFile::new(&table::POLICY_CHANGES);

/// A snapshot with fewer live entries is rewritten for each change, which then costs little more than its syncs.
const MIN_ENTRIES_FOR_CHANGES: usize = 64;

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
    /// The latest changes are lost, and may include revocations. The damaged file records this state.
    #[serde(skip)]
    Incomplete,
}

/// The contents of the files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedPolicies {
    /// The document.
    pub policies: Policies,
    /// Whether the document has been synchronized with the cluster.
    pub history: PolicyHistory,
}

/// Writes the files for a running node. Its synchronous methods block.
#[derive(Debug, Clone)]
pub struct PolicyWriter {
    directory: DataDir,
    /// Locked during a write.
    files: Arc<Mutex<Files>>,
    /// Whether the last attempt to save found the disk full.
    is_full: Arc<AtomicBool>,
    /// Counts the publications of policies, so that a retry ends once its policies are outdated.
    published: Arc<AtomicU64>,
}

/// What a [`PolicyWriter`] knows about the files.
#[derive(Debug)]
struct Files {
    saved: SavedPolicies,
    /// The last snapshot that this process has written.
    snapshot: Option<Policies>,
    /// The sum of the entries in all writes of [`CHANGES`] since that snapshot.
    entries_written: usize,
    /// Whether every binary that can open or back up the directory knows [`CHANGES`].
    allows_changes: bool,
}

#[derive(Default, Serialize, Deserialize)]
struct Changes {
    /// The [`Policies::hash`] of the snapshot.
    snapshot: u64,
    entries: PolicyEntries,
}

#[derive(Serialize)]
struct PoliciesFile<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    history: Option<PolicyHistory>,
    #[serde(flatten)]
    policies: &'a Policies,
}

/// The part of the file besides the document.
#[derive(Deserialize)]
struct Header {
    #[serde(default)]
    history: PolicyHistory,
}

impl SavedPolicies {
    /// Without the file, the policies count as empty and never synchronized.
    pub(super) fn load(directory: &DataDir) -> Result<SavedPolicies, ServeError> {
        let empty = || SavedPolicies { policies: Policies::default(), history: PolicyHistory::NeverSynchronized };
        let Some(mut saved) = directory.load(&POLICIES)? else { return Ok(empty()) };
        match CHANGES.load(directory.files()) {
            Ok(Some(changes)) if changes.snapshot == saved.policies.hash() => {
                saved.policies.merge_entries(&changes.entries);
            }
            Ok(_) => {}
            Err(StateError::Lost(_)) => saved.history = PolicyHistory::Incomplete,
            Err(error) => return Err(directory.error(&error)),
        }
        Ok(saved)
    }
}

impl Files {
    fn save(&mut self, directory: &DataDir, next: SavedPolicies) -> Result<(), StateError> {
        if let Some(changes) = self.changes_to(&next) {
            CHANGES.save(directory.files(), &changes)?;
            self.entries_written += changes.entries.len();
        } else {
            // After an error, either snapshot may be on the disk.
            self.snapshot = None;
            POLICIES.save(directory.files(), &next)?;
            self.snapshot = Some(next.policies.clone());
            self.entries_written = 0;
        }
        self.saved = next;
        Ok(())
    }

    /// Returns `None` if a new snapshot is due. That is so once the changes have cost as much as the last one, which makes
    /// the average cost of a change grow with the square root of the document's size.
    fn changes_to(&self, next: &SavedPolicies) -> Option<Changes> {
        // Writing the changes would hide their loss from the next process.
        let is_allowed = self.allows_changes && next.history != PolicyHistory::Incomplete;
        let snapshot = self.snapshot.as_ref().filter(|_| is_allowed)?;
        let entries = next.policies.changes_since(snapshot);
        if snapshot.iter().count() < MIN_ENTRIES_FOR_CHANGES.max(self.entries_written + entries.len()) {
            return None;
        }
        // Entries cannot convey everything, such as the horizon of a peer.
        let mut loaded = snapshot.clone();
        loaded.merge_entries(&entries);
        (loaded == next.policies).then(|| Changes { snapshot: snapshot.hash(), entries })
    }
}

impl Contents for SavedPolicies {
    fn to_json(&self) -> serde_json::Result<String> {
        let history = (self.history == PolicyHistory::NeverSynchronized).then_some(self.history);
        serde_json::to_string(&PoliciesFile { history, policies: &self.policies })
    }

    fn from_json(text: &str) -> serde_json::Result<Self> {
        let Header { history } = serde_json::from_str(text)?;
        Ok(SavedPolicies { policies: serde_json::from_str(text)?, history })
    }
}

impl PolicyWriter {
    /// Creates the writer for files that hold `saved`. `version` is the cluster version at the start of the node, because
    /// the backup command of an older release refuses the store only from that start on.
    pub fn new(directory: DataDir, saved: SavedPolicies, version: ClusterVersion) -> PolicyWriter {
        let allows_changes = version >= ClusterVersion::V6;
        PolicyWriter {
            directory,
            files: Arc::new(Mutex::new(Files { saved, snapshot: None, entries_written: 0, allows_changes })),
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
            let why = self.directory.error(&error).to_string();
            match error {
                StateError::Disk(error) if error.kind == DiskErrorKind::TooManyOpenFiles => {}
                StateError::Disk(error) if error.kind == DiskErrorKind::Full => {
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
            let mut files = writer.files.lock().unwrap_or_else(PoisonError::into_inner);
            let is_needed =
                writer.is_full.load(Ordering::Relaxed) && writer.published.load(Ordering::Relaxed) == number;
            !is_needed || writer.save_locked(&mut files, &policies).is_ok()
        };
        tokio::spawn(async move {
            while tokio::task::spawn_blocking(is_settled.clone()).await.is_ok_and(|is_settled| !is_settled) {
                tokio::time::sleep(FULL_RETRY_DELAY).await;
            }
        });
    }

    /// Atomically replaces the saved policies.
    fn save(&self, policies: &Policies) -> Result<(), StateError> {
        self.save_locked(&mut self.files.lock().unwrap_or_else(PoisonError::into_inner), policies)
    }

    fn save_locked(&self, files: &mut Files, policies: &Policies) -> Result<(), StateError> {
        files.save(&self.directory, SavedPolicies { policies: policies.clone(), history: files.saved.history })?;
        self.is_full.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Records that the saved policies are complete. Writes the file only the first time.
    pub fn mark_synchronized(&self) -> Result<(), ServeError> {
        let mut files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        match std::mem::replace(&mut files.saved.history, PolicyHistory::Synchronized) {
            PolicyHistory::Synchronized => Ok(()),
            PolicyHistory::NeverSynchronized | PolicyHistory::Incomplete => {
                files.snapshot = None;
                self.directory.save(&POLICIES, &files.saved)?;
                replace_lost_changes(&self.directory)
            }
        }
    }
}

/// Loads the policies from the data directory of a running or stopped node.
pub fn load_policies(directory: &Path) -> Result<SavedPolicies, ServeError> {
    SavedPolicies::load(&DataDir::open(directory)?)
}

fn replace_lost_changes(directory: &DataDir) -> Result<(), ServeError> {
    match CHANGES.load(directory.files()) {
        Err(StateError::Lost(_)) => directory.save(&CHANGES, &Changes::default()),
        _ => Ok(()),
    }
}

/// Forgets a loss of the changes if their snapshot is gone too. No revoked credential can return from it then.
pub(super) fn forget_changes_without_snapshot(directory: &DataDir) -> Result<(), ServeError> {
    if directory.load(&POLICIES)?.is_some() {
        return Ok(());
    }
    replace_lost_changes(directory)
}

/// Creates the file, if it and its copy are missing, for a node that has no peer to get the policies from.
///
/// Call it before the store is created. A node with a store or the mark of in-memory mode has then lost the files, and may
/// have had users, so its new policies require authentication.
pub(super) fn create_missing_policies(directory: &DataDir, node: NodeId, now: WallTime) -> Result<(), ServeError> {
    if directory.load(&POLICIES)?.is_some() {
        return Ok(());
    }
    let mut policies = Policies::default();
    let has_created_store = has_store(directory)? && !directory.path().join(GENESIS_FILE).exists();
    if has_created_store || directory.path().join(table::IN_MEMORY_FILE).exists() {
        tracing::error!(
            file = %directory.path().join(table::POLICIES.name).display(),
            "the users, tokens and namespace settings are lost, so authentication is now on. Restore both copies, or run \
             `dunlin token create` or `dunlin auth disable` with the admin-token file in the data directory"
        );
        let written = policies.write(now, node, AUTHENTICATION_ENTRY, Some("true".into()));
        written.map_err(|error| ServeError::Failed(error.to_string()))?;
    }
    directory.save(&POLICIES, &SavedPolicies { policies, history: PolicyHistory::NeverSynchronized })
}

/// Replaces the saved policies of a node that is not running with a complete copy of the cluster's.
pub fn save_policies(directory: &Path, policies: &Policies) -> Result<(), ServeError> {
    let saved = SavedPolicies { policies: policies.clone(), history: PolicyHistory::Synchronized };
    DataDir::open(directory)?.save(&POLICIES, &saved)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file in the released format, which all later versions must be able to read.
    const GOLDEN: &str = include_str!("../../../tests/golden/policies-1.json");

    #[test]
    fn golden_file_round_trips() {
        let SavedPolicies { policies, history } = SavedPolicies::from_json(GOLDEN).unwrap();
        assert_eq!(policies.get("namespace/logs/"), Some(r#"{"ttl_ms":600000}"#));
        assert_eq!((policies.get("token/a1"), policies.version("token/a1").is_some()), (None, true));
        assert_eq!(
            SavedPolicies { policies, history }.to_json().unwrap(),
            GOLDEN.trim_end().replace(r#""format":1,"#, "")
        );
    }

    fn write_token(policies: &mut Policies, number: usize, value: Option<&str>) {
        policies.write(WallTime(1_000), NodeId(1), &format!("token/{number}"), value.map(String::from)).unwrap();
    }

    /// Saves `changes` single changes of a document with 200 entries, and returns how many of them rewrote the snapshot.
    fn count_snapshots(version: ClusterVersion, changes: usize) -> usize {
        let (directory, files) = DataDir::temporary();
        let load = || load_policies(directory.path()).unwrap();
        let snapshot = || std::fs::read(directory.path().join(table::POLICIES.name)).ok();
        let writer = PolicyWriter::new(files, load(), version);
        let mut policies = Policies::default();
        (0..200).for_each(|number| write_token(&mut policies, number, Some("1")));
        let rewrites_snapshot = |number: &usize| {
            let before = snapshot();
            write_token(&mut policies, *number, number.is_multiple_of(2).then_some("2"));
            writer.save(&policies).unwrap();
            if *number == 5 {
                writer.mark_synchronized().unwrap();
            }
            assert_eq!(load().policies, policies);
            snapshot() != before
        };
        (0..changes).filter(rewrites_snapshot).count()
    }

    #[test]
    fn large_document_is_seldom_rewritten_and_always_reloaded() {
        assert_eq!(count_snapshots(ClusterVersion::V6, 40), 4);
    }

    #[test]
    fn snapshot_has_every_change_while_the_previous_release_can_return() {
        assert_eq!(count_snapshots(ClusterVersion::V5, 5), 5);
    }

    #[test]
    fn golden_changes_apply_only_to_their_snapshot() {
        let changes = Changes::from_json(include_str!("../../../tests/golden/v6/policy-changes.json")).unwrap();
        let (directory, files) = DataDir::temporary();
        files.save(&CHANGES, &changes).unwrap();
        let has_change = |snapshot: &Policies| {
            save_policies(directory.path(), snapshot).unwrap();
            load_policies(directory.path()).unwrap().policies.get("namespace/later/").is_some()
        };
        let mut snapshot = SavedPolicies::from_json(GOLDEN).unwrap().policies;
        assert_eq!(changes.snapshot, snapshot.hash());
        assert!(has_change(&snapshot));
        write_token(&mut snapshot, 1, Some("1"));
        assert!(!has_change(&snapshot));
    }

    /// Saves random changes, and loses their file in each way. The model is whether a synchronization has followed.
    #[test]
    fn lost_changes_are_reported_at_each_start_until_the_policies_are_synchronized() {
        for seed in 0..12 {
            let mut random = dunlin_model::base::Random::from_seed(seed);
            let (home, files) = DataDir::temporary();
            let mut policies = Policies::default();
            (0..200).for_each(|number| write_token(&mut policies, number, Some("1")));
            let saved = SavedPolicies { policies: policies.clone(), history: PolicyHistory::Synchronized };
            let mut save_changes = |writer: &PolicyWriter, at_least: u64| {
                for _ in 0..at_least + random.below(3) {
                    write_token(&mut policies, random.below(200) as usize, None);
                    writer.save(&policies).unwrap();
                }
                policies.clone()
            };
            let writer = PolicyWriter::new(files.clone(), saved, ClusterVersion::V6);
            save_changes(&writer, 2);
            let outdated = std::fs::read(home.path().join(table::POLICY_CHANGES.name)).unwrap();
            save_changes(&writer, 1);
            files.initialize(files.owner().unwrap().unwrap()).unwrap();
            for path in table::POLICY_CHANGES.copies().map(|name| home.path().join(name)) {
                match seed % 3 {
                    0 => std::fs::remove_file(path).unwrap(),
                    1 => std::fs::write(path, "corrupt").unwrap(),
                    _ => std::fs::write(path, &outdated).unwrap(),
                }
            }
            let restart = || {
                let files = DataDir::open(home.path()).unwrap();
                files.check_startable().unwrap();
                files.files().repair().unwrap();
                let saved = SavedPolicies::load(&files).unwrap();
                assert_eq!(saved.history, PolicyHistory::Incomplete, "seed {seed}");
                PolicyWriter::new(files, saved, ClusterVersion::V6)
            };
            save_changes(&restart(), 2);
            let writer = restart();
            let policies = save_changes(&writer, 1);
            writer.mark_synchronized().unwrap();
            let expected = SavedPolicies { policies, history: PolicyHistory::Synchronized };
            assert_eq!(load_policies(home.path()).unwrap(), expected, "seed {seed}");
        }
    }

    #[test]
    fn loss_of_both_files_turns_authentication_on() {
        let (directory, files) = DataDir::temporary();
        let directory = directory.path();
        let starts_with_authentication = || {
            create_missing_policies(&files, NodeId(1), WallTime(1_000)).unwrap();
            std::fs::write(directory.join(table::IN_MEMORY_FILE), "").unwrap();
            load_policies(directory).unwrap().policies.get(AUTHENTICATION_ENTRY).is_some()
        };
        assert!(!starts_with_authentication());
        std::fs::remove_file(directory.join(table::POLICIES.name)).unwrap();
        assert!(!starts_with_authentication());
        std::fs::remove_file(directory.join("policies.json.copy")).unwrap();
        assert!(starts_with_authentication());
        assert!(starts_with_authentication(), "the change is saved");
    }

    #[test]
    fn saved_policies_are_reloaded_and_readable_only_by_the_owner() {
        use std::os::unix::fs::PermissionsExt;
        let (directory, files) = DataDir::temporary();
        let load = || load_policies(directory.path()).unwrap();
        assert_eq!(load().policies, Policies::default());
        let (writer, golden) =
            (PolicyWriter::new(files, load(), ClusterVersion::V6), SavedPolicies::from_json(GOLDEN).unwrap());
        writer.save(&golden.policies).unwrap();
        assert_eq!(load(), SavedPolicies { history: PolicyHistory::NeverSynchronized, ..golden.clone() });
        writer.mark_synchronized().unwrap();
        assert_eq!(load(), golden);
        let mode = std::fs::metadata(directory.path().join(table::POLICIES.name)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}
