//! JSON (RFC 8259) that is kept as text.
//!
//! `serde_json` validates the text, but its `Value` cannot hold all valid JSON: it rounds numbers to 64 bits, and rejects
//! `1e999`, unpaired surrogates and deep nesting.

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use serde_json::Value;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

/// One valid JSON value, as it was written. Parse it from text to keep all digits of a number that exceeds 64 bits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JsonText(String);

impl JsonText {
    /// Returns the text, without surrounding whitespace.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the contents of a string, with U+FFFD for each unpaired surrogate, or `None` for another type.
    pub fn string(&self) -> Option<String> {
        self.0.starts_with('"').then(|| replace_surrogates(&unescape(&self.0)).into_owned())
    }

    /// Returns the elements of an array, or `None` for another type.
    pub fn elements(&self) -> Option<Vec<JsonText>> {
        let mut tokens = Tokens(self.0.strip_prefix('[')?);
        Some(std::iter::from_fn(|| tokens.has_item().then(|| JsonText(tokens.value().into()))).collect())
    }

    /// Returns the members of an object, or `None` for another type. Of two with the same name, the last one counts.
    pub fn members(&self) -> Option<BTreeMap<String, JsonText>> {
        self.some_members(usize::MAX, |_| true)
    }

    /// Like [`Self::members`], but after the first `count` names only those for which `is_needed` is true.
    pub fn some_members(&self, count: usize, is_needed: impl Fn(&str) -> bool) -> Option<BTreeMap<String, JsonText>> {
        let mut tokens = Tokens(self.0.strip_prefix('{')?);
        let mut members = BTreeMap::new();
        while tokens.has_item() {
            let name = replace_surrogates(&unescape(tokens.token())).into_owned();
            let value = tokens.value();
            if members.len() < count || members.contains_key(&name) || is_needed(&name) {
                members.insert(name, JsonText(value.into()));
            }
        }
        Some(members)
    }

    /// Returns the first name that two members of this object have. Nested objects are not examined.
    pub fn repeated_name(&self) -> Option<String> {
        let mut tokens = Tokens(self.0.strip_prefix('{')?);
        let mut names = BTreeSet::new();
        while tokens.has_item() {
            let name = replace_surrogates(&unescape(tokens.token())).into_owned();
            if let Some(repeated) = names.replace(name) {
                return Some(repeated);
            }
            tokens.value();
        }
        None
    }

    /// Returns the number of nested levels of arrays and objects.
    pub fn depth(&self) -> usize {
        self.tokens().skip_value()
    }

    pub(super) fn tokens(&self) -> Tokens<'_> {
        Tokens(&self.0)
    }
}

/// Returns whether `document` is valid JSON in UTF-8, with or without a byte-order mark.
pub fn is_json(document: &[u8]) -> bool {
    Tokens::of_document(document).is_some()
}

/// Counts the commas and opening brackets outside strings. A parsed tree needs memory for each.
pub fn count_elements(json: &[u8]) -> usize {
    let mut bytes = json.iter();
    let mut is_in_string = false;
    let mut count = 0;
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_in_string = !is_in_string,
            b',' | b'[' | b'{' if !is_in_string => count += 1,
            _ => {}
        }
    }
    count
}

impl FromStr for JsonText {
    type Err = serde_json::Error;

    fn from_str(text: &str) -> Result<JsonText, serde_json::Error> {
        serde_json::from_str(text).map(|IgnoredAny| JsonText(text.trim_ascii().into()))
    }
}

impl<T: Into<Value>> From<T> for JsonText {
    fn from(value: T) -> JsonText {
        JsonText(value.into().to_string())
    }
}

impl fmt::Display for JsonText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Serialize for JsonText {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for JsonText {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<JsonText, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// Removes a leading UTF-8 byte-order mark, which RFC 8259, section 8.1, allows a parser to ignore.
pub fn without_byte_order_mark(json: &[u8]) -> &[u8] {
    json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json)
}

/// The remainder of a valid JSON text, from a position between tokens. Commas and colons are not tokens.
#[derive(Debug, Clone)]
pub(super) struct Tokens<'a>(&'a str);

impl<'a> Tokens<'a> {
    /// Returns `None` if the document is not JSON.
    pub(super) fn of_document(document: &'a [u8]) -> Option<Self> {
        let text = std::str::from_utf8(without_byte_order_mark(document)).ok()?;
        serde_json::from_str(text).ok().map(|IgnoredAny| Tokens(text.trim_ascii()))
    }

    /// Starts at a text that is known to be valid.
    pub(super) fn of_valid(text: &'a str) -> Self {
        Tokens(text)
    }

    /// Returns the text that has not been consumed.
    pub(super) fn rest(&self) -> &'a str {
        self.0
    }

    /// Consumes a bracket, a string with its quotes, or another scalar. The result is empty at the end of the text.
    pub(super) fn token(&mut self) -> &'a str {
        self.skip_separators();
        let mut bytes = self.0.bytes();
        let length = match bytes.next() {
            Some(b'[' | b']' | b'{' | b'}') => 1,
            Some(b'"') => {
                while bytes.find(|byte| matches!(byte, b'"' | b'\\')) == Some(b'\\') {
                    bytes.next();
                }
                self.0.len() - bytes.len()
            }
            _ => 1 + bytes.take_while(|byte| !matches!(byte, b',' | b']' | b'}' | ..=b' ')).count(),
        };
        let (token, rest) = self.0.split_at_checked(length).unwrap_or_default();
        self.0 = rest;
        token
    }

    /// Returns whether the current array or object has another item. If not, consumes its closing bracket.
    pub(super) fn has_item(&mut self) -> bool {
        self.skip_separators();
        let Some(rest) = self.0.strip_prefix([']', '}']) else { return !self.0.is_empty() };
        self.0 = rest;
        false
    }

    /// Consumes one value without recursion, and returns its depth.
    pub(super) fn skip_value(&mut self) -> usize {
        let mut depth = 0_usize;
        let mut max_depth = 0;
        loop {
            match self.token() {
                "[" | "{" => depth += 1,
                "]" | "}" | "" => depth = depth.saturating_sub(1),
                _ => {}
            }
            if depth == 0 {
                return max_depth;
            }
            max_depth = max_depth.max(depth);
        }
    }

    /// Consumes one value, and returns its text.
    pub(super) fn value(&mut self) -> &'a str {
        self.skip_separators();
        let start = self.0;
        self.skip_value();
        start.get(..start.len() - self.0.len()).unwrap_or_default()
    }

    fn skip_separators(&mut self) {
        self.0 = self.0.trim_start_matches(|character| matches!(character, ',' | ':' | ..=' '));
    }
}

/// Returns the contents of a string token in WTF-8, which extends UTF-8 to unpaired surrogates.
pub(super) fn unescape(token: &str) -> Cow<'_, [u8]> {
    if token.contains('\\') {
        return serde_json::from_str::<ByteBuf>(token).unwrap_or_default().into_vec().into();
    }
    token.trim_matches('"').as_bytes().into()
}

/// Converts WTF-8 to UTF-8, with one U+FFFD for each unpaired surrogate.
pub(super) fn replace_surrogates(text: &[u8]) -> Cow<'_, str> {
    // A surrogate has three bytes, of which the first is 0xED.
    let replacement = |invalid: &[u8]| if invalid.starts_with(&[0xed]) { "\u{fffd}" } else { "" };
    let replaced = |_| text.utf8_chunks().flat_map(|chunk| [chunk.valid(), replacement(chunk.invalid())]).collect();
    std::str::from_utf8(text).map_or_else(replaced, Cow::Borrowed)
}

/// Returns the size in bytes that a stored value has in a JSON response: as the contents of a string if it is UTF-8, and
/// otherwise as base64. That can be six times its own size, so limits on responses must count this.
pub fn json_bytes(value: &[u8]) -> usize {
    if str::from_utf8(value).is_err() {
        return value.len().div_ceil(3) * 4;
    }
    let escaped = |byte: &u8| match byte {
        b'"' | b'\\' | b'\x08' | b'\t' | b'\n' | b'\x0c' | b'\r' => 2,
        ..b' ' => 6,
        _ => 1,
    };
    value.iter().map(escaped).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn json_bytes_are_those_that_serde_json_writes(text in "(?s)[\\x00-\\x7f\\u{e9}\\u{2028}]{0,20}") {
            let written = serde_json::to_string(&text).unwrap();
            proptest::prop_assert_eq!(json_bytes(text.as_bytes()), written.len() - "\"\"".len());
        }
    }

    #[test]
    fn bytes_that_are_not_text_count_as_base64() {
        assert_eq!([&b"\xff"[..], b"\xff\0\0", b"\xff\0\0\0"].map(json_bytes), [4, 4, 8]);
    }

    #[test]
    fn strings_count_as_one_element() {
        assert_eq!(count_elements(br#"{"a,\"[":["\\",[1,2]]}"#), 5);
    }
}
