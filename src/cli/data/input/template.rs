//! Key templates, such as `user/{id}`.

use super::record::RecordError;
use std::str::FromStr;

/// Text with at least one field name in braces. `{{` and `}}` are literal braces.
#[derive(Debug, Clone)]
pub(super) struct KeyTemplate(Vec<Segment>);

#[derive(Debug, Clone)]
enum Segment {
    Literal(u8),
    Field(String),
}

/// Why a string is not a key template.
#[derive(Debug, thiserror::Error)]
pub(super) enum TemplateError {
    #[error("braces must enclose a field name; write {{{{ or }}}} for a literal brace")]
    Braces,
    #[error(
        "all records would get the same key; name a field, as in 'user/{{id}}', or 'site/{{path}}' for a directory"
    )]
    NoField,
}

impl KeyTemplate {
    /// Returns the names of the fields.
    pub(super) fn fields(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|segment| match segment {
            Segment::Field(name) => Some(name.as_str()),
            Segment::Literal(_) => None,
        })
    }

    /// Like [`Self::key`], but also fails if a slash in a field would shift the segments that follow it.
    pub(super) fn record_key(
        &self,
        lookup: impl Fn(&str) -> Result<Vec<u8>, RecordError>,
    ) -> Result<Vec<u8>, RecordError> {
        let last_slash = self.0.iter().rposition(|segment| matches!(segment, Segment::Literal(b'/')));
        self.key(|name| {
            let field = lookup(name)?;
            let mut inner = self.0.iter().take(last_slash.unwrap_or(0));
            if field.contains(&b'/') && inner.any(|segment| matches!(segment, Segment::Field(other) if other == name)) {
                return Err(RecordError::field(
                    name,
                    "contains a slash, so its key would be among those of another value",
                ));
            }
            Ok(field)
        })
    }

    /// Returns the key of a record whose fields `lookup` returns. Fails if a field is empty.
    pub(super) fn key(&self, lookup: impl Fn(&str) -> Result<Vec<u8>, RecordError>) -> Result<Vec<u8>, RecordError> {
        let mut key = Vec::new();
        for segment in &self.0 {
            match segment {
                Segment::Literal(byte) => key.push(*byte),
                Segment::Field(name) => {
                    let field = lookup(name)?;
                    if field.is_empty() {
                        return Err(RecordError::field(name, "is empty, so it cannot be part of a key"));
                    }
                    key.extend(field);
                }
            }
        }
        Ok(key)
    }
}

impl FromStr for KeyTemplate {
    type Err = TemplateError;

    fn from_str(text: &str) -> Result<KeyTemplate, TemplateError> {
        let mut segments = Vec::new();
        let mut rest = text;
        while let Some(first) = rest.chars().next() {
            rest = rest.strip_prefix(first).unwrap_or_default();
            if first == '{' && !rest.starts_with('{') {
                let (name, after) = rest.split_once('}').ok_or(TemplateError::Braces)?;
                if name.is_empty() || name.contains('{') {
                    return Err(TemplateError::Braces);
                }
                segments.push(Segment::Field(name.to_owned()));
                rest = after;
                continue;
            }
            if matches!(first, '{' | '}') {
                rest = rest.strip_prefix(first).ok_or(TemplateError::Braces)?;
            }
            segments.extend(first.to_string().bytes().map(Segment::Literal));
        }
        let template = KeyTemplate(segments);
        if template.fields().next().is_none() {
            return Err(TemplateError::NoField);
        }
        Ok(template)
    }
}
