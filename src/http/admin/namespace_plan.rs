//! Parses and checks the changes of namespaces, before any of them is made.

use super::histories::check_histories;
use crate::protocol::problem::Problem;
use dunlin_api::{Code, Consistency, NamespaceInfo, NamespacePatch, SCHEMA_FIELDS, ValueType};
use dunlin_core::replication::Failure;
use dunlin_model::policy::{HISTORY_SEED_FIELD, INHERITS_FIELD, KeyPrefix, Namespace, PolicyEdit};
use dunlin_model::ring::{KeySchema, Layout, PartitionRuleError};
use dunlin_service::policies::AccessAdmin;
use dunlin_service::prefixes::{PrefixAdminError, Switch};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};

/// Changes that are valid together.
pub(super) struct NamespacePlan {
    /// The removals come first. Then shorter prefixes precede longer ones, which inherit their schemas.
    pub(super) switches: Vec<Switch>,
    /// The changed namespaces as they will be.
    pub(super) results: Vec<NamespaceInfo>,
    /// The namespaces for which the changes set a history. All nodes must save those.
    pub(super) histories: Vec<KeyPrefix>,
}

impl NamespacePlan {
    /// Checks `removals` and `patches` for a cluster with `layout`, whose namespaces have the own `settings`. `edit` makes
    /// the change of a policy entry from its fields.
    pub(super) fn new(
        mut layout: Layout,
        mut settings: BTreeMap<KeyPrefix, Namespace>,
        removals: &BTreeSet<KeyPrefix>,
        patches: BTreeMap<KeyPrefix, NamespacePatch>,
        edit: impl Fn(&KeyPrefix, Map<String, Value>) -> PolicyEdit,
    ) -> Result<NamespacePlan, Problem> {
        let mut switches = remove(removals, &mut layout, &mut settings)?;
        let mut histories = Vec::new();
        for (prefix, mut patch) in patches {
            check_names(&patch)?;
            // The entry also gets the schema, because the layout does not record a request for an inherited one.
            let mut fields = patch.0.clone();
            fields.insert(INHERITS_FIELD.into(), true.into());
            let switch = take_schema(prefix.clone(), &mut patch)?;
            if !switch.is_in(&layout) {
                layout = switch.schema_after(&layout).set_in(&layout, &prefix).map_err(PrefixAdminError::from)?;
            }
            check_not_overridden(&layout, &switch)?;
            let own = settings.entry(prefix.clone()).or_default();
            if patch.0.get("history_ms").is_some_and(|retention| !retention.is_null()) {
                histories.push(prefix.clone());
                // The cursors of an earlier history would miss the writes since it was turned off.
                if own.history_ms.is_none() {
                    fields.insert(HISTORY_SEED_FIELD.into(), rand::random::<u64>().into());
                }
            }
            *own = patched(own, &patch, layout.copies())?;
            switches.push(Switch { settings: Some(edit(&prefix, fields)), ..switch });
        }
        check_histories(&layout, &settings)?;
        let mut results = Vec::new();
        for Switch { prefix, .. } in switches.iter().skip(removals.len()) {
            let schema = KeySchema::effective(&layout, prefix.as_bytes());
            let is_within = |(inner, _): &(&KeyPrefix, _)| inner.as_bytes().starts_with(prefix.as_bytes());
            for (inner, own) in settings.range(prefix.clone()..).take_while(is_within) {
                check_applicable(inner, schema, own.clone())?;
            }
            results.push(NamespaceInfo {
                prefix: prefix.clone(),
                consistency: schema.is_strong.then_some(Consistency::Strong),
                partition_segments: KeySchema::own(&layout, prefix).partition_segments,
                value_type: schema.is_counter.then_some(ValueType::Counter),
                settings: settings.get(prefix).cloned().unwrap_or_default(),
            });
        }
        Ok(NamespacePlan { switches, results, histories })
    }
}

/// Takes namespaces out of `layout` and `settings`, and returns the switches that do so.
fn remove(
    prefixes: &BTreeSet<KeyPrefix>,
    layout: &mut Layout,
    settings: &mut BTreeMap<KeyPrefix, Namespace>,
) -> Result<Vec<Switch>, PrefixAdminError> {
    let switches = Vec::from_iter(prefixes.iter().rev().cloned().map(Switch::removal));
    for switch in &switches {
        if !switch.is_in(layout) {
            *layout = switch.schema_after(layout).set_in(layout, &switch.prefix)?;
        }
        settings.remove(&switch.prefix);
    }
    Ok(switches)
}

/// `Namespace` ignores unknown fields so that it can read policies from newer nodes. Here they are likely to be typos.
fn check_names(patch: &NamespacePatch) -> Result<(), Problem> {
    let known = [&Namespace::FIELDS[..], &SCHEMA_FIELDS].concat();
    if let Some(unknown) = patch.0.keys().find(|name| !known.contains(&name.as_str())) {
        let detail = format!("unknown namespace setting {unknown:?}");
        return Err(Problem::new(Code::ParameterUnknown, detail).allowed(known));
    }
    Ok(())
}

/// Removes the [`SCHEMA_FIELDS`] from `patch`, and parses them.
fn take_schema(prefix: KeyPrefix, patch: &mut NamespacePatch) -> Result<Switch, Problem> {
    let mut switch = Switch { prefix, ..Switch::default() };
    if let Some(value) = patch.0.remove("consistency") {
        let consistency: Option<Consistency> = serde_json::from_value(value).map_err(|error| malformed(&error))?;
        switch.is_strong = Some(consistency == Some(Consistency::Strong));
    }
    if let Some(value) = patch.0.remove("type") {
        let unknown = |_| Problem::invalid_parameter("type", "has an invalid value", &["counter"]);
        let value_type: Option<ValueType> = serde_json::from_value(value).map_err(unknown)?;
        switch.is_counter = Some(value_type == Some(ValueType::Counter));
    }
    if let Some(value) = patch.0.remove("partition_segments") {
        let out_of_range = |_| PrefixAdminError::PartitionRule(PartitionRuleError::Segments);
        switch.partition_segments = Some(serde_json::from_value(value).map_err(out_of_range)?);
    }
    Ok(switch)
}

/// Fails if a shorter prefix overrides `switch` in `next`, the layout that results from it.
fn check_not_overridden(next: &Layout, switch: &Switch) -> Result<(), Problem> {
    let prefix = &switch.prefix;
    for (name, requested, prefixes) in [
        ("consistency", switch.is_strong, &next.strong.prefixes[..]),
        ("type", switch.is_counter, next.counters.prefixes()),
    ] {
        if requested == Some(false)
            && let Some(outer) = prefixes.iter().find(|outer| prefix.as_bytes().starts_with(outer.as_bytes()))
        {
            let detail = format!(
                "the {name} of {outer:?} applies to all its keys, including those of {prefix:?}; change it there"
            );
            return Err(Problem::invalid(name, detail));
        }
    }
    Ok(())
}

/// Returns the `current` settings with the changes of `patch`. Fails if they exceed a limit.
fn patched(current: &Namespace, patch: &NamespacePatch, replicas: usize) -> Result<Namespace, Problem> {
    let settings: Namespace = serde_json::from_value(patch.applied_to(current)).map_err(|error| malformed(&error))?;
    for (name, quorum) in [("r", settings.r), ("w", settings.w)] {
        if patch.0.contains_key(name) && quorum.is_some_and(|quorum| quorum.of(replicas).is_none()) {
            return Err(Failure::QuorumTooLarge { replicas }.into());
        }
    }
    AccessAdmin::check_namespace(&settings)?;
    Ok(settings)
}

/// Rejects the settings that would have no effect under `schema`.
fn check_applicable(prefix: &KeyPrefix, schema: KeySchema, settings: Namespace) -> Result<(), Problem> {
    let given = settings.fields();
    let (applicable, keys) = if schema.is_strong {
        (
            settings.for_strong_keys().fields(),
            "strong keys, which always use a majority of the replicas and have no siblings",
        )
    } else if schema.is_counter {
        (settings.for_counters().fields(), "counters, which have no siblings")
    } else {
        return Ok(());
    };
    match given.keys().find(|name| !applicable.contains_key(*name)) {
        Some(name) => Err(Problem::invalid(
            name,
            format!("the setting {name} of the namespace {prefix:?} does not apply to {keys}; unset it"),
        )),
        None => Ok(()),
    }
}

fn malformed(error: &serde_json::Error) -> Problem {
    Problem::new(Code::RequestMalformed, error.to_string())
}
