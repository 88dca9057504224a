//! The lines of an export. Each key has one line with its values and its namespaces.
//!
//! An export has text in `value`, and other bytes in `value_b64`. A backup has only the latter.
//!
//! A large value has `size` in place of them, and its bytes are in part lines that precede the line of its key.
//! No line is therefore much larger than a part, and an export that is cut off cannot yield half a value.

use anyhow::{Context, Result, anyhow, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use dunlin_api::{self as api, Item, LOCK_TYPE, bytes_of};
use dunlin_client::{Upload, UploadOptions};
use dunlin_model::filter::without_byte_order_mark;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::time::SystemTime;

/// False in the line of an eventual key whose value has the content type of locks.
const LOCK_FIELD: &str = "lock";

/// Fields that describe one value, and would have no effect next to `siblings` or `part`.
const VALUE_FIELDS: [&str; 6] = ["value_b64", "content_type", "metadata", "headers", "ttl", "expires_at"];

/// A parsed line.
pub(crate) enum Line {
    Entry(Entry),
    Part(Part),
}

/// A key with its values.
pub(crate) struct Entry {
    pub(crate) key: Vec<u8>,
    /// Newest first.
    pub(super) siblings: Vec<Sibling>,
}

/// One value of a key.
pub(super) struct Sibling {
    pub(super) content: Content,
    pub(super) content_type: String,
    pub(super) metadata: BTreeMap<String, String>,
    pub(super) headers: BTreeMap<String, String>,
    pub(super) expiry: Expiry,
}

/// When a value expires.
pub(super) enum Expiry {
    Never,
    At(SystemTime),
    /// The `ttl` parameter of the write. Without it, the default of the namespace applies.
    Ttl(Option<String>),
}

/// The bytes of a value.
pub(super) enum Content {
    Inline(Bytes),
    /// The bytes are in part lines. An import sets `upload` once it has stored all of them.
    InParts {
        size: u64,
        upload: Option<Upload>,
    },
    /// The cluster had lost some of the bytes at the time of the export.
    Incomplete,
}

/// A part of a large value.
pub(crate) struct Part {
    pub(super) key: Vec<u8>,
    /// The position of the value among the siblings of its key.
    pub(super) sibling: usize,
    /// The position of the part in the value, in bytes.
    pub(super) offset: u64,
    pub(super) bytes: Vec<u8>,
    /// The content type, metadata and stored headers of the value.
    pub(super) options: UploadOptions,
}

#[derive(Deserialize)]
struct EncodedSibling {
    value: Option<String>,
    value_b64: Option<String>,
    size: Option<u64>,
    #[serde(default)]
    incomplete: bool,
    content_type: Option<String>,
    #[serde(default)]
    metadata: BTreeMap<String, String>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    expires_at: Option<String>,
    ttl: Option<Value>,
}

#[derive(Deserialize)]
struct EncodedPart {
    sibling: usize,
    offset: u64,
    bytes_b64: String,
    content_type: Option<String>,
    #[serde(default)]
    metadata: BTreeMap<String, String>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
}

impl Line {
    pub(crate) fn key(&self) -> &[u8] {
        match self {
            Line::Entry(Entry { key, .. }) | Line::Part(Part { key, .. }) => key,
        }
    }

    /// Parses a line. The error describes what is wrong with it.
    pub(crate) fn parse(line: &[u8]) -> Result<Line> {
        Line::from_json(parse_json(line)?)
    }

    /// Like [`Self::parse`], for the result of [`parse_json`].
    pub(super) fn from_json(mut line: Value) -> Result<Line> {
        let key = key_bytes(&line).context("missing or invalid key")?;
        if line.get("key").is_some_and(Value::is_string) && line.get("key_b64").is_some_and(Value::is_string) {
            bail!("expected either key or key_b64");
        }
        if let Some(name) = VALUE_FIELDS.into_iter().find(|name| line.get(*name).is_some()) {
            bail!(
                "the line of an export cannot have {name}; each sibling has its own value, attributes and expires_at"
            );
        }
        if let Some(part) = line.get_mut("part").map(Value::take) {
            let EncodedPart { sibling, offset, bytes_b64, content_type, metadata, headers } =
                serde_json::from_value(part).map_err(|error| anyhow!("invalid part field: {error}"))?;
            let bytes = STANDARD.decode(bytes_b64).map_err(|_| anyhow!("bytes_b64 is not base64"))?;
            let options = UploadOptions { content_type, metadata, headers, ttl: None };
            return Ok(Line::Part(Part { key, sibling, offset, bytes, options }));
        }
        let siblings = line.get_mut("siblings").map(Value::take).context("missing siblings field")?;
        let siblings: Vec<EncodedSibling> =
            serde_json::from_value(siblings).map_err(|error| anyhow!("invalid siblings field: {error}"))?;
        let mut siblings: Vec<_> = siblings.into_iter().map(EncodedSibling::decode).collect::<Result<_, _>>()?;
        // The commands of release 0.3.0 do not omit locks.
        let has_lock_type = matches!(siblings.as_slice(), [Sibling { content_type, .. }] if content_type == LOCK_TYPE);
        if has_lock_type && line.get(LOCK_FIELD) != Some(&Value::Bool(false)) {
            siblings.clear();
        }
        Ok(Line::Entry(Entry { key, siblings }))
    }
}

impl Entry {
    /// Returns whether a value has not expired at `time`.
    pub(crate) fn is_live_at(&self, time: SystemTime) -> bool {
        self.siblings.iter().any(|sibling| sibling.is_live_at(time))
    }

    /// Returns the size of the values that are in memory.
    pub(super) fn inline_bytes(&self) -> usize {
        self.siblings.iter().filter_map(Sibling::inline).map(Bytes::len).sum()
    }

    /// Returns whether a sibling never expires.
    pub(crate) fn is_permanent(&self) -> bool {
        self.siblings.iter().any(|sibling| matches!(sibling.expiry, Expiry::Never))
    }

    /// Returns whether the cluster had lost a part of one of the values.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.siblings.iter().any(|sibling| matches!(sibling.content, Content::Incomplete))
    }
}

impl Sibling {
    pub(super) fn inline(&self) -> Option<&Bytes> {
        match &self.content {
            Content::Inline(value) => Some(value),
            Content::InParts { .. } | Content::Incomplete => None,
        }
    }

    /// Returns whether the value has not expired at `time`.
    pub(super) fn is_live_at(&self, time: SystemTime) -> bool {
        match self.expiry {
            Expiry::At(at) => at > time,
            Expiry::Never | Expiry::Ttl(_) => true,
        }
    }
}

impl EncodedSibling {
    fn decode(self) -> Result<Sibling> {
        let EncodedSibling { value, value_b64, size, incomplete, content_type, metadata, headers, expires_at, ttl } =
            self;
        if ttl.is_some() {
            bail!("a sibling cannot have a ttl; use expires_at");
        }
        let expiry = match expires_at.as_deref().map(api::parse_time) {
            None => Expiry::Never,
            Some(Ok(at)) => Expiry::At(at),
            Some(Err(error)) => bail!("expires_at: {error}"),
        };
        let content = match (value, value_b64, size) {
            _ if incomplete => Content::Incomplete,
            (Some(text), None, _) => Content::Inline(text.into()),
            (None, Some(value), _) => {
                Content::Inline(STANDARD.decode(value).map_err(|_| anyhow!("value_b64 is not base64"))?.into())
            }
            (None, None, Some(size)) => Content::InParts { size, upload: None },
            _ => bail!("invalid siblings field: expected either `value` or `value_b64`"),
        };
        Ok(Sibling { content, content_type: content_type.unwrap_or_default(), metadata, headers, expiry })
    }
}

pub(super) fn parse_json(line: &[u8]) -> Result<Value> {
    serde_json::from_slice(without_byte_order_mark(line)).map_err(|error| anyhow!("invalid JSON: {error}"))
}

/// Returns whether the key is a lock. A copy of it could only block clients, or give the lock a second holder.
pub(crate) fn is_lock(item: &Item) -> bool {
    item.content_type == LOCK_TYPE && item.revision.is_some()
}

/// Returns the versions of a listing item that an export contains. The value of the item itself has an empty id.
pub(super) fn versions_of(item: &Item) -> Vec<api::Sibling> {
    // An item has a value of its own if a GET returns one. Importing its other versions would create a conflict.
    let is_conflict = item.value.is_none() && item.value_b64.is_none() && item.truncated.is_none();
    let Item {
        value, value_b64, truncated, size, content_type, modified, expires_at, metadata, headers, versions, ..
    } = item.clone();
    let own = api::Sibling {
        id: String::new(),
        value,
        value_b64,
        truncated,
        size,
        content_type,
        modified,
        expires_at,
        node: None,
        metadata,
        headers,
    };
    match versions {
        Some(versions) if is_conflict => versions,
        _ => vec![own],
    }
}

/// Converts a version into a sibling of a line. The value becomes base64, and cluster-specific fields are dropped. A
/// large value, which a listing omits, has its size instead.
pub(super) fn encode_version(version: &api::Sibling) -> Map<String, Value> {
    let value_b64 = version.value.as_ref().map(|text| STANDARD.encode(text)).or_else(|| version.value_b64.clone());
    present([
        ("size", json!(value_b64.is_none().then_some(version.size))),
        ("value_b64", value_b64.into()),
        ("content_type", json!(version.content_type)),
        ("metadata", json!(version.metadata)),
        ("headers", json!(version.headers)),
        ("modified", json!(version.modified)),
        ("expires_at", json!(version.expires_at)),
    ])
}

/// Replaces the base64 in the siblings of a line by text, wherever people can read that.
pub(super) fn show_text(line: &mut Value) {
    let siblings = line.get_mut("siblings").and_then(Value::as_array_mut);
    for sibling in siblings.into_iter().flatten().filter_map(Value::as_object_mut) {
        if let Some(bytes) = sibling.get("value_b64").and_then(|value| STANDARD.decode(value.as_str()?).ok())
            && let Ok(text) = String::from_utf8(bytes)
            && text.chars().all(|character| !character.is_control() || character.is_ascii_whitespace())
        {
            sibling.remove("value_b64");
            sibling.insert("value".into(), text.into());
        }
    }
}

/// Returns the line of a listing item with its encoded `siblings`.
pub(super) fn key_line(item: &Item, siblings: Vec<Value>) -> Value {
    let mut line = line_with(item, "siblings", siblings.into());
    if let Some(fields) = line.as_object_mut().filter(|_| item.content_type == LOCK_TYPE && !is_lock(item)) {
        fields.insert(LOCK_FIELD.into(), false.into());
    }
    line
}

/// Returns the line of a listing item, and whether an export needs no part lines besides it.
pub(crate) fn line_of(item: &Item) -> (Value, bool) {
    let siblings: Vec<Value> = versions_of(item).iter().map(|version| encode_version(version).into()).collect();
    let is_whole = siblings.iter().all(|sibling| sibling.get("value_b64").is_some());
    (key_line(item, siblings), is_whole)
}

/// Returns the line for the `bytes` at `offset` of `version`, which is at `position` among the item's siblings.
pub(super) fn part_line(item: &Item, version: &api::Sibling, position: usize, offset: u64, bytes: &[u8]) -> Value {
    let part = present([
        ("content_type", json!(version.content_type)),
        ("metadata", json!(version.metadata)),
        ("headers", json!(version.headers)),
        ("sibling", position.into()),
        ("offset", offset.into()),
        ("bytes_b64", STANDARD.encode(bytes).into()),
    ]);
    line_with(item, "part", part.into())
}

fn line_with(item: &Item, name: &str, value: Value) -> Value {
    present([("key", json!(item.key)), ("key_b64", json!(item.key_b64)), (name, value)]).into()
}

/// Returns the fields that are neither null nor an empty object.
fn present<const N: usize>(fields: [(&str, Value); N]) -> Map<String, Value> {
    let fields = fields.into_iter().filter(|(_, field)| !field.is_null() && *field != json!({}));
    fields.map(|(name, field)| (name.to_owned(), field)).collect()
}

/// Returns the key of a line.
pub(crate) fn key_bytes(line: &Value) -> Option<Vec<u8>> {
    let text = |name| line.get(name).and_then(Value::as_str);
    bytes_of(text("key"), text("key_b64"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line_of(item: &Value) -> Value {
        let item = &Item::deserialize(item).unwrap();
        key_line(item, versions_of(item).iter().map(|version| encode_version(version).into()).collect())
    }

    #[test]
    fn export_line_has_base64_values_and_no_context() {
        let (old, new) = ("2026-01-01T00:00:00.123Z", "2027-01-01T00:00:00.000Z");
        let one = json!({"key": "k", "size": 1, "siblings": 1, "context": "t", "value": "x",
            "content_type": "text/plain", "modified": old, "metadata": {"a": "b"}});
        let sibling =
            json!({"value_b64": "eA==", "content_type": "text/plain", "modified": old, "metadata": {"a": "b"}});
        assert_eq!(line_of(&one), json!({"key": "k", "siblings": [sibling]}));
        let two = json!({"key_b64": "/w==", "siblings": 2, "size": 1, "content_type": "t", "modified": old, "versions": [
            {"id": "1", "size": 1, "value_b64": "/w==", "content_type": "t", "modified": old, "expires_at": null, "node": "n"},
            {"id": "2", "size": 0, "value": "", "content_type": "t", "modified": new, "expires_at": new}]});
        let line = line_of(&two);
        assert_eq!(line["siblings"][0], json!({"value_b64": "/w==", "content_type": "t", "modified": old}));
        assert_eq!((&line["siblings"][1]["value_b64"], &line["siblings"][1]["expires_at"]), (&json!(""), &json!(new)));
        assert_eq!(key_bytes(&line), Some(vec![0xff]));
        let large =
            json!({"key": "k", "size": 9, "truncated": true, "siblings": 1, "content_type": "t", "modified": old});
        assert_eq!(line_of(&large)["siblings"], json!([{"size": 9, "content_type": "t", "modified": old}]));
    }

    #[test]
    fn field_without_effect_is_rejected() {
        for name in ["ttl", "content_type", "key_b64"] {
            let mut line = json!({"key": "k", "siblings": [{"value_b64": ""}]});
            line[name] = json!("eA==");
            assert!(Line::parse(line.to_string().as_bytes()).is_err(), "{name}");
        }
    }

    #[test]
    fn malformed_sibling_is_rejected() {
        let parse = |sibling: Value| Line::parse(json!({"key": "k", "siblings": [sibling]}).to_string().as_bytes());
        let Ok(Line::Entry(entry)) = parse(json!({"value_b64": "eA==", "expires_at": "2096-02-29T00:00:00.500Z"}))
        else {
            panic!("the line is valid");
        };
        let Expiry::At(expires_at) = entry.siblings[0].expiry else { panic!("the value expires") };
        let expires_at = expires_at.duration_since(std::time::UNIX_EPOCH).unwrap();
        assert_eq!(expires_at.as_millis(), 3_981_312_000_500);
        for wrong in [
            json!({"value": "x", "value_b64": "eA=="}),
            json!({"value_b64": "?"}),
            json!({"value_b64": "", "ttl": 5}),
            json!({"value_b64": "", "expires_at": "tomorrow"}),
            json!({"value_b64": "", "expires_at": "2026-13-01T00:00:00Z"}),
            json!({"value_b64": "", "metadata": {"a": 1}}),
        ] {
            assert!(parse(wrong.clone()).is_err(), "{wrong}");
        }
    }
}
