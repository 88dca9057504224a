//! The records of unfinished restores and of completed backups in the cluster.

use super::manifest::{fetch_json, send_json};
use crate::data::session::Session;
use anyhow::{Result, bail};
use dunlin_api::{BackupRequest, RestoreMarker, RestoreStatus, Timestamp, UnfinishedRestore};
use dunlin_client::{Method, Request, escaped};
use dunlin_model::base::KeyPrefix;
use dunlin_runtime::maintenance::restore::Existing;
use dunlin_service::auth::BearerToken;
use std::time::Duration;

pub(crate) use dunlin_api::BackupKind;

/// Maximum time to record a backup, including retries.
const RECORD_TIMEOUT: Duration = Duration::from_secs(5);

/// The times of a restore from a continuous backup.
#[derive(Clone, Copy)]
pub(crate) struct RestoreTimes {
    /// The start of the first attempt.
    pub(crate) started_at: Timestamp,
    pub(crate) restore_point: Timestamp,
}

/// Records the restore `id` of the keys with `prefix`. Until the marker is removed, only `token` can use them.
pub(crate) async fn create(
    session: &Session,
    id: &str,
    prefix: &[u8],
    times: Option<RestoreTimes>,
    existing: Existing,
    token: &BearerToken,
) -> Result<()> {
    let marker = RestoreMarker {
        prefix: KeyPrefix::new(prefix),
        started_at: times.map(|times| times.started_at),
        restore_point: times.map(|times| times.restore_point),
        forced: existing == Existing::Overwrite,
        token_hash: token.hash().to_string(),
    };
    send_json(session, Method::PUT, &path(id), &marker).await
}

/// Ends a restore.
pub(crate) async fn remove(session: &Session, id: &str) -> Result<()> {
    session.fetch(Request::raw(Method::DELETE, path(id))).await.map(drop)
}

/// Fails if an unfinished restore writes keys with `prefix`.
pub(crate) async fn check_no_restore(session: &Session, prefix: &[u8]) -> Result<()> {
    for restore in unfinished(session).await? {
        if restore.prefix.overlaps(&KeyPrefix::new(prefix)) {
            bail!(
                "a restore is unfinished, so its keys are unavailable. If it has stopped, repeat it, or run \
                 `dunlin restore --abandon {}`",
                restore.id
            );
        }
    }
    Ok(())
}

/// Tells the cluster that a backup of the keys with `prefix` is complete, so that it can report its age. A failure only
/// causes a warning.
pub(crate) async fn record_backup(session: &Session, kind: BackupKind, prefix: &[u8]) {
    let backup = BackupRequest { kind, prefix: KeyPrefix::new(prefix) };
    let record = send_json(session, Method::POST, "/admin/backups", &backup);
    if let Err(error) = tokio::time::timeout(RECORD_TIMEOUT, record).await.unwrap_or_else(|error| Err(error.into())) {
        eprintln!("warning: cannot record the backup in the cluster, which may report an older one: {error}");
    }
}

pub(crate) async fn unfinished(session: &Session) -> Result<Vec<UnfinishedRestore>> {
    let RestoreStatus { restores } = fetch_json(session, "/admin/restore").await?;
    Ok(restores)
}

fn path(id: &str) -> String {
    format!("/admin/restores/{}", escaped(id.as_bytes()))
}
