//! `dunlin restore DIR --at TIME`.

use super::directory::{FileKind, FileName};
use super::plan::{Counts, Plan, plan};
use super::points::{Header, Points};
use crate::backup::Restore;
use crate::backup::manifest::Manifest;
use crate::backup::removals::Removals;
use crate::backup::restore::{RestoreId, VerifiedBackup};
use crate::backup::restore_time::wall_time;
use crate::data::session::Session;
use crate::process::exit::usage;
use crate::process::terminal::ask;
use anyhow::{Result, bail, ensure};
use dunlin_api::Timestamp;
use dunlin_model::base::{KeyPrefix, WallTime};
use dunlin_store::SecretKey;
use serde_json::json;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

/// A time is within a gap if the last restore point before it is older than this many milliseconds.
const MAX_AGE_MS: u64 = 10_000;

/// Time between two checks for a new restore point.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Makes the keys of the cluster, or those with `--prefix`, equal to a restore point in `directory`.
pub(super) async fn restore(options: &Restore, directory: &Path, keys: Vec<SecretKey>) -> Result<()> {
    if options.to.is_some() {
        return Err(usage("a continuous backup is restored into a running cluster; use --url, not --to"));
    }
    let points = &Points::new(directory, keys, &std::env::temp_dir());
    let prefix = options.prefix.as_deref().unwrap_or_default().as_bytes();
    if options.check {
        return check(options, points, prefix);
    }
    let operator = Arc::new(options.cluster.session().map_err(usage)?);
    // The same command must continue an interrupted restore, although `10m ago` then means another restore point.
    let any = choose(points, None, prefix)
        .or_else(|_| choose(points, options.at.map(|at| at.resolve(wall_time(SystemTime::now()))), prefix))?;
    let id = RestoreId::derive(&serde_json::to_vec(&(any.origin.secret, prefix))?);
    let session = &id.authorize(&operator).await?;
    let now = session.now().await?;
    let point = choose(points, options.at.map(|at| at.resolve(wall_time(now))), prefix)?;
    eprintln!("the restore point has all writes up to {}, and none after {}", point.started_at, point.ended_at);
    if options.dry_run || (options.force && !options.yes) {
        let (counts, _) = prepare(options, session, points, &point, &id).await?;
        if options.dry_run {
            return options
                .format
                .print(&json!({"restore_point": point.ended_at, "plan": counts}), &format!("{counts}\n"));
        }
        eprintln!("{counts}");
        let answer = ask("Restore? [y/N] ")?.to_lowercase();
        ensure!(answer == "y" || answer == "yes", "nothing was changed; pass --yes to restore without a question");
    }
    if options.force {
        match await_current_point(session, points, &point, prefix).await? {
            Some(time) => eprintln!("to undo this restore, repeat the command with --at {time}"),
            None => eprintln!("warning: this backup has no restore point with the current state of these keys"),
        }
    }
    // Clients may have written while the question was open.
    let (counts, backup) = prepare(options, session, points, &point, &id).await?;
    eprintln!("{counts}");
    ensure!(options.force || counts.deleted == 0, "nothing was changed; pass --force to delete keys");
    let contents = backup.contents();
    let summary = backup.restore(&operator, options.existing()).await?;
    ensure!(summary.is_complete(), "{summary}. The failed keys are counters now, which cannot hold their old values");
    let done = json!({"restore_point": point.ended_at, "plan": counts, "contents": contents, "keys": summary});
    options
        .format
        .print(&done, &format!("restored {contents} from {}: {summary}, {} deleted\n", point.ended_at, counts.deleted))
}

/// Compares the restore point with the cluster, and reports the namespaces that differ.
async fn prepare(
    options: &Restore,
    session: &Session,
    points: &Points,
    point: &Header,
    id: &RestoreId,
) -> Result<(Counts, VerifiedBackup)> {
    let state = points.state(point.number, options.prefix.as_deref().unwrap_or_default().as_bytes())?;
    let mut manifest = state.manifest()?;
    manifest.limit_to(options.prefix.as_deref())?;
    if !options.force && !options.dry_run {
        id.check_target(session, &manifest).await?;
    }
    let Plan { counts, writes, mut deletes } =
        plan(session, manifest.key_prefix(), state.records, points.scratch()).await?;
    if options.prefix.is_some() && counts == Counts::default() {
        eprintln!("warning: neither the restore point nor the cluster has keys with this prefix");
    }
    let target = Manifest::fetch(session).await?;
    if options.force && target.cluster_id != manifest.cluster_id {
        eprintln!("warning: the backup is of another cluster than {}", options.cluster.url());
    }
    let mut removals = Removals {
        keys: Box::new(std::iter::from_fn(move || deletes.pop().transpose()).map(|record| Ok(record?.key))),
        namespaces: Vec::new(),
    };
    for namespace in target.namespaces {
        if !options.force || !namespace.prefix.as_bytes().starts_with(manifest.key_prefix()) {
            continue;
        }
        match manifest.namespaces.iter().find(|stored| stored.prefix == namespace.prefix) {
            Some(stored) if *stored == namespace => {}
            Some(_) => eprintln!("namespace {:?} will get its earlier settings", namespace.prefix),
            None => {
                eprintln!("namespace {:?} did not exist, and will be deleted", namespace.prefix);
                removals.namespaces.push(namespace.prefix);
            }
        }
    }
    let written = counts.created + counts.overwritten;
    let backup =
        VerifiedBackup::of_differences(id.clone(), manifest, written + counts.unchanged, (written, writes), removals);
    Ok((counts, backup))
}

/// Returns the last restore point that has no write from after `at`. Fails if `at` is within a gap.
pub(super) fn choose(points: &Points, at: Option<WallTime>, prefix: &[u8]) -> Result<Header> {
    let files = usable_files(points)?;
    let (before, after) = files.split_at(files.partition_point(|file| at.is_none_or(|at| file.ended_at <= at)));
    match (first_whole(points, before.iter().rev(), prefix)?, at) {
        (Some(point), _) if at.is_none_or(|at| at.0 <= point.ended_at.0.0 + MAX_AGE_MS) => Ok(point),
        (_, None) => bail!("the backup has no restore point for these keys"),
        (earlier, Some(at)) => {
            let describe = |point: Option<Header>| point.map_or("none".into(), |point| point.ended_at.to_string());
            bail!(
                "{} is in a gap of the backup or outside it, so nothing was written. The nearest restore points are {} before it, and {} after it",
                Timestamp(at),
                describe(earlier),
                describe(first_whole(points, after.iter(), prefix)?)
            )
        }
    }
}

/// A copy of the directory can have changes whose base has expired meanwhile.
fn usable_files(points: &Points) -> Result<Vec<FileName>> {
    let files: Vec<_> = points.files()?.into_iter().skip_while(|file| file.kind != FileKind::Base).collect();
    ensure!(!files.is_empty(), "the base file of the backup is missing");
    Ok(files)
}

/// Returns the first of `files` during which no restore was writing keys with `prefix`.
fn first_whole<'a>(
    points: &Points,
    files: impl Iterator<Item = &'a FileName>,
    prefix: &[u8],
) -> Result<Option<Header>> {
    let prefix = KeyPrefix::new(prefix);
    for file in files {
        let (header, _) = points.open(*file, &[])?;
        if !header.restoring.iter().any(|other| other.overlaps(&prefix) && other.overlaps(&header.origin.prefix)) {
            return Ok(Some(header));
        }
    }
    Ok(None)
}

/// If the backup is still following this cluster, waits for a restore point with all writes so far, and returns its time.
async fn await_current_point(
    session: &Session,
    points: &Points,
    any: &Header,
    prefix: &[u8],
) -> Result<Option<Timestamp>> {
    if any.origin.cluster_id != session.client().cluster_id().map(|id| id.to_string()) {
        return Ok(None);
    }
    let start = session.now().await?;
    let timer = Instant::now();
    while timer.elapsed() < Duration::from_millis(2 * MAX_AGE_MS)
        && let Ok(last) = choose(points, Some(wall_time(start + timer.elapsed())), prefix)
    {
        if last.started_at.0 >= wall_time(start) {
            return Ok(Some(last.ended_at));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(None)
}

/// Verifies all files, and prints the periods without gaps.
fn check(options: &Restore, points: &Points, prefix: &[u8]) -> Result<()> {
    choose(points, options.at.map(|at| at.resolve(wall_time(SystemTime::now()))), prefix)?;
    points.verify()?;
    let mut periods: Vec<[Timestamp; 2]> = Vec::new();
    for file in usable_files(points)? {
        match periods.last_mut() {
            Some([_, last]) if file.ended_at.0 <= last.0.0 + MAX_AGE_MS => *last = Timestamp(file.ended_at),
            _ => periods.push([Timestamp(file.ended_at); 2]),
        }
    }
    let mut text = String::from("the backup is intact, and has restore points\n");
    for [first, last] in &periods {
        text += &format!("from {first} to {last}\n");
    }
    options.format.print(&json!({"periods": periods}), &text)
}
