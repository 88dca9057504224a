//! `/admin/namespaces`.

use super::access::{check_no_wildcard, parse_json, policy_admin};
use super::strong::invalid;
use crate::audit::with_change;
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response};
use crate::routing::ApiRequest;
use dunlin_api::{
    Code, Consistency, EffectiveSetting, EffectiveSettings, NamespaceInfo, NamespacePatch, NamespaceRequest,
    Namespaces, ValueType,
};
use dunlin_core::replication::{Failure, Options, Sloppiness};
use dunlin_model::policy::{INHERITS_FIELD, KeyPrefix, Namespace, PolicyEdit};
use dunlin_model::ring::{KeySchema, Layout, PartitionRuleError};
use dunlin_service::kv::KeyValueService;
use dunlin_service::policies::AccessAdmin;
use dunlin_service::prefixes::{PrefixAdminError, Switch};
use dunlin_service::usage::UsageScope;
use hyper::StatusCode;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Large enough for the maximum number of indexes.
const MAX_BODY_BYTES: usize = 64 << 10;

/// The settings that are stored in the layout.
const SCHEMA_FIELDS: [&str; 3] = ["consistency", "partition_segments", "type"];

/// List namespaces
#[utoipa::path(get, path = "/admin/namespaces", tag = "access", responses(
    (status = 200, description = "All namespaces", body = Namespaces),
))]
pub(super) async fn list_namespaces(request: ApiRequest) -> Response {
    let service = &request.state.service;
    let used_bytes = service.namespace_usage(UsageScope::Cluster).await;
    let mut prefixes = BTreeSet::from_iter(service.core().consistency().prefixes());
    prefixes.extend(service.authenticator().rules().namespaces.iter().map(|(prefix, _)| prefix.clone()));
    let namespaces = prefixes.into_iter().map(|prefix| describe(service, prefix)).collect();
    response::json(StatusCode::OK, &Namespaces { namespaces, used_bytes, inheritance: true })
}

/// Get the effective settings of a key
///
/// A key gets each setting from the longest prefix that has it, and the indexes and quotas of all its prefixes.
#[utoipa::path(
    get, path = "/admin/namespaces/{prefix}", tag = "access",
    params(("prefix" = String, Path, description = "Percent-encoded key or key prefix", example = "logs-")),
    responses((status = 200, description = "The settings with their origins", body = EffectiveSettings)),
)]
pub(super) async fn get_effective_settings(request: ApiRequest) -> Result<Response, Problem> {
    let service = &request.state.service;
    let key = prefix(&request)?;
    let key = key.as_bytes();
    let schemas = service.core().consistency();
    let longest = |all: Vec<KeyPrefix>| all.into_iter().filter(|prefix| key.starts_with(prefix.as_bytes())).max();
    let mut settings = Vec::new();
    let mut add =
        |name: &str, value, namespace| settings.push(EffectiveSetting { setting: name.into(), value, namespace });
    add("consistency", json!(schemas.of(key)), longest(schemas.strong_prefixes()));
    if schemas.is_counter(key) {
        add("type", json!(ValueType::Counter), longest(schemas.counter_prefixes()));
    }
    if let Some(rule) = schemas.partition_rules().into_iter().find(|rule| rule.covers(key)) {
        add("partition_segments", json!(rule.segments), Some(rule.prefix));
    }
    let rules = service.authenticator().rules();
    let sources = rules.namespaces.sources(key);
    let configured = service.settings_of(key).fields();
    for (name, value) in schemas.applicable(key, node_defaults(service)).fields() {
        if !configured.contains_key(&name) {
            add(&name, value, None);
        }
    }
    for (name, value) in configured {
        let source = sources.iter().find(|(_, settings)| settings.fields().contains_key(&name));
        add(&name, value, source.map(|(prefix, _)| KeyPrefix::clone(prefix)));
    }
    for (prefix, own) in rules.namespaces.matches(key) {
        let cumulative = Namespace { indexes: own.indexes.clone(), max_bytes: own.max_bytes, ..Namespace::default() };
        for (name, value) in cumulative.fields() {
            add(&name, value, Some(prefix.clone()));
        }
    }
    settings.sort_by(|one, other| one.setting.cmp(&other.setting));
    Ok(response::json(StatusCode::OK, &EffectiveSettings { settings }))
}

/// Create or replace a namespace
///
/// A namespace holds the settings for all keys with a prefix, and inherits the others from shorter prefixes.
///
/// `consistency`, `type` and `partition_segments` are kept if they are omitted. Changing them requires a prefix without
/// keys, and all nodes must be up. A request changes all of its settings or none.
#[utoipa::path(
    put, path = "/admin/namespaces/{prefix}", tag = "access",
    params(("prefix" = String, Path, description = "Percent-encoded key prefix. Empty for all keys.", example = "logs-")),
    request_body(content = NamespaceRequest, example = json!({"ttl_ms": 600000, "compression": "zstd"})),
    responses((status = 200, description = "The new settings", body = NamespaceInfo)),
)]
pub(super) async fn set_namespace(request: ApiRequest) -> Result<Response, Problem> {
    let mut patch: NamespacePatch = parse_json(&request.read_body(MAX_BODY_BYTES).await?.value)?;
    for field in Namespace::FIELDS {
        patch.0.entry(field).or_insert(Value::Null);
    }
    patch_namespace(&request, patch).await
}

/// Change settings of a namespace
///
/// Like PUT, but changes only the given settings, and removes those that are null. Concurrent changes of different
/// settings all take effect.
#[utoipa::path(
    patch, path = "/admin/namespaces/{prefix}", tag = "access",
    params(("prefix" = String, Path, description = "Percent-encoded key prefix. Empty for all keys.", example = "logs-")),
    request_body(content = NamespacePatch, example = json!({"ttl_ms": null, "compression": "lz4"})),
    responses((status = 200, description = "The new settings", body = NamespaceInfo)),
)]
pub(super) async fn update_namespace(request: ApiRequest) -> Result<Response, Problem> {
    let patch = parse_json(&request.read_body(MAX_BODY_BYTES).await?.value)?;
    patch_namespace(&request, patch).await
}

/// Remove a namespace
///
/// If it has its own `consistency`, `type` or `partition_segments`, the prefix must have no keys, and all nodes must be up.
#[utoipa::path(
    delete, path = "/admin/namespaces/{prefix}", tag = "access",
    params(("prefix" = String, Path, description = "Percent-encoded key prefix. Empty for all keys.", example = "logs-")),
    responses((status = 204, description = "The settings were removed. The keys are not deleted.")),
)]
pub(super) async fn remove_namespace(request: ApiRequest) -> Result<Response, Problem> {
    let switch = Switch::removal(prefix(&request)?);
    let layout = request.state.admin()?.prefixes.layout();
    if switch.is_in(&layout) {
        request.state.admin()?.access.check_namespace_exists(&switch.prefix)?;
    }
    let change = json!({"namespace": switch.prefix, "removed": true});
    execute(&request, switch).await?;
    Ok(with_change(response::empty(StatusCode::NO_CONTENT), change))
}

async fn patch_namespace(request: &ApiRequest, mut patch: NamespacePatch) -> Result<Response, Problem> {
    let service = &request.state.service;
    check_no_wildcard(request.raw_path_parameter())?;
    let prefix = prefix(request)?;
    // `Namespace` ignores unknown fields so that it can read policies from newer nodes. Here they are likely to be typos.
    let known = [&Namespace::FIELDS[..], &SCHEMA_FIELDS].concat();
    if let Some(unknown) = patch.0.keys().find(|name| !known.contains(&name.as_str())) {
        let detail = format!("unknown namespace setting {unknown:?}");
        return Err(Problem::new(Code::ParameterUnknown, detail).allowed(known));
    }
    let mut change = patch.0.clone();
    change.retain(|name, _| SCHEMA_FIELDS.contains(&name.as_str()));
    let switch = take_schema(prefix.clone(), &mut patch)?;
    let layout = request.state.admin()?.prefixes.layout();
    let schema = effective_schema(&layout, &switch)?;
    check_settings(service, &layout, &prefix, schema, &patch)?;
    patch.0.insert(INHERITS_FIELD.into(), true.into());
    // The layout does not record the request for a schema that a shorter prefix already provides.
    patch.0.extend(change.clone());
    execute(request, Switch { settings: Some(PolicyEdit::Upsert(patch.0)), ..switch }).await?;
    let info = describe(service, prefix);
    change.extend([("namespace".into(), json!(info.prefix)), ("rules".into(), json!(info.settings))]);
    Ok(with_change(response::json(StatusCode::OK, &info), change.into()))
}

async fn execute(request: &ApiRequest, switch: Switch) -> Result<(), Problem> {
    let service = &request.state.service;
    let access = policy_admin(request)?;
    access.convert_namespaces(&switch.prefix, &node_defaults(service), service.core().consistency()).await?;
    request.state.admin()?.prefixes.switch(service, &switch).await?;
    // The settings are already in force if this request has changed the schema, but another request may have done that.
    if let Some(edit) = switch.settings {
        access.edit_namespace(&switch.prefix, edit).await?;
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

/// Returns the schema of the keys after `switch`. Fails if it is invalid, or if a shorter prefix overrides the request.
fn effective_schema(layout: &Layout, switch: &Switch) -> Result<KeySchema, Problem> {
    let prefix = &switch.prefix;
    let next = switch.schema_after(layout).set_in(layout, prefix).map_err(PrefixAdminError::from)?;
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
            return Err(invalid(name, detail));
        }
    }
    Ok(KeySchema::effective(&next, prefix.as_bytes()))
}

/// Checks the settings that `patch` gives to a namespace whose keys will have `schema`.
fn check_settings(
    service: &KeyValueService,
    layout: &Layout,
    prefix: &KeyPrefix,
    schema: KeySchema,
    patch: &NamespacePatch,
) -> Result<(), Problem> {
    let rules = service.authenticator().rules();
    let own = |prefix: &KeyPrefix| {
        let stored = rules.namespaces.get(prefix).cloned().unwrap_or_default();
        service.core().consistency().applicable(prefix.as_bytes(), stored)
    };
    let settings: Namespace =
        serde_json::from_value(patch.applied_to(&own(prefix))).map_err(|error| malformed(&error))?;
    let replicas = layout.copies();
    for (name, quorum) in [("r", settings.r), ("w", settings.w)] {
        if patch.0.contains_key(name) && quorum.is_some_and(|quorum| quorum.of(replicas).is_none()) {
            return Err(Failure::QuorumTooLarge { replicas }.into());
        }
    }
    AccessAdmin::check_namespace(&settings)?;
    check_applicable(prefix, schema, settings)?;
    for (inner, _) in rules.namespaces.iter() {
        if inner != prefix && inner.as_bytes().starts_with(prefix.as_bytes()) {
            check_applicable(inner, schema, own(inner))?;
        }
    }
    Ok(())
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
        Some(name) => Err(invalid(
            name,
            format!("the setting {name} of the namespace {prefix:?} does not apply to {keys}; unset it"),
        )),
        None => Ok(()),
    }
}

/// Returns the settings that would create the same namespace in a new cluster.
fn describe(service: &KeyValueService, prefix: KeyPrefix) -> NamespaceInfo {
    let schemas = service.core().consistency();
    let rules = service.authenticator().rules();
    let mut settings = rules.namespaces.get(&prefix).cloned().unwrap_or_default();
    if rules.namespaces.unconverted().contains(&prefix) {
        settings = settings.or(&rules.namespaces.overrides(&prefix, &node_defaults(service)));
    }
    let rule = schemas.partition_rules().into_iter().find(|rule| rule.prefix == prefix);
    NamespaceInfo {
        consistency: Some(schemas.of(prefix.as_bytes())).filter(|found| *found == Consistency::Strong),
        partition_segments: rule.map(|rule| rule.segments),
        value_type: schemas.is_counter(prefix.as_bytes()).then_some(ValueType::Counter),
        settings: schemas.applicable(prefix.as_bytes(), settings),
        prefix,
    }
}

/// Returns the settings of a key that is in no namespace.
fn node_defaults(service: &KeyValueService) -> Namespace {
    let Options { r, w, sloppiness, .. } = service.defaults();
    Namespace { r: Some(r), w: Some(w), sloppy: Some(sloppiness == Sloppiness::Sloppy), ..Namespace::defaults() }
}

fn malformed(error: &serde_json::Error) -> Problem {
    Problem::new(Code::RequestMalformed, error.to_string())
}

fn prefix(request: &ApiRequest) -> Result<KeyPrefix, Problem> {
    request
        .raw_path_parameter()
        .parse::<KeyPrefix>()
        .map_err(|error| Problem::new(Code::KeyEncoding, error.to_string()))
}
