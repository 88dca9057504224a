//! Checks the histories of namespaces, and records what a change of one means for its readers.

use crate::protocol::problem::Problem;
use dunlin_model::base::WallTime;
use dunlin_model::base::limits::MAX_HISTORIES;
use dunlin_model::policy::{HISTORY_FROM_FIELD, KeyPrefix, Namespace};
use dunlin_model::ring::{History, Layout};
use dunlin_service::kv::MAX_TTL_MS;
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// With a shorter retention, changes would expire before a reader gets them.
const MIN_HISTORY_MS: u64 = 1_000;

/// Fails unless each history among the own `settings` of all namespaces can record every write under `layout`.
pub(super) fn check_histories(layout: &Layout, settings: &BTreeMap<KeyPrefix, Namespace>) -> Result<(), Problem> {
    let refuse = |detail: String| Err(Problem::invalid("history_ms", detail));
    let histories = Vec::from_iter(settings.iter().filter_map(|(prefix, own)| Some((prefix, own.history_ms?))));
    if histories.len() > MAX_HISTORIES {
        return refuse(format!("a cluster can have at most {MAX_HISTORIES} namespaces with a history"));
    }
    for (prefix, retention_ms) in histories {
        if !(MIN_HISTORY_MS..=MAX_TTL_MS).contains(&retention_ms) {
            return refuse(format!("history_ms must be between {MIN_HISTORY_MS} and {MAX_TTL_MS}"));
        }
        if !layout.is_strong(prefix.as_bytes()) {
            return refuse(format!(
                "only strong keys can have a history; give {prefix:?} the consistency strong, or no history"
            ));
        }
        let is_within = |(inner, _): &(&KeyPrefix, _)| inner.as_bytes().starts_with(prefix.as_bytes());
        for (inner, own) in settings.range(prefix.clone()..).skip(1).take_while(is_within) {
            if own.history_ms.is_some() {
                return refuse(format!(
                    "the history of {prefix:?} includes the keys of {inner:?}; keep only one of the two"
                ));
            }
            if own.max_bytes.is_some() {
                return refuse(format!(
                    "the history of {prefix:?} cannot count toward the quota of {inner:?}; set the quota on {prefix:?}, or \
                     the history on {inner:?}"
                ));
            }
        }
    }
    Ok(())
}

/// If `fields` lengthen the `current` history or turn it off, adds the time before which a reader would miss changes.
pub(super) fn record_gap(fields: &mut Map<String, Value>, current: History, now: WallTime) {
    let from = match fields.get("history_ms").map(Value::as_u64) {
        Some(None) => WallTime(now.0.saturating_add(1)),
        Some(Some(retention_ms)) if retention_ms > current.retention_ms => current.horizon(now),
        _ => return,
    };
    fields.insert(HISTORY_FROM_FIELD.into(), from.max(current.complete_from).0.into());
}

/// If `fields` turn a history on, adds the time at which it starts.
pub(super) fn record_start(fields: &mut Map<String, Value>, now: WallTime) {
    if fields.get("history_ms").is_some_and(Value::is_u64) {
        fields.insert(HISTORY_FROM_FIELD.into(), now.0.into());
    }
}
