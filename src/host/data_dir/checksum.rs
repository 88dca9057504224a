//! A checksum as the last field of a JSON file. Nodes gossip these files, so a flipped bit could otherwise spread.

use xxhash_rust::xxh3::xxh3_64;

const FIELD: &str = r#","checksum":"#;

/// Adds the checksum to a non-empty JSON object.
pub(super) fn with_checksum(object: &str) -> String {
    let fields = object.strip_suffix('}').unwrap_or(object);
    format!("{fields}{FIELD}\"{:016x}\"}}", xxh3_64(fields.as_bytes()))
}

/// Returns whether `text` matches its checksum, or has none.
pub(super) fn is_intact(text: &str) -> bool {
    text.rsplit_once(FIELD).is_none_or(|(fields, _)| with_checksum(&format!("{fields}}}")) == text.trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_field_is_detected() {
        let text = with_checksum(r#"{"a":{"t/":1}}"#);
        assert!(is_intact(&text) && serde_json::from_str::<serde_json::Value>(&text).is_ok());
        assert!(!is_intact(&text.replace("t/", "u/")));
    }
}
