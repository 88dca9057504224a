//! Reads and writes the namespace file, and formats the list of namespaces.

use super::setting::{self, Settings, name_of, readable};
use crate::data::namespaces::Namespace;
use crate::process::prefix::{new_prefix, prefix_text};
use crate::process::table::columns;
use anyhow::{Result, anyhow};
use dunlin_model::policy::KeyPrefix;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;
use toml::Spanned;

/// The namespaces that a cluster should have.
#[derive(Debug, PartialEq)]
pub(crate) struct NamespaceFile {
    /// `None` if the file does not even have an empty table `namespaces`.
    pub(super) namespaces: Option<BTreeMap<KeyPrefix, Settings>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FileSyntax {
    namespaces: Option<BTreeMap<Spanned<String>, SettingsSyntax>>,
}

type SettingsSyntax = BTreeMap<Spanned<String>, Value>;

/// Like [`dunlin_api::Namespaces`], with the settings that this version does not know.
#[derive(Deserialize)]
pub(crate) struct Listing {
    pub(super) namespaces: Vec<Namespace>,
    #[serde(default)]
    used_bytes: BTreeMap<KeyPrefix, u64>,
}

impl NamespaceFile {
    /// Reads and validates a file. An error starts with the file and, if it has one, the line.
    pub(crate) fn load(path: &Path) -> Result<NamespaceFile> {
        let text = dunlin_host::text::read_text(path).map_err(|error| anyhow!("{}: {error}", path.display()))?;
        Self::parse(path, &text)
    }

    pub(super) fn parse(path: &Path, text: &str) -> Result<NamespaceFile> {
        let at = |offset: usize, problem: &dyn Display| {
            let line = 1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
            anyhow!("{}:{line}: {problem}", path.display())
        };
        let file: FileSyntax =
            toml::from_str(text).map_err(|error| at(error.span().map_or(0, |span| span.start), &error.message()))?;
        let Some(tables) = file.namespaces else { return Ok(NamespaceFile { namespaces: None }) };
        let mut namespaces = BTreeMap::new();
        for (heading, table) in tables {
            let prefix = new_prefix(heading.get_ref()).map_err(|error| at(heading.span().start, &error))?;
            let mut settings = Settings::new();
            for (name, given) in table {
                let invalid = |error| at(name.span().start, &format!("{}: {error}", name.get_ref()));
                let (field, value) = setting::parse(name.get_ref(), given).map_err(invalid)?;
                settings.insert(field.into(), value);
            }
            if namespaces.insert(prefix.clone(), settings).is_some() {
                return Err(at(heading.span().start, &format!("the prefix {prefix:?} occurs twice")));
            }
        }
        Ok(NamespaceFile { namespaces: Some(namespaces) })
    }

    /// Returns whether the file has a namespace with exactly this prefix.
    pub(crate) fn contains(&self, prefix: &KeyPrefix) -> bool {
        self.namespaces.as_ref().is_some_and(|namespaces| namespaces.contains_key(prefix))
    }
}

impl Listing {
    /// Returns the file that has these namespaces.
    pub(crate) fn to_toml(&self) -> String {
        if self.namespaces.is_empty() {
            return "[namespaces]\n".into();
        }
        let tables = self.namespaces.iter().map(|Namespace { prefix, settings }| {
            let lines =
                settings.iter().map(|(field, value)| format!("{} = {}\n", name_of(field), literal(field, value)));
            // The text of a prefix has no quotes, backslashes or control characters.
            format!("[namespaces.\"{}\"]\n{}", prefix_text(prefix), String::from_iter(lines))
        });
        Vec::from_iter(tables).join("\n")
    }

    /// Returns one row for each namespace, with the settings that it has.
    pub(crate) fn to_table(&self) -> String {
        let rows = self.namespaces.iter().map(|Namespace { prefix, settings }| {
            let settings =
                settings.iter().map(|(field, value)| format!("{}={}", name_of(field), word(&readable(field, value))));
            let used = self.used_bytes.get(prefix).map_or("-".into(), u64::to_string);
            [word(&prefix.to_string().into()), used, Vec::from_iter(settings).join(" ")]
        });
        columns(&["PREFIX", "USED_BYTES", "SETTINGS"], rows)
    }
}

/// Returns the value of a field in TOML.
pub(super) fn literal(field: &str, value: &Value) -> String {
    // TOML has the same strings, numbers and arrays as JSON, except that it also escapes the character DEL.
    readable(field, value).to_string().replace('\x7f', "\\u007f")
}

fn word(value: &Value) -> String {
    match value {
        Value::String(text) if text.is_empty() => "''".into(),
        Value::String(text) => text.clone(),
        Value::Array(items) => Vec::from_iter(items.iter().map(word)).join(","),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn parse(text: &str) -> Result<NamespaceFile> {
        NamespaceFile::parse(Path::new("n.toml"), text)
    }

    #[test]
    fn export_is_read_back_unchanged() {
        let listing: Listing = serde_json::from_value(json!({"namespaces": [
            {"prefix": "", "ttl_ms": "none", "r": "2", "sloppy": false},
            {"prefix": "a.b*%22%FF%0A/", "indexes": ["", "/\"\\\n\u{7f}é😀"], "max_bytes": 1024},
            {"prefix": "c/"},
            {"prefix": "s/", "consistency": "strong", "partition_segments": 1},
        ]}))
        .unwrap();
        let expected = listing.namespaces.iter().map(|own| (own.prefix.clone(), own.settings.clone())).collect();
        assert_eq!(parse(&listing.to_toml()).unwrap().namespaces, Some(expected));
        assert_eq!(parse("[namespaces]\n").unwrap().namespaces, Some(BTreeMap::new()));
    }

    #[test]
    fn error_names_the_line_and_the_problem() {
        for (lines, expected) in [
            ("tll = '1h'", "n.toml:2: tll: unknown setting"),
            ("ttl = 600", "n.toml:2: ttl: expected a duration with a unit"),
            ("ttl = '600'", "n.toml:2: ttl: expected a duration with a unit"),
            ("max_bytes = 'much'", "n.toml:2: max_bytes: expected a size"),
            ("max_bytes = -1", "n.toml:2: max_bytes: "),
            ("consistency = 'strict'", "n.toml:2: consistency: unknown variant"),
            ("[namespaces.'b/*']", "n.toml:2: a prefix has no wildcards"),
            ("[namespaces.'%61/']", "occurs twice"),
            ("[namespaces.'a/']", "n.toml:2: duplicate key"),
            ("[namespace.'b/']", "n.toml:2: unknown field"),
        ] {
            let error = parse(&format!("[namespaces.'a/']\n{lines}")).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
