//! JSON Pointers (RFC 6901).

use serde::de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use std::fmt;

/// Maximum length of a pointer in bytes.
pub const MAX_POINTER_BYTES: usize = 512;

/// Maximum number of steps in a pointer. The JSON parser follows at most 128 levels.
pub const MAX_POINTER_DEPTH: usize = 32;

/// The path of a field in a JSON document, such as `/address/city`. The empty pointer is the whole document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Pointer {
    text: String,
    /// The unescaped member names or array positions.
    steps: Vec<String>,
}

/// Why a string is not a pointer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PointerError {
    /// The pointer is not empty and has no leading slash.
    #[error("a JSON Pointer must start with a slash, as in /city")]
    NoLeadingSlash,
    /// The tilde at this byte offset starts no valid escape.
    #[error("the ~ at offset {0} must be followed by 0 (for ~) or 1 (for /)")]
    InvalidEscape(usize),
    /// The pointer exceeds [`MAX_POINTER_BYTES`] or [`MAX_POINTER_DEPTH`].
    #[error("a JSON Pointer may have at most {MAX_POINTER_BYTES} bytes and {MAX_POINTER_DEPTH} steps")]
    TooLong,
}

/// The value is not a JSON document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NotJson;

impl Pointer {
    /// Returns the pointer as it was written.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the field, or `None` if the document lacks it. The rest of the document is only validated, which needs
    /// no allocation. Of two members with the same name, the last one counts.
    pub(super) fn select(&self, document: &[u8]) -> Result<Option<Value>, NotJson> {
        let mut parser = serde_json::Deserializer::from_str(std::str::from_utf8(document).map_err(|_| NotJson)?);
        let found = Select(&self.steps).deserialize(&mut parser).map_err(|_| NotJson)?;
        parser.end().map_err(|_| NotJson)?;
        Ok(found)
    }
}

impl TryFrom<String> for Pointer {
    type Error = PointerError;

    fn try_from(text: String) -> Result<Pointer, PointerError> {
        if text.len() > MAX_POINTER_BYTES || text.matches('/').count() > MAX_POINTER_DEPTH {
            return Err(PointerError::TooLong);
        }
        if !text.is_empty() && !text.starts_with('/') {
            return Err(PointerError::NoLeadingSlash);
        }
        let is_escape = |offset: usize| matches!(text.as_bytes().get(offset + 1), Some(b'0' | b'1'));
        if let Some((offset, _)) = text.match_indices('~').find(|(offset, _)| !is_escape(*offset)) {
            return Err(PointerError::InvalidEscape(offset));
        }
        let steps = text.split('/').skip(1).map(|step| step.replace("~1", "/").replace("~0", "~")).collect();
        Ok(Pointer { text, steps })
    }
}

impl From<Pointer> for String {
    fn from(pointer: Pointer) -> String {
        pointer.text
    }
}

/// Follows these steps while a document is parsed.
struct Select<'a>(&'a [String]);

impl<'de> DeserializeSeed<'de> for Select<'_> {
    type Value = Option<Value>;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Option<Value>, D::Error> {
        match self.0.split_first() {
            None => Value::deserialize(parser).map(Some),
            Some((step, rest)) => parser.deserialize_any(Step { step, rest }),
        }
    }
}

/// Enters one member of an object or one element of an array.
struct Step<'a> {
    step: &'a str,
    rest: &'a [String],
}

impl<'de> Visitor<'de> for Step<'_> {
    type Value = Option<Value>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Option<Value>, A::Error> {
        let mut found = None;
        while let Some(is_step) = members.next_key_seed(IsName(self.step))? {
            if is_step {
                found = members.next_value_seed(Select(self.rest))?;
            } else {
                members.next_value::<IgnoredAny>()?;
            }
        }
        Ok(found)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Option<Value>, A::Error> {
        // RFC 6901 allows neither a sign nor leading zeros.
        let wanted = self.step.parse::<usize>().ok().filter(|position| position.to_string() == self.step);
        let mut found = None;
        for position in 0.. {
            let element = if wanted == Some(position) {
                elements.next_element_seed(Select(self.rest))?.map(|selected| found = selected)
            } else {
                elements.next_element::<IgnoredAny>()?.map(drop)
            };
            if element.is_none() {
                break;
            }
        }
        Ok(found)
    }

    fn visit_unit<E: Error>(self) -> Result<Option<Value>, E> {
        Ok(None)
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<Option<Value>, E> {
        Ok(None)
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<Option<Value>, E> {
        Ok(None)
    }

    fn visit_u64<E: Error>(self, _: u64) -> Result<Option<Value>, E> {
        Ok(None)
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<Option<Value>, E> {
        Ok(None)
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<Option<Value>, E> {
        Ok(None)
    }
}

/// Compares the name of a member without copying it.
struct IsName<'a>(&'a str);

impl<'de> DeserializeSeed<'de> for IsName<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<bool, D::Error> {
        parser.deserialize_str(self)
    }
}

impl Visitor<'_> for IsName<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a member name")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<bool, E> {
        Ok(name == self.0)
    }
}
