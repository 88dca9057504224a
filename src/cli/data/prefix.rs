//! The steps of `dunlin delete --prefix`.

use super::pages::Pages;
use super::session::Session;
use crate::process::{escape, terminal};
use anyhow::{Result, anyhow, ensure};
use dunlin_client::{Cluster, Query};
use indicatif::{ProgressBar, ProgressFinish};
use std::time::{Duration, Instant};

/// Time between two progress lines if standard error cannot show a progress bar.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the number of keys with `prefix`, according to the read quorum among `parameters`.
pub(super) async fn count(session: &Session, prefix: &[u8], parameters: &[(&str, &str)]) -> Result<u64> {
    let progress = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
    let quorum = Vec::from_iter(parameters.iter().copied().filter(|(name, _)| matches!(*name, "r" | "sloppy")));
    let mut pages = Pages::new(session, Query::default().prefix(prefix), &quorum);
    let mut count = 0;
    while let Some(items) = pages.next(usize::MAX).await? {
        count += items.len() as u64;
        progress.set_message(format!("found {}", keys(count)));
    }
    Ok(count)
}

/// Fails unless the user agrees at a terminal.
pub(super) fn confirm(prefix: &[u8], count: u64) -> Result<()> {
    let selection = format!("{} with the prefix '{}'", keys(count), escape::field(prefix));
    let answer = terminal::ask(&format!("Delete {selection}? [y/N] "))?.to_lowercase();
    ensure!(answer == "y" || answer == "yes", "nothing was deleted; pass --yes to delete {selection}");
    Ok(())
}

/// Deletes the keys, of which there are about `count`, and shows the progress. Returns their number.
pub(super) async fn delete(cluster: &Cluster, prefix: &[u8], parameters: &[(&str, &str)], count: u64) -> Result<u64> {
    let bar = ProgressBar::new(count).with_finish(ProgressFinish::AndClear);
    let mut next_line_at = Instant::now();
    let show = |deleted| {
        bar.set_position(deleted);
        if bar.is_hidden() && deleted < count && Instant::now() >= next_line_at {
            eprintln!("deleted {deleted} of {}", keys(count));
            next_line_at = Instant::now() + PROGRESS_INTERVAL;
        }
    };
    cluster
        .delete_prefix_with(prefix, parameters, show)
        .await
        .map_err(|error| anyhow!("stopped after deleting at least {} of {}: {error}", bar.position(), keys(count)))
}

/// Formats a number of keys.
pub(super) fn keys(count: u64) -> String {
    if count == 1 { "1 key".into() } else { format!("{count} keys") }
}
