//! Lets batches and transactions have JSON where they take a string.

use super::json_text::Tokens;
use serde_json::Value;

/// A member whose value must be quoted.
struct Operand<'a> {
    text: &'a str,
    /// All text after the value.
    rest: &'a str,
    /// Whether it is the value of a put without a content type.
    needs_type: bool,
}

/// Rewrites the body of a batch or a transaction, so that each value, patch and `where` that is other JSON than a string
/// becomes a string with its text. Deserializing it directly would round its numbers. Returns `None` if the body is
/// not JSON.
pub fn quote_operands(body: &[u8]) -> Option<String> {
    let mut tokens = Tokens::of_document(body)?;
    let mut uncopied = tokens.rest();
    let mut quoted = String::new();
    let mut depth = 0_usize;
    loop {
        match tokens.token() {
            "" => return Some(quoted + uncopied),
            "{" if depth == 2 => {
                if let Some(Operand { text, rest, needs_type }) = find_operand(&mut tokens) {
                    quoted.push_str(uncopied.get(..uncopied.len() - rest.len() - text.len())?);
                    quoted.push_str(&Value::from(text).to_string());
                    if needs_type {
                        quoted.push_str(r#","content_type":"application/json""#);
                    }
                    uncopied = rest;
                }
            }
            "{" | "[" => depth += 1,
            "}" | "]" => depth -= 1,
            _ => {}
        }
    }
}

/// Consumes the members of an operation or a comparison.
fn find_operand<'a>(tokens: &mut Tokens<'a>) -> Option<Operand<'a>> {
    let mut is_put = false;
    let mut has_type = false;
    let mut found = None;
    while tokens.has_item() {
        let name = tokens.token();
        let value = tokens.value();
        match name {
            r#""op""# => is_put = value == r#""put""#,
            r#""content_type""# => has_type = true,
            // `null` is how JavaScript encodes a missing value.
            r#""value""# | r#""patch""# | r#""where""# if !value.starts_with('"') && value != "null" => {
                found = Some((value, tokens.rest()));
            }
            _ => {}
        }
    }
    found.map(|(text, rest)| Operand { text, rest, needs_type: is_put && !has_type })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operands_keep_their_text() {
        for (given, expected) in [
            (r#"{"value": {"a": 1e400}, "op": "patch"}"#, r#"{"value": "{\"a\": 1e400}", "op": "patch"}"#),
            (
                r#"{"op": "put", "value": 1.10 }"#,
                r#"{"op": "put", "value": "1.10","content_type":"application/json" }"#,
            ),
            (r#"{"op":"put","value":[1],"content_type":"a/b"}"#, r#"{"op":"put","value":"[1]","content_type":"a/b"}"#),
            (
                r#"{"value": true}, {"value": null}, {"value": "1"}"#,
                r#"{"value": "true"}, {"value": null}, {"value": "1"}"#,
            ),
        ] {
            let body = |operations| format!(r#"{{"ops": [{operations}]}}"#);
            assert_eq!(quote_operands(body(given).as_bytes()), Some(body(expected)));
        }
    }
}
