//! The steps of every restore into a cluster.
//!
//! 1. Check what can be checked while clients still use the keys.
//! 2. Record a marker, and continue with its token. The nodes now refuse other clients and restores of these keys.
//! 3. Compare the keys with the backup. A failure up to here removes the marker again.
//! 4. Delete later keys, because a schema needs an empty prefix.
//! 5. Add the users and tokens, so that the keys are never unprotected.
//! 6. Set the namespaces. If necessary, force a recovery, which raises the revisions above those of the old cluster, so
//!    that fencing tokens stay valid.
//! 7. Import the keys, and remove the marker.

use super::access::Access;
use super::namespaces::NamespaceChanges;
use super::plan::{Comparison, Counts, Plan, next_write};
use super::source::{LaterKeys, Source};
use super::{credentials, removals};
use crate::backup::manifest::{Manifest, fetch_json, send_json};
use crate::backup::runs::{RecordKind, Run, Runs};
use crate::backup::{Restore, marker};
use crate::data::exporter::ReadQuorum;
use crate::data::import::{Summary, import_lines};
use crate::data::namespaces::Namespace;
use crate::data::pages::has_keys;
use crate::data::session::Session;
use crate::process::escape::Escaped;
use anyhow::{Result, anyhow, bail, ensure};
use dunlin_api::{LayoutReport, MemberState, RecoveryRequest, Ring, UnfinishedRestore};
use dunlin_client::{Method, Request};
use dunlin_runtime::maintenance::restore::Existing;
use indicatif::{ProgressBar, ProgressFinish};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Time between two checks of a recovery that has outlasted its request.
const RECOVERY_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A restore that has passed its first checks, and has changed nothing yet.
pub(in crate::backup) struct Restorer<'a> {
    access: &'a Access,
    source: &'a Source<'a>,
    existing: Existing,
    /// The marker of an interrupted attempt.
    earlier: Option<UnfinishedRestore>,
    target: Manifest,
    namespaces: NamespaceChanges,
    needs_recovery: bool,
}

impl<'a> Restorer<'a> {
    /// Fails if the cluster cannot take the backup.
    pub(in crate::backup) async fn prepare(
        options: &Restore,
        access: &'a Access,
        source: &'a Source<'a>,
    ) -> Result<Self> {
        let session = &access.session;
        let mut restorer = Restorer {
            access,
            source,
            existing: if options.dry_run { Existing::Overwrite } else { options.existing() },
            earlier: marker::unfinished(session).await?.into_iter().find(|restore| restore.id == access.id),
            target: Manifest::fetch(session).await?,
            namespaces: NamespaceChanges::default(),
            needs_recovery: false,
        };
        restorer.check_empty(session).await?;
        restorer.needs_recovery = needs_recovery(session, source, &restorer.target).await?;
        restorer.check_nodes(session).await?;
        restorer.namespaces = NamespaceChanges::new(session, source, &restorer.target, restorer.existing)
            .await
            .map_err(|error| anyhow!("nothing was written, because the namespaces cannot be restored: {error}"))?;
        Ok(restorer)
    }

    /// Returns the effect that the restore would have at present.
    pub(in crate::backup) async fn count(&self) -> Result<Counts> {
        Ok(self.plan(&self.access.session).await?.counts)
    }

    /// Writes the backup into the cluster.
    pub(in crate::backup) async fn apply(self) -> Result<(Counts, Summary)> {
        let Access { id, session: operator, token, .. } = self.access;
        let Source { manifest, times, .. } = self.source;
        marker::create(operator, id, manifest.key_prefix(), *times, self.existing, token)
            .await
            .map_err(|error| anyhow!("the restore has not begun: {error}"))?;
        let session = &Arc::new(operator.with_token(token.reveal())?);
        let plan = match self.plan_under_marker(session).await {
            Ok(plan) => plan,
            Err(error) if self.earlier.is_some() => return Err(self.incomplete(&error)),
            Err(error) => {
                marker::remove(session, id).await.map_err(|_| self.incomplete(&error))?;
                return Err(error);
            }
        };
        let counts = plan.counts;
        let summary = self.write(session, plan).await.map_err(|error| self.incomplete(&error))?;
        self.access.forget_token();
        ensure!(
            summary.is_complete(),
            "{summary}. The failed keys cannot hold their values from the backup. Everything else was restored. To read \
             the other values, restore the backup into a new cluster"
        );
        Ok((counts, summary))
    }

    async fn plan_under_marker(&self, session: &Session) -> Result<Plan> {
        // Clients could write until the marker was in force.
        self.check_empty(session).await?;
        let plan = self.plan(session).await?;
        ensure!(self.existing == Existing::Overwrite || plan.counts.deleted == 0, "pass --force to delete keys");
        Ok(plan)
    }

    async fn plan(&self, session: &Session) -> Result<Plan> {
        let comparison = Comparison {
            source: self.source,
            quorum: if self.has_counters() { ReadQuorum::all() } else { ReadQuorum::default() },
            retyped: &self.namespaces.retyped,
            // An equal value needs a new revision too.
            skips_unchanged: self.source.later_keys() == LaterKeys::Delete && !self.needs_recovery,
        };
        comparison.plan(session).await
    }

    async fn write(&self, session: &Arc<Session>, Plan { counts, skipped, deletes }: Plan) -> Result<Summary> {
        let Source { manifest, records, .. } = self.source;
        let records = records()?;
        removals::remove(session, deletes, &self.namespaces.removed).await?;
        if manifest.prefix.is_none()
            && manifest.credentials.enables_authentication()
            && let Err(error) = self.access.save_token()
        {
            eprintln!(
                "warning: cannot save the token of the restore ({error}); if it stops, repeat it as an admin of the backup"
            );
        }
        if manifest.prefix.is_none() {
            credentials::restore(session, manifest, &self.target, self.existing).await?;
        }
        let progress = ProgressBar::new(counts.created + counts.overwritten).with_finish(ProgressFinish::AndClear);
        self.namespaces.patches.apply(session).await?;
        if self.needs_recovery {
            raise_revisions(session).await?;
        }
        let summary = import(session, records, skipped, &progress).await?;
        marker::remove(session, &self.access.id).await?;
        Ok(summary)
    }

    fn incomplete(&self, error: &anyhow::Error) -> anyhow::Error {
        anyhow!(
            "{error}; the restore is incomplete, so remove the cause and run the same command again. Its keys are unavailable until then, or until \
             `dunlin restore --abandon {}`",
            self.access.id
        )
    }

    fn has_counters(&self) -> bool {
        self.source.manifest.namespaces.iter().any(Namespace::is_counter)
    }

    /// Fails if the restore needs `--force`. One that began without keys may continue without it.
    async fn check_empty(&self, session: &Session) -> Result<()> {
        let manifest = &self.source.manifest;
        let is_resumable = self.earlier.as_ref().is_some_and(|earlier| !earlier.forced);
        if self.existing == Existing::Overwrite || is_resumable || !has_keys(session, manifest.key_prefix()).await? {
            return Ok(());
        }
        if manifest.prefix.is_some() {
            bail!("the prefix is not empty, so nothing was written. Pass --force to overwrite its keys");
        }
        bail!(
            "the cluster is not empty, so nothing was written. Restore into a new cluster, or pass --force to overwrite what \
             is also in the backup"
        )
    }

    /// Fails if a node is down that the restore would wait for while its keys are unavailable.
    async fn check_nodes(&self, session: &Session) -> Result<()> {
        let reason = if self.has_counters() {
            "its increments would be added to the restored counters"
        } else if self.needs_recovery {
            "the revisions of strong keys must be raised on all nodes"
        } else {
            return Ok(());
        };
        let ring: Ring = session.fetch(Request::raw(Method::GET, "/cluster/ring")).await?.parse()?;
        for member in session.status().await?.members.iter().filter(|member| member.state != MemberState::Alive) {
            ensure!(
                !ring.partitions.iter().any(|partition| partition.primaries.contains(&member.name)),
                "nothing was written, because {} is not running, and {reason}. Start it, declare it dead, or restore other \
                 keys with --prefix",
                member.name
            );
        }
        Ok(())
    }
}

/// Writes the `records` whose keys are not `skipped`. Fails if a repeat may write more.
async fn import(
    session: &Arc<Session>,
    mut records: Runs,
    mut skipped: Run,
    progress: &ProgressBar,
) -> Result<Summary> {
    let mut follows_part = false;
    let lines = std::iter::from_fn(|| next_write(&mut records, &mut skipped).transpose()).filter_map(|record| {
        let Ok(record) = record else { return record.err().map(Err) };
        // A deletion matters to an import only if it cancels the parts before it.
        let is_needed = record.kind != RecordKind::Deletion || follows_part;
        follows_part = record.kind == RecordKind::Part;
        progress.inc(u64::from(record.kind == RecordKind::Values));
        is_needed.then(|| Ok(record.line.into_bytes()))
    });
    let summary = import_lines(session, lines, &mut Escaped(io::stderr())).await?;
    ensure!(!summary.has_retryable_failures(), "{summary}");
    Ok(summary)
}

/// Forces a recovery, which loses nothing in a cluster whose quorums are intact. With many partitions it outlasts its
/// request, and a repeat would only begin another.
async fn raise_revisions(session: &Session) -> Result<()> {
    let report = async || fetch_json::<LayoutReport>(session, "/admin/layout").await;
    let before = report().await?.layout.strong.base_revision;
    let recovery = RecoveryRequest { accept_data_loss: true };
    let response = session.client().send(Request::raw(Method::POST, "/admin/recover").json(&recovery)).await;
    if response.is_ok_and(|response| response.status.is_success()) {
        return Ok(());
    }
    loop {
        let LayoutReport { layout, live, blocked, .. } = report().await?;
        if layout.strong.base_revision == before {
            return send_json(session, Method::POST, "/admin/recover", &recovery).await;
        }
        if live.len() == 1 {
            return Ok(());
        }
        ensure!(blocked.is_none(), "the revisions of strong keys cannot be raised while a node is down");
        tokio::time::sleep(RECOVERY_POLL_INTERVAL).await;
    }
}

/// Returns whether to raise the revisions by a forced recovery. They rise anyway in the backup's own cluster, unless that
/// has been created anew. The recovery needs all nodes, so only a restore of a whole file does not rely on that.
async fn needs_recovery(session: &Session, source: &Source<'_>, target: &Manifest) -> Result<bool> {
    let backup = &source.manifest;
    if !backup.namespaces.iter().any(Namespace::is_strong) {
        return Ok(false);
    }
    let is_whole_file = backup.prefix.is_none() && source.times.is_none();
    Ok(is_whole_file || backup.cluster_id != target.cluster_id || !has_keys(session, &[]).await?)
}
