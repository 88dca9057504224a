//! The file `layouts.json`, which holds the live layouts and the Paxos acceptor state for the next one.

use super::checksum::{REMEDY, is_intact, read_or_copy, write_with_copy};
use super::identity::{NodeIdentity, PriorMembership};
use crate::process::error::ServeError;
use dunlin_core::control::{DiskLoss, LayoutState};
use dunlin_store::{OpenOutcome, Recovered};
use serde::{Deserialize, Serialize};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::watch;

/// Created at the first layout change. From then on it takes precedence over `layout.json`.
pub(crate) const LAYOUTS_FILE: &str = "layouts.json";

/// The file's format version. Other formats are rejected, because they may hold Paxos promises that this version would
/// ignore.
const FORMAT: u32 = 1;

/// Interval between attempts to save while the disk is full.
const PAUSE_WHILE_FULL: Duration = Duration::from_secs(1);

/// The error that currently prevents saving the layouts, if any.
pub type PersistStall = watch::Sender<Option<String>>;

#[derive(Serialize)]
struct LayoutsFile<'a> {
    format: u32,
    #[serde(flatten)]
    state: &'a LayoutState,
}

/// The part of the file that is parsed first, to check the format version.
#[derive(Deserialize)]
struct FormatHeader {
    format: u32,
}

/// Loads the layout state, or returns `None` if the file does not exist.
pub fn load_layouts(directory: &Path) -> Result<Option<LayoutState>, ServeError> {
    let path = directory.join(LAYOUTS_FILE);
    let text = match read_or_copy(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(ServeError::from_io(&path, &error)),
    };
    let layouts = parse(&text).map_err(|why| ServeError::Refused(format!("{}: {why}. {REMEDY}", path.display())))?;
    Ok(Some(layouts))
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
    save_layouts(directory, &layouts)?;
    Ok(layouts)
}

/// Saves the layout state, retrying for as long as the disk is full. In the meantime the node keeps using the previous
/// layouts, and the error is published in `stall`.
pub async fn save_layouts_with_retry(
    directory: PathBuf,
    layouts: LayoutState,
    stall: PersistStall,
) -> Result<(), ServeError> {
    retry_while_full("layouts", move || save_layouts(&directory, &layouts), &stall).await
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

/// Atomically replaces the saved layout state.
fn save_layouts(directory: &Path, layouts: &LayoutState) -> Result<(), ServeError> {
    let text = serialize(layouts).map_err(|error| ServeError::Failed(error.to_string()))?;
    write_with_copy(directory, LAYOUTS_FILE, &text)
        .map_err(|error| ServeError::from_io(&directory.join(LAYOUTS_FILE), &error))
}

fn serialize(layouts: &LayoutState) -> serde_json::Result<String> {
    serde_json::to_string(&LayoutsFile { format: FORMAT, state: layouts })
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
}

fn parse(text: &str) -> Result<LayoutState, ParseError> {
    let FormatHeader { format } = serde_json::from_str(text)?;
    if format != FORMAT {
        return Err(ParseError::Format(format));
    }
    if !is_intact(text) {
        return Err(ParseError::Checksum);
    }
    serde_json::from_str(text).map_err(ParseError::Json)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file in the current format, which later versions must be able to read.
    const GOLDEN: &str = include_str!("../../../tests/golden/layouts-1.json");

    #[test]
    fn golden_file_round_trips() {
        let state = parse(GOLDEN).unwrap();
        let versions: Vec<u64> = state.versions().iter().map(|layout| layout.version).collect();
        assert_eq!(versions, [1, 2]);
        assert!(serde_json::to_string(&state).unwrap().contains("\"transfer_stamp\":1"));
        assert_eq!(serialize(&state).unwrap(), GOLDEN.trim_end());
    }

    #[test]
    fn disk_loss_state_round_trips() {
        let state = parse(GOLDEN).unwrap().after_loss(DiskLoss::Empty);
        let text = serialize(&state).unwrap();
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
