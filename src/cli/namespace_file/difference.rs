//! Compares a namespace file with a cluster.

use super::file::{Listing, NamespaceFile, literal};
use super::setting::{Settings, fields, name_of};
use crate::process::prefix::prefix_text;
use anyhow::{Result, bail};
use dunlin_api::{NamespaceChanges, NamespacePatch, SCHEMA_FIELDS};
use dunlin_model::policy::{KeyPrefix, PrefixMap};
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;

/// The values that apply to all longer prefixes. The API also lists them for those.
const INHERITED_SCHEMAS: [(&str, &str); 2] = [("consistency", "strong"), ("type", "counter")];

/// What happens to the namespaces that the file lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unlisted {
    Keep,
    Remove,
}

/// The changes that make a cluster match a file.
#[derive(Serialize)]
pub(crate) struct Difference {
    changes: BTreeMap<KeyPrefix, Change>,
    /// The namespaces that the file lacks, and that stay.
    pub(super) kept: Vec<KeyPrefix>,
    #[serde(skip)]
    patches: BTreeMap<KeyPrefix, Settings>,
}

/// The settings of a namespace, with `None` where it does not exist.
#[derive(Serialize)]
struct Change {
    before: Option<Settings>,
    after: Option<Settings>,
}

impl Difference {
    pub(crate) fn new(file: &NamespaceFile, listing: Listing, unlisted: Unlisted) -> Result<Difference> {
        if file.namespaces.is_none() && unlisted == Unlisted::Remove {
            // A failed export leaves an empty file.
            bail!("the file is empty; to remove all namespaces, give it the line [namespaces]");
        }
        let wanted = file.namespaces.clone().unwrap_or_default();
        let present = BTreeMap::from_iter(listing.namespaces.into_iter().map(|own| (own.prefix, own.settings)));
        let mut difference = Difference { changes: BTreeMap::new(), kept: Vec::new(), patches: BTreeMap::new() };
        let mut remaining = Vec::from_iter(wanted.clone());
        for (prefix, settings) in present.iter().filter(|(prefix, _)| !wanted.contains_key(*prefix)) {
            if unlisted == Unlisted::Remove {
                difference.changes.insert(prefix.clone(), Change { before: Some(settings.clone()), after: None });
            } else {
                difference.kept.push(prefix.clone());
                remaining.push((prefix.clone(), settings.clone()));
            }
        }
        let remaining = PrefixMap::new(remaining);
        for (prefix, given) in &wanted {
            let change =
                Change { before: present.get(prefix).cloned(), after: Some(as_listed(prefix, given, &remaining)) };
            difference.add(prefix, given, change);
        }
        Ok(difference)
    }

    /// Adds a namespace that has the settings `given` in the file. Shorter prefixes must come first.
    fn add(&mut self, prefix: &KeyPrefix, given: &Settings, change: Change) {
        let changed = change.fields().map(|(field, _, after)| (field.into(), after.cloned().unwrap_or_default()));
        let mut patch = Settings::from_iter(changed);
        // Only the namespaces that name a schema ask for it.
        patch.retain(|field, value| value.is_null() || given.contains_key(field));
        // A listed schema may be inherited from a prefix that is about to lose it, or be about to be overridden.
        let bytes = prefix.as_bytes();
        let mut outer = (0..bytes.len()).filter_map(|length| self.changes.get(&KeyPrefix::new(bytes.get(..length)?)));
        let has_new_outer_schema = outer.any(|outer| outer.fields().any(|(field, ..)| SCHEMA_FIELDS.contains(&field)));
        let is_new = change.before.is_none();
        let differs = is_new || change.fields().next().is_some();
        if differs || has_new_outer_schema {
            let schema = given.iter().filter(|(field, _)| SCHEMA_FIELDS.contains(&field.as_str()));
            patch.extend(schema.map(|(field, value)| (field.clone(), value.clone())));
        }
        if is_new || !patch.is_empty() {
            self.patches.insert(prefix.clone(), patch);
        }
        if differs {
            self.changes.insert(prefix.clone(), change);
        }
    }

    /// Returns the request that makes all changes. One request lets the nodes save them together.
    pub(crate) fn request(&self) -> NamespaceChanges {
        let patches = self.patches.iter().map(|(prefix, patch)| (prefix_text(prefix), NamespacePatch(patch.clone())));
        let removed = self.changes.iter().filter(|(_, change)| change.after.is_none());
        let remove = removed.map(|(prefix, _)| prefix.to_string()).collect();
        NamespaceChanges { namespaces: patches.collect(), remove, ..NamespaceChanges::default() }
    }

    /// Returns the changes for people, with a summary in the last line.
    pub(super) fn to_text(&self) -> String {
        if self.changes.is_empty() {
            return "no changes\n".into();
        }
        let mut text = String::new();
        for (prefix, change) in &self.changes {
            text += &format!("{} {prefix:?}\n", change.sign());
            for (field, before, after) in change.fields() {
                let name = name_of(field);
                text += &match [before, after].map(|value| value.map(|value| literal(field, value))) {
                    [Some(before), Some(after)] => format!("    ~ {name} = {before} -> {after}\n"),
                    [Some(before), None] => format!("    - {name} = {before}\n"),
                    [None, after] => format!("    + {name} = {}\n", after.unwrap_or_default()),
                };
            }
        }
        let count = |sign| self.changes.values().filter(|change| change.sign() == sign).count();
        format!("{text}{} to create, {} to change, {} to remove\n", count('+'), count('~'), count('-'))
    }
}

impl Change {
    fn sign(&self) -> char {
        match (&self.before, &self.after) {
            (None, _) => '+',
            (_, None) => '-',
            _ => '~',
        }
    }

    /// Returns each field that differs, with its old and its new value.
    fn fields(&self) -> impl Iterator<Item = (&'static str, Option<&Value>, Option<&Value>)> {
        fields().filter_map(|field| {
            let [before, after] = [&self.before, &self.after].map(|settings| settings.as_ref()?.get(field));
            (before != after).then_some((field, before, after))
        })
    }
}

/// Returns how the API will list the namespace that has the settings `given`, if the cluster has `all` namespaces.
fn as_listed(prefix: &KeyPrefix, given: &Settings, all: &PrefixMap<Settings>) -> Settings {
    let mut settings = given.clone();
    settings.retain(|field, value| field != "consistency" || value != "eventual");
    for (field, value) in INHERITED_SCHEMAS {
        let has_value = |outer: &Settings| outer.get(field).is_some_and(|found| found == value);
        if !given.contains_key(field) && all.matches(prefix.as_bytes()).any(|(_, outer)| has_value(outer)) {
            settings.insert(field.into(), value.into());
        }
    }
    settings
}
