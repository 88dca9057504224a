//! The namespaces in exports and backups, and how an import gives them to a cluster.

use super::pages::has_keys;
use super::session::{Session, describe_problem};
use anyhow::{Result, bail, ensure};
use dunlin_api::{NamespaceChanges, NamespacePatch};
use dunlin_client::{Method, Request, escaped};
use dunlin_model::policy::{self, KeyPrefix};
use dunlin_model::ring::PartitionRule;
use dunlin_runtime::maintenance::restore::Existing;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, HashSet};

/// The field of an export's line that has the namespaces of its key. In the first line, it has all namespaces.
pub(super) const NAMESPACES_FIELD: &str = "namespaces";

/// A namespace as the API lists it. The settings are not interpreted, so a backup includes all that the cluster has.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Namespace {
    pub(crate) prefix: KeyPrefix,
    #[serde(flatten)]
    pub(crate) settings: Map<String, Value>,
}

/// Like [`dunlin_api::NamespaceList`] and [`dunlin_api::Namespaces`], with the settings that this version does not know.
#[derive(Deserialize)]
pub(crate) struct NamespaceList {
    pub(crate) namespaces: Vec<Namespace>,
    #[serde(default)]
    pub(crate) inheritance: bool,
}

/// Changes of settings by prefix. A null removes a setting.
#[derive(Default)]
pub(crate) struct Patches(BTreeMap<String, NamespacePatch>);

impl Namespace {
    /// Returns whether all keys with `prefix` are in this namespace.
    pub(crate) fn contains(&self, prefix: &[u8]) -> bool {
        prefix.starts_with(self.prefix.as_bytes())
    }

    pub(crate) fn is_strong(&self) -> bool {
        self.settings.get("consistency").is_some_and(|consistency| consistency == "strong")
    }

    pub(crate) fn is_counter(&self) -> bool {
        self.settings.get("type").is_some_and(|name| name == "counter")
    }

    fn has_quota(&self) -> bool {
        self.settings.contains_key("max_bytes")
    }

    pub(crate) fn partition_rule(&self) -> Option<PartitionRule> {
        let segments = self.settings.get("partition_segments")?.as_u64()?.try_into().ok()?;
        Some(PartitionRule { prefix: self.prefix.clone(), segments })
    }

    /// Returns false for a prefix that has only a schema, as after `dunlin dev` or an interrupted restore.
    pub(crate) fn has_own_settings(&self) -> bool {
        let is_schema = |name: &String| matches!(name.as_str(), "consistency" | "partition_segments" | "type");
        self.settings.is_empty() || !self.settings.keys().all(is_schema)
    }

    /// Replaces the quorums that exceed the number of `replicas` by `all`, and reports that.
    pub(crate) fn limit_quorums(&mut self, replicas: usize) {
        let prefix = &self.prefix;
        for (name, quorum) in self.settings.iter_mut().filter(|(name, _)| matches!(name.as_str(), "r" | "w")) {
            if quorum.as_str().and_then(|count| count.parse::<usize>().ok()).is_some_and(|count| count > replicas) {
                eprintln!(
                    "namespace {prefix:?}: {name} = {quorum} exceeds the {replicas} replicas, so it becomes \"all\""
                );
                *quorum = Value::from("all");
            }
        }
    }

    /// Gives the namespace the type `counter`, and returns the names of the settings that this removes.
    pub(crate) fn make_counter(&mut self) -> Vec<&'static str> {
        self.settings.insert("type".into(), "counter".into());
        let mut removed = Vec::new();
        for name in ["conflicts", "blind_writes"] {
            if self.settings.remove(name).is_some() {
                removed.push(name);
            }
        }
        removed
    }

    /// Makes the namespace strong, and returns the names of the settings that this removes.
    pub(crate) fn make_strong(&mut self) -> Vec<&'static str> {
        self.settings.insert("consistency".into(), "strong".into());
        let keeps_siblings = self.settings.get("blind_writes").is_some_and(|policy| policy == "sibling");
        let eventual_only =
            ["r", "w", "sloppy", "conflicts"].into_iter().chain(keeps_siblings.then_some("blind_writes"));
        eventual_only.filter(|name| self.settings.remove(*name).is_some()).collect()
    }
}

impl Patches {
    pub(crate) fn insert(&mut self, prefix: &KeyPrefix, settings: Map<String, Value>) {
        self.0.insert(escaped(prefix.as_bytes()), NamespacePatch(settings));
    }

    /// Fails if the cluster would refuse the changes. With [`Existing::Overwrite`], they may need a confirmation.
    pub(crate) async fn check(&self, session: &Session, existing: Existing) -> Result<()> {
        let changes = NamespaceChanges { namespaces: self.0.clone(), dry_run: true, ..Default::default() };
        send(session, &changes, existing).await
    }

    /// Makes the changes, unless the cluster refuses any of them.
    pub(crate) async fn apply(&self, session: &Session) -> Result<()> {
        send(session, &NamespaceChanges { namespaces: self.0.clone(), ..Default::default() }, Existing::Refuse).await
    }
}

async fn send(session: &Session, changes: &NamespaceChanges, existing: Existing) -> Result<()> {
    if changes.namespaces.is_empty() {
        return Ok(());
    }
    let response = session.send(|| Request::raw(Method::PATCH, "/admin/namespaces").json(changes)).await?;
    let is_confirmed = existing == Existing::Overwrite && response.code().as_deref() == Some("confirmation_required");
    ensure!(response.status.is_success() || is_confirmed, "{}", describe_problem(&response));
    Ok(())
}

/// Returns the namespaces of the keys that the session may read, sorted by prefix.
pub(super) async fn readable(session: &Session) -> Result<Vec<Namespace>> {
    let response = session.send(|| Request::raw(Method::GET, "/cluster/namespaces")).await?;
    ensure!(response.status.is_success(), "cannot read the namespaces: {}", describe_problem(&response));
    Ok(response.parse::<NamespaceList>()?.namespaces)
}

/// The namespaces that an import has taken from the lines of an export.
#[derive(Default)]
pub(super) struct Imported {
    /// Each line repeats those of its key.
    applied: HashSet<Value>,
    /// The prefixes that have a quota in the cluster, each with whether the export has the same.
    quotas: BTreeMap<KeyPrefix, bool>,
}

impl Imported {
    /// Returns whether the `exported` namespaces of a line need no [`Self::apply`].
    pub(super) fn has(&self, exported: &Value) -> bool {
        exported.as_array().is_some_and(|all| all.iter().all(|each| self.applied.contains(each)))
    }

    pub(super) async fn apply(&mut self, session: &Session, exported: Value) -> Result<()> {
        self.applied.extend(exported.as_array().into_iter().flatten().cloned());
        let exported: Vec<Namespace> = serde_json::from_value(exported)?;
        for namespace in exported.iter().filter(|namespace| namespace.has_quota()) {
            self.quotas.insert(namespace.prefix.clone(), true);
        }
        import(session, exported).await?;
        for namespace in readable(session).await?.into_iter().filter(Namespace::has_quota) {
            self.quotas.entry(namespace.prefix).or_insert(false);
        }
        Ok(())
    }

    /// Returns whether `key` has quotas, and was stored under all of them before. It must then fit again, although a
    /// namespace can exceed its quota, and a history stores each imported value twice.
    pub(super) fn has_fitted(&self, key: &[u8]) -> bool {
        let mut covering = self.quotas.iter().filter(|(prefix, _)| key.starts_with(prefix.as_bytes())).peekable();
        covering.peek().is_some() && covering.all(|(_, is_exported)| *is_exported)
    }
}

/// Gives the cluster those settings of the `exported` namespaces that it lacks. Fails without a change if that would
/// replace a setting, or apply to existing keys.
async fn import(session: &Session, mut exported: Vec<Namespace>) -> Result<()> {
    let replicas = session.status().await?.replicas;
    let mut present: BTreeMap<_, _> =
        readable(session).await?.into_iter().map(|namespace| (namespace.prefix, namespace.settings)).collect();
    let mut patches = Patches::default();
    let mut notes = Vec::new();
    exported.sort_by(|one, other| one.prefix.cmp(&other.prefix));
    for mut namespace in exported {
        namespace.limit_quorums(replicas);
        let missing = missing_settings(&namespace, &present)?;
        if missing.is_empty() {
            continue;
        }
        let prefix = namespace.prefix;
        if has_keys(session, prefix.as_bytes()).await? {
            bail!("namespace {prefix:?} needs {}, but already has keys in this cluster", Value::from(missing));
        }
        notes.push(format!("namespace {prefix:?} has got {} from the export", Value::from(missing.clone())));
        patches.insert(&prefix, missing.clone());
        present.entry(prefix).or_default().extend(missing);
    }
    patches.apply(session).await?;
    for note in notes {
        eprintln!("{note}");
    }
    Ok(())
}

/// Returns the settings of `wanted` that its keys do not get from the `present` namespaces.
fn missing_settings(
    wanted: &Namespace,
    present: &BTreeMap<KeyPrefix, Map<String, Value>>,
) -> Result<Map<String, Value>> {
    let prefix = &wanted.prefix;
    let defaults = policy::Namespace::defaults().fields();
    let sources = present.iter().rev().filter(|(outer, _)| prefix.as_bytes().starts_with(outer.as_bytes()));
    let sources = Vec::from_iter(sources.map(|(_, settings)| settings).chain([&defaults]));
    let mut missing = Map::new();
    for (name, value) in &wanted.settings {
        let own = present.get(prefix).and_then(|own| own.get(name));
        let current = match name.as_str() {
            "indexes" | "max_bytes" | "partition_segments" => own,
            _ => sources.iter().find_map(|settings| settings.get(name)),
        };
        match (own, value) {
            _ if current == Some(value) => {}
            (Some(Value::Array(own)), Value::Array(indexes)) => {
                let mut all = own.clone();
                all.extend(indexes.iter().filter(|index| !own.contains(index)).cloned());
                if all != *own {
                    missing.insert(name.clone(), all.into());
                }
            }
            (Some(own), _) => {
                bail!("namespace {prefix:?} has {name} = {value} in the export, but {own} in this cluster")
            }
            (None, _) => _ = missing.insert(name.clone(), value.clone()),
        }
    }
    Ok(missing)
}
