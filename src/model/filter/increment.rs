//! Adds to an integer within a JSON document, and keeps all other bytes.

use super::json::Json;
use super::json_text::{Tokens, is_json, without_byte_order_mark};
use super::pointer::Pointer;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The content type of a value that an increment of a field creates.
pub const JSON_CONTENT_TYPE: &str = "application/json";

/// An addition to the signed 64-bit integer in a field. An absent field counts as 0.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FieldIncrement {
    pub(super) field: Pointer,
    pub(super) by: i64,
}

/// Why a field cannot be incremented.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum IncrementError {
    /// The value is malformed, or has a `Content-Encoding`.
    #[error("the value is not JSON, or is compressed")]
    NotJson,
    /// The field has another type, a fraction, or too many digits.
    #[error("the field to increment is not a signed 64-bit integer; store a fraction in a smaller unit, such as cents")]
    NotInteger,
    /// The sum is out of range.
    #[error("the sum would not be a signed 64-bit integer")]
    Overflow,
    /// The field is absent, and its path ends in an array or a scalar.
    #[error("the field to increment is absent, and can only be added to an object")]
    NoObject,
}

impl FieldIncrement {
    /// Returns an upper bound in bytes on the growth of a value and its content type.
    pub(super) fn bytes(&self) -> usize {
        JSON_CONTENT_TYPE.len() + nested(self.field.steps(), i64::MIN).len()
    }

    /// Returns the document for a key that has no value.
    pub(super) fn create(&self) -> String {
        nested(self.field.steps(), self.by)
    }

    /// Returns the document with the new number. An absent field becomes the last member of its object.
    pub(super) fn apply(&self, document: &[u8]) -> Result<String, IncrementError> {
        let text = std::str::from_utf8(document).ok().filter(|_| is_json(document)).ok_or(IncrementError::NotJson)?;
        let (mut tokens, missing) = self.locate(text);
        let found = tokens.value();
        let after = tokens.rest();
        let before = text.get(..text.len() - after.len() - found.len()).unwrap_or_default();
        let Some((name, inner)) = missing.split_first() else {
            let sum = integer(found).ok_or(IncrementError::NotInteger)?.checked_add(self.by);
            return Ok(format!("{before}{}{after}", sum.ok_or(IncrementError::Overflow)?));
        };
        let members = found.strip_suffix('}').ok_or(IncrementError::NoObject)?.trim_ascii_end();
        let end = found.get(members.len()..).unwrap_or_default();
        let comma = if members == "{" { "" } else { "," };
        Ok(format!("{before}{members}{comma}{}:{}{end}{after}", Value::from(name.as_str()), nested(inner, self.by)))
    }

    /// Returns the text of the field in a document that this increment has produced.
    pub(super) fn sum<'a>(&self, document: &'a str) -> &'a str {
        self.locate(document).0.value()
    }

    fn locate<'a>(&self, document: &'a str) -> (Tokens<'a>, &[String]) {
        let mark_bytes = document.len() - without_byte_order_mark(document.as_bytes()).len();
        self.field.locate(Tokens::of_valid(document.get(mark_bytes..).unwrap_or_default()))
    }
}

/// Returns the value of a JSON text that is an integer in any notation, such as `5`, `5.0` or `5e3`.
fn integer(text: &str) -> Option<i64> {
    if text.starts_with(['[', '{']) {
        return None;
    }
    match Json::parse(&mut Tokens::of_valid(text), 0) {
        Json::Number(number) => number.to_integer(),
        _ => None,
    }
}

/// Returns `number` within one object for each of the member `names`.
fn nested(names: &[String], number: i64) -> String {
    names.iter().rfold(number.to_string(), |inner, name| format!("{{{}:{inner}}}", Value::from(name.as_str())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn increment(field: &str, by: i64) -> FieldIncrement {
        FieldIncrement { field: Pointer::try_from(field.to_owned()).unwrap(), by }
    }

    #[test]
    fn only_the_digits_of_the_field_change() {
        for (template, field) in [
            ("\u{feff} {\r\n \"z\" : 1.10, \"\\u0061\" :\tN , \"y\": [1e400]\r\n}\n", "/a"),
            (r#"{"a": 1, "a": N, "b": {"a": 2}}"#, "/a"),
            (r#"{"a/b": [0, {"~": N}], "c": "}"}"#, "/a~1b/1/~0"),
            (" N\n", ""),
            ("N", "#"),
        ] {
            let increment = increment(field, 1);
            let changed = increment.apply(template.replace('N', "9").as_bytes()).unwrap();
            assert_eq!(changed, template.replace('N', "10"));
            assert_eq!(increment.sum(&changed), "10");
        }
    }

    #[test]
    fn absent_field_counts_as_zero() {
        for (document, field, expected) in [
            ("{ }", "/a", r#"{"a":-2 }"#),
            ("{\n \"b\": {}\n}\n", "/a", "{\n \"b\": {},\"a\":-2\n}\n"),
            (r#"[{"b": 1}]"#, "/0/a/\"", r#"[{"b": 1,"a":{"\"":-2}}]"#),
        ] {
            let increment = increment(field, -2);
            assert_eq!(increment.apply(document.as_bytes()).unwrap(), expected);
            assert!(expected.len() <= document.len() + increment.bytes());
        }
        assert_eq!(increment("/a/b", 3).create(), r#"{"a":{"b":3}}"#);
        for document in ["[]", "1", r#"{"a": null}"#, r#"{"a": [1]}"#, r#"{"a": "}"}"#] {
            assert_eq!(increment("/a/1", 1).apply(document.as_bytes()), Err(IncrementError::NoObject), "{document}");
        }
    }

    #[test]
    fn sum_is_exact_or_refused() {
        use IncrementError::{NotInteger, NotJson, Overflow};
        for (number, expected) in [
            ("9007199254740992", Ok("9007199254740993")),
            ("-9223372036854775808", Ok("-9223372036854775807")),
            ("5.00", Ok("6")),
            ("-0", Ok("1")),
            ("1.5e3", Ok("1501")),
            ("9223372036854775807", Err(Overflow)),
            ("9223372036854775808", Err(NotInteger)),
            ("1.5", Err(NotInteger)),
            ("1e-1", Err(NotInteger)),
            ("1e99999999999999999999", Err(NotInteger)),
            (r#""1""#, Err(NotInteger)),
            ("null", Err(NotInteger)),
            ("[1]", Err(NotInteger)),
            ("01", Err(NotJson)),
        ] {
            assert_eq!(increment("", 1).apply(number.as_bytes()), expected.map(String::from), "{number}");
        }
    }
}
