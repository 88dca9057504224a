//! One line of an export: a key with its values.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::time::SystemTime;

/// A parsed line.
pub(crate) struct Entry {
    pub(super) key: Vec<u8>,
    /// Newest first.
    pub(super) siblings: Vec<Sibling>,
}

/// One value of a key.
pub(super) struct Sibling {
    pub(super) value: Bytes,
    pub(super) content_type: String,
    pub(super) metadata: BTreeMap<String, String>,
    pub(super) expires_at: Option<SystemTime>,
}

#[derive(Deserialize)]
struct EncodedSibling {
    value_b64: String,
    content_type: Option<String>,
    #[serde(default)]
    metadata: BTreeMap<String, String>,
    expires_at: Option<String>,
}

impl Entry {
    /// Parses a line. The error describes what is wrong with it.
    pub(crate) fn parse(line: &[u8]) -> Result<Entry, String> {
        let mut line: Value = serde_json::from_slice(line).map_err(|error| format!("invalid JSON: {error}"))?;
        let key = key_bytes(&line).ok_or("missing or invalid key")?;
        let siblings = line.get_mut("siblings").map(Value::take).ok_or("missing siblings field")?;
        let siblings: Vec<EncodedSibling> =
            serde_json::from_value(siblings).map_err(|error| format!("invalid siblings field: {error}"))?;
        Ok(Entry { key, siblings: siblings.into_iter().map(EncodedSibling::decode).collect::<Result<_, _>>()? })
    }
}

impl EncodedSibling {
    fn decode(self) -> Result<Sibling, &'static str> {
        let EncodedSibling { value_b64, content_type, metadata, expires_at } = self;
        let expires_at = expires_at.as_deref().map(humantime::parse_rfc3339).transpose();
        Ok(Sibling {
            value: STANDARD.decode(value_b64).map_err(|_| "value_b64 is not base64")?.into(),
            content_type: content_type.unwrap_or_default(),
            metadata,
            expires_at: expires_at.map_err(|_| "expires_at is not an RFC 3339 timestamp in UTC")?,
        })
    }
}

/// Converts a listing item into a line. Values become base64, and cluster-specific fields
/// are dropped. Returns `None` if the item lacks a value.
pub(super) fn line_of(item: &Value) -> Option<Value> {
    // An item has a value of its own if a GET returns one. Importing its other versions would create a conflict.
    let is_conflict = item.get("value").or(item.get("value_b64")).is_none();
    let versions = item.get("versions").and_then(Value::as_array).filter(|_| is_conflict);
    let versions = versions.map_or(std::slice::from_ref(item), Vec::as_slice);
    let mut line = key_fields(item);
    line.insert("siblings".into(), versions.iter().map(encode_version).collect::<Option<_>>()?);
    Some(Value::Object(line))
}

fn encode_version(version: &Value) -> Option<Value> {
    let value = match version.get("value").and_then(Value::as_str) {
        Some(text) => STANDARD.encode(text).into(),
        None => version.get("value_b64")?.clone(),
    };
    let mut encoded = Map::from_iter([("value_b64".to_owned(), value)]);
    for name in ["content_type", "metadata", "modified", "expires_at"] {
        let field = version.get(name).filter(|field| !field.is_null() && **field != json!({}));
        encoded.extend(field.map(|field| (name.to_owned(), field.clone())));
    }
    Some(Value::Object(encoded))
}

/// Returns the `key` or `key_b64` field of a listing item.
pub(super) fn key_fields(item: &Value) -> Map<String, Value> {
    ["key", "key_b64"].into_iter().filter_map(|name| Some((name.to_owned(), item.get(name)?.clone()))).collect()
}

/// Returns the key of a listing item or a line.
pub(super) fn key_bytes(item: &Value) -> Option<Vec<u8>> {
    match item.get("key").and_then(Value::as_str) {
        Some(key) => Some(key.as_bytes().to_vec()),
        None => STANDARD.decode(item.get("key_b64")?.as_str()?).ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn export_line_has_base64_values_and_no_context() {
        let one = json!({"key": "k", "size": 1, "siblings": 1, "context": "t", "value": "x",
            "content_type": "text/plain", "modified": "m", "metadata": {"a": "b"}});
        let sibling =
            json!({"value_b64": "eA==", "content_type": "text/plain", "modified": "m", "metadata": {"a": "b"}});
        assert_eq!(line_of(&one), Some(json!({"key": "k", "siblings": [sibling]})));
        let two = json!({"key_b64": "/w==", "siblings": 2, "versions": [
            {"id": "1", "value_b64": "/w==", "content_type": "t", "modified": "m", "expires_at": null, "node": "n"},
            {"id": "2", "value": "", "content_type": "t", "modified": "n", "expires_at": "e"}]});
        let line = line_of(&two).unwrap();
        assert_eq!(line["siblings"][0], json!({"value_b64": "/w==", "content_type": "t", "modified": "m"}));
        assert_eq!((&line["siblings"][1]["value_b64"], &line["siblings"][1]["expires_at"]), (&json!(""), &json!("e")));
        assert_eq!(key_bytes(&line), Some(vec![0xff]));
        assert_eq!(line_of(&json!({"key": "k", "size": 9, "truncated": true})), None);
    }

    #[test]
    fn malformed_sibling_is_rejected() {
        let parse = |sibling: Value| Entry::parse(json!({"key": "k", "siblings": [sibling]}).to_string().as_bytes());
        let entry = parse(json!({"value_b64": "eA==", "expires_at": "2096-02-29T00:00:00.500Z"})).unwrap();
        let expires_at = entry.siblings[0].expires_at.unwrap().duration_since(std::time::UNIX_EPOCH).unwrap();
        assert_eq!(expires_at.as_millis(), 3_981_312_000_500);
        for wrong in [
            json!({"value": "x"}),
            json!({"value_b64": "?"}),
            json!({"value_b64": "", "expires_at": "tomorrow"}),
            json!({"value_b64": "", "expires_at": "2026-13-01T00:00:00Z"}),
            json!({"value_b64": "", "metadata": {"a": 1}}),
        ] {
            assert!(parse(wrong.clone()).is_err(), "{wrong}");
        }
    }
}
