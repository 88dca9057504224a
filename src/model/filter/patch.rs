//! JSON Merge Patch (RFC 7396), JSON Patch (RFC 6902), and increments of fields.

use super::increment::{FieldIncrement, IncrementError};
use super::json::{Json, MAX_OPERAND_DEPTH};
use super::json_text::Tokens;
use super::json_tree::{Expander, Members, Tree, canonical};
use super::pointer::{Pointer, check_syntax};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of steps in a path, and of nested objects in a merge patch. It bounds all recursion.
const MAX_PATCH_DEPTH: usize = 128;

/// The language of a patch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PatchFormat {
    /// JSON Merge Patch (RFC 7396): an object with the members to set, and `null` for those to remove.
    Merge,
    /// JSON Patch (RFC 6902): an array of operations.
    Json,
}

/// A change of a JSON document. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Patch {
    kind: Kind,
    text: Bytes,
    has_copy: bool,
}

/// The [`PatchFormat`] of the text, or a change that has no text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Kind {
    Merge,
    Json,
    Increment(Arc<FieldIncrement>),
}

/// Why a patch was not applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum PatchError {
    /// The patch is malformed, whatever the value is.
    #[error("the patch is invalid: {0}")]
    Invalid(String),
    /// The key has no value.
    #[error("the key has no value; create it with a put")]
    Absent,
    /// A read of the key would return several values.
    #[error("the key has concurrent values; read it, and put the merged value with the returned context")]
    Siblings,
    /// The value is not JSON in UTF-8.
    #[error("the value is not JSON")]
    NotJson,
    /// The value has a stored `Content-Encoding`.
    #[error("the value has a Content-Encoding, and is never decoded; store it without one")]
    Encoded,
    /// The `path` or `from` of the operation with this index does not exist.
    #[error("a path of the operation at index {0} does not exist in the value")]
    PathMissing(usize),
    /// The `test` with this index found another value.
    #[error("the test at index {0} has failed")]
    TestFailed(usize),
    /// The value has more than this many bytes, before or after the patch.
    #[error("a patched value may have at most {0} bytes; replace it with a put, or split it into several keys")]
    TooLarge(usize),
    /// The work is out of proportion to the sizes of the value and the patch.
    #[error("the patch copies or traverses too much data; split it, or replace the value with a put")]
    TooExpensive,
    /// The patch is an increment, which does not apply to the value.
    #[error(transparent)]
    NotIncrementable(#[from] IncrementError),
}

/// An operation of a JSON Patch.
struct Operation {
    /// The position in the patch.
    index: usize,
    path: String,
    action: Action,
}

/// The effect of an operation. Values are JSON text.
enum Action {
    Add { value: String },
    Remove,
    Replace { value: String },
    Move { from: String },
    Copy { from: String },
    Test { value: String },
}

impl PatchFormat {
    /// All formats.
    pub const ALL: [PatchFormat; 2] = [PatchFormat::Merge, PatchFormat::Json];

    /// Returns the registered media type.
    pub fn media_type(self) -> &'static str {
        match self {
            PatchFormat::Merge => "application/merge-patch+json",
            PatchFormat::Json => "application/json-patch+json",
        }
    }

    /// Returns the format that a `Content-Type` names. Parameters such as `charset` are ignored.
    pub fn of_content_type(content_type: &str) -> Option<PatchFormat> {
        let media_type = content_type.split(';').next()?.trim();
        Self::ALL.into_iter().find(|format| format.media_type().eq_ignore_ascii_case(media_type))
    }

    /// Returns the format of a patch without a media type. Only an object counts as a merge patch, because any other merge
    /// patch replaces the whole value.
    pub fn infer(text: &[u8]) -> PatchFormat {
        if text.trim_ascii_start().starts_with(b"{") { PatchFormat::Merge } else { PatchFormat::Json }
    }
}

impl Patch {
    /// Validates a patch. Fails with [`PatchError::Invalid`] or [`PatchError::TooExpensive`].
    pub fn new(format: PatchFormat, text: Bytes) -> Result<Patch, PatchError> {
        match format {
            PatchFormat::Merge => {
                parse_merge_patch(&mut Expander::for_input(text.len()), &text)?;
                Ok(Patch { kind: Kind::Merge, text, has_copy: false })
            }
            PatchFormat::Json => {
                let has_copy =
                    parse_operations(&text)?.iter().any(|operation| matches!(operation.action, Action::Copy { .. }));
                Ok(Patch { kind: Kind::Json, text, has_copy })
            }
        }
    }

    /// Returns the patch that adds to the integer in `field`, and keeps all other bytes. An absent field counts as 0.
    pub fn increment(field: Pointer, by: i64) -> Patch {
        Patch { kind: Kind::Increment(FieldIncrement { field, by }.into()), text: Bytes::new(), has_copy: false }
    }

    /// Returns the size of the patch in bytes.
    pub fn bytes(&self) -> usize {
        self.as_increment().map_or(self.text.len(), FieldIncrement::bytes)
    }

    /// Returns the document for a key without a value. Only an increment has one.
    pub fn create(&self) -> Option<String> {
        self.as_increment().map(FieldIncrement::create)
    }

    /// Returns the sum in the `document` that an increment has produced, or `None` for another patch.
    pub fn sum<'a>(&self, document: &'a [u8]) -> Option<&'a str> {
        Some(self.as_increment()?.sum(std::str::from_utf8(document).ok()?))
    }

    /// Returns the error for a value that has a stored `Content-Encoding`.
    pub fn refusal_of_encoding(&self) -> PatchError {
        self.as_increment().map_or(PatchError::Encoded, |_| IncrementError::NotJson.into())
    }

    /// Returns whether the patch is the result of [`Self::increment`].
    pub fn is_increment(&self) -> bool {
        self.as_increment().is_some()
    }

    fn as_increment(&self) -> Option<&FieldIncrement> {
        if let Kind::Increment(increment) = &self.kind { Some(increment) } else { None }
    }

    /// Returns whether the patch has a `copy`. Without one, a document grows by at most [`Self::bytes`].
    pub fn has_copy(&self) -> bool {
        self.has_copy
    }

    /// Returns the patched document. Values keep their text, and members their order. Only the arrays and objects on the
    /// paths of the patch lose their whitespace. Time and memory are linear in the sizes of the document and the patch.
    pub fn apply(&self, document: &[u8]) -> Result<String, PatchError> {
        if let Some(increment) = self.as_increment() {
            return Ok(increment.apply(document)?);
        }
        let expander = &mut Expander::for_input(document.len() + self.text.len());
        let mut root = Tree::Text(Tokens::of_document(document).ok_or(PatchError::NotJson)?.rest().into());
        if self.kind == Kind::Merge {
            let patch = parse_merge_patch(expander, &self.text)?;
            merge(expander, &mut root, &patch)?;
        } else {
            for operation in parse_operations(&self.text)? {
                operation.apply(expander, &mut root)?;
            }
        }
        Ok(root.to_text())
    }
}

fn tokens_of(patch: &[u8]) -> Result<Tokens<'_>, PatchError> {
    Tokens::of_document(patch).ok_or_else(|| PatchError::Invalid("it is not JSON".into()))
}

fn parse_merge_patch(expander: &mut Expander, text: &[u8]) -> Result<Tree, PatchError> {
    let mut patch = Tree::Text(tokens_of(text)?.rest().into());
    expand_objects(expander, &mut patch, 0)?;
    Ok(patch)
}

/// Expands nested objects. An array stays text, because a merge patch does not look into it.
fn expand_objects(expander: &mut Expander, patch: &mut Tree, depth: usize) -> Result<(), PatchError> {
    if matches!(patch, Tree::Text(text) if text.starts_with('{')) {
        if depth == MAX_PATCH_DEPTH {
            return Err(PatchError::Invalid(format!("it has more than {MAX_PATCH_DEPTH} levels")));
        }
        expander.expand(patch)?;
    }
    if let Tree::Object(members) = patch {
        for member in members.values_mut() {
            expand_objects(expander, member, depth + 1)?;
        }
    }
    Ok(())
}

/// Applies a merge patch (RFC 7396, section 2).
fn merge(expander: &mut Expander, target: &mut Tree, patch: &Tree) -> Result<(), PatchError> {
    let Tree::Object(changes) = patch else {
        *target = Tree::Text(patch.to_text());
        return Ok(());
    };
    expander.expand(target)?;
    let mut members = match target {
        Tree::Object(members) => std::mem::take(members),
        Tree::Text(_) | Tree::Array(_) => Members::default(),
    };
    for (name, change) in changes.in_order() {
        if matches!(change, Tree::Text(text) if text == "null") {
            members.remove(name);
        } else {
            merge(expander, members.get_or_add(name.into()), change)?;
        }
    }
    *target = Tree::Object(members);
    Ok(())
}

fn parse_operations(text: &[u8]) -> Result<Vec<Operation>, PatchError> {
    let mut tokens = tokens_of(text)?;
    if tokens.token() != "[" {
        return Err(PatchError::Invalid("a JSON Patch must be an array of operations".into()));
    }
    let mut operations = Vec::new();
    while tokens.has_item() {
        operations.push(Operation::parse(operations.len(), &mut tokens)?);
    }
    Ok(operations)
}

impl Operation {
    /// Consumes one element of a patch. Ignores the members that the operation does not use (RFC 6902, section 4).
    fn parse(index: usize, tokens: &mut Tokens<'_>) -> Result<Operation, PatchError> {
        let invalid = |reason: &str| PatchError::Invalid(format!("operation at index {index}: {reason}"));
        if tokens.token() != "{" {
            return Err(invalid("expected an object"));
        }
        let mut members = BTreeMap::new();
        while tokens.has_item() {
            let name = canonical(tokens.token()).unwrap_or_default();
            if members.insert(name, tokens.value()).is_some() {
                return Err(invalid("a member is repeated"));
            }
        }
        let member = |name: &str| members.get(name).copied().ok_or_else(|| invalid(&format!("missing field `{name}`")));
        let string =
            |name: &str| canonical(member(name)?).ok_or_else(|| invalid(&format!("`{name}` must be a string")));
        let pointer = |name: &str| {
            let pointer = string(name)?;
            check_syntax(&pointer).map_err(|error| invalid(&error.to_string()))?;
            if pointer.matches('/').count() > MAX_PATCH_DEPTH {
                return Err(invalid(&format!("a path may have at most {MAX_PATCH_DEPTH} steps")));
            }
            Ok(pointer)
        };
        let action = match string("op")?.as_str() {
            "add" => Action::Add { value: member("value")?.into() },
            "remove" => Action::Remove,
            "replace" => Action::Replace { value: member("value")?.into() },
            "move" => Action::Move { from: pointer("from")? },
            "copy" => Action::Copy { from: pointer("from")? },
            "test" => Action::Test { value: member("value")?.into() },
            _ => return Err(invalid("`op` must be add, remove, replace, move, copy or test")),
        };
        let path = pointer("path")?;
        match &action {
            Action::Move { from } if path.starts_with(&format!("{from}/")) => {
                Err(invalid("a value cannot be moved into itself"))
            }
            Action::Test { value } if Tokens::of_valid(value).skip_value() > MAX_OPERAND_DEPTH => {
                Err(invalid(&format!("the value of a test may have at most {MAX_OPERAND_DEPTH} levels")))
            }
            _ => Ok(Operation { index, path, action }),
        }
    }

    fn apply(&self, expander: &mut Expander, root: &mut Tree) -> Result<(), PatchError> {
        match &self.action {
            Action::Add { value } => self.add(expander, root, value.clone())?,
            Action::Remove => self.remove(expander, root, &self.path)?,
            Action::Replace { value } => *self.require(expander.find(root, &self.path)?)? = Tree::Text(value.clone()),
            Action::Move { from } => {
                let value = self.read(expander, root, from)?;
                if *from != self.path {
                    self.remove(expander, root, from)?;
                    self.add(expander, root, value)?;
                }
            }
            Action::Copy { from } => {
                let value = self.read(expander, root, from)?;
                self.add(expander, root, value)?;
            }
            Action::Test { value } => {
                let found = self.read(expander, root, &self.path)?;
                if Json::parse(&mut Tokens::of_valid(&found), 0) != Json::parse(&mut Tokens::of_valid(value), 0) {
                    return Err(PatchError::TestFailed(self.index));
                }
            }
        }
        Ok(())
    }

    fn read(&self, expander: &mut Expander, root: &mut Tree, pointer: &str) -> Result<String, PatchError> {
        let value = self.require(expander.find(root, pointer)?)?;
        expander.serialize(value)
    }

    /// Even a moved value is added as text, so that the tree is never deeper than a path.
    fn add(&self, expander: &mut Expander, root: &mut Tree, value: String) -> Result<(), PatchError> {
        let Some((parent, step)) = self.path.rsplit_once('/') else {
            *root = Tree::Text(value);
            return Ok(());
        };
        let parent = self.require(expander.find_parent(root, parent, step)?)?;
        self.require(parent.add(step, Tree::Text(value)))
    }

    fn remove(&self, expander: &mut Expander, root: &mut Tree, pointer: &str) -> Result<(), PatchError> {
        let (parent, step) = self.require(pointer.rsplit_once('/'))?;
        let parent = self.require(expander.find_parent(root, parent, step)?)?;
        self.require(parent.remove(step)).map(drop)
    }

    fn require<T>(&self, found: Option<T>) -> Result<T, PatchError> {
        found.ok_or(PatchError::PathMissing(self.index))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::{Value, json};

    fn apply(document: &str, patch: &str) -> Result<String, PatchError> {
        Patch::new(PatchFormat::infer(patch.as_bytes()), patch.to_owned().into())?.apply(document.as_bytes())
    }

    #[test]
    fn values_keep_their_text_and_members_their_order() {
        let kept = r#""z":1.10,"y":[1e400, -0],"\ud800":"\u00e9","\"":123456789012345678901234567890"#;
        let document = format!(r#"{{{kept},"\u00e9":{{"b":1,"a":2,"c":3}}}}"#);
        let expected = format!(r#"{{{kept},"é":{{"b":2.50,"a":2}},"n":{{"y":1E2,"x":[null]}},"m":0}}"#);
        let merge = r#"{"n": {"y": 1E2, "x": [null]}, "é": {"c": null, "b": 2.50}, "m": 0}"#;
        let operations = r#"[{"op": "add", "path": "/n", "value": {"y":1E2,"x":[null]}},
            {"op": "remove", "path": "\/é/c"}, {"op": "replace", "path": "/\u00e9/b", "value": 2.50},
            {"op": "add", "path": "/m", "value": 0}]"#;
        assert_eq!(apply(&document, merge).unwrap(), expected);
        assert_eq!(apply(&document, operations).unwrap(), expected);
    }

    #[test]
    fn test_compares_exact_values() {
        let test = |found, value| apply(found, &format!(r#"[{{"op": "test", "path": "", "value": {value}}}]"#));
        for (found, value) in [("1.10", "1.1"), ("1e400", "10e399"), (r#"{"a":"é","b":0}"#, r#"{"b":-0,"a":"\u00e9"}"#)]
        {
            assert_eq!(test(found, value).unwrap(), found);
        }
        for (found, value) in [("100000000000000000000001", "100000000000000000000000"), ("1", r#""1""#)] {
            assert_eq!(test(found, value), Err(PatchError::TestFailed(0)));
        }
    }

    #[test]
    fn malformed_patch_is_invalid_for_any_value() {
        for patch in [
            "{",
            "1",
            r#"[["remove", "/a"]]"#,
            r#"[{"op": "add", "path": "/a"}]"#,
            r#"[{"op": "remove", "path": "a"}]"#,
            r#"[{"op": "remove", "path": "/~2"}]"#,
            r#"[{"op": "test", "op": "remove", "path": "/a"}]"#,
            r#"[{"op": "move", "from": "/0", "path": "/0/0"}]"#,
        ] {
            assert!(matches!(apply("not JSON", patch), Err(PatchError::Invalid(_))), "{patch}");
        }
        assert_eq!(apply("not JSON", "{}"), Err(PatchError::NotJson));
    }

    #[test]
    fn depth_is_limited_only_where_the_patch_applies() {
        let nested = |levels| r#"{"a":"#.repeat(levels) + "1" + &"}".repeat(levels);
        assert_eq!(apply(&nested(20_000), r#"{"a": {"b": null}}"#).unwrap(), nested(20_000));
        assert_eq!(apply("1", &nested(MAX_PATCH_DEPTH)).unwrap(), nested(MAX_PATCH_DEPTH));
        let long_path = json!([{"op": "remove", "path": "/a".repeat(MAX_PATCH_DEPTH + 1)}]).to_string();
        let deep_test = format!(r#"[{{"op": "test", "path": "", "value": {}}}]"#, nested(MAX_OPERAND_DEPTH + 1));
        for patch in [nested(MAX_PATCH_DEPTH + 1), long_path, deep_test] {
            assert!(matches!(apply("{}", &patch), Err(PatchError::Invalid(_))));
        }
    }

    #[test]
    fn repeated_doubling_is_refused() {
        let patch = json!(vec![json!({"op": "copy", "from": "", "path": "/-"}); 64]);
        assert_eq!(apply("[1]", &patch.to_string()), Err(PatchError::TooExpensive));
    }

    #[test]
    fn appends_are_not_charged_for_the_length_of_the_array() {
        let patch = format!("[{}]", vec![r#"{"op":"add","path":"/-","value":1}"#; 25_000].join(","));
        assert_eq!(apply("[]", &patch).map(|patched| patched.len()), Ok(50_001));
    }

    fn documents() -> impl Strategy<Value = Value> {
        prop::sample::select(vec![json!(null), json!(1), json!("null")]).prop_recursive(3, 24, 3, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
                prop::collection::btree_map("[01\"/]", inner, 0..4).prop_map(Value::from_iter),
            ]
        })
    }

    proptest! {
        #[test]
        fn merge_agrees_with_that_of_a_parsed_document(mut document in documents(), patch in documents()) {
            let parsed = Patch::new(PatchFormat::Merge, patch.to_string().into()).unwrap();
            let result = parsed.apply(document.to_string().as_bytes()).unwrap();
            json_patch::merge(&mut document, &patch);
            prop_assert_eq!(result.parse::<Value>().unwrap(), document);
        }

        #[test]
        fn operations_agree_with_those_on_a_parsed_document(
            original in documents(),
            drawn in prop::collection::vec(
                ("add|remove|replace|move|copy|test", "(/([01\"-]|~1|01)){1,2}", "(/[01\"]){0,2}", documents()),
                12,
            ),
        ) {
            let mut document = original.clone();
            let mut patch = Vec::new();
            for (op, path, from, value) in drawn {
                let operation = json!({"op": op, "path": path, "from": from, "value": value});
                patch.push(operation.clone());
                let result = apply(&original.to_string(), &json!(patch).to_string());
                let mut next = document.clone();
                if json_patch::patch(&mut next, &[serde_json::from_value(operation).unwrap()]).is_ok() {
                    prop_assert_eq!(&result.unwrap().parse::<Value>().unwrap(), &next);
                    document = next;
                } else {
                    prop_assert!(result.is_err());
                    patch.pop();
                }
            }
        }
    }
}
