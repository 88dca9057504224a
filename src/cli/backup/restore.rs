//! Restores a cluster backup into a running cluster.
//!
//! 1. Verify the whole file, and check that the cluster has no keys.
//! 2. Record a marker in the cluster, and continue with its token. The token derives from the backup and the operator's
//!    credentials, so the same command can continue after an interruption, even if step 4 has ended the operator's access.
//! 3. Create the namespaces, because some settings can be given only to an empty namespace. If any is strong, force a
//!    recovery, which raises the revisions above those of the old cluster, so that fencing tokens stay valid.
//! 4. Add the users and tokens, so that the keys are never unprotected.
//! 5. Import the keys, and remove the marker.
//!
//! With a prefix, the steps apply only to its keys and namespaces.

use super::archive::ArchiveReader;
use super::manifest::{Contents, Manifest, Namespace, fetch_json, send_json};
use super::marker::{self, RestoreTimes};
use super::removals::Removals;
use crate::data::entry::{Line, key_bytes};
use crate::data::import::{Summary, import_lines};
use crate::data::pages::{Pages, RangeArgs};
use crate::data::session::Session;
use crate::process::escape::Escaped;
use anyhow::{Result, anyhow, bail};
use dunlin_api::{Authentication, ClusterStatus, RecoveryRequest};
use dunlin_client::{Method, Request, escaped};
use dunlin_model::base::KeyPrefix;
use dunlin_model::ring::PartitionRule;
use dunlin_runtime::maintenance::restore::Existing;
use dunlin_service::auth::{BearerToken, StoredCredentials};
use dunlin_store::SecretKey;
use indicatif::{ProgressBar, ProgressFinish};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead, Seek};
use std::path::Path;
use std::sync::Arc;

/// Identifies a restore, also when its command is repeated.
#[derive(Clone)]
pub(crate) struct RestoreId {
    name: String,
    /// A hash that only a reader of the backup can compute.
    seed: [u8; 32],
    times: Option<RestoreTimes>,
}

/// A backup that has been read once without errors.
pub(crate) struct VerifiedBackup {
    id: RestoreId,
    removals: Option<Removals>,
    manifest: Manifest,
    keys: u64,
    /// The keys with a value of which the cluster had lost a part.
    incomplete: Vec<Vec<u8>>,
    /// The number of lines after the manifest.
    line_count: u64,
    /// Reads the file a second time. It is positioned at the first key.
    lines: io::Split<ArchiveReader<File>>,
}

impl VerifiedBackup {
    /// Reads and checks the whole file. If it is encrypted, one of `encryption_keys` must be its key. With a
    /// `prefix`, the result has only those keys and their namespaces.
    pub(crate) fn open(
        path: &Path,
        encryption_keys: &[SecretKey],
        prefix: Option<&OsStr>,
    ) -> io::Result<VerifiedBackup> {
        let mut file = super::pipe::open_input(path)?;
        let archive = ArchiveReader::new(&file, encryption_keys)?;
        let mut id = archive.id();
        let mut hasher = archive.keyed_hasher();
        let mut lines = archive.split(b'\n').inspect(|line| {
            if let Ok(line) = line {
                hasher.update(line);
            }
        });
        let mut keys = 0;
        let mut manifest: Manifest = serde_json::from_slice(&lines.next().transpose()?.unwrap_or_default())?;
        manifest.limit_to(prefix)?;
        // An interrupted restore must not allow a restore of other keys without --force.
        id.extend(manifest.prefix.iter().map(|prefix| format!("-{:.16}", blake3::hash(prefix.as_bytes()).to_hex())));
        let mut incomplete = Vec::new();
        let mut line_count = 0;
        for line in lines {
            line_count += 1;
            let line =
                Line::parse(&line?).map_err(|error| io::Error::other(format!("key number {}: {error}", keys + 1)))?;
            if let Line::Entry(entry) = line
                && entry.key.starts_with(manifest.key_prefix())
            {
                keys += 1;
                if entry.is_incomplete() {
                    incomplete.push(entry.key);
                }
            }
        }
        if prefix.is_some() && keys == 0 {
            return Err(io::Error::other("the backup has no keys with this prefix, so nothing was restored"));
        }
        file.rewind()?;
        let mut lines = ArchiveReader::new(file, encryption_keys)?.split(b'\n');
        lines.next().transpose()?;
        let id = RestoreId { name: id, seed: hasher.finalize().into(), times: None };
        Ok(VerifiedBackup { id, removals: None, manifest, keys, incomplete, line_count, lines })
    }

    /// Returns the differences between a restore point with `keys` keys and the cluster.
    pub(crate) fn of_differences(
        id: RestoreId,
        manifest: Manifest,
        keys: u64,
        (line_count, writes): (u64, ArchiveReader<File>),
        removals: Removals,
    ) -> VerifiedBackup {
        let lines = writes.split(b'\n');
        VerifiedBackup { id, removals: Some(removals), manifest, keys, incomplete: Vec::new(), line_count, lines }
    }

    pub(crate) fn incomplete_keys(&self) -> &[Vec<u8>] {
        &self.incomplete
    }

    pub(crate) fn contents(&self) -> Contents {
        self.manifest.contents(self.keys)
    }

    /// Writes the backup into the cluster. Keys and policies that are not in the backup are kept, except its removals. The summary
    /// has failures only for the keys that are counters in the cluster and cannot hold their values.
    pub(crate) async fn restore(self, operator: &Arc<Session>, existing: Existing) -> Result<Summary> {
        let VerifiedBackup { id, removals, mut manifest, line_count, lines, .. } = self;
        let prefix = manifest.key_prefix().to_vec();
        let token = id.token(operator)?;
        let session = &id.authorize(operator).await?;
        let mut target = Manifest::fetch(session).await?;
        if let Some(removals) = &removals {
            target.namespaces.retain(|namespace| !removals.namespaces.contains(&namespace.prefix));
        }
        manifest.convert_namespaces()?;
        if existing == Existing::Refuse {
            id.check_target(session, &manifest).await?;
        }
        let needs_recovery = needs_recovery(session, &manifest, &target, removals.as_ref()).await?;
        let rules = missing_partition_rules(session, &manifest.namespaces, &target.namespaces).await?;
        let counters = missing_counters(session, &manifest, &target.namespaces).await?;
        keep_outer_namespaces(session, &mut manifest.namespaces, &prefix, &target.namespaces).await?;
        check_strong_namespaces(&manifest.namespaces, &target.namespaces)?;
        let incomplete =
            |error: anyhow::Error| anyhow!("{error}; the restore is incomplete, so run the same command again");
        marker::create(session, &id.name, &prefix, id.times, existing, &token).await?;
        id.release_claim(session).await.map_err(incomplete)?;
        let session = &Arc::new(session.with_token(token.reveal())?);
        if let Some(removals) = removals {
            removals.apply(session).await.map_err(incomplete)?;
        }
        for prefix in counters {
            let path = format!("/admin/namespaces/{}", escaped(prefix.as_bytes()));
            let settings = json!({"type": "counter", "conflicts": null, "blind_writes": null});
            send_json(session, Method::PATCH, &path, &settings).await.map_err(incomplete)?;
        }
        restore_namespaces(session, manifest.namespaces, &target.namespaces, existing).await.map_err(incomplete)?;
        // A namespace whose other settings were kept needs its partition keys too.
        for PartitionRule { prefix, segments } in rules {
            let path = format!("/admin/namespaces/{}", escaped(prefix.as_bytes()));
            send_json(session, Method::PATCH, &path, &json!({"partition_segments": segments}))
                .await
                .map_err(incomplete)?;
        }
        if needs_recovery {
            // A recovery loses nothing in a cluster whose quorums are intact.
            let confirmation = RecoveryRequest { accept_data_loss: true };
            send_json(session, Method::POST, "/admin/recover", &confirmation).await.map_err(incomplete)?;
        }
        if manifest.prefix.is_none() {
            restore_credentials(session, manifest.credentials, &target.credentials, existing)
                .await
                .map_err(incomplete)?;
        }

        let progress = ProgressBar::new(line_count).with_finish(ProgressFinish::AndClear);
        let lines = progress.wrap_iter(lines).filter(|line| !line.as_ref().is_ok_and(|line| is_outside(line, &prefix)));
        let mut stderr = Escaped(io::stderr());
        let imported = import_lines(session, lines, &mut stderr).await;
        let summary = imported.map_err(|error| incomplete(error.into()))?;
        if summary.has_retryable_failures() {
            return Err(incomplete(anyhow!("{summary}")));
        }

        marker::remove(session, &id.name).await.map_err(incomplete)?;
        Ok(summary)
    }
}

impl RestoreId {
    /// Derives an id from a `secret` in the backup.
    pub(crate) fn derive(secret: &[u8]) -> RestoreId {
        let seed = blake3::hash(secret);
        RestoreId { name: format!("{:.16}", blake3::hash(seed.as_bytes()).to_hex()), seed: seed.into(), times: None }
    }

    fn token(&self, operator: &Session) -> Result<BearerToken> {
        Ok(BearerToken::of_restore(&self.name, operator.derive_secret(&self.seed)?))
    }

    /// Returns the `operator`'s session, or one with the token of an interrupted restore that has ended the operator's access.
    pub(crate) async fn authorize(&self, operator: &Arc<Session>) -> Result<Arc<Session>> {
        let probe = || Request::raw(Method::GET, "/admin/restore");
        let Err(error) = operator.fetch(probe()).await else { return Ok(Arc::clone(operator)) };
        let resumed = operator.with_token(self.token(operator)?.reveal())?;
        if resumed.fetch(probe()).await.is_ok() { Ok(Arc::new(resumed)) } else { Err(error) }
    }

    /// Returns the times of an earlier attempt of this restore, if that is unfinished.
    pub(crate) async fn earlier_times(&self, session: &Session) -> Result<Option<RestoreTimes>> {
        let own = marker::unfinished(session).await?.into_iter().find(|restore| restore.id.starts_with(&self.name));
        Ok(own.and_then(|own| Some(RestoreTimes { started_at: own.started_at?, restore_point: own.restore_point? })))
    }

    pub(crate) fn with_times(self, times: RestoreTimes) -> RestoreId {
        RestoreId { times: Some(times), ..self }
    }

    /// Fails if an unfinished restore writes another state to keys with `prefix`. It may still be running, and would then
    /// change keys that this restore has already compared.
    pub(crate) async fn check_no_other_restore(&self, session: &Session, prefix: &[u8]) -> Result<()> {
        let restore_point = self.times.map(|times| times.restore_point);
        for other in marker::unfinished(session).await? {
            let is_own = other.id.starts_with(&self.name) && other.restore_point == restore_point;
            if !is_own && other.prefix.overlaps(&KeyPrefix::new(prefix)) {
                bail!(
                    "nothing was changed, because a restore of the prefix {:?}{} is unfinished. If it has stopped, repeat \
                     it, or first run `dunlin restore --abandon {}`",
                    other.prefix,
                    other.restore_point.map(|time| format!(" with --at {time}")).unwrap_or_default(),
                    other.id
                );
            }
        }
        Ok(())
    }

    /// Excludes other restores of keys with `prefix` until this one has its marker, or fails.
    ///
    /// Restores to different times share an id, so each first records a *claim*: a marker whose id includes its time. Of
    /// two that record their claims and then look for others, at least one fails.
    pub(crate) async fn claim(&self, session: &Session, prefix: &[u8], existing: Existing) -> Result<()> {
        let Some(name) = self.claim_name() else { return Ok(()) };
        marker::create(session, &name, prefix, self.times, existing, &BearerToken::generate()).await?;
        self.check_no_other_restore(session, prefix).await
    }

    /// Removes the marker of [`Self::claim`], if it exists.
    pub(crate) async fn release_claim(&self, session: &Session) -> Result<()> {
        if let Some(name) = self.claim_name()
            && marker::unfinished(session).await?.iter().any(|restore| restore.id == name)
        {
            marker::remove(session, &name).await?;
        }
        Ok(())
    }

    fn claim_name(&self) -> Option<String> {
        self.times.map(|times| format!("{}-{}", self.name, times.restore_point.0.0))
    }

    /// Fails if the restore needs `--force`.
    pub(crate) async fn check_target(&self, session: &Session, manifest: &Manifest) -> Result<()> {
        if marker::is_resumable(session, &self.name).await? { Ok(()) } else { check_empty(session, manifest).await }
    }
}

async fn check_empty(session: &Session, manifest: &Manifest) -> Result<()> {
    if has_keys(session, manifest.key_prefix()).await? {
        if manifest.prefix.is_some() {
            bail!("the prefix is not empty, so nothing was written. Pass --force to overwrite its keys");
        }
        bail!(
            "the cluster is not empty, so nothing was written. Restore into a new cluster, or pass --force \
             to overwrite the keys, namespaces, users and tokens that are also in the backup"
        );
    }
    Ok(())
}

/// Returns whether to raise the revisions by a forced recovery. That affects all strong keys and needs all nodes, so the
/// restore of a prefix avoids it in a cluster with strong keys, and in the backup's own cluster unless that is empty. The
/// latter also holds for a restore to a point in time, which has `removals`.
async fn needs_recovery(
    session: &Session,
    backup: &Manifest,
    target: &Manifest,
    removals: Option<&Removals>,
) -> Result<bool> {
    let has_strong_keys = backup.namespaces.iter().any(Namespace::is_strong);
    let is_undoing = removals.is_some() && backup.cluster_id == target.cluster_id;
    if !has_strong_keys || (backup.prefix.is_none() && !is_undoing) {
        return Ok(has_strong_keys);
    }
    if backup.cluster_id == target.cluster_id {
        return Ok(!has_keys(session, &[]).await?);
    }
    for prefix in target.strong_prefixes() {
        if has_keys(session, prefix).await? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Adds the `restored` credentials to a cluster that has the `present` ones.
async fn restore_credentials(
    session: &Session,
    mut restored: StoredCredentials,
    present: &StoredCredentials,
    existing: Existing,
) -> Result<()> {
    if existing == Existing::Refuse {
        keep_existing("user", &mut restored.users, &present.users);
        keep_existing("token", &mut restored.tokens, &present.tokens);
    }
    let ends_anonymous_access = present.enables_authentication()
        && restored.enables_authentication()
        && !fetch_json::<Authentication>(session, "/admin/auth").await?.enabled;
    send_json(session, Method::POST, "/admin/credentials", &restored).await?;
    report_access(present, &restored);
    if ends_anonymous_access {
        eprintln!("the cluster now requires authentication; to turn it off again, run `dunlin auth disable`");
    }
    Ok(())
}

/// Reports how the `restored` credentials have changed the access to a cluster that had the `present` ones.
fn report_access(present: &StoredCredentials, restored: &StoredCredentials) {
    if present.enables_authentication() {
        // These users may have been removed or demoted on purpose since the backup.
        for (name, user) in restored.users.iter().filter(|(name, user)| present.users.get(*name) != Some(user)) {
            let roles = Vec::from_iter(user.grants.iter().map(ToString::to_string)).join(" ");
            eprintln!("user {name:?} now has the password and roles from the backup: {roles}");
        }
    } else if restored.requires_authentication {
        eprintln!("the cluster now requires authentication; use the admin-token file in a node's data directory");
    } else if restored.enables_authentication() {
        eprintln!("the cluster now requires authentication; use a user or token from the backup");
    }
}

fn is_outside(line: &[u8], prefix: &[u8]) -> bool {
    let key = || key_bytes(&serde_json::from_slice(line).ok()?);
    !prefix.is_empty() && key().is_some_and(|key| !key.starts_with(prefix))
}

/// Returns the partition keys of the `restored` namespaces that the cluster lacks. Fails if it cannot get them.
async fn missing_partition_rules(
    session: &Session,
    restored: &[Namespace],
    present: &[Namespace],
) -> Result<Vec<PartitionRule>> {
    let mut missing = Vec::new();
    let rules: Vec<_> = present.iter().filter_map(Namespace::partition_rule).collect();
    for rule in restored.iter().filter_map(Namespace::partition_rule) {
        if rules.contains(&rule) {
            continue;
        }
        let problem = format!(
            "nothing was written, because namespace {:?} has partition_segments = {} in the backup",
            rule.prefix, rule.segments
        );
        if let Err(error) = rule.check(&rules) {
            bail!("{problem}, but in this cluster {error}");
        }
        if has_keys(session, rule.prefix.as_bytes()).await? {
            bail!("{problem}, which needs an empty prefix; delete its keys, or restore into a new cluster");
        }
        missing.push(rule);
    }
    Ok(missing)
}

/// Returns the prefixes that have counters in the backup but not in the cluster. Fails if they cannot get that type.
async fn missing_counters(session: &Session, backup: &Manifest, present: &[Namespace]) -> Result<Vec<KeyPrefix>> {
    let mut missing = Vec::new();
    for Namespace { prefix, .. } in backup.namespaces.iter().filter(|namespace| namespace.is_counter()) {
        if present.iter().any(|other| other.is_counter() && other.contains(prefix.as_bytes())) {
            continue;
        }
        let problem = format!("nothing was written, because namespace {prefix:?} has counters in the backup");
        if present.iter().any(|other| other.is_strong() && other.prefix.overlaps(prefix)) {
            bail!("{problem}, but strong keys in this cluster; restore into a cluster in which it is eventual");
        }
        if has_keys(session, prefix.as_bytes()).await? {
            bail!("{problem}, which need an empty prefix; delete its keys, or restore into a new cluster");
        }
        missing.push(prefix.clone());
    }
    Ok(missing)
}

/// Fails if a strong namespace in `restored` overlaps counters of the cluster.
fn check_strong_namespaces(restored: &[Namespace], present: &[Namespace]) -> Result<()> {
    for Namespace { prefix, .. } in restored.iter().filter(|namespace| namespace.is_strong()) {
        if present.iter().any(|other| other.is_counter() && other.prefix.overlaps(prefix)) {
            bail!(
                "nothing was written, because namespace {prefix:?} is strong in the backup, but has counters in this \
                 cluster; restore into a new cluster, or restore other keys with --prefix"
            );
        }
    }
    Ok(())
}

/// Removes the namespaces from `restored` that extend beyond `prefix`, unless they are absent and have no keys in the
/// cluster. Fails if strong keys would then become eventual.
async fn keep_outer_namespaces(
    session: &Session,
    restored: &mut Vec<Namespace>,
    prefix: &[u8],
    present: &[Namespace],
) -> Result<()> {
    for namespace in std::mem::take(restored) {
        let own = &namespace.prefix;
        let exists = present.iter().any(|other| other.prefix == namespace.prefix);
        if own.as_bytes().starts_with(prefix) || !(exists || has_keys(session, own.as_bytes()).await?) {
            restored.push(namespace);
        } else if namespace.is_strong() && !present.iter().any(|other| other.is_strong() && other.contains(prefix)) {
            bail!("namespace {own:?} is strong in the backup but not here; first make the restored prefix strong");
        } else if namespace.has_own_settings() && !present.contains(&namespace) {
            eprintln!(
                "warning: namespace {own:?} is not restored, because it also applies to other keys. The restored prefix \
                 inherited these settings from it: {}",
                Value::from(namespace.settings.clone())
            );
        }
    }
    Ok(())
}

pub(crate) async fn has_keys(session: &Session, prefix: &[u8]) -> Result<bool> {
    let mut pages = Pages::new(session, &RangeArgs::starting_with(prefix), &[("r", "quorum"), ("sloppy", "false")]);
    while let Some(items) = pages.next(1).await? {
        if !items.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn restore_namespaces(
    session: &Session,
    namespaces: Vec<Namespace>,
    present: &[Namespace],
    existing: Existing,
) -> Result<()> {
    let ClusterStatus { replicas, .. } = fetch_json(session, "/cluster").await?;
    for mut namespace in namespaces {
        if present.iter().any(|outer| outer.is_strong() && outer.contains(namespace.prefix.as_bytes())) {
            for name in namespace.make_strong() {
                eprintln!(
                    "namespace {:?} is strong in this cluster, so its setting {name} is left out",
                    namespace.prefix
                );
            }
        }
        if present.iter().any(|outer| outer.is_counter() && outer.contains(namespace.prefix.as_bytes())) {
            for name in namespace.make_counter() {
                eprintln!(
                    "namespace {:?} has counters in this cluster, so its setting {name} is left out",
                    namespace.prefix
                );
            }
        }
        let is_strong = namespace.is_strong();
        let Namespace { prefix, mut settings } = namespace;
        for (name, quorum) in settings.iter_mut().filter(|(name, _)| matches!(name.as_str(), "r" | "w")) {
            if quorum.as_str().and_then(|count| count.parse::<usize>().ok()).is_some_and(|count| count > replicas) {
                eprintln!(
                    "namespace {prefix:?}: {name} = {quorum} exceeds the {replicas} replicas, so it becomes \"all\""
                );
                *quorum = Value::from("all");
            }
        }
        match present.iter().find(|namespace| namespace.prefix == prefix) {
            Some(namespace) if namespace.settings == settings => {}
            Some(namespace) if existing == Existing::Refuse && is_strong && !namespace.is_strong() => {
                bail!("namespace {prefix:?} is strong in the backup but not here; delete it, or pass --force");
            }
            Some(namespace) if existing == Existing::Refuse && namespace.has_own_settings() => {
                report_kept("namespace", &prefix.to_string());
            }
            _ => {
                let path = format!("/admin/namespaces/{}", escaped(prefix.as_bytes()));
                send_json(session, Method::PUT, &path, &settings).await?;
            }
        }
    }
    Ok(())
}

/// Removes the entries from `restored` that the cluster already has with other settings.
fn keep_existing<T: PartialEq>(kind: &str, restored: &mut BTreeMap<String, T>, present: &BTreeMap<String, T>) {
    for (name, entry) in present {
        if restored.remove(name).is_some_and(|restored| restored != *entry) {
            report_kept(kind, name);
        }
    }
}

fn report_kept(kind: &str, name: &str) {
    eprintln!("{kind} {name:?} exists and differs from the backup; it was kept, and --force would replace it");
}
