//! The files that hold the live layouts and the Paxos acceptor state for the next one.
//!
//! `layouts.json` is a snapshot of the whole state. A later state with no new layout is saved in
//! the much smaller `layout-progress.json`, which applies only to the snapshot whose id it has.

use super::checksum::{REMEDY, is_intact, read_or_copy, write_with_copy};
use super::identity::{NodeIdentity, PriorMembership};
use crate::process::error::ServeError;
use dunlin_core::control::{DiskLoss, LayoutProgress, LayoutState};
use dunlin_store::{OpenOutcome, Recovered};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::watch;

/// Created at the first layout change. From then on it takes precedence over `layout.json`.
pub(crate) const LAYOUTS_FILE: &str = "layouts.json";

/// The changes since the snapshot in [`LAYOUTS_FILE`].
pub(crate) const PROGRESS_FILE: &str = "layout-progress.json";

/// The format version of both files. Other formats are rejected, because they may hold Paxos promises that this version would
/// ignore.
const FORMAT: u32 = 1;

/// Interval between attempts to save while the disk is full.
const PAUSE_WHILE_FULL: Duration = Duration::from_secs(1);

/// The error that currently prevents saving the layouts, if any.
pub type PersistStall = watch::Sender<Option<String>>;

#[derive(Serialize)]
struct FileContents<'a, T> {
    #[serde(flatten)]
    header: Header,
    #[serde(flatten)]
    body: &'a T,
}

/// The part of a file that is parsed first.
#[derive(Debug, Serialize, Deserialize)]
struct Header {
    format: u32,
    /// A random number. Absent in a snapshot that no progress can follow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    snapshot_id: Option<u64>,
}

/// Saves successive layout states.
#[derive(Debug)]
pub struct LayoutWriter {
    directory: PathBuf,
    /// The last snapshot that this process has saved with an id.
    snapshot: Option<(u64, LayoutState)>,
}

impl LayoutWriter {
    /// Creates the writer for a data directory. Its first save is a snapshot.
    pub fn new(directory: PathBuf) -> Self {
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
        let snapshot_id = self.snapshot.as_ref().map(|(id, _)| *id);
        let directory = self.directory.clone();
        let attempt = move || match &progress {
            Some(progress) => save(&directory, PROGRESS_FILE, snapshot_id, progress),
            None => save(&directory, LAYOUTS_FILE, snapshot_id, &state),
        };
        async move { retry_while_full("layouts", attempt, &stall).await }
    }
}

/// Loads the layout state, or returns `None` if none was saved. Fails if a file and its copy are corrupt, or if there
/// is progress without a snapshot.
pub fn load_layouts(directory: &Path) -> Result<Option<LayoutState>, ServeError> {
    // A running node saves its first snapshot before any progress, so this order never finds only the progress.
    let progress = load::<LayoutProgress>(directory, PROGRESS_FILE)?;
    let Some((header, snapshot)) = load::<LayoutState>(directory, LAYOUTS_FILE)? else {
        if progress.is_some() {
            return Err(unusable(&directory.join(LAYOUTS_FILE), &ParseError::Missing));
        }
        return Ok(None);
    };
    match progress {
        Some((Header { snapshot_id, .. }, progress)) if snapshot_id == header.snapshot_id => {
            snapshot.with_progress(&progress).map(Some).map_err(|why| unusable(&directory.join(PROGRESS_FILE), &why))
        }
        _ => Ok(Some(snapshot)),
    }
}

fn load<T: DeserializeOwned>(directory: &Path, name: &str) -> Result<Option<(Header, T)>, ServeError> {
    let path = directory.join(name);
    let text = read_or_copy(directory, name).map_err(|error| ServeError::from_io(&path, &error))?;
    text.map(|text| parse(&text).map_err(|why| unusable(&path, &why))).transpose()
}

fn unusable(path: &Path, why: &dyn std::error::Error) -> ServeError {
    ServeError::Refused(format!("{}: {why}. {REMEDY}", path.display()))
}

/// Returns the layout state for the first run in a directory, after accounting for state that the node may have lost.
///
/// State may be lost if the store was restored from a backup, or is new in an existing cluster. Such a store has a
/// provisional actor. The result is saved before the node acts on it.
pub(super) fn layouts_after_recovery(
    directory: &Path,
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
    save(directory, LAYOUTS_FILE, None, &layouts)?;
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

/// Atomically replaces the file `name`.
fn save(directory: &Path, name: &str, snapshot_id: Option<u64>, body: &impl Serialize) -> Result<(), ServeError> {
    let text = serialize(snapshot_id, body).map_err(|error| ServeError::Failed(error.to_string()))?;
    write_with_copy(directory, name, &text).map_err(|error| ServeError::from_io(&directory.join(name), &error))
}

fn serialize(snapshot_id: Option<u64>, body: &impl Serialize) -> serde_json::Result<String> {
    serde_json::to_string(&FileContents { header: Header { format: FORMAT, snapshot_id }, body })
}

#[derive(Debug, thiserror::Error)]
enum ParseError {
    #[error("invalid layouts file: {0}")]
    Json(#[from] serde_json::Error),
    #[error(
        "unsupported format {0}; this version reads format {FORMAT}. Use the release of Dunlin that wrote this directory"
    )]
    Format(u32),
    #[error("the checksum does not match")]
    Checksum,
    #[error("the file and its copy are missing, although the node has changed its layout")]
    Missing,
}

fn parse<T: DeserializeOwned>(text: &str) -> Result<(Header, T), ParseError> {
    let header: Header = serde_json::from_str(text)?;
    if header.format != FORMAT {
        return Err(ParseError::Format(header.format));
    }
    if !is_intact(text) {
        return Err(ParseError::Checksum);
    }
    Ok((header, serde_json::from_str(text)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::ring::Layout;
    use std::fs;

    /// A file in the current format, which later versions must be able to read.
    const GOLDEN: &str = include_str!("../../../tests/golden/layouts-1.json");

    /// Progress since [`GOLDEN`].
    const GOLDEN_PROGRESS: &str = include_str!("../../../tests/golden/v3/layout-progress.json");

    fn parse(text: &str) -> Result<LayoutState, ParseError> {
        super::parse(text).map(|(_, state)| state)
    }

    fn state_with(version: u64) -> LayoutState {
        LayoutState::new(Layout { version, ..Layout::clone(parse(GOLDEN).unwrap().newest()) }.into())
    }

    /// Saves `state`, checks that it can be loaded, and returns the state in the snapshot.
    async fn snapshot_after(writer: &mut LayoutWriter, state: &LayoutState) -> LayoutState {
        writer.save_with_retry(state.clone(), PersistStall::new(None)).await.unwrap();
        assert_eq!(load_layouts(&writer.directory).unwrap().as_ref(), Some(state));
        load(&writer.directory, LAYOUTS_FILE).unwrap().unwrap().1
    }

    /// Returns a directory with a snapshot and later progress, and the state that they hold together.
    async fn directory_with_progress() -> (tempfile::TempDir, LayoutState) {
        let directory = tempfile::tempdir().unwrap();
        let mut writer = LayoutWriter::new(directory.path().into());
        let first = state_with(2);
        snapshot_after(&mut writer, &first).await;
        let second = first.after_loss(DiskLoss::Empty);
        snapshot_after(&mut writer, &second).await;
        (directory, second)
    }

    #[tokio::test]
    async fn snapshot_is_replaced_only_for_a_new_layout_or_after_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let mut writer = LayoutWriter::new(directory.path().into());
        for version in [2, 3] {
            let state = state_with(version);
            assert_eq!(snapshot_after(&mut writer, &state).await, state);
            assert_eq!(snapshot_after(&mut writer, &state.clone().after_loss(DiskLoss::Empty)).await, state);
        }
        // The old progress must not apply to a new snapshot, even if that has the same contents.
        snapshot_after(&mut LayoutWriter::new(directory.path().into()), &state_with(3)).await;
    }

    #[tokio::test]
    async fn corrupt_progress_is_read_from_its_copy_or_refused() {
        let (directory, state) = directory_with_progress().await;
        let path = directory.path().join(PROGRESS_FILE);
        let corrupt = fs::read_to_string(&path).unwrap().replace("empty", "restored");
        fs::write(&path, &corrupt).unwrap();
        assert_eq!(load_layouts(directory.path()).unwrap(), Some(state));
        fs::write(path.with_extension("json.copy"), &corrupt).unwrap();
        assert!(matches!(load_layouts(directory.path()), Err(ServeError::Refused(_))));
    }

    #[tokio::test]
    async fn missing_snapshot_is_read_from_its_copy_or_refused() {
        let (directory, state) = directory_with_progress().await;
        let path = directory.path().join(LAYOUTS_FILE);
        fs::remove_file(&path).unwrap();
        assert_eq!(load_layouts(directory.path()).unwrap(), Some(state));
        fs::remove_file(path.with_extension("json.copy")).unwrap();
        assert!(matches!(load_layouts(directory.path()), Err(ServeError::Refused(_))));
    }

    #[test]
    fn golden_progress_round_trips() {
        let snapshot = parse(GOLDEN).unwrap();
        let (header, progress) = super::parse(GOLDEN_PROGRESS).unwrap();
        let progress = snapshot.with_progress(&progress).unwrap().progress_since(&snapshot).unwrap();
        assert_eq!(serialize(header.snapshot_id, &progress).unwrap(), GOLDEN_PROGRESS.trim_end());
    }

    #[test]
    fn golden_file_round_trips() {
        let state = parse(GOLDEN).unwrap();
        let versions: Vec<u64> = state.versions().iter().map(|layout| layout.version).collect();
        assert_eq!(versions, [1, 2]);
        assert!(serde_json::to_string(&state).unwrap().contains("\"transfer_stamp\":1"));
        assert_eq!(serialize(None, &state).unwrap(), GOLDEN.trim_end());
    }

    #[test]
    fn disk_loss_state_round_trips() {
        let state = parse(GOLDEN).unwrap().after_loss(DiskLoss::Empty);
        let text = serialize(None, &state).unwrap();
        let read = parse(&text).unwrap();
        assert_eq!(read, state);
    }

    #[test]
    fn newer_format_and_invalid_file_give_different_errors() {
        let later = GOLDEN.replacen("\"format\":1", "\"format\":4", 1);
        assert!(parse(&later).unwrap_err().to_string().contains("unsupported format 4"));
        assert!(parse("{}").unwrap_err().to_string().contains("invalid layouts file"));
    }

    #[tokio::test]
    async fn save_is_retried_on_a_full_disk_but_not_on_an_io_error() {
        use rustix::io::Errno;
        use std::sync::{Arc, Mutex};
        for (errno, is_saved) in [(Errno::NOSPC, true), (Errno::IO, false)] {
            let failure = ServeError::from_io(Path::new(LAYOUTS_FILE), &errno.into());
            let tries = Arc::new(Mutex::new(vec![Ok(()), Err(failure)]));
            let left = Arc::clone(&tries);
            let (stall, watcher) = watch::channel(None);
            let result = retry_while_full("layouts", move || tries.lock().unwrap().pop().unwrap(), &stall).await;
            assert_eq!((watcher.has_changed().unwrap(), watcher.borrow().is_none()), (is_saved, true), "{errno}");
            assert_eq!((result.is_ok(), left.lock().unwrap().is_empty()), (is_saved, is_saved), "{errno}");
        }
    }
}
