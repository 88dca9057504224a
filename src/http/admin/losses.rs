//! Refuses the changes of namespaces that lose data or apply to all keys, until the request confirms them.

use super::layout::{FORCE, force};
use crate::protocol::endpoint::{Endpoint, Parameter};
use crate::protocol::problem::Problem;
use crate::routing::ApiRequest;
use bytes::Bytes;
use dunlin_api::{Code, NamespaceInfo, Role};
use dunlin_core::replication::{HistoryKeys, HistoryStart, MAX_PAGE_KEYS};
use dunlin_model::policy::{Conflicts, KeyPrefix, Namespace, Namespaces};
use dunlin_model::ring::HistoryShard;
use dunlin_service::auth::Caller;
use dunlin_service::kv::{HistoryRequest, KeyValueService, ListRequest, Listing, ServiceError, read_history};
use dunlin_service::layouts::checks::Force;
use dunlin_service::prefixes::Switch;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum number of losses that a refusal names. It counts the others.
const MAX_NAMED_LOSSES: usize = 8;

/// How long a request searches a prefix for siblings. After that, it assumes that there are some.
const MAX_SIBLING_SEARCH: Duration = Duration::from_secs(3);

pub(super) const CONFIRM: Parameter =
    Parameter { description: "Confirms a change that would otherwise get 409 `confirmation_required`.", ..FORCE };

pub(super) const CONFIRMABLE: Endpoint = Endpoint { parameters: &[CONFIRM], ..Endpoint::new("admin", Role::Admin) };

/// How a request removes settings.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Removals {
    /// It names each of them.
    Named,
    /// It may remove one that its sender has only left out, as from a file.
    Implied,
}

/// An effect of a change on the keys with a prefix.
enum Loss {
    History,
    Retention,
    InheritedTtl,
    Siblings,
    /// The empty prefix gets another value of the setting with this name. It is null if the setting is removed.
    SettingOfAll(String, Value),
    SchemaOfAll,
}

/// Fails if `switches` cause a loss that the request has not confirmed. `results` are the namespaces that they keep.
pub(super) async fn check_confirmed(
    request: &ApiRequest,
    switches: &[Switch],
    results: &[NamespaceInfo],
    removals: Removals,
) -> Result<(), Problem> {
    let service = &request.state.service;
    let rules = Arc::clone(&service.authenticator().rules());
    // A restore checks its changes before it begins, and must then be able to finish.
    if force(request)? == Force::Yes || rules.restores.has_token(request.caller.credential()) {
        return Ok(());
    }
    let mut after = BTreeMap::from_iter(rules.namespaces.iter().map(|(prefix, own)| (prefix.clone(), own.clone())));
    for switch in switches {
        after.remove(&switch.prefix);
    }
    after.extend(results.iter().map(|result| (result.prefix.clone(), result.settings.clone())));
    let after = Namespaces::new(after);
    let reader = request.caller.clone().reading_restores();
    let mut descriptions = Vec::new();
    for switch @ Switch { prefix, .. } in switches {
        let mut losses = losses_of(prefix, &rules.namespaces, &after, removals);
        // An unset variable or a blank field must not change the keys of other applications.
        if prefix.is_empty() {
            losses.extend(changed_settings(service, &rules.namespaces, &after));
            if !switch.is_in(&request.state.admin()?.prefixes.layout()) {
                losses.push(Loss::SchemaOfAll);
            }
        }
        for loss in losses {
            // A node that cannot read the data must assume that there is some.
            if loss.concerns_data(service, &reader, prefix).await.unwrap_or(true) {
                descriptions.push(loss.describe(prefix));
            }
        }
    }
    if descriptions.is_empty() {
        return Ok(());
    }
    // Nobody should confirm a change that is then refused for another reason.
    request.state.admin()?.prefixes.check(service, switches).await?;
    Err(refusal(descriptions))
}

/// Returns the losses that new settings cause if `prefix` has data.
fn losses_of(prefix: &KeyPrefix, before: &Namespaces, after: &Namespaces, removals: Removals) -> Vec<Loss> {
    let [old, new] = [before, after].map(|all| all.get(prefix).cloned().unwrap_or_default());
    let [old_ttl, new_ttl] =
        [before, after].map(|all| all.effective(prefix.as_bytes()).and_then(Namespace::default_ttl_ms));
    let is_lower = |old: Option<u64>, new: Option<u64>| new.unwrap_or(u64::MAX) < old.unwrap_or(u64::MAX);
    let mut losses = Vec::new();
    if new.history_ms < old.history_ms {
        losses.push(if new.history_ms.is_none() { Loss::History } else { Loss::Retention });
    }
    if removals == Removals::Implied && old.ttl_ms.is_some() && new.ttl_ms.is_none() && is_lower(old_ttl, new_ttl) {
        losses.push(Loss::InheritedTtl);
    }
    let [old_conflicts, new_conflicts] =
        [before, after].map(|all| all.effective(prefix.as_bytes()).and_then(|settings| settings.conflicts));
    if discarded_siblings(new_conflicts) > discarded_siblings(old_conflicts) {
        losses.push(Loss::Siblings);
    }
    losses
}

/// Orders the policies by the siblings that they discard.
fn discarded_siblings(conflicts: Option<Conflicts>) -> u8 {
    match conflicts.unwrap_or_default() {
        Conflicts::Siblings => 0,
        Conflicts::Auto => 1,
        Conflicts::Newest => 2,
    }
}

/// Compares the settings of the empty prefix. It names none of them, so that it also covers those that are added later.
fn changed_settings(service: &KeyValueService, before: &Namespaces, after: &Namespaces) -> Vec<Loss> {
    let [old, new] = [before, after].map(|all| {
        let own = all.get(&KeyPrefix::default()).cloned().unwrap_or_default();
        service.core().consistency().applicable(b"", own.or(&Namespace::defaults())).fields()
    });
    let names = BTreeSet::from_iter(old.keys().chain(new.keys()));
    let changed = names.into_iter().filter(|name| old.get(*name) != new.get(*name));
    changed.map(|name| Loss::SettingOfAll(name.clone(), new.get(name).cloned().unwrap_or_default())).collect()
}

fn refusal(mut descriptions: Vec<String>) -> Problem {
    if descriptions.len() > MAX_NAMED_LOSSES {
        let others = descriptions.split_off(MAX_NAMED_LOSSES).len();
        descriptions.push(format!("and {others} more"));
    }
    let detail = format!(
        "nothing was changed, because {}. To confirm this, send force=true, or pass --force to `dunlin namespace` or \
         `dunlin restore`",
        descriptions.join("; ")
    );
    Problem::new(Code::ConfirmationRequired, detail)
}

impl Loss {
    fn describe(&self, prefix: &KeyPrefix) -> String {
        let of_all = |effect: &str| format!("the prefix is empty, so all keys of the cluster would {effect}");
        match self {
            Loss::History => format!("all recorded changes in the history of {prefix:?} would be lost"),
            Loss::Retention => format!("the recorded changes beyond the shorter history of {prefix:?} would be lost"),
            Loss::InheritedTtl => {
                format!("the keys of {prefix:?} would inherit a shorter TTL, and expire after their next write")
            }
            Loss::Siblings => format!("keys of {prefix:?} that have siblings could lose all but their newest value"),
            Loss::SettingOfAll(name, value) => of_all(&match (name.as_str(), value) {
                ("ttl_ms", Value::Number(_)) => "get this TTL, and expire after their next write".into(),
                ("max_bytes", Value::Number(_)) => "share this quota, beyond which their writes fail".into(),
                (_, Value::Null) => format!("lose the setting {name}"),
                _ => format!("get the setting {name} = {value}"),
            }),
            // The other changes of a schema are refused if the prefix has keys.
            Loss::SchemaOfAll => of_all("become strong, which cannot be undone"),
        }
    }

    /// Returns whether `prefix` has the recorded changes or the keys to which the loss applies.
    async fn concerns_data(
        &self,
        service: &KeyValueService,
        reader: &Caller,
        prefix: &KeyPrefix,
    ) -> Result<bool, ServiceError> {
        let prefix = Bytes::copy_from_slice(prefix.as_bytes());
        if matches!(self, Loss::History | Loss::Retention) {
            let keys = HistoryKeys::Prefix(prefix);
            let first = HistoryRequest {
                keys,
                start: HistoryStart::Oldest,
                limit: 1,
                shard: HistoryShard::ALL,
                wait: Duration::ZERO,
                timeout_ms: None,
            };
            let page = read_history(service, reader, first, std::future::pending()).await?;
            return Ok(!page.changes.is_empty() || page.has_more);
        }
        let mut listing = service.list(reader, &ListRequest { prefix, ..ListRequest::default() })?;
        if matches!(self, Loss::Siblings) {
            return may_have_siblings(listing).await;
        }
        let page = listing.next_page(1).await?;
        Ok(!page.items.is_empty() || page.next.is_some())
    }
}

/// Returns false only if it has seen all keys of `listing`, and none has siblings.
async fn may_have_siblings(mut listing: Listing) -> Result<bool, ServiceError> {
    let deadline = Instant::now() + MAX_SIBLING_SEARCH;
    while Instant::now() < deadline {
        let page = listing.next_page(MAX_PAGE_KEYS).await?;
        if page.items.iter().any(|item| item.sibling_count > 1) {
            return Ok(true);
        }
        if page.next.is_none() {
            return Ok(false);
        }
    }
    Ok(true)
}
