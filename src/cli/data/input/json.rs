//! Converts JSON objects into records. Values are copied as text, so numbers keep all their digits and members keep their order.

use super::json_values::{JsonValue, JsonValues, compact};
use super::record::{JSON, Location, MAX_SHOWN_CHARACTERS, NewValue, Record, RecordError};
use super::template::KeyTemplate;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dunlin_api::{Item, TimeToLive};
use dunlin_model::filter::{JsonText, count_elements, without_byte_order_mark};
use dunlin_service::kv::{AttributeError, MAX_METADATA_FIELDS};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead};

const TEXT: &str = "text/plain; charset=utf-8";

/// Maximum number of elements in the JSON that is parsed into a tree, which takes up to 700 bytes for each. The line of an
/// export with all namespaces has far fewer.
const MAX_PARSED_ELEMENTS: usize = 1 << 19;

/// Number of the members of an object that are examined besides those of the key template. Every recognized format has fewer.
const MAX_EXAMINED_MEMBERS: usize = 64;

type Fields = BTreeMap<String, JsonText>;

/// A reader of JSON objects.
pub(super) struct JsonRecords<R> {
    values: JsonValues<R>,
    template: Option<KeyTemplate>,
    max_bytes: usize,
    /// Whether the last value was malformed. An indented object that follows it can be a part of it.
    follows_error: bool,
}

/// The fields that distinguish a line of an export or a listing from a key with its value.
#[derive(Deserialize)]
struct ExportFields {
    siblings: Option<IgnoredAny>,
    part: Option<IgnoredAny>,
    value: Option<IgnoredAny>,
    modified: Option<IgnoredAny>,
}

impl<R: BufRead> JsonRecords<R> {
    /// With a template, each whole object is a value. Without one, each object contains its key and value.
    pub(super) fn new(input: R, template: Option<KeyTemplate>, max_bytes: usize) -> Self {
        JsonRecords { values: JsonValues::new(input, max_bytes), template, max_bytes, follows_error: false }
    }

    /// Reads the next object. Fails if an array is malformed, because its later elements cannot be told from nested ones.
    pub(super) fn read(&mut self) -> io::Result<Option<(Location, Record)>> {
        loop {
            let Some(JsonValue { first_line, is_element, is_unindented, text }) = self.values.read()? else {
                return Ok(None);
            };
            let location = Location::Line(first_line);
            let Some(mut bytes) = text else {
                return Ok(Some((location, Record::Invalid(RecordError::LineTooLong(self.max_bytes)))));
            };
            bytes.truncate(bytes.trim_ascii_end().len());
            // Concatenated files have several byte-order marks.
            bytes.drain(..bytes.len() - without_byte_order_mark(&bytes).trim_ascii_start().len());
            if bytes.is_empty() {
                continue;
            }
            let checked = if self.follows_error && !is_unindented && !is_element {
                Err(RecordError::Json("the line continues a malformed value".into()))
            } else {
                self.check_syntax(&bytes, first_line, is_element)
            };
            self.follows_error = checked.is_err();
            if let Err(error) = &checked
                && is_element
            {
                return Err(io::Error::other(format!("{location}: {error}")));
            }
            let checked = checked.map_err(|error| with_last_line(error, &bytes, first_line));
            if is_element || bytes.contains(&b'\n') || bytes.contains(&b'\r') {
                compact(&mut bytes);
            }
            let record = checked.and_then(|()| parse(bytes, self.template.as_ref()));
            return Ok(Some((location, record.unwrap_or_else(Record::Invalid))));
        }
    }

    fn check_syntax(&self, bytes: &[u8], first_line: usize, is_element: bool) -> Result<(), RecordError> {
        let text = str::from_utf8(bytes).map_err(|_| RecordError::Json(RecordError::NotUtf8.to_string()))?;
        if !text.starts_with('{') && !is_element {
            let remedy = if self.template.is_none() { "; CSV needs --key" } else { "" };
            return Err(RecordError::Json(format!("expected an object{remedy}")));
        }
        let Err(error) = serde_json::from_str::<IgnoredAny>(text) else { return Ok(()) };
        // The parser counts lines from the start of the value.
        let line = if error.line() == 1 { "at ".into() } else { format!("at line {} ", first_line + error.line() - 1) };
        let problem = error.to_string().replace(&format!("at line {} ", error.line()), &line);
        let rest = text.lines().nth(error.line() - 1).and_then(|line| line.get(error.column().saturating_sub(1)..));
        let is_not_finite = rest.is_some_and(|rest| rest.starts_with("NaN") || rest.starts_with("Infinity"));
        let remedy = if is_not_finite { "; JSON has no NaN or Infinity, so write null" } else { "" };
        Err(RecordError::Json(problem + remedy))
    }
}

/// Adds where a malformed value ends, because a line that was cut off can take the next record for its rest.
fn with_last_line(error: RecordError, value: &[u8], first_line: usize) -> RecordError {
    let count = |line_break: u8| value.iter().filter(|byte| **byte == line_break).count();
    let last_line = first_line + count(b'\n').max(count(b'\r'));
    match error {
        RecordError::Json(problem) if last_line > first_line => {
            RecordError::Json(format!("{problem}; lines {first_line} to {last_line} were skipped"))
        }
        error => error,
    }
}

/// Converts valid JSON.
fn parse(json: Vec<u8>, template: Option<&KeyTemplate>) -> Result<Record, RecordError> {
    if template.is_none()
        && let Ok(ExportFields { siblings, part, value, modified }) = serde_json::from_slice(&json)
    {
        let is_exported = value.is_none() && (siblings.is_some() || part.is_some()) && json.starts_with(b"{");
        if is_exported || modified.is_some() {
            check_elements(&json)?;
        }
        if modified.is_some()
            && let Ok(item) = serde_json::from_slice::<Item>(&json)
        {
            return Ok(Record::Listed(Box::new(item)));
        }
        if is_exported {
            return Ok(Record::Exported(json));
        }
    }
    let is_in_key = |name: &str| template.is_some_and(|template| template.fields().any(|path| path.starts_with(name)));
    let object = str::from_utf8(&json).ok().and_then(|text| text.parse::<JsonText>().ok());
    let fields = object.and_then(|object| object.some_members(MAX_EXAMINED_MEMBERS, is_in_key));
    let fields = fields.ok_or_else(|| RecordError::Json("expected an object".into()))?;
    check_not_wrapped(&fields)?;
    let Some(template) = template else {
        drop(json);
        return key_and_value(fields).map(Record::New);
    };
    if is_exported(&fields) {
        return Err(RecordError::ExportWithTemplate);
    }
    let key = template.record_key(|name| {
        let field = find(&fields, name).ok_or_else(|| RecordError::field(name, "is missing"))?;
        key_text(name, &field)
    })?;
    NewValue::from_bytes(key, json, Some(JSON)).map(Record::New)
}

fn check_elements(json: &[u8]) -> Result<(), RecordError> {
    if json.len() > MAX_PARSED_ELEMENTS && count_elements(json) > MAX_PARSED_ELEMENTS {
        return Err(RecordError::TooManyElements(MAX_PARSED_ELEMENTS));
    }
    Ok(())
}

/// Recognizes the line of an export by its inner fields, because other records can also have `siblings` or a `part`.
fn is_exported(fields: &Fields) -> bool {
    if !fields.contains_key("key") && !fields.contains_key("key_b64") {
        return false;
    }
    if find(fields, "part.bytes_b64").is_some() {
        return true;
    }
    let Some(siblings) = fields.get("siblings").filter(|all| check_elements(all.as_str().as_bytes()).is_ok()) else {
        return false;
    };
    let Ok(siblings) = serde_json::from_str::<Vec<BTreeMap<String, IgnoredAny>>>(siblings.as_str()) else {
        return false;
    };
    siblings.iter().any(|sibling| sibling.contains_key("value_b64") || sibling.contains_key("content_type"))
}

/// Refuses the records in which Consul and etcd wrap a value, because neither they nor their `value` are that value.
fn check_not_wrapped(fields: &Fields) -> Result<(), RecordError> {
    let has = |names: &[&str]| names.iter().all(|name| fields.contains_key(*name));
    if has(&["header", "kvs"]) || has(&["key", "create_revision", "mod_revision"]) {
        return Err(RecordError::Etcd);
    }
    let is_exported =
        fields.len() == 3 && has(&["key", "flags", "value"]) && take_base64(&mut fields.clone(), "value").is_ok();
    if is_exported || has(&["Key", "LockIndex", "Value"]) { Err(RecordError::Consul) } else { Ok(()) }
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
    let ttl = take(&mut fields, "ttl", "must be whole seconds, a duration such as \"10m\", or \"none\"");
    if !fields.is_empty() {
        let names = format!("{:?}", fields.keys());
        return Err(RecordError::UnknownFields(format!("{names:.MAX_SHOWN_CHARACTERS$}")));
    }
    value.options.ttl = match ttl? {
        Some(TimeToLive::Seconds(seconds)) => Some(seconds.0.to_string()),
        Some(TimeToLive::Text(duration)) => Some(duration.0),
        None => None,
    };
    Ok(value)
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
    check_elements(field.as_str().as_bytes())?;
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
    find(&fields.get(outer)?.some_members(0, |name| inner.starts_with(name))?, inner)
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
