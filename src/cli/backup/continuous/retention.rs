//! Merges restore points into new bases. That limits the time to read a restore point, and lets `--keep` delete files.

use super::directory::{FileKind, FileName};
use super::in_background;
use super::points::{Header, Points};
use serde_json::Value;
use std::convert::Infallible;
use std::fs::Metadata;
use std::io;
use std::time::Duration;

/// The bounds of the time for which replaced files remain, which is otherwise an eighth of the retention time. A copy of
/// the directory that is in progress then has either those files or their replacement.
const MIN_GRACE: Duration = Duration::from_secs(1);
const MAX_GRACE: Duration = Duration::from_secs(3600);

/// The longest time between two passes over the directory.
const MAX_INTERVAL: Duration = Duration::from_secs(60);

/// The last restore point becomes a base once the changes since the last base have this many times its size, and at
/// least [`MIN_HISTORY_BYTES`]. Such bases thus add at most a quarter to the size of the changes, plus the new keys.
const HISTORY_FACTOR: u64 = 4;
const MIN_HISTORY_BYTES: u64 = 16 << 20;

/// A base is replaced once the expired changes have its size divided by this number, or span the retention time.
const EXPIRED_SHARE_DIVISOR: u64 = 4;

/// The least space that a file takes on a typical disk, in bytes.
const MIN_FILE_BYTES: u64 = 4096;

pub(super) async fn keep_merging(points: &Points, keep: Option<Duration>) -> Infallible {
    let grace = keep.map_or(MAX_GRACE, |keep| (keep / 8).clamp(MIN_GRACE, MAX_GRACE));
    loop {
        let points = points.clone();
        let pass = move || {
            if let Some(keep) = keep {
                prune(&points, keep, grace)?;
            }
            shorten_history(&points, MIN_HISTORY_BYTES)
        };
        if let Err(error) = in_background(pass).await {
            eprintln!("warning: cannot merge or remove restore points: {error}");
        }
        tokio::time::sleep(grace.min(MAX_INTERVAL)).await;
    }
}

/// Adds a base for the last restore point if the changes that lead to it are large, and have at least `min_bytes`.
pub(super) fn shorten_history(points: &Points, min_bytes: u64) -> io::Result<()> {
    let files = points.files()?;
    let position = files.iter().rposition(|file| file.kind == FileKind::Base);
    let Some([base, changes @ ..]) = position.and_then(|position| files.get(position..)) else { return Ok(()) };
    let Some(last) = changes.last() else { return Ok(()) };
    if disk_bytes(points, changes)? >= min_bytes.max(HISTORY_FACTOR * metadata(points, *base)?.len()) {
        add_base(points, *last)?;
    }
    Ok(())
}

/// Keeps every time within `keep` before the last restore point restorable, and the restore points that an unfinished
/// restore needs. Replaced files remain for `grace`.
pub(super) fn prune(points: &Points, keep: Duration, grace: Duration) -> io::Result<()> {
    let files = points.files()?;
    let Some(&newest) = files.last() else { return Ok(()) };
    let pinned = points.open(newest, &[])?.0.pinned;
    let is_pinned = |file: &FileName| pinned.iter().any(|(_, time)| time.0 == file.ended_at);
    let expired = Vec::from_iter(files.iter().copied().filter(|file| time_between(*file, newest) >= keep));
    let Some(position) = expired.iter().rposition(|file| file.kind == FileKind::Base) else { return Ok(()) };
    let (replaced, [base, changes @ ..]) = expired.split_at(position) else { return Ok(()) };
    // As a base, a pinned restore point needs no other file.
    let lacks_base = |file: &&FileName| !expired.contains(&FileName { kind: FileKind::Base, ..**file });
    for file in replaced.iter().filter(|file| is_pinned(file)).filter(lacks_base) {
        match add_base(points, *file) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                eprintln!("warning: cannot keep {file}: {error}")
            }
            result => return result,
        }
    }
    let replaced = Vec::from_iter(replaced.iter().filter(|file| file.kind != FileKind::Base || !is_pinned(file)));
    // Such files continue from an earlier state of the directory, so they can need what precedes the base.
    let is_bypassed = files.iter().any(|file| file > base && file.number <= base.number);
    if !replaced.is_empty() && !is_bypassed {
        if metadata(points, *base)?.modified()?.elapsed().unwrap_or_default() >= grace {
            // In this order, the remaining files stay usable.
            for file in replaced.iter().rev() {
                std::fs::remove_file(points.directory().join(file.to_string()))?;
            }
        }
        return Ok(());
    }
    let Some(last) = changes.last() else { return Ok(()) };
    let is_small = disk_bytes(points, changes)? < metadata(points, *base)?.len() / EXPIRED_SHARE_DIVISOR;
    if is_small && time_between(*base, *last) < keep {
        return Ok(());
    }
    add_base(points, *last)
}

fn add_base(points: &Points, point: FileName) -> io::Result<()> {
    let state = points.state(point, &[])?;
    let header = Header { previous: None, policies: json_patch::diff(&Value::Null, &state.policies), ..state.header };
    points.write(&header, state.records)?.publish(header.file_name().to_string())
}

fn disk_bytes(points: &Points, files: &[FileName]) -> io::Result<u64> {
    let mut bytes = 0;
    for file in files {
        bytes += metadata(points, *file)?.len().max(MIN_FILE_BYTES);
    }
    Ok(bytes)
}

fn time_between(earlier: FileName, later: FileName) -> Duration {
    Duration::from_millis(later.ended_at.0.saturating_sub(earlier.ended_at.0))
}

fn metadata(points: &Points, file: FileName) -> io::Result<Metadata> {
    points.directory().join(file.to_string()).metadata()
}
