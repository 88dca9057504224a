//! Parses the TOML configuration file, keeping the position of each value for error messages.

use super::error::{Origin, Problem};
use super::value::{Raw, Values};
use super::{SECTIONS, SETTING_SPECS};
use std::ops::Range;
use std::path::Path;
use toml::de::{DeTable, DeValue};

/// A configuration file, and the directory that its relative paths are resolved against.
struct SourceFile<'a> {
    file: &'a Path,
    text: &'a str,
    base: &'a Path,
}

/// Adds the settings in `text` to `values`. Syntax errors and unknown sections or keys are recorded as problems.
pub(super) fn read(file: &Path, text: &str, base: &Path, values: &mut Values) {
    let source = SourceFile { file, text, base };
    match DeTable::parse(text) {
        Ok(table) => {
            for (section, contents) in table.get_ref().iter() {
                match contents.get_ref() {
                    DeValue::Table(entries) if is_section(section.get_ref()) => {
                        source.section(section.get_ref(), entries, values)
                    }
                    _ => values.problems.push(source.unknown_section(section.get_ref(), section.span())),
                }
            }
        }
        Err(error) => {
            let origin = source.origin(error.span().unwrap_or_default());
            values.problems.push(Problem { origin, text: error.message().trim_end().into() });
        }
    }
}

impl SourceFile<'_> {
    fn section(&self, section: &str, contents: &DeTable, values: &mut Values) {
        for (key, value) in contents {
            match SETTING_SPECS.iter().find(|spec| spec.section == section && spec.key == key.get_ref().as_ref()) {
                Some(spec) => values.set(spec, raw(value.get_ref()), self.origin(value.span()), self.base),
                None => values.problems.push(self.unknown_key(section, key.get_ref(), key.span())),
            }
        }
    }

    fn unknown_section(&self, name: &str, span: Range<usize>) -> Problem {
        let allowed: Vec<String> = SECTIONS.iter().map(|(section, _)| format!("[{section}]")).collect();
        let text = format!("unknown section {name}; allowed: {}", allowed.join(" "));
        Problem { origin: self.origin(span), text }
    }

    fn unknown_key(&self, section: &str, key: &str, span: Range<usize>) -> Problem {
        let allowed: Vec<&str> =
            SETTING_SPECS.iter().filter(|spec| spec.section == section).map(|spec| spec.key).collect();
        let text = format!("[{section}] has no setting {key}; allowed: {}", allowed.join(", "));
        Problem { origin: self.origin(span), text }
    }

    fn origin(&self, span: Range<usize>) -> Origin {
        let before = self.text.get(..span.start).unwrap_or(self.text);
        let line = before.matches('\n').count() + 1;
        let column = before.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
        Origin::File { file: self.file.into(), line, column }
    }
}

fn is_section(name: &str) -> bool {
    SECTIONS.iter().any(|(section, _)| *section == name)
}

fn raw(value: &DeValue) -> Raw {
    match value {
        DeValue::String(text) => Raw::Text(text.to_string()),
        DeValue::Integer(number) => match u64::from_str_radix(number.as_str(), number.radix()) {
            Ok(number) => Raw::Number(number),
            Err(_) => Raw::Unsupported(number.to_string()),
        },
        DeValue::Boolean(on) => Raw::Bool(*on),
        DeValue::Array(items) => Raw::List(items.iter().map(|item| raw(item.get_ref())).collect()),
        DeValue::Float(number) => Raw::Unsupported(number.to_string()),
        DeValue::Datetime(_) => Raw::Unsupported("a date".into()),
        DeValue::Table(entries) => {
            Raw::Table(entries.iter().map(|(name, value)| (name.get_ref().to_string(), raw(value.get_ref()))).collect())
        }
    }
}
