//! The consistency, the type and the partition keys of namespaces, and `POST /admin/recover`.

use super::access::parse_json;
use crate::prefixes::{PrefixAdmin, PrefixAdminError, Switch};
use dunlin_api::{Code, Consistency, NamespaceInfo, NamespacePatch, Recovered, RecoveryRequest, ValueType};
use dunlin_http::audit::with_change;
use dunlin_http::protocol::problem::Problem;
use dunlin_http::protocol::response::{self, Response};
use dunlin_http::routing::ApiRequest;
use dunlin_model::policy::{BlindWrites, KeyPrefix, Namespace};
use dunlin_model::ring::{PartitionRule, PartitionRuleError};
use dunlin_runtime::service::KeyValueService;
use hyper::StatusCode;
use serde_json::json;
use std::collections::BTreeMap;

const MAX_BODY_BYTES: usize = 1 << 10;

/// Force the recovery of strong keys
///
/// Use it after a restore of the whole cluster, or after a majority of the replicas of a partition have lost their disks.
/// Acknowledged writes that were only on the lost disks are lost, and transactions may be left partially applied. All
/// nodes must be up. The response is sent once strong keys are usable again.
#[utoipa::path(
    post, path = "/admin/recover", tag = "layout",
    request_body(content = RecoveryRequest, example = json!({"accept_data_loss": true})),
    responses((status = 200, description = "The recovery is complete", body = Recovered)),
)]
pub(super) async fn force_recovery(request: ApiRequest) -> Result<Response, Problem> {
    let RecoveryRequest { accept_data_loss } = parse_json(&request.read_body(MAX_BODY_BYTES).await?.value)?;
    if !accept_data_loss {
        let reason = "must confirm that acknowledged writes and parts of transactions may be lost";
        return Err(Problem::invalid_parameter("accept_data_loss", reason, &["true"]));
    }
    let base_revision = admin(&request)?.force_recovery(&request.state.service).await?;
    let change = json!({"forced_recovery": base_revision});
    Ok(with_change(response::json(StatusCode::OK, &Recovered { base_revision }), change))
}

/// Returns the namespaces in the policies, and the prefixes that have only permanent settings, sorted by prefix.
pub(super) fn namespaces(service: &KeyValueService) -> Vec<NamespaceInfo> {
    let permanent = service.core().consistency().prefixes();
    let mut all: BTreeMap<KeyPrefix, Namespace> =
        permanent.into_iter().map(|prefix| (prefix, Namespace::default())).collect();
    all.extend(
        service.authenticator().rules().namespaces.iter().map(|(prefix, settings)| (prefix.clone(), settings.clone())),
    );
    all.into_iter().map(|(prefix, settings)| namespace_info(service, prefix, settings)).collect()
}

/// Omits the settings that have no effect on strong keys or counters. A change that raced with the switch may have stored some.
pub(super) fn namespace_info(service: &KeyValueService, prefix: KeyPrefix, mut settings: Namespace) -> NamespaceInfo {
    let consistency = Some(service.core().consistency().of(prefix.as_bytes()));
    if consistency == Some(Consistency::Strong) {
        let blind_writes = settings.blind_writes.filter(|policy| *policy != BlindWrites::Sibling);
        settings = Namespace { r: None, w: None, sloppy: None, conflicts: None, blind_writes, ..settings };
    }
    let mut value_type = None;
    if service.core().consistency().is_counter(prefix.as_bytes()) {
        value_type = Some(ValueType::Counter);
        settings = Namespace { conflicts: None, blind_writes: None, ..settings };
    }
    let partition_segments = partition_rule(service, &prefix).map(|rule| rule.segments);
    NamespaceInfo {
        prefix,
        partition_segments,
        value_type,
        consistency: consistency.filter(|found| *found == Consistency::Strong),
        settings,
    }
}

fn partition_rule(service: &KeyValueService, prefix: &KeyPrefix) -> Option<PartitionRule> {
    service.core().consistency().partition_rules().into_iter().find(|rule| rule.prefix == *prefix)
}

/// Removes `partition_segments` from `patch`, and returns it. Fails if it is no small number, or would reset the setting.
pub(super) fn take_partition_segments(
    service: &KeyValueService,
    prefix: &KeyPrefix,
    patch: &mut NamespacePatch,
) -> Result<Option<u8>, PrefixAdminError> {
    let Some(value) = patch.0.remove("partition_segments") else { return Ok(None) };
    if value.is_null()
        && let Some(rule) = partition_rule(service, prefix)
    {
        return Err(PrefixAdminError::PartitionRule(PartitionRuleError::Permanent(rule)));
    }
    serde_json::from_value(value).map_err(|_| PrefixAdminError::PartitionRule(PartitionRuleError::Segments))
}

/// Removes `type` from `patch`, and returns it. Fails if it is unknown, or would reset the setting.
pub(super) fn take_type(
    service: &KeyValueService,
    prefix: &KeyPrefix,
    patch: &mut NamespacePatch,
) -> Result<Option<ValueType>, Problem> {
    let Some(value) = patch.0.remove("type") else { return Ok(None) };
    if value.is_null() && service.core().consistency().is_counter(prefix.as_bytes()) {
        let detail =
            format!("the keys of {prefix:?} are counters, which is permanent; store other values under another prefix");
        return Err(invalid("type", detail));
    }
    serde_json::from_value(value).map_err(|_| Problem::invalid_parameter("type", "has an invalid value", &["counter"]))
}

/// Gives the prefix the requested permanent settings, if any.
pub(super) async fn switch(request: &ApiRequest, switch: &Switch) -> Result<(), Problem> {
    if switch.is_strong || switch.is_counter || switch.partition_segments.is_some() {
        admin(request)?.switch(&request.state.service, switch).await?;
    }
    Ok(())
}

/// Rejects the settings that do not apply to counters, if the prefix has counters after `switch`.
pub(super) fn check_counter_settings(
    service: &KeyValueService,
    switch: &Switch,
    settings: &Namespace,
) -> Result<(), Problem> {
    if !switch.is_counter && !service.core().consistency().is_counter(switch.prefix.as_bytes()) {
        return Ok(());
    }
    for (name, is_given) in
        [("conflicts", settings.conflicts.is_some()), ("blind_writes", settings.blind_writes.is_some())]
    {
        if is_given {
            return Err(invalid(
                name,
                format!("the setting {name} does not apply to counters, which have no siblings; unset it"),
            ));
        }
    }
    Ok(())
}

/// Checks the `requested` consistency against the current one and the settings.
pub(super) fn check_consistency(
    service: &KeyValueService,
    prefix: &KeyPrefix,
    requested: Option<Consistency>,
    settings: &Namespace,
) -> Result<(), Problem> {
    match (requested, service.core().consistency().of(prefix.as_bytes())) {
        (None | Some(Consistency::Eventual), Consistency::Eventual) => Ok(()),
        (Some(Consistency::Eventual), Consistency::Strong) => {
            let strong = service.core().consistency().strong_prefixes();
            let outer =
                strong.into_iter().find(|outer| prefix.as_bytes().starts_with(outer.as_bytes())).unwrap_or_default();
            let detail = if outer == *prefix {
                format!(
                    "the namespace {prefix:?} is strong and cannot become eventual again; copy its keys to another prefix"
                )
            } else {
                format!(
                    "the namespace {prefix:?} cannot be eventual, because it is inside the strong namespace {outer:?}"
                )
            };
            Err(invalid("consistency", detail))
        }
        (None, Consistency::Strong) => check_settings(prefix, settings),
        (Some(Consistency::Strong), _) => {
            check_settings(prefix, settings)?;
            let is_inside = |inner: &KeyPrefix| inner != prefix && inner.as_bytes().starts_with(prefix.as_bytes());
            let inner = namespaces(service).into_iter().filter(|inner| is_inside(&inner.prefix)).collect::<Vec<_>>();
            inner.iter().try_for_each(|inner| check_settings(&inner.prefix, &inner.settings))
        }
    }
}

/// Fails if removing the namespace would suggest that its keys become eventual, or lose their type or partition keys.
pub(super) fn check_removal(service: &KeyValueService, prefix: &KeyPrefix) -> Result<(), Problem> {
    if service.core().consistency().counter_prefixes().contains(prefix) {
        let detail = format!(
            "the namespace {prefix:?} cannot be removed, because its type is permanent; to reset its other settings, use `dunlin namespace set` with --unset"
        );
        return Err(invalid("prefix", detail));
    }
    if partition_rule(service, prefix).is_some() {
        let detail = format!(
            "the namespace {prefix:?} cannot be removed, because its partition keys are permanent; to reset its other settings, use `dunlin namespace set` with --unset"
        );
        return Err(invalid("prefix", detail));
    }
    if !service.core().consistency().strong_prefixes().contains(prefix) {
        return Ok(());
    }
    let detail = format!(
        "the namespace {prefix:?} is strong and cannot be removed, because strong keys never become eventual again; to reset its settings, use `dunlin namespace set` with --unset"
    );
    Err(invalid("prefix", detail))
}

/// Rejects the settings that apply only to eventual keys.
fn check_settings(prefix: &KeyPrefix, settings: &Namespace) -> Result<(), Problem> {
    let majority = "always use a majority of the replicas";
    let no_siblings = "have no siblings";
    let given = [
        ("r", settings.r.is_some(), majority),
        ("w", settings.w.is_some(), majority),
        ("sloppy", settings.sloppy.is_some(), majority),
        ("conflicts", settings.conflicts.is_some(), no_siblings),
        ("blind_writes", settings.blind_writes == Some(BlindWrites::Sibling), no_siblings),
    ];
    given.into_iter().find(|(_, is_given, _)| *is_given).map_or(Ok(()), |(name, _, reason)| {
        Err(invalid(
            name,
            format!("the setting {name} of the namespace {prefix:?} does not apply to strong keys, which {reason}"),
        ))
    })
}

fn invalid(name: &str, detail: String) -> Problem {
    Problem::new(Code::ParameterInvalid, detail).with(|details| details.parameter = Some(name.into()))
}

fn admin(request: &ApiRequest) -> Result<&PrefixAdmin, Problem> {
    request.state.admin_service()
}

impl From<PrefixAdminError> for Problem {
    fn from(error: PrefixAdminError) -> Problem {
        use PrefixAdminError as Error;
        let detail = error.to_string();
        match error {
            Error::NotEmpty(_) | Error::WrittenDuringSwitch(_) => Problem::new(Code::NamespaceNotEmpty, detail),
            Error::NotDurable | Error::PeerNotDurable(_) | Error::NothingToRecover => {
                Problem::new(Code::ParameterInvalid, detail)
            }
            Error::PartitionRule(_) => invalid("partition_segments", detail),
            Error::Counters(_) => invalid("type", detail),
            Error::NodesDown(_) => Problem::transient(Code::TooFewReplicas, detail),
            Error::ChangeInProgress => Problem::transient(Code::NotReady, detail),
            Error::Incomplete => Problem::new(Code::OutcomeUnknown, detail).in_doubt(),
            Error::Layout(error) => error.into(),
            Error::Listing(error) => error.into(),
        }
    }
}
