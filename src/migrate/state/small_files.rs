//! Reads the state files that need no more than another syntax.
//!
//! The node recreates `endpoint-secret`, `incarnation` and `scrub-position`, so they are not converted.

use super::copies::{Text, load};
use crate::MigrateError;
use dunlin_host::data_dir::state_files::Owner;
use dunlin_host::data_dir::state_files::table::{
    ADDRESSES, FileSpec, NODE, REMOVED, RUNS, STAGED_CHANGES, USED_TICKETS,
};
use dunlin_model::base::NodeId;
use dunlin_store::Disk;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// Returns the owner of the directory.
pub(super) fn owner(disk: &impl Disk) -> Result<Owner, MigrateError> {
    let parse = |text: Text<'_>| match text {
        Text::Verified(text) => serde_json::from_value(member(text, "owner")?).ok(),
        Text::Plain(text) => Owner::try_from(text.to_owned()).ok(),
    };
    load(disk, &NODE, parse)?.ok_or_else(|| MigrateError::Damaged(NODE.name.into()))
}

/// Returns the member `history` of `runs.json`.
pub(super) fn runs(disk: &impl Disk) -> Result<Option<Map<String, Value>>, MigrateError> {
    load(disk, &RUNS, |text| serde_json::from_value(member(text.as_str(), "history")?).ok())
}

/// Returns the members of `staged-changes.json`, without those of its trailer.
pub(super) fn staged_changes(disk: &impl Disk) -> Result<Option<Map<String, Value>>, MigrateError> {
    load(disk, &STAGED_CHANGES, |text| {
        let mut members: Map<String, Value> = serde_json::from_str(text.as_str()).ok()?;
        members.retain(|name, _| !["format", "state_file", "checksum"].contains(&name.as_str()));
        members.contains_key("staged").then_some(members)
    })
}

/// Returns the new contents of the remaining files.
pub(super) fn others(disk: &impl Disk) -> Result<Vec<(&'static FileSpec, Value)>, MigrateError> {
    let read = |spec: &'static FileSpec, name: &str, parse: fn(&str) -> Option<Value>| {
        let value = load(disk, spec, |text| match text {
            Text::Verified(text) => member(text, name),
            Text::Plain(text) => parse(text),
        });
        Ok::<_, MigrateError>(value?.map(|value| (spec, json!({ name: value }))))
    };
    let removed = match read(&REMOVED, "reporter", reporter) {
        // The existence of the file matters more than its contents.
        Err(MigrateError::Damaged(_)) => Some((&REMOVED, json!({ "reporter": null }))),
        other => other?,
    };
    let found = [removed, read(&USED_TICKETS, "entries", used_tickets)?, read(&ADDRESSES, "moved", addresses)?];
    Ok(found.into_iter().flatten().collect())
}

fn member(object: &str, name: &str) -> Option<Value> {
    serde_json::from_str::<Map<String, Value>>(object).ok()?.remove(name)
}

fn reporter(text: &str) -> Option<Value> {
    Some(json!(text.strip_prefix("reported by ")?.parse::<NodeId>().ok()?))
}

/// Before cluster version 1, the entries were the members of an object, by ticket.
fn used_tickets(text: &str) -> Option<Value> {
    if let Ok(entries) = serde_json::from_str::<Vec<Value>>(text) {
        return Some(entries.into());
    }
    let by_ticket: BTreeMap<u64, Map<String, Value>> = serde_json::from_str(text).ok()?;
    let mut entries = Vec::new();
    for (invitation, mut entry) in by_ticket {
        entry.insert("invitation".into(), invitation.into());
        entry.insert("admitted_at".into(), 0.into());
        entries.push(entry);
    }
    Some(entries.into())
}

fn addresses(text: &str) -> Option<Value> {
    let mut moved = BTreeMap::new();
    for line in text.lines() {
        let (node, address) = line.split_once(' ')?;
        moved.insert(node.parse::<NodeId>().ok()?, address);
    }
    Some(json!(moved))
}
