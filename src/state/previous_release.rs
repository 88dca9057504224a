//! Shares a data directory with release 0.2.0. A release without cluster version 3 needs none of this module.
//!
//! Release 0.2.0 ignores the trailer of a JSON object, and computes the same checksum. For its other files, the first copy
//! keeps the old format, and only the second has a trailer. A first copy in an old format takes precedence, because
//! release 0.2.0 does not update most second copies.

use crate::copies::{RawCopy, Reading};
use crate::damage::Defect;
use crate::table::{
    ADDRESSES, ADMIN_TOKEN_FILE, AUTHORITY_FILE, CERTIFICATE_FILE, ENDPOINT_SECRET, FileSpec, INCARNATION, KEY_FILE,
    Kind, LAYOUT, LAYOUT_PROGRESS, LAYOUTS, NODE, POLICIES, REMOVED, RUNS, SCRUB_POSITION, SECRET_FILES, SETTINGS_FILE,
    STAGED_CHANGES, USED_TICKETS,
};
use crate::trailer::{Catalog, Owner, Trailer, without_checksum};
use dunlin_model::base::{ClusterVersion, NodeId};
use dunlin_store::FileName;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The files of which release 0.2.0 writes two copies with a checksum.
const WITH_COPIES: [FileSpec; 3] = [LAYOUTS, LAYOUT_PROGRESS, POLICIES];

const ENDPOINT_SECRET_BYTES: usize = 72;
const REPORTER_PREFIX: &str = "reported by ";

/// Returns the owner if the file `node` has the old format and no valid second copy.
pub(crate) fn owner([first, second]: &[RawCopy; 2]) -> Option<Owner> {
    if second.as_ref().is_ok_and(|bytes| Trailer::decode(bytes).is_ok()) {
        return None;
    }
    member(&decode(&NODE, first.as_ref().ok()?)?, "owner")
}

/// Derives a catalog from the order in which release 0.2.0 creates its files.
pub(crate) fn catalog(names: &[FileName]) -> Catalog {
    let has = |file: &str| names.iter().any(|name| name.0.trim_end_matches(".copy") == file);
    let mut required = Vec::new();
    if [POLICIES.name, LAYOUTS.name, RUNS.name, SETTINGS_FILE, ADMIN_TOKEN_FILE].into_iter().any(has) {
        required.extend([NODE.name, LAYOUT.name]);
    }
    if has(LAYOUT_PROGRESS.name) {
        required.push(LAYOUTS.name);
    }
    if has(SETTINGS_FILE) {
        required.extend([AUTHORITY_FILE, CERTIFICATE_FILE, KEY_FILE, SECRET_FILES[0]]);
    }
    required.into_iter().map(|name| (name.into(), 0)).collect()
}

/// Corrects `reading` for the copies that release 0.2.0 may have written or deleted.
pub(crate) fn accept_old_formats(
    version: ClusterVersion,
    spec: &FileSpec,
    copies: &[RawCopy; 2],
    reading: &mut Reading,
) {
    if version >= ClusterVersion::V4 {
        return;
    }
    let [first, second] = copies;
    if spec.kind == Kind::Removable && *first == Err(Defect::Missing) {
        reading.value = None;
        reading.defects = [None, None];
        return;
    }
    let old_value = |copy: &RawCopy| decode(spec, copy.as_ref().ok()?);
    let [first_defect, second_defect] = &mut reading.defects;
    if WITH_COPIES.contains(spec) {
        if let Some(value) = old_value(second) {
            *second_defect = None;
            reading.value.get_or_insert(value);
            reading.copies_differ = true;
        }
    } else if *second_defect == Some(Defect::Missing) && (first_defect.is_none() || old_value(first).is_some()) {
        // Release 0.2.0 neither creates this second copy nor backs it up.
        *second_defect = None;
    }
    let expected = reading.value.as_ref().and_then(|value| first_copy(version, spec, value));
    if expected.is_some_and(|expected| *first == Ok(expected)) {
        *first_defect = None;
        reading.copies_differ = false;
    } else if let Some(value) = old_value(first)
        && (spec.kind != Kind::Constant || reading.value.as_ref().is_none_or(|verified| *verified == value))
    {
        *first_defect = None;
        reading.value = Some(value);
        reading.copies_differ = true;
    }
}

/// Returns the bytes of the first copy if release 0.2.0 needs another format than a JSON object.
pub(crate) fn first_copy(version: ClusterVersion, spec: &FileSpec, value: &str) -> Option<Vec<u8>> {
    if version >= ClusterVersion::V4 {
        return None;
    }
    let text = match *spec {
        ENDPOINT_SECRET => return member(value, "secret"),
        NODE => format!("{}\n", member::<String>(value, "owner")?),
        INCARNATION => member::<u64>(value, "incarnation")?.to_string(),
        SCRUB_POSITION => member::<u32>(value, "segment")?.to_string(),
        USED_TICKETS => member::<Value>(value, "entries")?.to_string(),
        REMOVED => member::<Option<NodeId>>(value, "reporter")?
            .map(|id| format!("{REPORTER_PREFIX}{id}\n"))
            .unwrap_or_default(),
        ADDRESSES => {
            let moved: BTreeMap<NodeId, String> = member(value, "moved")?;
            moved.iter().map(|(node, address)| format!("{node} {address}\n")).collect()
        }
        _ => return None,
    };
    Some(text.into_bytes())
}

/// Converts a file of release 0.2.0 to its value. Returns `None` for a damaged copy that has had a trailer.
fn decode(spec: &FileSpec, bytes: &[u8]) -> Option<String> {
    if *spec == ENDPOINT_SECRET {
        return (bytes.len() == ENDPOINT_SECRET_BYTES).then(|| json!({ "secret": bytes }).to_string());
    }
    let text = str::from_utf8(bytes).ok()?.trim();
    let value = match *spec {
        LAYOUT => return object_with(text.into(), "rows"),
        LAYOUTS => return object_with(without_format(without_checksum(text)?)? + "}", "reading"),
        LAYOUT_PROGRESS => return object_with(without_format(without_checksum(text)?)? + "}", "read_version"),
        POLICIES => return object_with(without_format(without_checksum(text)?)? + "}", "entries"),
        RUNS => return object_with(without_format(text)?, "history"),
        STAGED_CHANGES => return object_with(without_format(text)?, "staged"),
        NODE => json!({ "owner": Owner::try_from(text.to_owned()).ok()? }),
        INCARNATION => json!({ "incarnation": text.parse::<u64>().ok()? }),
        SCRUB_POSITION => json!({ "segment": text.parse::<u32>().ok()? }),
        USED_TICKETS => json!({ "entries": serde_json::from_str::<Vec<Value>>(text).ok()? }),
        REMOVED if text.is_empty() => json!({ "reporter": null }),
        REMOVED => json!({ "reporter": text.strip_prefix(REPORTER_PREFIX)?.parse::<NodeId>().ok()? }),
        ADDRESSES => {
            let mut moved = BTreeMap::new();
            for line in text.lines() {
                let (node, address) = line.split_once(' ')?;
                moved.insert(node.parse::<NodeId>().ok()?, address);
            }
            json!({ "moved": moved })
        }
        _ => return None,
    };
    Some(value.to_string())
}

fn without_format(text: &str) -> Option<String> {
    Some(format!("{{{}", text.strip_prefix(r#"{"format":1,"#)?))
}

/// Returns `text` if it is a JSON object with the member `name`, and without the remains of a trailer.
fn object_with(text: String, name: &str) -> Option<String> {
    let members: BTreeMap<String, IgnoredAny> = serde_json::from_str(&text).ok()?;
    let has_trailer = ["format", "state_file", "checksum"].iter().any(|name| members.contains_key(*name));
    (members.contains_key(name) && !has_trailer).then_some(text)
}

/// Returns the only member of the JSON object `value`.
fn member<T: DeserializeOwned>(value: &str, name: &str) -> Option<T> {
    serde_json::from_str::<BTreeMap<String, T>>(value).ok()?.remove(name)
}
