//! The file `layouts.json`: the layouts that are live, and what was promised about the next.

use super::identity::{NodeIdentity, PriorMembership, write_durably};
use crate::node::{DiskLoss, LayoutState};
use crate::runtime::process::error::ServeError;
use crate::store::{OpenOutcome, Recovered};
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::watch;

/// Written when the first layout changes. From then on `layout.json` is of history.
pub(crate) const LAYOUTS_FILE: &str = "layouts.json";

/// Of the file. A promise that a later program has kept in a way that this one does not know must not be forgotten.
const FORMAT: u32 = 2;

/// Between two tries on a full disk. They end when there is room, or with the process.
const PAUSE_WHILE_FULL: Duration = Duration::from_secs(1);

/// Why the layouts cannot be kept for now, if they cannot.
pub(crate) type PersistStall = watch::Sender<Option<String>>;

/// The file, as it is written.
#[derive(Serialize)]
struct LayoutsFile<'a> {
    format: u32,
    #[serde(flatten)]
    state: &'a LayoutState,
}

/// Parsed first, so that an unsupported format is reported as such.
#[derive(Deserialize)]
struct FormatHeader {
    format: u32,
}

/// The layouts of this directory; none if its first one has never changed.
pub(crate) fn load_layouts(directory: &Path) -> Result<Option<LayoutState>, ServeError> {
    let path = directory.join(LAYOUTS_FILE);
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(ServeError::from_io(&path, &error)),
    };
    let layouts = parse(&text).map_err(|why| ServeError::Refused(format!("{}: {why}", path.display())))?;
    Ok(Some(layouts))
}

/// What the node begins with. It may once have known more if its store is a backup's, or a new one in a cluster that is not; such a store has
/// an actor of the last epoch. What follows is durable before anything is done by it.
pub(crate) fn layouts_after_recovery(
    directory: &Path,
    identity: &NodeIdentity,
    recovered: &Recovered,
) -> Result<LayoutState, ServeError> {
    let (layouts, actor) = (identity.layouts.clone(), recovered.actor);
    if !actor.is_provisional() || layouts.is_checked_for(actor) {
        return Ok(layouts);
    }
    let layouts = match (recovered.outcome, identity.prior_membership) {
        (OpenOutcome::New, PriorMembership::None) => layouts,
        (OpenOutcome::New, PriorMembership::Possible) => layouts.after_loss(DiskLoss::Empty),
        _ => layouts.after_loss(DiskLoss::Restored),
    };
    let layouts = layouts.checked_for(actor);
    save_layouts(directory, &layouts)?;
    Ok(layouts)
}

/// Makes the layouts durable, as soon as the disk has room. Until then the node serves by those before (decision 0069).
/// Meanwhile `shortage` says what is lacking.
pub(crate) async fn save_layouts_with_retry(
    directory: PathBuf,
    layouts: LayoutState,
    shortage: PersistStall,
) -> Result<(), String> {
    retry_while_full(move || save_layouts(&directory, &layouts), &shortage).await
}

/// Each try writes a whole new file, so that none rests on a sync that has failed.
async fn retry_while_full(
    keep: impl Fn() -> Result<(), ServeError> + Clone + Send + 'static,
    shortage: &PersistStall,
) -> Result<(), String> {
    loop {
        match tokio::task::spawn_blocking(keep.clone()).await.map_err(|error| error.to_string())? {
            Ok(()) => break,
            Err(ServeError::Exhausted(_)) if shortage.borrow().is_some() => {}
            Err(ServeError::Exhausted(why)) => {
                tracing::error!(why, "the layouts cannot be kept: changes of the layout wait for this node");
                shortage.send_replace(Some(why));
            }
            Err(error) => return Err(error.to_string()),
        }
        tokio::time::sleep(PAUSE_WHILE_FULL).await;
    }
    if shortage.send_if_modified(|why| why.take().is_some()) {
        tracing::info!("the layouts are kept again");
    }
    Ok(())
}

/// Makes the layouts durable in place of those before.
fn save_layouts(directory: &Path, layouts: &LayoutState) -> Result<(), ServeError> {
    let text = serialize(layouts).map_err(|error| ServeError::Failed(error.to_string()))?;
    write_durably(directory, LAYOUTS_FILE, text.as_bytes())
}

fn serialize(layouts: &LayoutState) -> serde_json::Result<String> {
    serde_json::to_string(&LayoutsFile { format: FORMAT, state: layouts })
}

fn parse(text: &str) -> Result<LayoutState, String> {
    let not_layouts = |error| format!("not the layouts of a node: {error}");
    let FormatHeader { format } = serde_json::from_str(text).map_err(not_layouts)?;
    if format != FORMAT {
        return Err(format!("format {format}; this program knows format {FORMAT}: a later one has written it"));
    }
    serde_json::from_str(text).map_err(not_layouts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::causal::Actor;

    /// Kept as they were first written: every later program reads them.
    const GOLDEN: &str = include_str!("../../../tests/golden/layouts-2.json");

    #[test]
    fn a_file_of_any_format_says_what_it_said() {
        let state = parse(GOLDEN).unwrap();
        let versions: Vec<u64> = state.versions().iter().map(|layout| layout.version).collect();
        assert_eq!(versions, [1, 2]);
        assert!(serde_json::to_string(&state).unwrap().contains("\"transfer_stamp\":1"));
        assert_eq!(serialize(&state).unwrap(), GOLDEN.trim_end());
    }

    #[test]
    fn what_a_lost_disk_had_is_missed_until_it_is_settled_for_its_store() {
        let state = parse(GOLDEN).unwrap().after_loss(DiskLoss::Empty).checked_for(Actor(9));
        let text = serialize(&state).unwrap();
        let read = parse(&text).unwrap();
        assert_eq!(read, state);
        assert_eq!([9, 8].map(|actor| read.is_checked_for(Actor(actor))), [true, false]);
    }

    #[test]
    fn a_later_format_is_told_from_nonsense() {
        let later = GOLDEN.replacen("\"format\":2", "\"format\":4", 1);
        assert!(parse(&later).unwrap_err().contains("format 4; this program knows format 2"));
        assert!(parse("{}").unwrap_err().contains("not the layouts of a node"));
    }

    #[tokio::test]
    async fn a_full_disk_is_waited_for_and_a_failed_one_is_not() {
        use rustix::io::Errno;
        use std::sync::{Arc, Mutex};
        for (errno, is_kept) in [(Errno::NOSPC, true), (Errno::IO, false)] {
            let failure = ServeError::from_io(Path::new(LAYOUTS_FILE), &errno.into());
            let tries = Arc::new(Mutex::new(vec![Ok(()), Err(failure)]));
            let left = Arc::clone(&tries);
            let (shortage, told) = watch::channel(None);
            let kept = retry_while_full(move || tries.lock().unwrap().pop().unwrap(), &shortage).await;
            assert_eq!((told.has_changed().unwrap(), told.borrow().is_none()), (is_kept, true), "{errno}");
            assert_eq!((kept.is_ok(), left.lock().unwrap().is_empty()), (is_kept, is_kept), "{errno}");
        }
    }
}
