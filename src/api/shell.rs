//! Quoting for the commands that messages suggest.

use dunlin_model::base::KeyPrefix;
use std::fmt::Display;

/// Returns `text` as one word of a POSIX shell.
pub fn shell_word(text: impl Display) -> String {
    let text = text.to_string();
    let is_plain = !text.is_empty() && text.chars().all(|c| c.is_alphanumeric() || "/_-.:".contains(c));
    if is_plain { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// Returns `prefix` as the commands for namespaces take it, before shell quoting. They would take `*` for a wildcard,
/// and a leading `-` for an option.
pub fn prefix_argument(prefix: &[u8]) -> String {
    let text = KeyPrefix::new(prefix).to_string().replace('*', "%2A").replace('\'', "%27");
    match text.strip_prefix('-') {
        Some(rest) => format!("%2D{rest}"),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_argument_names_the_same_prefix() {
        for prefix in [&b"50%off/"[..], b"a*/", b"caf%C3%A9/", b"-x", b"it's \xff"] {
            let argument = prefix_argument(prefix);
            assert!(!argument.contains(['*', '\'']) && !argument.starts_with('-'), "{argument}");
            assert_eq!(argument.parse::<KeyPrefix>().unwrap().as_bytes(), prefix);
        }
    }

    #[test]
    fn word_is_quoted_if_a_shell_would_change_it() {
        assert_eq!(["a/b.toml", "my dir", "it's", ""].map(shell_word), ["a/b.toml", "'my dir'", r"'it'\''s'", "''"]);
    }
}
