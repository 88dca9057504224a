//! Decides which namespaces a restore changes. The nodes check whether the result is valid.

use super::source::{LaterKeys, Source};
use crate::backup::manifest::Manifest;
use crate::data::namespaces::{Namespace, Patches};
use crate::data::pages::has_keys;
use crate::data::session::Session;
use anyhow::{Result, bail};
use dunlin_model::policy::{self, KeyPrefix};
use dunlin_runtime::maintenance::restore::Existing;
use serde_json::{Map, Value};

#[derive(Default)]
pub(super) struct NamespaceChanges {
    /// These are removed first, because they did not exist at the restore point, or had another schema.
    pub(super) removed: Vec<KeyPrefix>,
    /// The prefixes whose schemas change back, for which they must have no keys.
    pub(super) retyped: Vec<KeyPrefix>,
    pub(super) patches: Patches,
}

/// What a cluster has, besides the namespaces that the restore removes.
struct Target<'a> {
    session: &'a Session,
    namespaces: Vec<&'a Namespace>,
    /// The prefix of the restored keys.
    prefix: &'a [u8],
    existing: Existing,
}

impl NamespaceChanges {
    /// Compares the namespaces of the backup with those of the `present` cluster, and reports the differences.
    pub(super) async fn new(
        session: &Session,
        source: &Source<'_>,
        present: &Manifest,
        existing: Existing,
    ) -> Result<Self> {
        let backup = &source.manifest;
        let mut changes = NamespaceChanges::default();
        if source.later_keys() == LaterKeys::Delete && existing == Existing::Overwrite {
            changes.remove_later_namespaces(backup, present);
        }
        let namespaces = present.namespaces.iter().filter(|own| !changes.removed.contains(&own.prefix)).collect();
        let target = Target { session, namespaces, prefix: backup.key_prefix(), existing };
        let replicas = session.status().await?.replicas;
        for mut namespace in backup.namespaces.iter().cloned() {
            target.adapt(&mut namespace);
            namespace.limit_quorums(replicas);
            if let Some(patch) = target.patch_for(&namespace).await? {
                changes.patches.insert(&namespace.prefix, patch);
            }
        }
        // A schema can change back only after the deletes. It has been valid in this cluster, so it needs no check.
        if changes.retyped.is_empty() {
            changes.patches.check(session, existing).await?;
        }
        Ok(changes)
    }

    fn remove_later_namespaces(&mut self, backup: &Manifest, present: &Manifest) {
        let is_within = |namespace: &&Namespace| namespace.prefix.as_bytes().starts_with(backup.key_prefix());
        if present.cluster_id == backup.cluster_id {
            for Namespace { prefix, .. } in present.namespaces.iter().chain(&backup.namespaces).filter(is_within) {
                if present.schema_of(prefix) != backup.schema_of(prefix) {
                    self.retyped.push(prefix.clone());
                }
            }
        }
        for namespace in present.namespaces.iter().filter(is_within) {
            let stored = backup.namespaces.iter().find(|stored| stored.prefix == namespace.prefix);
            match stored {
                Some(stored) if stored == namespace => continue,
                Some(_) => eprintln!("namespace {:?} will get its earlier settings", namespace.prefix),
                None => eprintln!("namespace {:?} did not exist, and will be deleted", namespace.prefix),
            }
            if stored.is_none() || self.retyped.contains(&namespace.prefix) {
                if namespace.settings.contains_key("history_ms") {
                    eprintln!("warning: the history of {:?} will be lost, and no backup has it", namespace.prefix);
                }
                self.removed.push(namespace.prefix.clone());
            }
        }
    }
}

impl Target<'_> {
    /// Makes a namespace of the backup strong, or a counter namespace, if its keys are such in this cluster. It also keeps
    /// a longer history, whose changes no backup has, and the larger quota that these may need.
    fn adapt(&self, namespace: &mut Namespace) {
        let prefix = namespace.prefix.clone();
        let own = self.namespaces.iter().find(|own| own.prefix == prefix);
        let number = |of: &Namespace, name: &str| of.settings.get(name).and_then(Value::as_u64);
        if let Some(own) = own
            && let Some(retention) = number(own, "history_ms")
            && Some(retention) > number(namespace, "history_ms")
        {
            eprintln!("namespace {prefix:?} keeps its longer history, and its quota if that is larger");
            namespace.settings.insert("history_ms".into(), retention.into());
            match number(own, "max_bytes").zip(number(namespace, "max_bytes")) {
                Some((own, earlier)) => namespace.settings.insert("max_bytes".into(), own.max(earlier).into()),
                None => namespace.settings.remove("max_bytes"),
            };
        }
        if self.is_strong(prefix.as_bytes()) {
            for name in namespace.make_strong() {
                eprintln!("namespace {prefix:?} is strong in this cluster, so its setting {name} is left out");
            }
        }
        if self.namespaces.iter().any(|outer| outer.is_counter() && outer.contains(prefix.as_bytes())) {
            for name in namespace.make_counter() {
                eprintln!("namespace {prefix:?} has counters in this cluster, so its setting {name} is left out");
            }
        }
    }

    fn is_strong(&self, prefix: &[u8]) -> bool {
        self.namespaces.iter().any(|outer| outer.is_strong() && outer.contains(prefix))
    }

    /// Returns the change that restores `wanted`. A namespace whose settings must stay gets only its schema.
    async fn patch_for(&self, wanted: &Namespace) -> Result<Option<Map<String, Value>>> {
        let prefix = &wanted.prefix;
        let own = self.namespaces.iter().find(|own| own.prefix == *prefix);
        if own.is_some_and(|own| own.settings == wanted.settings) {
            return Ok(None);
        }
        if let Some((own, wanted)) = own.and_then(|own| own.partition_rule()).zip(wanted.partition_rule())
            && own != wanted
        {
            bail!(
                "namespace {prefix:?} has partition_segments = {} in the backup, but {} here; delete its keys and remove the \
                 namespace first",
                wanted.segments,
                own.segments
            );
        }
        let mut patch = wanted.settings.clone();
        if self.may_replace(wanted, own.copied()).await? {
            for name in policy::Namespace::FIELDS {
                patch.entry(name).or_insert(Value::Null);
            }
            return Ok(Some(patch));
        }
        patch.retain(|name, _| matches!(name.as_str(), "type" | "partition_segments"));
        patch.retain(|name, value| own.and_then(|own| own.settings.get(name)) != Some(value));
        if patch.contains_key("type") {
            patch.extend(["conflicts", "blind_writes"].map(|name| (name.to_owned(), Value::Null)));
        }
        Ok(Some(patch).filter(|patch| !patch.is_empty()))
    }

    /// Returns whether `wanted` may replace the settings of the cluster's `own` namespace, and reports it if not. Fails if
    /// strong keys would then become eventual.
    async fn may_replace(&self, wanted: &Namespace, own: Option<&Namespace>) -> Result<bool> {
        let prefix = &wanted.prefix;
        if !prefix.as_bytes().starts_with(self.prefix) {
            if own.is_none() && !has_keys(self.session, prefix.as_bytes()).await? {
                return Ok(true);
            }
            if wanted.is_strong() && !self.is_strong(self.prefix) {
                bail!(
                    "namespace {prefix:?} is strong in the backup but not here; first make the restored prefix strong"
                );
            }
            if wanted.has_own_settings() {
                eprintln!(
                    "warning: namespace {prefix:?} is not restored, because it also applies to other keys. The restored prefix \
                     inherited these settings from it: {}",
                    Value::from(wanted.settings.clone())
                );
            }
            return Ok(false);
        }
        let Some(own) = own.filter(|_| self.existing == Existing::Refuse) else { return Ok(true) };
        if wanted.is_strong() && !own.is_strong() {
            bail!("namespace {prefix:?} is strong in the backup but not here; delete it, or pass --force");
        }
        if own.has_own_settings() {
            eprintln!(
                "namespace {prefix:?} exists and differs from the backup; it was kept, and --force would replace it"
            );
        }
        Ok(!own.has_own_settings())
    }
}
