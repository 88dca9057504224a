//! The records that all input formats produce.

use dunlin_api::Item;
use dunlin_client::UploadOptions;
use dunlin_model::base::limits::MAX_KEY_BYTES;
use dunlin_service::kv::AttributeError;
use std::fmt;
use std::io::{self, Cursor, Read};
use std::path::PathBuf;

/// The content type of a value that is JSON.
pub(super) const JSON: &str = "application/json";

/// Maximum number of characters of names in an error.
pub(super) const MAX_SHOWN_CHARACTERS: usize = 500;

/// The position of a record in the input.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Location {
    /// The line on which the record starts, counted from 1.
    Line(usize),
    File(PathBuf),
}

/// The records in input order. An error means that the rest of the input cannot be read.
pub(crate) type Records<'a> = Box<dyn Iterator<Item = io::Result<(Location, Record)>> + Send + 'a>;

/// A JSON object, a CSV row or a file.
pub(crate) enum Record {
    /// A line of an export, not yet decoded.
    Exported(Vec<u8>),
    /// A line of `dunlin list --json`.
    Listed(Box<Item>),
    New(NewValue),
    /// A directory entry that is not imported, with the reason.
    Skipped(&'static str),
    /// A remark about the whole input, which is printed without a location.
    Note(String),
    Invalid(RecordError),
}

/// A value that does not come from an export.
pub(crate) struct NewValue {
    pub(crate) key: Vec<u8>,
    pub(crate) bytes: Box<dyn Read + Send>,
    /// The expected number of bytes.
    pub(crate) size: u64,
    pub(crate) options: UploadOptions,
}

/// Why one record cannot be imported.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecordError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error("the line exceeds {0} bytes")]
    LineTooLong(usize),
    #[error("the record has more than {0} JSON elements besides its value")]
    TooManyElements(usize),
    #[error("the row would exceed {0} bytes as JSON, because of its control characters")]
    TooLargeAsJson(usize),
    #[error("invalid JSON: {0}")]
    Json(String),
    #[error("the text is not UTF-8, or not valid in its encoding; name the right one, as in --encoding windows-1252")]
    NotUtf8,
    #[error("the field {name:?} {problem}")]
    InvalidField { name: String, problem: &'static str },
    #[error(
        "expected either \"{0}\" or \"{0}_b64\"; to store whole lines, pass a template such as --key 'user/{{id}}'"
    )]
    ExpectedOneOf(&'static str),
    #[error("the metadata {0}")]
    Metadata(AttributeError),
    #[error(
        "unknown fields {0}. Convert an expiry to \"ttl\", in seconds from now or \"none\", and rename a \"value\" in base64 to \
         \"value_b64\". Only then remove these fields"
    )]
    UnknownFields(String),
    #[error(
        "the record is from Consul, which encodes values in base64; to import them without their flags, convert the input with \
         jq '.. | objects | {{key: (.key // .Key), value_b64: (.value // .Value // \"\")}}'"
    )]
    Consul,
    #[error(
        "the record is from etcd, which encodes keys and values in base64; to import those that have no lease, convert the \
         input with jq '.. | select(.mod_revision? and (.lease | not)) | {{key_b64: .key, value_b64: (.value // \"\")}}'"
    )]
    Etcd,
    #[error("the key has {0} bytes, but must have 1 to {MAX_KEY_BYTES}")]
    KeyLength(usize),
    #[error(
        "the row has {found} fields, but the header has {expected}; a field with a delimiter or line break needs quotes"
    )]
    FieldCount { found: usize, expected: usize },
    #[error("a quoted field is not closed, follows a space, or contains an undoubled quote; the row ends on line {0}")]
    Quoting(usize),
    #[error("a quoted field is not closed, or contains a quote without a backslash")]
    MysqlQuoting,
    #[error("the row has values in several columns without a name")]
    UnnamedColumns,
    #[error("the field {name:?} is not a JSON number: {text:?}")]
    NotNumber { name: String, text: String },
    #[error(
        "the field {name:?} is {text:?}, which is ambiguous: pass --decimal comma if the input has decimal commas, or else \
         --decimal point"
    )]
    AmbiguousDecimal { name: String, text: String },
    #[error(
        "an earlier record also has the key \"{0}\"; make the keys unique, or pass --allow-duplicates to keep only the last \
         record of each"
    )]
    DuplicateKey(String),
    #[error("the row looks like the totals of the table; remove it, or pass --allow-totals if it is a record")]
    Totals,
    #[error("the row repeats the header, but could be data; remove the row, or rename a column of the header")]
    RepeatedHeader,
    #[error("a backslash starts no escape, so the input is not a database dump; import it without --quotes")]
    UnknownEscape,
    #[error("an escaped 0 before a digit is octal in PostgreSQL, but NUL in MySQL; export the row as JSON instead")]
    AmbiguousOctal,
    #[error("the row exceeds {0} fields")]
    TooManyFields(usize),
    #[error("the line is from `dunlin export`; import it without --key")]
    ExportWithTemplate,
    #[error("not imported, because it has the secrets of a Dunlin cluster; for a backup, use `dunlin restore`")]
    HasSecrets,
}

impl NewValue {
    /// Returns a value with the default TTL of its namespace. Fails if the key is empty or too long.
    pub(super) fn from_bytes(
        key: Vec<u8>,
        bytes: Vec<u8>,
        content_type: Option<&str>,
    ) -> Result<NewValue, RecordError> {
        if key.is_empty() || key.len() > MAX_KEY_BYTES {
            return Err(RecordError::KeyLength(key.len()));
        }
        let options = UploadOptions { content_type: content_type.map(str::to_owned), ..UploadOptions::default() };
        Ok(NewValue { key, size: bytes.len() as u64, bytes: Box::new(Cursor::new(bytes)), options })
    }
}

impl RecordError {
    /// Returns whether the whole input needs another option, without which other rows can be misread too.
    pub(super) fn needs_option(&self) -> bool {
        matches!(self, Self::NotUtf8 | Self::UnknownEscape | Self::AmbiguousDecimal { .. } | Self::DuplicateKey(_))
    }

    pub(super) fn field(name: &str, problem: &'static str) -> RecordError {
        RecordError::InvalidField { name: name.to_owned(), problem }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Line(number) => write!(f, "line {number}"),
            Location::File(path) => write!(f, "{}", path.display()),
        }
    }
}
