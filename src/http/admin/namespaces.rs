//! `/admin/namespaces`.

use super::access::{check_no_wildcard, only_creates, parse_json, policy_admin};
use super::histories::{record_gap, record_start};
use super::losses::{Removals, check_confirmed};
use super::namespace_plan::NamespacePlan;
use crate::audit::{with_change, without_audit};
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response};
use crate::routing::ApiRequest;
use dunlin_api::{
    Code, Consistency, EffectiveSetting, EffectiveSettings, NamespaceChanges, NamespaceInfo, NamespaceList,
    NamespacePatch, NamespaceRequest, Namespaces, Role, SCHEMA_FIELDS, ValueType,
};
use dunlin_core::replication::{Options, Sloppiness};
use dunlin_model::base::Key;
use dunlin_model::policy::{KeyPrefix, MAX_DOCUMENT_BYTES, Namespace, PolicyEdit, namespace_entry_name};
use dunlin_model::ring::{Layout, SchemaChange};
use dunlin_service::kv::KeyValueService;
use dunlin_service::policies::AccessError;
use dunlin_service::prefixes::Switch;
use dunlin_service::usage::UsageScope;
use hyper::StatusCode;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Large enough for the maximum number of indexes.
const MAX_BODY_BYTES: usize = 64 << 10;

/// List namespaces
#[utoipa::path(get, path = "/admin/namespaces", tag = "access", responses(
    (status = 200, description = "All namespaces", body = Namespaces),
))]
pub(super) async fn list_namespaces(request: ApiRequest) -> Response {
    let service = &request.state.service;
    let used_bytes = service.namespace_usage(UsageScope::Cluster).await;
    let namespaces = all_prefixes(service).into_iter().map(|prefix| describe(service, prefix)).collect();
    response::json(StatusCode::OK, &Namespaces { namespaces, used_bytes, inheritance: true })
}

/// List the namespaces of the caller's keys
///
/// These are the namespaces that apply to any key which the caller may read.
#[utoipa::path(get, path = "/cluster/namespaces", tag = "status", responses(
    (status = 200, description = "The namespaces", body = NamespaceList),
))]
pub(super) async fn list_readable_namespaces(request: ApiRequest) -> Result<Response, Problem> {
    let service = &request.state.service;
    let mut grants = request.caller.grants()?;
    grants.retain(|grant| grant.role >= Role::Read);
    let mut prefixes = all_prefixes(service);
    // This fails while the node has just started, and may not know the current namespaces.
    if let Some(key) = request.caller.only_key().and_then(|key| Key::new(key).ok()) {
        request.caller.authorize_key(Role::Read, &key)?;
        prefixes.retain(|prefix| key.as_bytes().starts_with(prefix.as_bytes()));
    } else if let Some(grant) = grants.first() {
        request.caller.authorize(Role::Read, grant.prefix.as_bytes())?;
    }
    prefixes.retain(|prefix| grants.iter().any(|grant| grant.prefix.overlaps(prefix)));
    let namespaces = prefixes.into_iter().map(|prefix| describe(service, prefix)).collect();
    Ok(response::json(StatusCode::OK, &NamespaceList { namespaces }))
}

/// Change or remove several namespaces
///
/// Each namespace changes as with its own PATCH, but all are checked together before the first one changes. Schemas then
/// change in groups, so repeat a request that fails after its checks. Without them, the request is atomic.
#[utoipa::path(
    patch, path = "/admin/namespaces", tag = "access",
    request_body(content = NamespaceChanges, example = json!({"namespaces": {"logs-": {"ttl_ms": 600000}}, "dry_run": true})),
    responses((status = 200, description = "The new settings of these namespaces", body = NamespaceList)),
)]
pub(super) async fn update_namespaces(request: ApiRequest) -> Result<Response, Problem> {
    let service = &request.state.service;
    let body = request.read_trusted_body(MAX_DOCUMENT_BYTES).await?;
    let NamespaceChanges { namespaces, remove, dry_run, must_exist } = parse_json(&body.value)?;
    let existing = all_prefixes(service);
    let removals = remove.iter().map(|text| parse_prefix(text)).collect::<Result<BTreeSet<_>, _>>()?;
    let mut patches = BTreeMap::new();
    for (text, patch) in namespaces {
        check_no_wildcard(&text)?;
        let prefix = parse_prefix(&text)?;
        if must_exist && !existing.contains(&prefix) {
            return Err(AccessError::NotFound(format!("namespace {prefix:?}")).into());
        }
        if patches.insert(prefix.clone(), patch).is_some() || removals.contains(&prefix) {
            return Err(Problem::invalid("namespaces", format!("the prefix {prefix:?} occurs twice")));
        }
    }
    let change = json!({"namespaces": patches, "removed": removals});
    let NamespacePlan { switches, results, histories } = plan(&request, &removals, patches, |prefix, fields| {
        // An update loses against a concurrent removal, but needs an entry, which a prefix with only a schema lacks.
        let has_entry = service.authenticator().rules().namespaces.get(prefix).is_some();
        if must_exist && has_entry { PolicyEdit::Update(fields) } else { PolicyEdit::Upsert(fields) }
    })?;
    request.state.admin()?.prefixes.check(service, &switches).await?;
    check_confirmed(&request, &switches, &results, Removals::Implied).await?;
    if dry_run || switches.is_empty() {
        return Ok(without_audit(response::json(StatusCode::OK, &NamespaceList { namespaces: results })));
    }
    execute(&request, &switches, &histories).await?;
    let namespaces = results.into_iter().map(|planned| describe(service, planned.prefix)).collect();
    Ok(with_change(response::json(StatusCode::OK, &NamespaceList { namespaces }), change))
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
/// `consistency`, `type` and `partition_segments` are kept if they are omitted. Changing them requires all nodes to be
/// up and, except to become strong, a prefix without keys. A request changes all of its settings or none.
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
    patch_namespace(&request, patch, Removals::Implied).await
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
    patch_namespace(&request, patch, Removals::Named).await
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
    let switches = [switch];
    check_confirmed(&request, &switches, &[], Removals::Implied).await?;
    execute(&request, &switches, &[]).await?;
    Ok(with_change(response::empty(StatusCode::NO_CONTENT), change))
}

async fn patch_namespace(request: &ApiRequest, patch: NamespacePatch, removals: Removals) -> Result<Response, Problem> {
    check_no_wildcard(request.raw_path_parameter())?;
    let prefix = prefix(request)?;
    if !only_creates(request) {
        return apply_patch(request, prefix, patch, removals).await;
    }
    let create = async {
        check_absent(request, &prefix)?;
        apply_patch(request, prefix.clone(), patch, removals).await
    };
    request.state.admin()?.claims.create_alone(&namespace_entry_name(&prefix), create).await
}

async fn apply_patch(
    request: &ApiRequest,
    prefix: KeyPrefix,
    patch: NamespacePatch,
    removals: Removals,
) -> Result<Response, Problem> {
    let mut change = patch.0.clone();
    change.retain(|name, _| SCHEMA_FIELDS.contains(&name.as_str()));
    let plan =
        plan(request, &BTreeSet::new(), [(prefix.clone(), patch)].into(), |_, fields| PolicyEdit::Upsert(fields))?;
    check_confirmed(request, &plan.switches, &plan.results, removals).await?;
    execute(request, &plan.switches, &plan.histories).await?;
    let info = describe(&request.state.service, prefix);
    change.extend([("namespace".into(), json!(info.prefix)), ("rules".into(), json!(info.settings))]);
    Ok(with_change(response::json(StatusCode::OK, &info), change.into()))
}

/// Fails if the namespace exists, or if another node is giving it a schema.
fn check_absent(request: &ApiRequest, prefix: &KeyPrefix) -> Result<(), Problem> {
    let layout = request.state.admin()?.prefixes.layout();
    let is_pending = SchemaChange::pending_prefixes(&layout).any(|pending| pending == prefix);
    if is_pending || all_prefixes(&request.state.service).contains(prefix) {
        return Err(AccessError::Exists(format!("namespace {prefix:?}")).into());
    }
    Ok(())
}

fn plan(
    request: &ApiRequest,
    removals: &BTreeSet<KeyPrefix>,
    patches: BTreeMap<KeyPrefix, NamespacePatch>,
    edit: impl Fn(&KeyPrefix, Map<String, Value>) -> PolicyEdit,
) -> Result<NamespacePlan, Problem> {
    let service = &request.state.service;
    let rules = service.authenticator().rules();
    let edit = |prefix: &KeyPrefix, mut fields: Map<String, Value>| {
        if let Some((_, history)) = rules.namespaces.histories().find(|(own, _)| *own == prefix) {
            record_gap(&mut fields, *history, service.now());
        } else {
            record_start(&mut fields, service.now());
        }
        edit(prefix, fields)
    };
    let mut settings = BTreeMap::new();
    for (prefix, stored) in rules.namespaces.iter() {
        settings.insert(prefix.clone(), service.core().consistency().applicable(prefix.as_bytes(), stored.clone()));
    }
    NamespacePlan::new(Layout::clone(&request.state.admin()?.prefixes.layout()), settings, removals, patches, edit)
}

async fn execute(request: &ApiRequest, switches: &[Switch], histories: &[KeyPrefix]) -> Result<(), Problem> {
    let service = &request.state.service;
    let access = policy_admin(request)?;
    if !histories.is_empty() {
        request.state.admin()?.prefixes.check_all_up()?;
    }
    for switch in switches {
        convert_namespaces(request, &switch.prefix).await?;
    }
    request.state.admin()?.prefixes.switch(service, switches).await?;
    // The settings are already in force if this request has changed the schema, but another request may have done that.
    access.edit_namespaces(switches).await?;
    if !histories.is_empty() {
        request.state.admin()?.prefixes.confirm_on_all_nodes(histories).await?;
    }
    Ok(())
}

/// Lets the namespaces under `prefix` that are from before cluster version 4 inherit, without changing their settings.
pub(super) async fn convert_namespaces(request: &ApiRequest, prefix: &KeyPrefix) -> Result<(), Problem> {
    let service = &request.state.service;
    Ok(policy_admin(request)?.convert_namespaces(prefix, &node_defaults(service), service.core().consistency()).await?)
}

/// Returns the prefixes of all namespaces, including those that have only a schema.
fn all_prefixes(service: &KeyValueService) -> BTreeSet<KeyPrefix> {
    let mut prefixes = BTreeSet::from_iter(service.core().consistency().prefixes());
    prefixes.extend(service.authenticator().rules().namespaces.iter().map(|(prefix, _)| prefix.clone()));
    prefixes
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

fn prefix(request: &ApiRequest) -> Result<KeyPrefix, Problem> {
    parse_prefix(request.raw_path_parameter())
}

fn parse_prefix(text: &str) -> Result<KeyPrefix, Problem> {
    text.parse::<KeyPrefix>().map_err(|error| Problem::new(Code::KeyEncoding, error.to_string()))
}
