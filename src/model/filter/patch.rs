//! JSON Merge Patch (RFC 7396) and JSON Patch (RFC 6902).

use super::json::{Json, MAX_OPERAND_DEPTH};
use super::json_text::Tokens;
use super::json_tree::{Expander, ORDER, canonical, into_text};
use super::pointer::check_syntax;
use bytes::Bytes;
use json_patch::{AddOperation, PatchOperation, RemoveOperation};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Maximum number of steps in a path, and of nested objects in a merge patch. It bounds all recursion.
const MAX_PATCH_DEPTH: usize = 128;

/// The language of a patch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PatchFormat {
    /// JSON Merge Patch (RFC 7396): an object with the members to set, and `null` for those to remove.
    Merge,
    /// JSON Patch (RFC 6902): an array of operations.
    Json,
}

/// A change of a JSON document. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Patch {
    format: PatchFormat,
    text: Bytes,
    has_copy: bool,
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
        let expander = &mut Expander::for_input(text.len());
        let mut tree = parse_leaf(&text)?;
        let mut has_copy = false;
        match format {
            PatchFormat::Merge => expand_merge_patch(expander, &mut tree, 0)?,
            PatchFormat::Json => {
                let operations = parse_operations(expander, tree)?;
                has_copy = operations.iter().any(|operation| matches!(operation, PatchOperation::Copy(_)));
            }
        }
        Ok(Patch { format, text, has_copy })
    }

    /// Returns the size of the patch in bytes.
    pub fn bytes(&self) -> usize {
        self.text.len()
    }

    /// Returns whether the patch has a `copy`. Without one, a document grows by at most [`Self::bytes`].
    pub fn has_copy(&self) -> bool {
        self.has_copy
    }

    /// Returns the patched document. Values keep their text, and members their order. Only the arrays and objects on the
    /// paths of the patch lose their whitespace. Time and memory are linear in the sizes of the document and the patch.
    pub fn apply(&self, document: &[u8]) -> Result<String, PatchError> {
        let expander = &mut Expander::for_input(document.len() + self.text.len());
        let mut root = Value::from(Tokens::of_document(document).ok_or(PatchError::NotJson)?.rest());
        let mut patch = parse_leaf(&self.text)?;
        match self.format {
            PatchFormat::Merge => {
                expand_merge_patch(expander, &mut patch, 0)?;
                expand_merge_target(expander, &mut root, &mut patch)?;
                json_patch::merge(&mut root, &patch);
            }
            PatchFormat::Json => {
                for (index, operation) in parse_operations(expander, patch)?.into_iter().enumerate() {
                    apply_operation(expander, &mut root, index, operation)?;
                }
            }
        }
        Ok(into_text(root))
    }
}

fn parse_leaf(patch: &[u8]) -> Result<Value, PatchError> {
    let tokens = Tokens::of_document(patch).ok_or_else(|| PatchError::Invalid("it is not JSON".into()))?;
    Ok(tokens.rest().into())
}

/// Expands the objects and the nulls, which are the values with a meaning in a merge patch.
fn expand_merge_patch(expander: &mut Expander, patch: &mut Value, depth: usize) -> Result<(), PatchError> {
    let Some(text) = patch.as_str() else { return Ok(()) };
    if text == "null" {
        *patch = Value::Null;
    } else if text.starts_with('{') {
        if depth == MAX_PATCH_DEPTH {
            return Err(PatchError::Invalid(format!("it has more than {MAX_PATCH_DEPTH} levels")));
        }
        expander.expand(patch)?;
        for (_, member) in patch.as_object_mut().into_iter().flatten() {
            expand_merge_patch(expander, member, depth + 1)?;
        }
    }
    Ok(())
}

/// Expands the objects that `patch` changes. The merge replaces their lists of names, so the patch gets the joined lists.
fn expand_merge_target(expander: &mut Expander, target: &mut Value, patch: &mut Value) -> Result<(), PatchError> {
    let Value::Object(changes) = patch else { return Ok(()) };
    expander.expand(target)?;
    for (name, change) in changes {
        match (target.get_mut(name), change) {
            (Some(Value::Array(old)), Value::Array(new)) if name == ORDER => {
                old.append(new);
                std::mem::swap(old, new);
            }
            (Some(member), change) => expand_merge_target(expander, member, change)?,
            (None, _) => {}
        }
    }
    Ok(())
}

/// Returns operations whose values are leaves.
fn parse_operations(expander: &mut Expander, mut patch: Value) -> Result<Vec<PatchOperation>, PatchError> {
    expander.expand(&mut patch)?;
    let Value::Array(elements) = patch else {
        return Err(PatchError::Invalid("a JSON Patch must be an array of operations".into()));
    };
    let mut operations = Vec::new();
    for (index, mut element) in elements.into_iter().enumerate() {
        expander.expand(&mut element)?;
        operations.push(parse_operation(index, element)?);
    }
    Ok(operations)
}

fn parse_operation(index: usize, element: Value) -> Result<PatchOperation, PatchError> {
    let invalid = |reason: &str| PatchError::Invalid(format!("operation at index {index}: {reason}"));
    let Value::Object(mut members) = element else { return Err(invalid("expected an object")) };
    let names = members.remove(ORDER).unwrap_or_default();
    if names.as_array().map(Vec::len) != Some(members.len()) {
        return Err(invalid("a member is repeated"));
    }
    for name in ["op", "path", "from"] {
        if let Some(member) = members.get_mut(name) {
            *member = member.as_str().and_then(canonical).into();
        }
    }
    let operation = serde_json::from_value(members.into()).map_err(|error| invalid(&error.to_string()))?;
    let (path, from) = pointers(&operation);
    for pointer in from.into_iter().chain([path]) {
        check_syntax(pointer).map_err(|error| invalid(&error.to_string()))?;
        if pointer.matches('/').count() > MAX_PATCH_DEPTH {
            return Err(invalid(&format!("a path may have at most {MAX_PATCH_DEPTH} steps")));
        }
    }
    match &operation {
        PatchOperation::Move(moved) if path.starts_with(&format!("{}/", moved.from)) => {
            Err(invalid("a value cannot be moved into itself"))
        }
        PatchOperation::Test(test) if tokens_of(&test.value).skip_value() > MAX_OPERAND_DEPTH => {
            Err(invalid(&format!("the value of a test may have at most {MAX_OPERAND_DEPTH} levels")))
        }
        _ => Ok(operation),
    }
}

/// Returns `path` and `from`.
fn pointers(operation: &PatchOperation) -> (&str, Option<&str>) {
    match operation {
        PatchOperation::Add(add) => (add.path.as_str(), None),
        PatchOperation::Remove(remove) => (remove.path.as_str(), None),
        PatchOperation::Replace(replace) => (replace.path.as_str(), None),
        PatchOperation::Test(test) => (test.path.as_str(), None),
        PatchOperation::Move(moved) => (moved.path.as_str(), Some(moved.from.as_str())),
        PatchOperation::Copy(copy) => (copy.path.as_str(), Some(copy.from.as_str())),
    }
}

fn tokens_of(leaf: &Value) -> Tokens<'_> {
    Tokens::of_valid(leaf.as_str().unwrap_or_default())
}

/// A move or a copy adds its source as a leaf, so that its size is counted and the tree is never deeper than a path.
fn apply_operation(
    expander: &mut Expander,
    root: &mut Value,
    index: usize,
    operation: PatchOperation,
) -> Result<(), PatchError> {
    let mut leaf_at = |pointer: &str| match expander.collapse(root, pointer)? {
        Some(text) => Ok(Value::String(text)),
        None => Err(PatchError::PathMissing(index)),
    };
    let steps = match operation {
        // The library would compare the text of the leaves, and not their values.
        PatchOperation::Test(test) => {
            let found = Json::parse(&mut tokens_of(&leaf_at(test.path.as_str())?), 0);
            let expected = Json::parse(&mut tokens_of(&test.value), 0);
            return if found == expected { Ok(()) } else { Err(PatchError::TestFailed(index)) };
        }
        PatchOperation::Move(moved) if moved.from == moved.path => return leaf_at(moved.from.as_str()).map(drop),
        PatchOperation::Move(moved) => {
            let add = AddOperation { path: moved.path, value: leaf_at(moved.from.as_str())? };
            vec![PatchOperation::Remove(RemoveOperation { path: moved.from }), PatchOperation::Add(add)]
        }
        PatchOperation::Copy(copy) => {
            vec![PatchOperation::Add(AddOperation { path: copy.path, value: leaf_at(copy.from.as_str())? })]
        }
        other => vec![other],
    };
    for step in steps {
        expander.expand_parents(root, pointers(&step).0)?;
        json_patch::patch(root, &[step]).map_err(|_| PatchError::PathMissing(index))?;
    }
    Ok(())
}

/// Rewrites the body of a batch or a transaction, so that each patch that is an object or an array becomes a string with
/// its text. Deserializing it directly would round its numbers. Returns `None` if the body is not JSON.
pub fn quote_patches(body: &[u8]) -> Option<String> {
    let mut tokens = Tokens::of_document(body)?;
    let mut uncopied = tokens.rest();
    let mut quoted = String::new();
    let mut depth = 0_usize;
    loop {
        match tokens.token() {
            "" => return Some(quoted + uncopied),
            "{" if depth == 2 => {
                if let Some((patch, rest)) = find_patch(&mut tokens) {
                    quoted.push_str(uncopied.get(..uncopied.len() - rest.len() - patch.len())?);
                    quoted.push_str(&Value::from(patch).to_string());
                    uncopied = rest;
                }
            }
            "{" | "[" => depth += 1,
            "}" | "]" => depth -= 1,
            _ => {}
        }
    }
}

/// Consumes the members of an operation. If it has an unquoted patch, returns that and all text after it.
fn find_patch<'a>(tokens: &mut Tokens<'a>) -> Option<(&'a str, &'a str)> {
    let mut is_patch = false;
    let mut found = None;
    while tokens.has_item() {
        let name = tokens.token();
        let value = tokens.value();
        match name {
            r#""op""# => is_patch = value == r#""patch""#,
            r#""value""# | r#""patch""# if value.starts_with(['{', '[']) => found = Some((value, tokens.rest())),
            _ => {}
        }
    }
    if is_patch { found } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::json;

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
    fn only_the_patches_of_a_batch_are_quoted() {
        let body =
            |patch| format!(r#"{{"ops": [{{"op": "put", "value": [1]}}, {{"value": {patch}, "op": "patch"}}]}}"#);
        assert_eq!(quote_patches(body(r#"{"a": 1e400}"#).as_bytes()), Some(body(r#""{\"a\": 1e400}""#)));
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
                ("add|remove|replace|move|copy|test", "(/([01\"-]|~1)){1,2}", "(/[01\"]){0,2}", documents()),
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
