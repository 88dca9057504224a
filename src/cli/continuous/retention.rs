//! Implements `--keep`: merges expired restore points into a new base, and later deletes their files.

use super::directory::{FileKind, FileName};
use super::in_background;
use super::points::{Header, Points};
use serde_json::Value;
use std::convert::Infallible;
use std::fs::Metadata;
use std::io;
use std::time::Duration;

/// The bounds of the time between two passes, which is otherwise an eighth of the retention time. Files are deleted one
/// pass after their replacement has appeared, so that a copy of the directory which is in progress has one or the other.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(3600);

/// A base is replaced once the expired changes have its size divided by this number, or span the retention time.
const EXPIRED_SHARE_DIVISOR: u64 = 4;

/// The least space that a file takes on a typical disk, in bytes.
const MIN_FILE_BYTES: u64 = 4096;

pub(super) async fn keep_pruning(points: &Points, keep: Option<Duration>) -> Infallible {
    let Some(keep) = keep else { return std::future::pending().await };
    let interval = (keep / 8).clamp(MIN_INTERVAL, MAX_INTERVAL);
    loop {
        let points = points.clone();
        if let Err(error) = in_background(move || prune(&points, keep, interval)).await {
            eprintln!("warning: cannot remove expired restore points: {error}");
        }
        tokio::time::sleep(interval).await;
    }
}

/// Keeps every time within `keep` before the last restore point restorable. Replaced files remain for `grace`.
pub(super) fn prune(points: &Points, keep: Duration, grace: Duration) -> io::Result<()> {
    let mut expired = points.files()?;
    let Some(&newest) = expired.last() else { return Ok(()) };
    expired.retain(|file| time_between(*file, newest) >= keep);
    let Some(position) = expired.iter().rposition(|file| file.kind == FileKind::Base) else { return Ok(()) };
    let (replaced, [base, changes @ ..]) = expired.split_at(position) else { return Ok(()) };
    if !replaced.is_empty() {
        if metadata(points, *base)?.modified()?.elapsed().unwrap_or_default() >= grace {
            // In this order, the remaining files stay usable.
            for file in replaced.iter().rev() {
                std::fs::remove_file(points.directory().join(file.to_string()))?;
            }
        }
        return Ok(());
    }
    let Some(last) = changes.last() else { return Ok(()) };
    // An unfinished restore may need the earlier restore points, and its prefix has no later ones.
    if points.open(newest, &[])?.0.restores_of(&[]).next().is_some() {
        return Ok(());
    }
    let mut bytes = 0;
    for file in changes {
        bytes += metadata(points, *file)?.len().max(MIN_FILE_BYTES);
    }
    if bytes < metadata(points, *base)?.len() / EXPIRED_SHARE_DIVISOR && time_between(*base, *last) < keep {
        return Ok(());
    }
    let state = points.state(last.number, &[])?;
    let header = Header { previous: None, policies: json_patch::diff(&Value::Null, &state.policies), ..state.header };
    points.write(&header, state.records)?.publish(points.directory(), header.file_name())
}

fn time_between(earlier: FileName, later: FileName) -> Duration {
    Duration::from_millis(later.ended_at.0.saturating_sub(earlier.ended_at.0))
}

fn metadata(points: &Points, file: FileName) -> io::Result<Metadata> {
    points.directory().join(file.to_string()).metadata()
}
