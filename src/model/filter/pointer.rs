//! JSON Pointers (RFC 6901).

use super::json::Json;
use super::json_text::{Tokens, unescape};
use serde::{Deserialize, Serialize};

/// Maximum length of a pointer in bytes.
pub const MAX_POINTER_BYTES: usize = 512;

/// Maximum number of steps in a pointer.
pub const MAX_POINTER_DEPTH: usize = 32;

/// The whole document, as a URI fragment. An index or an order on it uses the JSON value, whereas the empty pointer uses
/// the bytes.
pub(super) const WHOLE_DOCUMENT: &str = "#";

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

    /// Returns the equivalent pointer for a condition, in the form that nodes of all cluster versions accept.
    #[must_use]
    pub fn for_condition(mut self) -> Pointer {
        if self.text == WHOLE_DOCUMENT {
            self.text.clear();
        }
        self
    }

    /// Returns the field, or `None` if the document lacks it. Of two members with the same name, the last one counts.
    pub(super) fn select(&self, document: &[u8]) -> Result<Option<Json>, NotJson> {
        let (mut field, missing) = self.locate(Tokens::of_document(document).ok_or(NotJson)?);
        Ok(missing.is_empty().then(|| Json::parse(&mut field, 0)))
    }

    /// Returns the position of the innermost value on the way to the field, and the steps that this value lacks.
    pub(super) fn locate<'a>(&self, mut document: Tokens<'a>) -> (Tokens<'a>, &[String]) {
        find(&mut document, &self.steps)
    }

    pub(super) fn steps(&self) -> &[String] {
        &self.steps
    }
}

impl TryFrom<String> for Pointer {
    type Error = PointerError;

    fn try_from(text: String) -> Result<Pointer, PointerError> {
        if text.len() > MAX_POINTER_BYTES || text.matches('/').count() > MAX_POINTER_DEPTH {
            return Err(PointerError::TooLong);
        }
        if text != WHOLE_DOCUMENT {
            check_syntax(&text)?;
        }
        let steps = text.split('/').skip(1).map(unescape_step).collect();
        Ok(Pointer { text, steps })
    }
}

impl From<Pointer> for String {
    fn from(pointer: Pointer) -> String {
        pointer.text
    }
}

/// Checks a pointer of any length.
pub(super) fn check_syntax(text: &str) -> Result<(), PointerError> {
    if !text.is_empty() && !text.starts_with('/') {
        return Err(PointerError::NoLeadingSlash);
    }
    let is_escape = |offset: usize| matches!(text.as_bytes().get(offset + 1), Some(b'0' | b'1'));
    if let Some((offset, _)) = text.match_indices('~').find(|(offset, _)| !is_escape(*offset)) {
        return Err(PointerError::InvalidEscape(offset));
    }
    Ok(())
}

/// Returns the member name that one step of a pointer stands for.
pub(super) fn unescape_step(step: &str) -> String {
    step.replace("~1", "/").replace("~0", "~")
}

/// Returns the array position that a step stands for. RFC 6901 allows neither a sign nor leading zeros.
pub(super) fn array_index(step: &str) -> Option<usize> {
    step.parse().ok().filter(|_| step == "0" || !step.starts_with(['0', '+']))
}

/// Consumes one value. The result is that of [`Pointer::locate`].
fn find<'a, 's>(tokens: &mut Tokens<'a>, steps: &'s [String]) -> (Tokens<'a>, &'s [String]) {
    let mut found = (tokens.clone(), steps);
    let Some((step, rest)) = steps.split_first() else {
        tokens.skip_value();
        return found;
    };
    let is_object = match tokens.token() {
        "{" => true,
        "[" => false,
        _ => return found,
    };
    let index = array_index(step);
    let mut position = 0;
    while tokens.has_item() {
        let is_step = if is_object { unescape(tokens.token()) == step.as_bytes() } else { index == Some(position) };
        if is_step {
            found = find(tokens, rest);
        } else {
            tokens.skip_value();
        }
        position += 1;
    }
    found
}
