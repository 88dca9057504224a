//! `dunlin restore DIR --at TIME`.

use super::directory::{FileKind, FileName};
use super::points::{Header, Points};
use crate::backup::Restore;
use crate::backup::manifest::fetch_json;
use crate::backup::marker::{RestoreTimes, unfinished};
use crate::backup::restore::{Access, Counts, Restorer, Source};
use crate::backup::restore_time::wall_time;
use crate::data::session::Session;
use crate::process::exit::usage;
use crate::process::state::StateLock;
use crate::process::terminal::ask;
use anyhow::{Context, Result, bail, ensure};
use dunlin_api::{MemberState, RevokedNodes, Timestamp};
use dunlin_model::base::WallTime;
use dunlin_runtime::maintenance::restore::Existing;
use dunlin_store::SecretKey;
use serde_json::json;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

/// A time is within a gap if the last restore point before it is older than this many milliseconds.
const MAX_AGE_MS: u64 = 10_000;

/// The longest wait for the restore point with which a restore can be undone.
const MAX_UNDO_WAIT: Duration = Duration::from_secs(60);

/// Time between two checks for a new restore point.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Makes the keys of the cluster, or those with `--prefix`, equal to a restore point in `directory`.
pub(super) async fn restore(options: &Restore, directory: &Path, keys: Vec<SecretKey>) -> Result<()> {
    if options.to.is_some() {
        return Err(usage("a continuous backup is restored into a running cluster; use --url, not --to"));
    }
    let points = &Points::new(directory, keys, &std::env::temp_dir());
    let prefix = options.prefix().unwrap_or_default().as_bytes();
    if options.check {
        return check(options, points, prefix);
    }
    let origin = points.origin()?.context("the backup has no files")?;
    let seed = blake3::hash(&serde_json::to_vec(&(origin.secret, prefix))?);
    let access = &Access::open(options, format!("{:.16}", blake3::hash(seed.as_bytes()).to_hex())).await?;
    let session = &access.session;
    let (point, times) = choose_or_resume(options, access, points).await?;
    report_point(options, session, &point).await?;
    let mut manifest = points.state(point.file_name(), prefix)?.manifest()?;
    manifest.limit_to(options.prefix())?;
    manifest.convert_namespaces(options.cluster_version)?;
    let records = &|| Ok(points.state(point.file_name(), prefix)?.records);
    let source = &Source { manifest, times: Some(times), records, scratch: points.scratch() };
    let mut restorer = Restorer::prepare(options, access, source).await?;
    if options.dry_run || (options.force && !options.yes) {
        let counts = restorer.count().await?;
        warn_if_empty(counts);
        if options.dry_run {
            return options
                .format
                .print(&json!({"restore_point": point.ended_at, "plan": counts}), &format!("{counts}\n"));
        }
        eprintln!("{counts}");
        if !is_following(session, points, &point) {
            eprintln!("warning: the backup is not following this cluster, so it cannot undo this restore");
        }
        let answer = ask("Restore? [y/N] ")?.to_lowercase();
        ensure!(answer == "y" || answer == "yes", "nothing was changed; pass --yes to restore without a question");
        // The cluster may have changed while the question was open.
        restorer = Restorer::prepare(options, access, source).await?;
    }
    if options.force {
        match await_current_point(session, points, &point).await? {
            Some(time) => eprintln!("to undo this restore, repeat the command with --at {time}"),
            None => eprintln!("warning: this backup has no restore point with the current state of these keys"),
        }
    }
    let (counts, summary) = restorer.apply().await?;
    eprintln!("{counts}");
    warn_if_empty(counts);
    let contents = source.manifest.contents(counts.created + counts.overwritten + counts.unchanged);
    let done = json!({"restore_point": point.ended_at, "plan": counts, "contents": contents, "keys": summary});
    options
        .format
        .print(&done, &format!("restored {contents} from {}: {summary}, {} deleted\n", point.ended_at, counts.deleted))
}

async fn report_point(options: &Restore, session: &Session, point: &Header) -> Result<()> {
    for other in point.restores_of(options.prefix().unwrap_or_default().as_bytes()) {
        eprintln!("warning: a restore of {other:?} was unfinished then, so those keys are only partly restored");
    }
    eprintln!("using the restore point --at {}, which has all writes up to {}", point.ended_at, point.started_at);
    if options.force && point.origin.cluster_id != session.client().cluster_id().map(|id| id.to_string()) {
        eprintln!("warning: the backup is of another cluster than {}", options.cluster.url());
    }
    warn_of_stopped_nodes(session).await
}

fn warn_if_empty(counts: Counts) {
    if counts.created + counts.overwritten + counts.unchanged == 0 {
        eprintln!("warning: the restore point has none of these keys; check --prefix, or choose an earlier time");
    }
}

/// Returns the restore point. A repeated command chooses the same one as its unfinished attempt.
async fn choose_or_resume(options: &Restore, access: &Access, points: &Points) -> Result<(Header, RestoreTimes)> {
    let session = &access.session;
    let own = unfinished(session).await?.into_iter().find(|restore| restore.id == access.id);
    let earlier =
        own.and_then(|own| Some(RestoreTimes { started_at: own.started_at?, restore_point: own.restore_point? }));
    let started_at = match earlier {
        Some(RestoreTimes { started_at, .. }) => {
            eprintln!("a restore from {started_at} is unfinished; a relative time counts from then");
            started_at
        }
        None => Timestamp(wall_time(session.now().await?)),
    };
    let at = options.at.map(|at| at.resolve(started_at.0)).or(earlier.map(|times| times.restore_point.0));
    let prefix = options.prefix().unwrap_or_default().as_bytes();
    let point = choose(points, at, prefix, options.existing())?;
    let times = RestoreTimes { started_at, restore_point: point.ended_at };
    Ok((point, times))
}

async fn warn_of_stopped_nodes(session: &Session) -> Result<()> {
    let members = session.status().await?.members;
    let RevokedNodes { nodes: revoked } = fetch_json(session, "/admin/revoked-nodes").await?;
    for member in members.iter().filter(|member| member.state != MemberState::Alive) {
        if revoked.iter().any(|node| node.id == member.id.to_string()) {
            continue;
        }
        eprintln!(
            "warning: {} is not running. If it has writes that no majority has, they return with it",
            member.name
        );
    }
    Ok(())
}

/// Returns the last restore point that has no write from after `at`. Fails if `at` is within a gap.
///
/// A restore point is skipped if a restore of keys with `prefix` was unfinished. [`Existing::Overwrite`] accepts it if `at`
/// is exactly its end, so that a repeated restore can be undone.
pub(super) fn choose(points: &Points, at: Option<WallTime>, prefix: &[u8], existing: Existing) -> Result<Header> {
    // A copy of the directory can have changes whose base has expired meanwhile.
    let files: Vec<_> = points.files()?.into_iter().skip_while(|file| file.kind != FileKind::Base).collect();
    let newest = files.last().context("the base file of the backup is missing")?;
    let forced_time = at.filter(|_| existing == Existing::Overwrite);
    let at = at.unwrap_or(newest.ended_at);
    let (before, after) = files.split_at(files.partition_point(|file| file.ended_at <= at));
    let mut reason = "it is in a gap of the backup, or outside it".to_owned();
    for file in before.iter().rev().take_while(|file| at.0 <= file.ended_at.0 + MAX_AGE_MS) {
        let header = match points.open(*file, &[]) {
            Ok((header, _)) => header,
            Err(error) => {
                reason = error.to_string();
                break;
            }
        };
        let restoring = header.restores_of(prefix).next().filter(|_| forced_time != Some(file.ended_at));
        let Some(restoring) = restoring else { return Ok(header) };
        if before.last() == Some(file) {
            reason = format!(
                "a restore of the prefix {restoring:?} was unfinished, which only --force --at {} accepts",
                header.ended_at
            );
        }
    }
    let is_usable = |file: &&FileName| {
        points.open(**file, &[]).is_ok_and(|(header, _)| header.restores_of(prefix).next().is_none())
    };
    let [earlier, later] = [before.iter().rfind(is_usable), after.iter().find(is_usable)]
        .map(|file| file.map_or("none".into(), |file| Timestamp(file.ended_at).to_string()));
    bail!(
        "cannot restore {}: {reason}. Nothing was written. The nearest restore points are {earlier} before it, and \
         {later} after it",
        Timestamp(at)
    )
}

/// Returns whether a process is adding restore points of this cluster to the backup, of which `any` is one.
fn is_following(session: &Session, points: &Points, any: &Header) -> bool {
    any.origin.cluster_id == session.client().cluster_id().map(|id| id.to_string())
        && StateLock::is_taken(points.directory())
}

/// If the backup is still following this cluster, waits for a restore point with all writes so far, and returns its time.
async fn await_current_point(session: &Session, points: &Points, any: &Header) -> Result<Option<Timestamp>> {
    let start = wall_time(session.now().await?);
    let timer = Instant::now();
    while is_following(session, points, any) {
        ensure!(
            timer.elapsed() < MAX_UNDO_WAIT,
            "nothing was changed, because the backup has not stored the current state, which an undo would need. Try again \
             with --at {}, or stop `dunlin backup --follow` to restore without it",
            any.ended_at
        );
        if let Some(file) = points.files()?.pop()
            && let Ok((last, _)) = points.open(file, &[])
            && last.started_at.0 >= start
        {
            return Ok(Some(last.ended_at));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(None)
}

/// Verifies all files, and prints the periods without gaps.
fn check(options: &Restore, points: &Points, prefix: &[u8]) -> Result<()> {
    let mut periods: Vec<[Timestamp; 2]> = Vec::new();
    points.verify(|header| match periods.last_mut() {
        _ if header.restores_of(prefix).next().is_some() => {}
        Some([_, last]) if header.ended_at.0.0 <= last.0.0 + MAX_AGE_MS => *last = header.ended_at,
        _ => periods.push([header.ended_at; 2]),
    })?;
    choose(points, options.at.map(|at| at.resolve(wall_time(SystemTime::now()))), prefix, Existing::Refuse)?;
    let mut text = String::from("the backup is intact, and has restore points\n");
    for [first, last] in &periods {
        text += &format!("from {first} to {last}\n");
    }
    options.format.print(&json!({"periods": periods}), &text)
}
