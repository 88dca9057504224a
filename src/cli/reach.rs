//! Describes the effects of a change of one namespace that its own settings do not show.

use dunlin_api::{Consistency, NamespaceInfo};
use dunlin_model::policy::{KeyPrefix, Namespace, Namespaces};
use serde_json::{Map, Value};
use std::collections::BTreeSet;

/// The settings of a shorter prefix that apply in addition to those of a longer one.
const CUMULATIVE: [&str; 2] = ["indexes", "max_bytes"];

/// Returns a note for each namespace that inherits a change of the namespace `prefix`, given all namespaces `before` and
/// `after` it.
pub(crate) fn notes(prefix: &KeyPrefix, before: &[NamespaceInfo], after: &[NamespaceInfo]) -> Vec<String> {
    let [old_settings, new_settings] =
        [before, after].map(|all| Namespaces::new(all.iter().map(|info| (info.prefix.clone(), info.settings.clone()))));
    let own = |all: &Namespaces| all.get(prefix).map(Namespace::fields).unwrap_or_default();
    let mut notes = Vec::new();
    let ttl_of = |all: &Namespaces| all.effective(prefix.as_bytes()).and_then(Namespace::default_ttl_ms);
    let has_new_ttl = ttl_of(&old_settings) != ttl_of(&new_settings);
    let sources = new_settings.sources(prefix.as_bytes());
    if let Some(ttl_ms) = ttl_of(&new_settings)
        && let Some((outer, _)) = sources.iter().find(|(_, settings)| settings.ttl_ms.is_some())
        && *outer != prefix
    {
        notes.push(format!(
            "the keys of {prefix:?} inherit ttl_ms = {ttl_ms} from the namespace {outer:?}; --ttl none prevents that"
        ));
    }
    for inner in
        after.iter().filter(|inner| inner.prefix != *prefix && inner.prefix.as_bytes().starts_with(prefix.as_bytes()))
    {
        let mut old =
            settings_of(before.iter().find(|other| other.prefix == inner.prefix).unwrap_or(inner), &old_settings);
        let mut new = settings_of(inner, &new_settings);
        for (fields, all) in [(&mut old, &old_settings), (&mut new, &new_settings)] {
            fields.extend(own(all).into_iter().filter(|(name, _)| CUMULATIVE.contains(&name.as_str())));
        }
        let changes = differences(&old, &new);
        if !changes.is_empty() {
            notes.push(format!("this also changes the nested namespace {:?}: {}", inner.prefix, changes.join(", ")));
        }
    }
    if has_new_ttl {
        notes.push(
            "values that are already written keep their expiry; a TTL applies only to the writes made under it".into(),
        );
    }
    notes
}

/// Returns the schema of a namespace, and the own and inherited settings that apply to its keys.
fn settings_of(info: &NamespaceInfo, all: &Namespaces) -> Map<String, Value> {
    let mut settings = all.effective(info.prefix.as_bytes()).cloned().unwrap_or_default().or(&Namespace::defaults());
    if info.consistency == Some(Consistency::Strong) {
        settings = settings.for_strong_keys();
    } else if info.value_type.is_some() {
        settings = settings.for_counters();
    }
    let mut fields = settings.fields();
    fields.insert("consistency".into(), serde_json::json!(info.consistency.unwrap_or_default()));
    fields.extend(info.value_type.as_ref().map(|value_type| ("type".to_owned(), serde_json::json!(value_type))));
    fields
}

fn differences(old: &Map<String, Value>, new: &Map<String, Value>) -> Vec<String> {
    let text = |value: Option<&Value>| value.map_or("unset".into(), Value::to_string);
    let names = BTreeSet::from_iter(old.keys().chain(new.keys()));
    let changed = names.into_iter().filter(|name| old.get(*name) != new.get(*name));
    changed.map(|name| format!("{name} from {} to {}", text(old.get(name)), text(new.get(name)))).collect()
}
