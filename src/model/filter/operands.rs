//! Lets batches and transactions have JSON where they take a string.

use super::json_text::Tokens;
use serde_json::Value;

/// A member whose value must be quoted.
struct Operand<'a> {
    /// All text from the name of the member on.
    start: &'a str,
    /// All text after the value.
    rest: &'a str,
    /// The members that replace it.
    quoted: String,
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
                if let Some(Operand { start, rest, quoted: members }) = find_operand(&mut tokens) {
                    quoted.push_str(uncopied.get(..uncopied.len() - start.len())?);
                    quoted.push_str(&members);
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
    let mut operation = None;
    let mut has_type = false;
    let mut found = None;
    while tokens.has_item() {
        let start = tokens.rest();
        let name = tokens.token();
        let value = tokens.value();
        match name {
            r#""op""# => operation = Some(value),
            r#""content_type""# => has_type = true,
            // `null` is how JavaScript encodes a missing value.
            r#""value""# | r#""patch""# | r#""where""# if !value.starts_with('"') && value != "null" => {
                found = Some((start, name, value, tokens.rest()));
            }
            _ => {}
        }
    }
    let (start, name, text, rest) = found?;
    let quoted = match (operation, name) {
        // Encoders differ in whitespace, the order of members and the notation of numbers, so the bytes must not decide.
        (None, r#""value""#) => format!(r#""where": {}"#, Value::from(format!(r#"[{{"field":"","eq":{text}}}]"#))),
        (Some(r#""put""#), _) if !has_type => {
            format!(r#"{name}: {},"content_type":"application/json""#, Value::from(text))
        }
        _ => format!("{name}: {}", Value::from(text)),
    };
    Some(Operand { start, rest, quoted })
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
            (r#"{"op":"put","value":[1],"content_type":"a/b"}"#, r#"{"op":"put","value": "[1]","content_type":"a/b"}"#),
            (
                r#"{"value": true}, {"value": null}, {"value": "1"}"#,
                r#"{"where": "[{\"field\":\"\",\"eq\":true}]"}, {"value": null}, {"value": "1"}"#,
            ),
        ] {
            let body = |operations| format!(r#"{{"ops": [{operations}]}}"#);
            assert_eq!(quote_operands(body(given).as_bytes()), Some(body(expected)));
        }
    }
}
