//! `dunlin backup --follow`. After any failure it starts again from the last restore point, as after a crash.

use super::guard::FileGuard;
use super::in_background;
use super::journal::{FileJournal, Stored};
use super::points::{Origin, Points};
use super::retention::keep_merging;
use crate::backup::Backup;
use crate::backup::marker::{check_no_restore, record_backup};
use crate::backup::new_file::remove_partial_files;
use crate::backup::pipe::is_stdout;
use crate::backup::snapshot::Source;
use crate::data::pages::has_keys;
use crate::data::session::{Session, Unauthorized, describe_problem};
use crate::process::exit::usage;
use crate::process::shutdown::Signals;
use crate::process::state::StateLock;
use anyhow::{Result, anyhow, ensure};
use dunlin_api::{BackupKind, Timestamp};
use dunlin_client::{Method, Request, StatusCode};
use dunlin_core::backup::{ContinuousBackup, ContinuousError};
use dunlin_model::base::KeyPrefix;
use dunlin_store::SecretKey;
use std::fmt::Display;
use std::fs::DirBuilder;
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;
use tokio::sync::watch;

/// The delay after a failure. It doubles until a restore point is stored, because each attempt can read all keys.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(250);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);

/// Time between two requests to a cluster that is unavailable.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The longest wait for the last restore point after a signal. systemd kills a service after 90 seconds.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// The cluster learns of one in this many restore points.
const POINTS_PER_REPORT: usize = 6;

/// The bounds of the time between two verifications of the last restore point, which is otherwise that of `--keep`.
const MIN_VERIFICATION_INTERVAL: Duration = Duration::from_secs(10);
const MAX_VERIFICATION_INTERVAL: Duration = Duration::from_secs(6 * 3600);

struct Follower<'a> {
    options: &'a Backup,
    session: Session,
    points: &'a Points,
    lock: StateLock,
    origin: Origin,
    /// Becomes true when a signal has arrived.
    stopping: watch::Receiver<bool>,
    must_compare: bool,
    retry_delay: Duration,
}

/// Adds restore points to the directory until the cluster rejects the credentials, or a signal asks for a last one.
pub(super) async fn follow(options: &Backup, session: Session, keys: Vec<SecretKey>) -> Result<()> {
    let prefix = KeyPrefix::new(options.prefix.as_deref().unwrap_or_default().as_bytes());
    session.fetch(Request::raw(Method::GET, "/admin/restore")).await?;
    if keys.is_empty() {
        options.check_clear_text(&session).await?;
    }
    if prefix.as_bytes().contains(&b'*') && !has_keys(&session, prefix.as_bytes()).await? {
        return Err(usage("no key has this prefix; a prefix has no wildcards, so omit the *"));
    }
    if session.status().await?.members.len() > 1 && session.with_all_nodes().await?.client().nodes() == 1 {
        eprintln!("warning: the backup can use only one URL, and stops while that fails; list more nodes in --url");
    }
    let directory = options.to.as_path();
    if is_stdout(directory) {
        return Err(unusable(directory, &"--follow cannot write to standard output"));
    }
    DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(|error| unusable(directory, &error))?;
    let lock = lock_directory(directory)?;
    let cluster_id = session.client().cluster_id().map(|id| id.to_string());
    let origin = Origin { cluster_id, prefix, is_encrypted: !keys.is_empty(), secret: rand::random() };
    let points = &Points::new(directory, keys, directory);
    points.scratch().writer().map_err(|error| anyhow!("cannot write to {}: {error}", directory.display()))?;
    let found = points.origin().map_err(|error| unusable(directory, &error))?;
    let origin = match_origin(found, &origin).map_err(|error| unusable(directory, &error))?;
    if points.files()?.is_empty() {
        check_no_restore(&session, origin.prefix.as_bytes()).await?;
    }
    if !origin.is_encrypted {
        eprintln!("warning: the backup has all values and password hashes; to encrypt it, pass --encryption-key-file");
    }
    let (stop, stopping) = watch::channel(false);
    let mut follower = Follower {
        options,
        session,
        points,
        lock,
        origin,
        stopping,
        must_compare: false,
        retry_delay: MIN_RETRY_DELAY,
    };
    let signals = Signals::with_hangups()?;
    tokio::select! {
        result = follower.run() => result,
        never = keep_merging(points, options.keep) => match never {},
        () = await_stop(signals, &stop) => {
            let last = points.files().unwrap_or_default().pop();
            let time = last.map_or("it has none".into(), |last| format!("the newest is --at {}", Timestamp(last.ended_at)));
            Err(anyhow!("stopped without a last restore point, so the backup lacks recent writes; {time}"))
        }
    }
}

/// Passes on the first signal, and completes when the backup must give up its last restore point.
async fn await_stop(mut signals: Signals, stop: &watch::Sender<bool>) {
    signals.next().await;
    stop.send_replace(true);
    // The terminal may be gone, in which case `eprintln` would panic.
    let _ = writeln!(io::stderr(), "storing a last restore point; to stop without it, send the signal again");
    let _ = tokio::time::timeout(STOP_TIMEOUT, signals.next()).await;
}

fn unusable(directory: &Path, error: &dyn Display) -> anyhow::Error {
    usage(format!("cannot use the directory {}: {error}", directory.display()))
}

/// Keeps other backups out of the directory until the result is dropped, and cleans up after earlier ones.
fn lock_directory(directory: &Path) -> Result<StateLock> {
    let lock = StateLock::acquire(directory).map_err(|error| match error.kind() {
        ErrorKind::ResourceBusy => anyhow!("another `dunlin backup --follow` is using {}", directory.display()),
        _ => unusable(directory, &error),
    })?;
    remove_partial_files(directory)?;
    Ok(lock)
}

/// Returns the origin to continue with. That of the existing files must be like `wanted`.
fn match_origin(found: Option<Origin>, wanted: &Origin) -> Result<Origin> {
    let Some(found) = found else { return Ok(wanted.clone()) };
    let cluster = found.cluster_id.as_deref().unwrap_or_default();
    ensure!(found.cluster_id == wanted.cluster_id, "it has a backup of another cluster, {cluster}; check --url");
    ensure!(found.prefix == wanted.prefix, "it has a backup of the prefix {:?}", found.prefix);
    ensure!(found.is_encrypted == wanted.is_encrypted, "its files are not encrypted; choose a new directory");
    Ok(found)
}

/// Completes when the last restore point has become unreadable. Later ones would be too.
async fn await_corruption(points: &Points, keep: Option<Duration>) -> io::Error {
    // A new base may be in progress, and must not be interrupted for the corruption that it repairs.
    let initial = points.files().unwrap_or_default().pop();
    loop {
        tokio::time::sleep(keep.unwrap_or(Duration::MAX).clamp(MIN_VERIFICATION_INTERVAL, MAX_VERIFICATION_INTERVAL))
            .await;
        let points = points.clone();
        let verify = move || {
            let Some(last) = points.files()?.pop().filter(|last| Some(*last) != initial) else { return Ok(()) };
            let mut records = points.state(last, &[])?.records;
            while records.pop()?.is_some() {}
            Ok(())
        };
        match in_background(verify).await {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::InvalidData => return error,
            Err(error) => eprintln!("warning: cannot verify the backup: {error}"),
        }
    }
}

impl Follower<'_> {
    async fn run(&mut self) -> Result<()> {
        let mut stopping = self.stopping.clone();
        loop {
            let corruption = await_corruption(self.points, self.options.keep);
            let error = tokio::select! {
                result = self.add_restore_points() => match result {
                    Ok(()) => return Ok(()),
                    Err(error) => error,
                },
                error = corruption => ContinuousError::Io(error.into()),
            };
            eprintln!("warning: {error}");
            self.must_compare |= matches!(error, ContinuousError::ChangesMissed);
            let _ = tokio::time::timeout(self.retry_delay, stopping.changed()).await;
            self.retry_delay =
                if *stopping.borrow() { PROBE_INTERVAL } else { MAX_RETRY_DELAY.min(2 * self.retry_delay) };
            self.await_cluster().await?;
            self.reclaim_directory()?;
        }
    }

    /// Continues in a directory that was deleted, moved or replaced. Fails if it now has another backup.
    fn reclaim_directory(&mut self) -> Result<()> {
        let directory = self.points.directory();
        if !self.lock.covers(directory) {
            eprintln!("warning: {} was deleted, moved or replaced; continuing at that path", directory.display());
            // Without its parent, the directory was probably on a volume that is no longer mounted.
            if !directory.is_dir() {
                let created = DirBuilder::new().mode(0o700).create(directory);
                created.map_err(|error| anyhow!("cannot create {} again: {error}", directory.display()))?;
            }
            self.lock = lock_directory(directory)?;
        }
        // Unreadable files lead to a new base.
        let found = self.points.origin().unwrap_or_default();
        self.origin = match_origin(found, &self.origin).map_err(|error| unusable(directory, &error))?;
        Ok(())
    }

    /// Waits until every partition has a majority. Fails if the credentials are no longer those of an admin.
    async fn await_cluster(&self) -> Result<()> {
        let probe = || Request::raw(Method::GET, "/admin/changes").query_bytes("prefix", self.origin.prefix.as_bytes());
        loop {
            match self.session.send(probe).await {
                Ok(response) if response.status == StatusCode::FORBIDDEN => {
                    return Err(usage(describe_problem(&response)));
                }
                Ok(_) => return Ok(()),
                Err(error) if error.is::<Unauthorized>() => return Err(usage(error)),
                Err(error) => eprintln!("warning: {error}"),
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    /// Succeeds with the first restore point that has begun after a signal.
    async fn add_restore_points(&mut self) -> Result<(), ContinuousError<anyhow::Error>> {
        self.session = self.session.with_all_nodes().await?;
        let points = self.points.clone();
        let stored = in_background(move || Stored::load(&points)).await.map_err(anyhow::Error::from)?;
        let cursor = match stored.cursor() {
            Some(cursor) if !self.must_compare => Some(cursor),
            previous => {
                eprintln!("{}", previous.map_or("taking a base backup", |_| "comparing all keys with the backup"));
                None
            }
        };
        let prefix = self.origin.prefix.as_bytes();
        let source = Source { session: &self.session, quorum: &self.options.quorum, prefix, followed: vec![prefix] };
        let guard = FileGuard::new(self.points, self.stopping.clone());
        let mut journal = FileJournal::new(&source, self.points, &self.origin, stored, guard);
        let mut backup = ContinuousBackup::start(&source, &mut journal, cursor).await?;
        let directory = self.points.directory();
        for count in 0_usize.. {
            tokio::select! {
                result = backup.wait_until_due() => result?,
                _ = self.stopping.wait_for(|is_stopping| *is_stopping) => {}
            }
            let is_last = *self.stopping.borrow();
            backup.add_restore_point_now().await?;
            if !self.lock.covers(directory) {
                return Err(anyhow!("the lock of {} is lost", directory.display()).into());
            }
            if count == 0 && !is_last {
                eprintln!("stored a restore point in {}; following the changes", directory.display());
            }
            self.must_compare = false;
            self.retry_delay = MIN_RETRY_DELAY;
            if is_last || count.is_multiple_of(POINTS_PER_REPORT) {
                record_backup(&self.session, BackupKind::RestorePoint, prefix).await;
            }
            if is_last {
                break;
            }
        }
        Ok(())
    }
}
