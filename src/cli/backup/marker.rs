//! The records of unfinished restores and of completed backups in the cluster.

use super::manifest::{fetch_json, send_json};
use crate::data::session::Session;
use anyhow::{Result, bail};
use dunlin_api::{
    BackupRequest, ClusterStatus, RestoreMarker, RestoreRequest, RestoreStatus, Timestamp, UnfinishedRestore,
};
use dunlin_client::{Method, Request, escaped};
use dunlin_model::base::{ClusterVersion, KeyPrefix};
use dunlin_runtime::maintenance::restore::Existing;
use dunlin_service::auth::BearerToken;
use std::convert::Infallible;
use std::time::Duration;

pub(crate) use dunlin_api::BackupKind;

/// Maximum time to record a backup, including retries.
const RECORD_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a running restore writes the shared marker again.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(600);

/// The times of a restore from a continuous backup.
#[derive(Clone, Copy)]
pub(crate) struct RestoreTimes {
    /// The start of the first attempt.
    pub(crate) started_at: Timestamp,
    pub(crate) restore_point: Timestamp,
}

/// How the cluster has recorded a restore.
pub(crate) enum Marker {
    /// The marker of only this restore. It lasts until it is removed, and makes the restore's token valid.
    Own,
    /// The only marker of cluster version 3. It expires after an hour, and has no token.
    Shared(RestoreRequest),
}

impl Marker {
    /// Records the restore `id` of the keys with `prefix`.
    pub(crate) async fn create(
        session: &Session,
        id: &str,
        prefix: &[u8],
        times: Option<RestoreTimes>,
        existing: Existing,
        token: &BearerToken,
    ) -> Result<Marker> {
        let forced = existing == Existing::Overwrite;
        let ClusterStatus { cluster_version, .. } = fetch_json(session, "/cluster").await?;
        if ClusterVersion(cluster_version) < ClusterVersion::V4 {
            let start = RestoreRequest { backup: if forced { format!("{id}-forced") } else { id.to_owned() } };
            send_json(session, Method::PUT, "/admin/restore", &start).await?;
            return Ok(Marker::Shared(start));
        }
        let marker = RestoreMarker {
            prefix: KeyPrefix::new(prefix),
            started_at: times.map(|times| times.started_at),
            restore_point: times.map(|times| times.restore_point),
            forced,
            token_hash: token.hash().to_string(),
        };
        send_json(session, Method::PUT, &path(id), &marker).await?;
        Ok(Marker::Own)
    }

    /// Keeps the marker from expiring.
    pub(crate) async fn keep_renewing(&self, session: &Session) -> Infallible {
        let Marker::Shared(start) = self else { return std::future::pending().await };
        loop {
            tokio::time::sleep(RENEWAL_INTERVAL).await;
            if let Err(error) = send_json(session, Method::PUT, "/admin/restore", start).await {
                eprintln!("warning: cannot record that the restore is still running: {error}");
            }
        }
    }
}

/// Ends a restore.
pub(crate) async fn remove(session: &Session, id: &str) -> Result<()> {
    session.fetch(Request::raw(Method::DELETE, path(id))).await.map(drop)
}

/// Returns whether the restore is unfinished and began without keys, so that it may continue without --force.
pub(crate) async fn is_resumable(session: &Session, id: &str) -> Result<bool> {
    Ok(unfinished(session).await?.iter().any(|restore| restore.id == id && !restore.forced))
}

/// Fails if an unfinished restore writes keys with `prefix`.
pub(crate) async fn check_no_restore(session: &Session, prefix: &[u8]) -> Result<()> {
    for restore in unfinished(session).await? {
        if restore.prefix.overlaps(&KeyPrefix::new(prefix)) {
            bail!(
                "a restore is unfinished, so keys may be missing. If it has stopped, repeat it, or run \
                 `dunlin restore --abandon {}`",
                restore.id
            );
        }
    }
    Ok(())
}

/// Tells the cluster that a backup of the keys with `prefix` is complete, so that it can report its age. A failure only
/// causes a warning. Does nothing under cluster version 3.
pub(crate) async fn record_backup(session: &Session, kind: BackupKind, prefix: &[u8]) {
    let record = async {
        let ClusterStatus { cluster_version, .. } = fetch_json(session, "/cluster").await?;
        if ClusterVersion(cluster_version) < ClusterVersion::V4 {
            return anyhow::Ok(());
        }
        let backup = BackupRequest { kind, prefix: KeyPrefix::new(prefix) };
        send_json(session, Method::POST, "/admin/backups", &backup).await
    };
    if let Err(error) = tokio::time::timeout(RECORD_TIMEOUT, record).await.unwrap_or_else(|error| Err(error.into())) {
        eprintln!("warning: cannot record the backup in the cluster, which may report an older one: {error}");
    }
}

pub(crate) async fn unfinished(session: &Session) -> Result<Vec<UnfinishedRestore>> {
    let RestoreStatus { backup, mut restores } = fetch_json(session, "/admin/restore").await?;
    // Release 0.2.0 reports only `backup`.
    if restores.is_empty()
        && let Some(id) = backup
    {
        restores.push(UnfinishedRestore {
            id,
            prefix: KeyPrefix::default(),
            started_at: None,
            restore_point: None,
            forced: false,
        });
    }
    Ok(restores)
}

fn path(id: &str) -> String {
    format!("/admin/restores/{}", escaped(id.as_bytes()))
}
