//! A JSON document that is parsed only where a patch changes it.
//!
//! The `json-patch` library works on a [`Value`], which would round numbers and sort members. So the tree uses that type
//! with another meaning:
//!
//! - A string is a *leaf*: the unparsed text of any JSON value.
//! - An array or an object has been *expanded* from a leaf.
//! - Member names and pointers are in the form that [`canonical`] returns.

use super::json_text::Tokens;
use super::patch::PatchError;
use serde_json::{Map, Value};

/// The member of an expanded object that lists the names in their order. No canonical name has an unescaped quote.
pub(super) const ORDER: &str = "\"";

/// A patch may process its input this many times, plus a fixed number of bytes. This bounds its time on a shard thread,
/// and the memory of repeated copies.
const MAX_PASSES: usize = 16;
const BASE_BYTES: usize = 64 << 10;

/// Allocating an element or a member counts as this many bytes.
const BYTES_PER_ITEM: usize = 8;

/// Shifting this many elements of an array counts as one byte.
const SHIFTS_PER_BYTE: usize = 16;

/// Expands and collapses trees, until it has processed a limited number of bytes.
pub(super) struct Expander {
    remaining_bytes: usize,
}

impl Expander {
    pub(super) fn for_input(bytes: usize) -> Expander {
        Expander { remaining_bytes: BASE_BYTES + MAX_PASSES * bytes }
    }

    /// Parses one level of a leaf that is an array or an object. Of two members with the same name, the last one counts.
    pub(super) fn expand(&mut self, node: &mut Value) -> Result<(), PatchError> {
        let Value::String(text) = node else { return Ok(()) };
        let mut tokens = Tokens::of_valid(text);
        self.charge(text.len())?;
        match tokens.token() {
            "[" => {
                let mut elements = Vec::new();
                while tokens.has_item() {
                    self.charge(BYTES_PER_ITEM)?;
                    elements.push(tokens.value().into());
                }
                *node = Value::Array(elements);
            }
            "{" => {
                let mut members = Map::new();
                let mut order = Vec::new();
                while tokens.has_item() {
                    self.charge(BYTES_PER_ITEM)?;
                    let name = canonical(tokens.token()).unwrap_or_default();
                    order.push(name.as_str().into());
                    members.insert(name, tokens.value().into());
                }
                members.insert(ORDER.into(), Value::Array(order));
                *node = Value::Object(members);
            }
            _ => {}
        }
        Ok(())
    }

    /// Expands the parents of `pointer`, as far as they exist. A member that is then added there becomes the last one.
    pub(super) fn expand_parents(&mut self, mut node: &mut Value, pointer: &str) -> Result<(), PatchError> {
        for step in pointer.split('/').skip(1) {
            self.expand(node)?;
            self.charge(node.as_array().map_or(0, Vec::len) / SHIFTS_PER_BYTE)?;
            if let Some(Value::Array(order)) = node.get_mut(ORDER) {
                order.push(step.replace("~1", "/").replace("~0", "~").into());
            }
            let Some(child) = node.pointer_mut(&format!("/{step}")) else { break };
            node = child;
        }
        Ok(())
    }

    /// Turns the value at `pointer` into a leaf, and returns its text. Returns `None` if it does not exist.
    pub(super) fn collapse(&mut self, root: &mut Value, pointer: &str) -> Result<Option<String>, PatchError> {
        self.expand_parents(root, pointer)?;
        let Some(node) = root.pointer_mut(pointer) else { return Ok(None) };
        let text = into_text(node.take());
        self.charge(text.len())?;
        *node = text.as_str().into();
        Ok(Some(text))
    }

    fn charge(&mut self, bytes: usize) -> Result<(), PatchError> {
        self.remaining_bytes = self.remaining_bytes.checked_sub(bytes).ok_or(PatchError::TooExpensive)?;
        Ok(())
    }
}

/// Returns a JSON string without its quotes and unnecessary escapes, or `None` for another type.
pub(super) fn canonical(text: &str) -> Option<String> {
    let unquoted = |text: &str| Some(text.strip_prefix('"')?.strip_suffix('"')?.to_owned());
    // A string with an unpaired surrogate cannot be decoded, and stays as it is.
    if text.contains('\\')
        && let Ok(decoded) = serde_json::from_str::<String>(text)
    {
        return unquoted(&Value::String(decoded).to_string());
    }
    unquoted(text)
}

/// Returns the JSON text of a tree.
pub(super) fn into_text(node: Value) -> String {
    let mut text = String::new();
    write(node, &mut text);
    text
}

fn write(node: Value, text: &mut String) {
    let mut separator = "";
    match node {
        Value::String(leaf) => text.push_str(&leaf),
        Value::Array(elements) => {
            text.push('[');
            for element in elements {
                text.push_str(separator);
                write(element, text);
                separator = ",";
            }
            text.push(']');
        }
        Value::Object(mut members) => {
            text.push('{');
            let order = members.remove(ORDER).unwrap_or_default();
            for name in order.as_array().into_iter().flatten().filter_map(Value::as_str) {
                // The list may repeat names, and have those of removed members.
                let Some(member) = members.remove(name) else { continue };
                text.extend([separator, "\"", name, "\":"]);
                write(member, text);
                separator = ",";
            }
            text.push('}');
        }
        scalar => text.push_str(&scalar.to_string()),
    }
}
