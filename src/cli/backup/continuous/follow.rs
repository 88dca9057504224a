//! `dunlin backup --follow`. After any failure it starts again from the last restore point, as after a crash.

use super::directory::{remove_partial_files, try_lock};
use super::in_background;
use super::journal::{FileJournal, Stored};
use super::points::{Origin, Points};
use super::retention::keep_merging;
use crate::backup::Backup;
use crate::backup::manifest::fetch_json;
use crate::backup::marker::{check_no_restore, record_backup};
use crate::backup::pipe::is_stdout;
use crate::backup::restore::has_keys;
use crate::backup::snapshot::Source;
use crate::data::session::{Session, Unauthorized, describe_problem};
use crate::process::exit::usage;
use crate::process::shutdown::Signals;
use anyhow::{Result, anyhow, ensure};
use dunlin_api::{BackupKind, ClusterStatus};
use dunlin_client::{Method, Request, StatusCode};
use dunlin_core::backup::{ContinuousBackup, ContinuousError};
use dunlin_model::base::KeyPrefix;
use dunlin_store::SecretKey;
use rustix::fs::FlockOperation;
use std::convert::Infallible;
use std::fs::DirBuilder;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::time::Duration;

/// The delay after a failure. It doubles until a restore point is stored, because each attempt can read all keys.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(250);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);

/// Time between two requests to a cluster that is unavailable.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The cluster learns of one in this many restore points.
const POINTS_PER_REPORT: usize = 6;

/// The bounds of the time between two verifications of the last restore point, which is otherwise that of `--keep`.
const MIN_VERIFICATION_INTERVAL: Duration = Duration::from_secs(10);
const MAX_VERIFICATION_INTERVAL: Duration = Duration::from_secs(6 * 3600);

struct Follower<'a> {
    options: &'a Backup,
    session: Session,
    points: &'a Points,
    origin: Origin,
    must_compare: bool,
    retry_delay: Duration,
}

/// Adds restore points to the directory until a signal arrives, or the cluster rejects the credentials.
pub(super) async fn follow(options: &Backup, session: Session, keys: Vec<SecretKey>) -> Result<()> {
    let prefix = KeyPrefix::new(options.prefix.as_deref().unwrap_or_default().as_bytes());
    session.fetch(Request::raw(Method::GET, "/admin/restore")).await?;
    let ClusterStatus { members, .. } = fetch_json(&session, "/cluster").await?;
    if prefix.as_bytes().contains(&b'*') && !has_keys(&session, prefix.as_bytes()).await? {
        return Err(usage("no key has this prefix; a prefix has no wildcards, so omit the *"));
    }
    if members.len() > 1 && session.with_all_nodes().await?.client().nodes() == 1 {
        eprintln!("warning: the backup can use only one URL, and stops while that fails; list more nodes in --url");
    }
    let directory = options.to.as_path();
    let unusable =
        |error: &dyn std::fmt::Display| usage(format!("cannot use the directory {}: {error}", directory.display()));
    if is_stdout(directory) {
        return Err(unusable(&"--follow cannot write to standard output"));
    }
    DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(|error| unusable(&error))?;
    let lock = try_lock(directory, FlockOperation::NonBlockingLockExclusive).map_err(|error| unusable(&error))?;
    ensure!(lock.is_some(), "another `dunlin backup --follow` is using {}", directory.display());
    remove_partial_files(directory)?;
    let cluster_id = session.client().cluster_id().map(|id| id.to_string());
    let origin = Origin { cluster_id, prefix, is_encrypted: !keys.is_empty(), secret: rand::random() };
    let points = &Points::new(directory, keys, directory);
    points.scratch().writer().map_err(|error| anyhow!("cannot write to {}: {error}", directory.display()))?;
    let origin = match_origin(points, origin).map_err(|error| unusable(&error))?;
    if points.files()?.is_empty() {
        check_no_restore(&session, origin.prefix.as_bytes()).await?;
    }
    if !origin.is_encrypted {
        eprintln!("warning: the backup has all values and password hashes; to encrypt it, pass --encryption-key-file");
    }
    let mut follower = Follower { options, session, points, origin, must_compare: false, retry_delay: MIN_RETRY_DELAY };
    let mut signals = Signals::new()?;
    tokio::select! {
        Err(error) = follower.run() => Err(error),
        never = keep_merging(points, options.keep) => match never {},
        () = signals.next() => Ok(()),
    }
}

/// Returns the origin of the existing files, which must be like `wanted`.
fn match_origin(points: &Points, wanted: Origin) -> Result<Origin> {
    let Some(found) = points.origin()? else { return Ok(wanted) };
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
            let mut records = points.state(last.number, &[])?.records;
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
    async fn run(&mut self) -> Result<Infallible> {
        loop {
            let corruption = await_corruption(self.points, self.options.keep);
            let error = tokio::select! {
                Err(error) = self.add_restore_points() => error,
                error = corruption => ContinuousError::Io(error.into()),
            };
            eprintln!("warning: {error}");
            self.must_compare |= matches!(error, ContinuousError::ChangesMissed);
            tokio::time::sleep(self.retry_delay).await;
            self.retry_delay = MAX_RETRY_DELAY.min(2 * self.retry_delay);
            self.await_cluster().await?;
        }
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

    async fn add_restore_points(&mut self) -> Result<Infallible, ContinuousError<anyhow::Error>> {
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
        let mut journal = FileJournal::new(&source, self.points, &self.origin, stored);
        let mut backup = ContinuousBackup::start(&source, &mut journal, cursor).await?;
        backup.add_restore_point().await?;
        eprintln!("stored a restore point in {}; following the changes", self.points.directory().display());
        self.must_compare = false;
        self.retry_delay = MIN_RETRY_DELAY;
        loop {
            self.points.check_names().map_err(anyhow::Error::from)?;
            record_backup(&self.session, BackupKind::RestorePoint, prefix).await;
            for _ in 0..POINTS_PER_REPORT {
                backup.add_restore_point().await?;
            }
        }
    }
}
