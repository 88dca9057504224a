//! Reads JSON lines. Values are copied as text, so numbers keep all their digits and members keep their order.

use super::record::{JSON, Location, NewValue, Record, RecordError};
use super::template::KeyTemplate;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dunlin_api::TimeToLive;
use dunlin_model::filter::{JsonText, without_byte_order_mark};
use dunlin_service::kv::{AttributeError, MAX_METADATA_FIELDS};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, Read};

/// Maximum length of a line. It exceeds the export line of the largest possible key, which is 252 MiB before base64.
pub(super) const MAX_LINE_BYTES: u64 = 384 << 20;

const TEXT: &str = "text/plain; charset=utf-8";

type Fields = BTreeMap<String, JsonText>;

/// A reader of one JSON object per line.
pub(super) struct JsonLines<R> {
    input: R,
    template: Option<KeyTemplate>,
    max_line_bytes: u64,
    lines_read: usize,
}

/// The fields that distinguish a line of an export from a key with its value.
#[derive(Deserialize)]
struct ExportFields {
    siblings: Option<IgnoredAny>,
    part: Option<IgnoredAny>,
    value: Option<IgnoredAny>,
}

impl<R: BufRead> JsonLines<R> {
    /// With a template, each whole line is a value. Without one, each line contains its key and value.
    pub(super) fn new(input: R, template: Option<KeyTemplate>, max_line_bytes: u64) -> Self {
        JsonLines { input, template, max_line_bytes, lines_read: 0 }
    }

    /// Reads the next line that is not blank.
    pub(super) fn read(&mut self) -> io::Result<Option<(Location, Record)>> {
        loop {
            let mut line = Vec::new();
            if self.input.by_ref().take(self.max_line_bytes + 1).read_until(b'\n', &mut line)? == 0 {
                return Ok(None);
            }
            self.lines_read += 1;
            let location = Location::Line(self.lines_read);
            if line.len() as u64 > self.max_line_bytes && !line.ends_with(b"\n") {
                self.input.skip_until(b'\n')?;
                return Ok(Some((location, Record::Invalid(RecordError::LineTooLong(self.max_line_bytes)))));
            }
            let line = without_byte_order_mark(&line).trim_ascii_end();
            if !line.is_empty() {
                return Ok(Some((location, parse(line, self.template.as_ref()).unwrap_or_else(Record::Invalid))));
            }
        }
    }
}

fn parse(line: &[u8], template: Option<&KeyTemplate>) -> Result<Record, RecordError> {
    let text = str::from_utf8(line).map_err(|_| RecordError::Json(RecordError::NotUtf8.to_string()))?;
    if !text.trim_ascii_start().starts_with('{') {
        let remedy = match template {
            _ if text.starts_with('[') => "; convert an array with jq -c '.[]'",
            None => "; CSV needs --key",
            Some(_) => "",
        };
        return Err(RecordError::Json(format!("expected one object per line{remedy}")));
    }
    if template.is_none()
        && let Ok(ExportFields { siblings, part, value: None }) = serde_json::from_str(text)
        && (siblings.is_some() || part.is_some())
    {
        return Ok(Record::Exported(line.to_vec()));
    }
    // The parser sees only this line, so its own line number would mislead.
    let invalid = |error: serde_json::Error| RecordError::Json(error.to_string().replace("at line 1 ", "at "));
    let fields = text.parse::<JsonText>().map_err(invalid)?.members().unwrap_or_default();
    let Some(template) = template else { return key_and_value(fields).map(Record::New) };
    if is_exported(&fields) {
        return Err(RecordError::ExportWithTemplate);
    }
    let key = template.key(|name| {
        let field = find(&fields, name).ok_or_else(|| RecordError::MissingField(name.to_owned()))?;
        key_text(name, &field)
    })?;
    NewValue::from_bytes(key, line.trim_ascii_start().to_vec(), Some(JSON)).map(Record::New)
}

/// Recognizes the line of an export by its inner fields, because other records can also have `siblings` or a `part`.
fn is_exported(fields: &Fields) -> bool {
    if !fields.contains_key("key") && !fields.contains_key("key_b64") {
        return false;
    }
    if find(fields, "part.bytes_b64").is_some() {
        return true;
    }
    let Some(siblings) = fields.get("siblings") else { return false };
    let Ok(siblings) = serde_json::from_str::<Vec<BTreeMap<String, IgnoredAny>>>(siblings.as_str()) else {
        return false;
    };
    siblings.iter().any(|sibling| sibling.contains_key("value_b64") || sibling.contains_key("content_type"))
}

fn key_and_value(mut fields: Fields) -> Result<NewValue, RecordError> {
    let key = match (fields.remove("key"), take_base64(&mut fields, "key_b64")?) {
        (Some(key), None) => key_text("key", &key)?,
        (None, Some(key)) => key,
        _ => return Err(RecordError::ExpectedOneOf("key")),
    };
    let mut value = match (fields.remove("value"), take_base64(&mut fields, "value_b64")?) {
        (Some(text), None) if text.as_str().starts_with('"') => {
            NewValue::from_bytes(key, unquote("value", &text)?, Some(TEXT))?
        }
        (Some(json), None) => NewValue::from_bytes(key, json.as_str().into(), Some(JSON))?,
        (None, Some(bytes)) => NewValue::from_bytes(key, bytes, None)?,
        _ => return Err(RecordError::ExpectedOneOf("value")),
    };
    if let Some(content_type) = take(&mut fields, "content_type", "must be a string")? {
        value.options.content_type = Some(content_type);
    }
    value.options.metadata = take(&mut fields, "metadata", "must be an object of strings")?.unwrap_or_default();
    check_metadata(&value.options.metadata)?;
    value.options.headers = take(&mut fields, "headers", "must be an object of strings")?.unwrap_or_default();
    value.options.ttl = match take(&mut fields, "ttl", "must be whole seconds, or a duration such as \"10m\"")? {
        Some(TimeToLive::Seconds(seconds)) => Some(seconds.0.to_string()),
        Some(TimeToLive::Text(duration)) => Some(duration.0),
        None => None,
    };
    match fields.into_keys().next() {
        Some(name) => Err(RecordError::UnknownField(name)),
        None => Ok(value),
    }
}

/// Refuses metadata that would change when it is sent in HTTP headers.
fn check_metadata(metadata: &BTreeMap<String, String>) -> Result<(), RecordError> {
    if metadata.len() > MAX_METADATA_FIELDS {
        return Err(RecordError::Metadata(AttributeError::TooManyFields));
    }
    let mut names = BTreeSet::new();
    for (name, value) in metadata {
        if !names.insert(name.to_ascii_lowercase()) {
            return Err(RecordError::field("metadata", "has names that differ only in case"));
        }
        if value.trim_ascii() != value.as_str() {
            return Err(RecordError::field("metadata", "has a value that starts or ends with a space"));
        }
    }
    Ok(())
}

/// Removes and decodes an optional field. Null counts as absent.
fn take<T: DeserializeOwned>(fields: &mut Fields, name: &str, problem: &'static str) -> Result<Option<T>, RecordError> {
    let Some(field) = fields.remove(name) else { return Ok(None) };
    serde_json::from_str(field.as_str()).map_err(|_| RecordError::field(name, problem))
}

fn take_base64(fields: &mut Fields, name: &str) -> Result<Option<Vec<u8>>, RecordError> {
    let Some(text) = take::<String>(fields, name, "must be a string")? else { return Ok(None) };
    STANDARD.decode(text).map(Some).map_err(|_| RecordError::field(name, "is not base64"))
}

/// Returns the member named `path`, or else the nested member that a path such as `address.city` leads to.
fn find(fields: &Fields, path: &str) -> Option<JsonText> {
    if let Some(field) = fields.get(path) {
        return Some(field.clone());
    }
    let (outer, inner) = path.split_once('.')?;
    find(&fields.get(outer)?.members()?, inner)
}

/// Returns the contents of a string, or a number or boolean as it is written.
fn key_text(name: &str, field: &JsonText) -> Result<Vec<u8>, RecordError> {
    match field.as_str().as_bytes() {
        b"null" => Err(RecordError::field(name, "is null, so it cannot be part of a key")),
        [b'{' | b'[', ..] => Err(RecordError::field(name, "is an object or array, so it cannot be part of a key")),
        [b'"', ..] => unquote(name, field),
        scalar => Ok(scalar.to_vec()),
    }
}

fn unquote(name: &str, string: &JsonText) -> Result<Vec<u8>, RecordError> {
    let contents = serde_json::from_str(string.as_str()).map(String::into_bytes);
    contents.map_err(|_| RecordError::field(name, "has an unpaired surrogate, which UTF-8 cannot encode"))
}
