//! A JSON document that is parsed only where a patch changes it.
//!
//! A [`Value`], on which the `json-patch` library works, would round numbers and sort members. Member names and pointers
//! are in the form that [`canonical`] returns.

use super::json_text::Tokens;
use super::patch::PatchError;
use super::pointer::{array_index, unescape_step};
use serde_json::Value;
use std::collections::BTreeMap;

/// A patch may process its input this many times, plus a fixed number of bytes. This bounds its time on a shard thread,
/// and the memory of repeated copies.
const MAX_PASSES: usize = 16;
const BASE_BYTES: usize = 64 << 10;

/// Allocating an element or a member counts as this many bytes.
const BYTES_PER_ITEM: usize = 8;

/// Shifting this many elements of an array counts as one byte.
const SHIFTS_PER_BYTE: usize = 16;

/// A JSON value.
pub(super) enum Tree {
    /// The unparsed text of a value of any type.
    Text(String),
    Array(Vec<Tree>),
    Object(Members),
}

/// The members of an object, in the order in which they were added.
#[derive(Default)]
pub(super) struct Members {
    /// Each value with its position.
    by_name: BTreeMap<String, (usize, Tree)>,
    next_position: usize,
}

/// Parses and serializes the parts of trees, until it has processed a limited number of bytes.
pub(super) struct Expander {
    remaining_bytes: usize,
}

impl Tree {
    /// Returns the element or member that one step of a pointer names. Like the other methods, it does not parse text.
    fn child(&mut self, step: &str) -> Option<&mut Tree> {
        match self {
            Tree::Text(_) => None,
            Tree::Array(elements) => elements.get_mut(array_index(step)?),
            Tree::Object(members) => members.by_name.get_mut(&unescape_step(step)).map(|(_, value)| value),
        }
    }

    /// Inserts an element or sets a member. Returns `None` if `step` names no such place.
    pub(super) fn add(&mut self, step: &str, value: Tree) -> Option<()> {
        match self {
            Tree::Text(_) => return None,
            Tree::Array(elements) if step == "-" => elements.push(value),
            Tree::Array(elements) => {
                let index = array_index(step).filter(|index| *index <= elements.len())?;
                elements.insert(index, value);
            }
            Tree::Object(members) => *members.get_or_add(unescape_step(step)) = value,
        }
        Some(())
    }

    /// Removes and returns an element or a member.
    pub(super) fn remove(&mut self, step: &str) -> Option<Tree> {
        match self {
            Tree::Text(_) => None,
            Tree::Array(elements) => {
                let index = array_index(step).filter(|index| *index < elements.len())?;
                Some(elements.remove(index))
            }
            Tree::Object(members) => members.remove(&unescape_step(step)),
        }
    }

    /// Returns the JSON text.
    pub(super) fn to_text(&self) -> String {
        let mut text = String::new();
        self.write(&mut text);
        text
    }

    fn write(&self, text: &mut String) {
        let mut separator = "";
        match self {
            Tree::Text(unparsed) => text.push_str(unparsed),
            Tree::Array(elements) => {
                text.push('[');
                for element in elements {
                    text.push_str(separator);
                    element.write(text);
                    separator = ",";
                }
                text.push(']');
            }
            Tree::Object(members) => {
                text.push('{');
                for (name, value) in members.in_order() {
                    text.extend([separator, "\"", name, "\":"]);
                    value.write(text);
                    separator = ",";
                }
                text.push('}');
            }
        }
    }
}

impl Members {
    /// Returns a member. If it is absent, it is added as the last one, with the value `null`.
    pub(super) fn get_or_add(&mut self, name: String) -> &mut Tree {
        let position = self.next_position;
        self.next_position += 1;
        &mut self.by_name.entry(name).or_insert_with(|| (position, Tree::Text("null".into()))).1
    }

    pub(super) fn remove(&mut self, name: &str) -> Option<Tree> {
        self.by_name.remove(name).map(|(_, value)| value)
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Tree> {
        self.by_name.values_mut().map(|(_, value)| value)
    }

    pub(super) fn in_order(&self) -> impl Iterator<Item = (&str, &Tree)> {
        let mut members = Vec::from_iter(&self.by_name);
        members.sort_unstable_by_key(|(_, (position, _))| *position);
        members.into_iter().map(|(name, (_, value))| (name.as_str(), value))
    }
}

impl Expander {
    pub(super) fn for_input(bytes: usize) -> Expander {
        Expander { remaining_bytes: BASE_BYTES + MAX_PASSES * bytes }
    }

    /// Parses one level of the text of an array or an object. Of two members with the same name, the last one counts.
    pub(super) fn expand(&mut self, tree: &mut Tree) -> Result<(), PatchError> {
        let Tree::Text(text) = tree else { return Ok(()) };
        let mut tokens = Tokens::of_valid(text);
        self.charge(text.len())?;
        match tokens.token() {
            "[" => {
                let mut elements = Vec::new();
                while tokens.has_item() {
                    self.charge(BYTES_PER_ITEM)?;
                    elements.push(Tree::Text(tokens.value().into()));
                }
                *tree = Tree::Array(elements);
            }
            "{" => {
                let mut members = Members::default();
                while tokens.has_item() {
                    self.charge(BYTES_PER_ITEM)?;
                    let name = canonical(tokens.token()).unwrap_or_default();
                    *members.get_or_add(name) = Tree::Text(tokens.value().into());
                }
                *tree = Tree::Object(members);
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the value at `pointer`, if it exists.
    pub(super) fn find<'a>(
        &mut self,
        mut tree: &'a mut Tree,
        pointer: &str,
    ) -> Result<Option<&'a mut Tree>, PatchError> {
        for step in pointer.split('/').skip(1) {
            self.expand(tree)?;
            let Some(child) = tree.child(step) else { return Ok(None) };
            tree = child;
        }
        Ok(Some(tree))
    }

    /// Like [`Self::find`], and prepares the value for one [`Tree::add`] or [`Tree::remove`] at `step`.
    pub(super) fn find_parent<'a>(
        &mut self,
        root: &'a mut Tree,
        pointer: &str,
        step: &str,
    ) -> Result<Option<&'a mut Tree>, PatchError> {
        let Some(parent) = self.find(root, pointer)? else { return Ok(None) };
        self.expand(parent)?;
        if let Tree::Array(elements) = parent {
            let shifted = array_index(step).map_or(0, |index| elements.len().saturating_sub(index));
            self.charge(shifted / SHIFTS_PER_BYTE)?;
        }
        Ok(Some(parent))
    }

    /// Returns the text of `tree`, and counts its size.
    pub(super) fn serialize(&mut self, tree: &Tree) -> Result<String, PatchError> {
        let text = tree.to_text();
        self.charge(text.len())?;
        Ok(text)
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
