//! The prefixes that users type.

use anyhow::{Result, bail};
use dunlin_model::policy::KeyPrefix;

/// Parses the prefix of a namespace or grant, which users may mistake for a pattern or a URL path.
pub(crate) fn new_prefix(text: &str) -> Result<KeyPrefix> {
    if let Some((start, _)) = text.split_once('*') {
        bail!("a prefix has no wildcards: use '{start}' for all keys that start with it, or %2A for a literal *");
    }
    if text.starts_with('/') {
        eprintln!("warning: '{text}' matches only keys that start with a slash, and the key of /kv/a/b is a/b");
    }
    Ok(text.parse()?)
}

/// Returns a text that [`new_prefix`] turns into `prefix`.
pub(crate) fn prefix_text(prefix: &KeyPrefix) -> String {
    prefix.to_string().replace('*', "%2A")
}
