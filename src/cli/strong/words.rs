//! Splits a line of `dunlin shell` into words.

use serde::de::IgnoredAny;

/// Returns the words of a line, or `None` if a quote is not closed.
///
/// A word that starts with a quote or `--` is unquoted as in a Unix shell. Any other word is taken as typed, and can contain
/// spaces if it is a JSON object or array. `#` begins a comment at the start of the line, and as a word of its own.
pub(super) fn split(line: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii_start();
    while !rest.is_empty() {
        let has_quoting = rest.starts_with(['\'', '"']) || rest.starts_with("--");
        let (word, after) =
            rest.split_at_checked(if has_quoting { quoted_length(rest) } else { literal_length(rest) })?;
        if word == "#" || (words.is_empty() && word.starts_with('#')) {
            break;
        }
        words.extend(if has_quoting { shlex::split(word)? } else { vec![word.to_owned()] });
        rest = after.trim_ascii_start();
    }
    Some(words)
}

/// Returns the number of bytes before the first space outside a leading JSON value.
fn literal_length(text: &str) -> usize {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    let json = if matches!(values.next(), Some(Ok(_))) { values.byte_offset() } else { 0 };
    json + text.bytes().skip(json).take_while(|byte| !byte.is_ascii_whitespace()).count()
}

/// Returns the number of bytes before the first space that is neither quoted nor escaped.
fn quoted_length(text: &str) -> usize {
    let mut bytes = text.bytes().enumerate();
    let mut quote = None;
    while let Some((offset, byte)) = bytes.next() {
        match (quote, byte) {
            (None | Some(b'"'), b'\\') => _ = bytes.next(),
            (None, b'\'' | b'"') => quote = Some(byte),
            (None, _) if byte.is_ascii_whitespace() => return offset,
            _ if quote == Some(byte) => quote = None,
            _ => {}
        }
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unquoted_words_are_taken_as_typed() {
        for word in [
            r#"{"a":1}"#,
            r#"{"a": "é  \" # }", "b": [1, 2]}"#,
            "it's",
            r"C:\dir",
            "#fff",
            r#"/age="18""#,
            "[1]x",
            "12",
        ] {
            assert_eq!(split(&format!(" put {word}\t{word} # note")).unwrap(), ["put", word, word]);
        }
    }

    #[test]
    fn quoted_words_follow_the_rules_of_a_unix_shell() {
        let words = split(r#"'a b' "c\" d" '' 'it'\''s' --where='/a = 1' '#'"#).unwrap();
        assert_eq!(words, ["a b", "c\" d", "", "it's", "--where=/a = 1", "#"]);
        assert_eq!(split("#put k 'v"), Some(Vec::new()));
        assert_eq!(split("put k 'v"), None);
    }
}
