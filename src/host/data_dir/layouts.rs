//! The files that hold the live layouts and the Paxos acceptor state for the next one.
//!
//! `layouts.json` is a snapshot of the whole state. A later state with no new layout is saved in
//! the much smaller `layout-progress.json`, which applies only to the snapshot whose id it has.

use super::directory::DataDir;
use super::identity::{NodeIdentity, PriorMembership};
use super::state_files::{Contents, StateFile, table};
use crate::process::error::ServeError;
use dunlin_core::control::{DiskLoss, LayoutProgress, LayoutState};
use dunlin_store::{OpenOutcome, Recovered};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::sync::watch;

const SNAPSHOT: StateFile<WithId<LayoutState>> = StateFile::new(&table::LAYOUTS);
const PROGRESS: StateFile<WithId<LayoutProgress>> = StateFile::new(&table::LAYOUT_PROGRESS);

/// Interval between attempts to save while the disk is full.
const PAUSE_WHILE_FULL: Duration = Duration::from_secs(1);

/// The error that currently prevents saving the layouts, if any.
pub type PersistStall = watch::Sender<Option<String>>;

/// The contents of either file.
#[derive(Serialize)]
struct WithId<T> {
    #[serde(flatten)]
    id: SnapshotId,
    #[serde(flatten)]
    body: T,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct SnapshotId {
    /// A random number. A snapshot without one has no progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    snapshot_id: Option<u64>,
}

impl<T: Serialize + DeserializeOwned> Contents for WithId<T> {
    fn to_json(&self) -> serde_json::Result<String> {
        serde_json::to_string(self)
    }

    fn from_json(text: &str) -> serde_json::Result<Self> {
        Ok(WithId { id: serde_json::from_str(text)?, body: serde_json::from_str(text)? })
    }
}

/// Saves successive layout states.
#[derive(Debug)]
pub struct LayoutWriter {
    directory: DataDir,
    /// The last snapshot that this process has saved, with its id.
    snapshot: Option<(u64, LayoutState)>,
}

impl LayoutWriter {
    /// Creates the writer for a data directory. Its first save is a snapshot.
    pub fn new(directory: DataDir) -> Self {
        Self { directory, snapshot: None }
    }

    /// Saves the layout state, retrying for as long as the disk is full. In the meantime the node keeps using the
    /// previous layouts, and the error is published in `stall`. A save must succeed before the next one starts.
    pub fn save_with_retry(
        &mut self,
        state: LayoutState,
        stall: PersistStall,
    ) -> impl Future<Output = Result<(), ServeError>> + use<> {
        let progress = self.snapshot.as_ref().and_then(|(_, snapshot)| state.progress_since(snapshot));
        if progress.is_none() {
            self.snapshot = Some((rand::random(), state.clone()));
        }
        let id = SnapshotId { snapshot_id: self.snapshot.as_ref().map(|(id, _)| *id) };
        let directory = self.directory.clone();
        let attempt = move || match &progress {
            Some(progress) => directory.save(&PROGRESS, &WithId { id, body: progress.clone() }),
            None => directory.save(&SNAPSHOT, &WithId { id, body: state.clone() }),
        };
        async move { retry_while_full("layouts", attempt, &stall).await }
    }
}

/// Loads the layout state, or returns `None` if none was saved.
pub(super) fn load_layouts(directory: &DataDir) -> Result<Option<LayoutState>, ServeError> {
    let Some(snapshot) = directory.load(&SNAPSHOT)? else { return Ok(None) };
    match directory.load(&PROGRESS)? {
        Some(progress) if progress.id == snapshot.id => {
            snapshot.body.with_progress(&progress.body).map(Some).map_err(|why| {
                let spec = table::LAYOUT_PROGRESS;
                ServeError::Refused(format!("{}: {why}. {}", directory.path().join(spec.name).display(), spec.advice))
            })
        }
        _ => Ok(Some(snapshot.body)),
    }
}

/// Returns the layout state for the first run in a directory, after accounting for state that the node may have lost.
///
/// State may be lost if the store was restored from a backup, or is new in an existing cluster. Such a store has a
/// provisional actor. The result is saved before the node acts on it.
pub(super) fn layouts_after_recovery(
    identity: &NodeIdentity,
    recovered: &Recovered,
) -> Result<LayoutState, ServeError> {
    let layouts = identity.layouts.clone();
    if !recovered.actor.is_provisional() {
        return Ok(layouts);
    }
    let layouts = match (recovered.outcome, identity.prior_membership) {
        (OpenOutcome::New, PriorMembership::None) => layouts,
        (OpenOutcome::New, PriorMembership::Possible) => layouts.after_loss(DiskLoss::Empty),
        _ => layouts.after_loss(DiskLoss::Restored),
    };
    identity.directory.save(&SNAPSHOT, &WithId { id: SnapshotId { snapshot_id: None }, body: layouts.clone() })?;
    Ok(layouts)
}

/// `what` names the state in the log. Each attempt writes a new file, so that none depends on a failed fsync.
pub(super) async fn retry_while_full(
    what: &str,
    save: impl Fn() -> Result<(), ServeError> + Clone + Send + 'static,
    stall: &PersistStall,
) -> Result<(), ServeError> {
    loop {
        match tokio::task::spawn_blocking(save.clone()).await.map_err(|error| ServeError::Failed(error.to_string()))? {
            Ok(()) => break,
            Err(ServeError::Exhausted(_)) if stall.borrow().is_some() => {}
            Err(ServeError::Exhausted(why)) => {
                tracing::error!(why, "cannot save the {what}; retrying until this node can");
                stall.send_replace(Some(why));
            }
            Err(error) => return Err(error),
        }
        tokio::time::sleep(PAUSE_WHILE_FULL).await;
    }
    if stall.send_if_modified(|why| why.take().is_some()) {
        tracing::info!("saved the {what}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::ring::Layout;
    use std::fs;
    use std::path::Path;

    /// A file in the current format, which later versions must be able to read.
    const GOLDEN: &str = include_str!("../../../tests/golden/layouts-1.json");

    /// Progress since [`GOLDEN`].
    const GOLDEN_PROGRESS: &str = include_str!("../../../tests/golden/v5/layout-progress.json");

    fn parse(text: &str) -> serde_json::Result<LayoutState> {
        WithId::from_json(text).map(|file| file.body)
    }

    /// Serializes a value like the golden files, which begin with their format version.
    fn serialize<T: Serialize + DeserializeOwned>(snapshot_id: Option<u64>, body: T) -> String {
        WithId { id: SnapshotId { snapshot_id }, body }.to_json().unwrap().replacen('{', r#"{"format":1,"#, 1)
    }

    fn state_with(version: u64) -> LayoutState {
        LayoutState::new(Layout { version, ..Layout::clone(parse(GOLDEN).unwrap().newest()) }.into())
    }

    /// Saves `state`, checks that it can be loaded, and returns the state in the snapshot.
    async fn snapshot_after(writer: &mut LayoutWriter, state: &LayoutState) -> LayoutState {
        writer.save_with_retry(state.clone(), PersistStall::new(None)).await.unwrap();
        assert_eq!(load_layouts(&writer.directory).unwrap().as_ref(), Some(state));
        writer.directory.load(&SNAPSHOT).unwrap().unwrap().body
    }

    /// Returns a directory with a snapshot and later progress, and the state that they hold together.
    async fn directory_with_progress() -> (tempfile::TempDir, LayoutState) {
        let (directory, files) = DataDir::temporary();
        let mut writer = LayoutWriter::new(files);
        let first = state_with(2);
        snapshot_after(&mut writer, &first).await;
        let second = first.after_loss(DiskLoss::Empty);
        snapshot_after(&mut writer, &second).await;
        (directory, second)
    }

    #[tokio::test]
    async fn snapshot_is_replaced_only_for_a_new_layout_or_after_a_restart() {
        let (_home, directory) = DataDir::temporary();
        let mut writer = LayoutWriter::new(directory.clone());
        for version in [2, 3] {
            let state = state_with(version);
            assert_eq!(snapshot_after(&mut writer, &state).await, state);
            assert_eq!(snapshot_after(&mut writer, &state.clone().after_loss(DiskLoss::Empty)).await, state);
        }
        // The old progress must not apply to a new snapshot, even if that has the same contents.
        snapshot_after(&mut LayoutWriter::new(directory.clone()), &state_with(3)).await;
    }

    #[tokio::test]
    async fn corrupt_progress_is_read_from_its_copy_or_refused() {
        let (directory, state) = directory_with_progress().await;
        let path = directory.path().join(table::LAYOUT_PROGRESS.name);
        let corrupt = fs::read_to_string(&path).unwrap().replace("empty", "restored");
        fs::write(&path, &corrupt).unwrap();
        assert_eq!(load_layouts(&DataDir::open(directory.path()).unwrap()).unwrap(), Some(state));
        fs::write(path.with_extension("json.copy"), &corrupt).unwrap();
        assert!(matches!(load_layouts(&DataDir::open(directory.path()).unwrap()), Err(ServeError::Refused(_))));
    }

    #[tokio::test]
    async fn missing_snapshot_is_read_from_its_copy_or_refused() {
        let (directory, state) = directory_with_progress().await;
        let path = directory.path().join(table::LAYOUTS.name);
        fs::remove_file(&path).unwrap();
        assert_eq!(load_layouts(&DataDir::open(directory.path()).unwrap()).unwrap(), Some(state));
        fs::remove_file(path.with_extension("json.copy")).unwrap();
        assert!(matches!(load_layouts(&DataDir::open(directory.path()).unwrap()), Err(ServeError::Refused(_))));
    }

    #[test]
    fn golden_progress_round_trips() {
        let snapshot = parse(GOLDEN).unwrap();
        let WithId { id, body: progress } = WithId::from_json(GOLDEN_PROGRESS).unwrap();
        let progress = snapshot.with_progress(&progress).unwrap().progress_since(&snapshot).unwrap();
        assert_eq!(serialize(id.snapshot_id, progress), GOLDEN_PROGRESS.trim_end());
    }

    #[test]
    fn golden_file_round_trips() {
        let state = parse(GOLDEN).unwrap();
        let versions: Vec<u64> = state.versions().iter().map(|layout| layout.version).collect();
        assert_eq!(versions, [1, 2]);
        assert!(serde_json::to_string(&state).unwrap().contains("\"transfer_stamp\":1"));
        assert_eq!(serialize(None, state), GOLDEN.trim_end());
    }

    #[test]
    fn disk_loss_state_round_trips() {
        let state = parse(GOLDEN).unwrap().after_loss(DiskLoss::Empty);
        let text = serialize(None, state.clone());
        let read = parse(&text).unwrap();
        assert_eq!(read, state);
    }

    #[tokio::test]
    async fn save_is_retried_on_a_full_disk_but_not_on_an_io_error() {
        use rustix::io::Errno;
        use std::sync::{Arc, Mutex};
        for (errno, is_saved) in [(Errno::NOSPC, true), (Errno::IO, false)] {
            let failure = ServeError::from_io(Path::new(table::LAYOUTS.name), &errno.into());
            let tries = Arc::new(Mutex::new(vec![Ok(()), Err(failure)]));
            let left = Arc::clone(&tries);
            let (stall, watcher) = watch::channel(None);
            let result = retry_while_full("layouts", move || tries.lock().unwrap().pop().unwrap(), &stall).await;
            assert_eq!((watcher.has_changed().unwrap(), watcher.borrow().is_none()), (is_saved, true), "{errno}");
            assert_eq!((result.is_ok(), left.lock().unwrap().is_empty()), (is_saved, is_saved), "{errno}");
        }
    }
}
