//! Reads CSV (RFC 4180) or a database dump with a header, and converts each row into a JSON object.
//!
//! `csv_core` accepts any input, so a missing quote would merge rows without an error. This module therefore compares
//! each quoted field with the bytes that it came from, to which the higher-level `csv` crate gives no access.

use super::dump::{DumpRows, has_escapes};
use super::record::{JSON, Location, NewValue, Record, RecordError};
use super::row::{MAX_FIELDS, MAX_ROW_BYTES, Row, Rows};
use super::template::KeyTemplate;
use csv_core::{ReadFieldResult, Reader, ReaderBuilder};
use dunlin_model::filter::JsonText;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead};

/// Number of bytes of a field that are decoded in one step.
const DECODE_BUFFER_BYTES: usize = 1024;

const AMBIGUOUS_NULLS: &str = "the input has empty fields with and without quotes; import it again with --quotes \
                               postgres if the latter are NULL, or with --quotes csv if both are empty strings";

const STRING_NUMBERS: &str = "numbers were stored as strings; to compare or sort them, import again and add --numbers";

/// The meaning of quotes and backslashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Quotes {
    /// Quotes enclose a field, as in the files of spreadsheets
    Csv,
    /// The CSV of PostgreSQL: like csv, but an empty field without quotes is null
    Postgres,
    /// The text format of PostgreSQL and MySQL: a backslash starts an escape, \N is null, and quotes are ordinary characters
    Text,
    /// Quotes and backslashes are ordinary characters
    None,
    /// Like `Csv`, but input that seems to have NULLs is refused. This is the default for commas.
    #[value(skip)]
    DefaultCsv,
    /// Like `DefaultCsv`, but a row with escapes is refused. This is the default for delimiters other than commas and tabs.
    #[value(skip)]
    AssumedCsv,
    /// A row with quotes or escapes is refused. This is the default for tabs, with which all meanings are common.
    #[value(skip)]
    Unknown,
}

/// Why no row can be imported.
#[derive(Debug, thiserror::Error)]
enum HeaderError {
    #[error(transparent)]
    Malformed(#[from] RecordError),
    #[error("the CSV header has two columns named {0:?}")]
    Duplicate(String),
    #[error(
        "the CSV header has no column {name:?}, only {columns:?}; check the name, --delimiter and --format, and that the first row names the columns"
    )]
    Missing { name: String, columns: Vec<String> },
    #[error("the first row must name the columns, and end with LF or CRLF; in PostgreSQL, use COPY with HEADER")]
    Absent,
}

/// A reader of the rows after the header.
pub(super) struct CsvRecords {
    rows: Box<dyn Rows>,
    columns: Vec<String>,
    template: KeyTemplate,
    /// The names of the columns that are stored as numbers.
    numbers: Vec<String>,
    /// For each position of a column with a non-empty string, whether all such strings are JSON numbers.
    is_numeric: BTreeMap<usize, bool>,
}

/// A reader of rows without backslash escapes.
struct CsvRows<R> {
    input: R,
    parser: Reader,
    delimiter: u8,
    quotes: Quotes,
    /// The line of `last_byte`.
    line: usize,
    last_byte: u8,
    empty_fields: EmptyFields,
}

/// The forms of empty fields so far. PostgreSQL writes NULL without quotes, and an empty string with them.
#[derive(Default)]
struct EmptyFields {
    has_quoted: bool,
    has_unquoted: bool,
}

impl CsvRecords {
    /// Reads the header. Fails if it repeats a name, or lacks a column of `template` or `numbers`.
    pub(super) fn new(
        input: impl BufRead + Send + 'static,
        delimiter: u8,
        quotes: Quotes,
        template: KeyTemplate,
        numbers: Vec<String>,
    ) -> io::Result<Self> {
        let rows: Box<dyn Rows> = match quotes {
            Quotes::Text => Box::new(DumpRows::new(input, delimiter)),
            _ => Box::new(CsvRows::new(input, delimiter, quotes)),
        };
        let mut records = CsvRecords { rows, columns: Vec::new(), template, numbers, is_numeric: BTreeMap::new() };
        if let Some(header) = records.rows.read()? {
            let line = header.first_line;
            records.columns = records
                .columns_of(header, quotes)
                .map_err(|error| io::Error::other(format!("line {line}: {error}")))?;
        }
        Ok(records)
    }

    /// Reads the next row. Fails if the row exceeds the limits.
    pub(super) fn read(&mut self) -> io::Result<Option<(Location, Record)>> {
        let Some(row) = self.rows.read()? else { return Ok(self.take_numbers_note()) };
        let location = Location::Line(row.first_line);
        Ok(Some((location, self.convert(row).unwrap_or_else(Record::Invalid))))
    }

    /// Names the columns outside the key whose numbers were stored as strings.
    fn take_numbers_note(&mut self) -> Option<(Location, Record)> {
        let mut names = Vec::new();
        for (position, name) in self.columns.iter().enumerate() {
            let is_in_key = self.template.fields().any(|field| field == name.as_str());
            if self.is_numeric.remove(&position) == Some(true) && !is_in_key && !name.is_empty() {
                names.push(name.as_str());
            }
        }
        if names.is_empty() {
            return None;
        }
        let note = format!("{STRING_NUMBERS} {:?}", names.join(","));
        Some((Location::Line(1), Record::Note(note)))
    }

    fn columns_of(&self, header: Row, quotes: Quotes) -> Result<Vec<String>, HeaderError> {
        let columns = header.fields?.into_iter().collect::<Option<Vec<String>>>().ok_or(HeaderError::Absent)?;
        // Databases write no header by default, and a template such as {1} could match the first row.
        let has_numeric_name = self.template.fields().any(|name| name.parse::<u64>().is_ok());
        if quotes == Quotes::Text && (has_numeric_name || columns.iter().any(|name| name.contains('\r'))) {
            return Err(HeaderError::Absent);
        }
        let mut names = BTreeSet::new();
        for name in &columns {
            if !names.insert(name.as_str()) {
                return Err(HeaderError::Duplicate(name.clone()));
            }
        }
        for name in self.template.fields().chain(self.numbers.iter().map(String::as_str)) {
            if !names.contains(name) {
                return Err(HeaderError::Missing { name: name.to_owned(), columns: columns.clone() });
            }
        }
        Ok(columns)
    }

    fn convert(&mut self, row: Row) -> Result<Record, RecordError> {
        let fields = row.fields?;
        if fields.len() != self.columns.len() {
            return Err(RecordError::FieldCount { found: fields.len(), expected: self.columns.len() });
        }
        // Concatenated files have several headers, each of which can start with a byte-order mark.
        if fields
            .iter()
            .map(|field| field.as_deref().unwrap_or_default().trim_start_matches('\u{feff}'))
            .eq(&self.columns)
        {
            return Err(RecordError::RepeatedHeader);
        }
        let key =
            self.template.key(|name| match self.columns.iter().zip(&fields).find(|(column, _)| *column == name) {
                Some((_, Some(field))) => Ok(field.as_bytes().to_vec()),
                Some((_, None)) => Err(RecordError::field(name, "is null, so it cannot be part of a key")),
                None => Err(RecordError::MissingField(name.to_owned())),
            })?;
        let mut members = Vec::new();
        for (position, (name, field)) in self.columns.iter().zip(fields).enumerate() {
            let value = match field {
                Some(field) if self.numbers.contains(name) => number(name, &field)?,
                Some(field) => {
                    if !field.is_empty() {
                        let is_numeric = self.is_numeric.entry(position).or_insert(true);
                        *is_numeric = *is_numeric && number(name, &field).is_ok();
                    }
                    JsonText::from(field)
                }
                None => JsonText::from(serde_json::Value::Null),
            };
            members.push(format!("{}:{value}", JsonText::from(name.as_str())));
        }
        NewValue::from_bytes(key, format!("{{{}}}", members.join(",")).into_bytes(), Some(JSON)).map(Record::New)
    }
}

impl<R: BufRead + Send> Rows for CsvRows<R> {
    fn read(&mut self) -> io::Result<Option<Row>> {
        let Some(first_line) = self.skip_line_breaks()? else { return Ok(None) };
        let mut fields: Vec<Option<Vec<u8>>> = Vec::new();
        let mut row_bytes = 0;
        let mut has_quotes = false;
        let mut has_valid_quotes = true;
        let mut source = Vec::new();
        let mut field = Vec::new();
        let mut buffer = [0; DECODE_BUFFER_BYTES];
        loop {
            let input = self.input.fill_buf()?;
            let (result, consumed, decoded) = self.parser.read_field(input, &mut buffer);
            source.extend_from_slice(input.split_at(consumed).0);
            field.extend_from_slice(buffer.split_at(decoded).0);
            self.consume(source.split_at(source.len() - consumed).1);
            row_bytes += consumed;
            if row_bytes > MAX_ROW_BYTES || fields.len() >= MAX_FIELDS {
                return Err(io::Error::other(format!(
                    "line {first_line}: the row exceeds {MAX_ROW_BYTES} bytes or {MAX_FIELDS} fields; check its quotes"
                )));
            }
            match result {
                ReadFieldResult::InputEmpty | ReadFieldResult::OutputFull => {}
                ReadFieldResult::End => return Ok(None),
                ReadFieldResult::Field { record_end } => {
                    if source.trim_ascii_start().starts_with(b"\"") {
                        has_quotes = true;
                        if !source.starts_with(&quote(&field)) {
                            has_valid_quotes = false;
                        }
                    }
                    let is_null = field.is_empty() && self.is_empty_field_null(&source);
                    source.clear();
                    fields.push(if is_null { None } else { Some(std::mem::take(&mut field)) });
                    if record_end {
                        break;
                    }
                }
            }
        }
        let EmptyFields { has_quoted, has_unquoted } = self.empty_fields;
        if has_quoted && has_unquoted && matches!(self.quotes, Quotes::DefaultCsv | Quotes::AssumedCsv) {
            return Err(io::Error::other(format!("line {first_line}: {AMBIGUOUS_NULLS}")));
        }
        let line = || Vec::from_iter(fields.iter().flatten().map(Vec::as_slice)).join(&self.delimiter);
        let fields = match self.quotes {
            Quotes::Unknown if has_quotes => Err(RecordError::AmbiguousQuote(self.line)),
            Quotes::Csv | Quotes::Postgres | Quotes::DefaultCsv | Quotes::AssumedCsv if !has_valid_quotes => {
                Err(RecordError::Quoting(self.line))
            }
            Quotes::Unknown | Quotes::AssumedCsv if has_escapes(&line(), self.delimiter) => {
                Err(RecordError::AmbiguousBackslash)
            }
            _ => fields
                .into_iter()
                .map(|field| field.map(String::from_utf8).transpose().map_err(|_| RecordError::NotUtf8))
                .collect(),
        };
        Ok(Some(Row { first_line, fields }))
    }
}

impl<R: BufRead> CsvRows<R> {
    fn new(input: R, delimiter: u8, quotes: Quotes) -> Self {
        let parser = ReaderBuilder::new().delimiter(delimiter).quoting(quotes != Quotes::None).build();
        CsvRows { input, parser, delimiter, quotes, line: 0, last_byte: b'\n', empty_fields: EmptyFields::default() }
    }

    /// Records the form of an empty field, which `source` has. Returns whether it stands for NULL.
    fn is_empty_field_null(&mut self, source: &[u8]) -> bool {
        if source.starts_with(b"\"") {
            self.empty_fields.has_quoted = true;
            return false;
        }
        self.empty_fields.has_unquoted = true;
        self.quotes == Quotes::Postgres
    }

    /// Returns the line on which the next row starts, or `None` at the end of the input.
    fn skip_line_breaks(&mut self) -> io::Result<Option<usize>> {
        while let Some(&byte) = self.input.fill_buf()?.first() {
            if !matches!(byte, b'\r' | b'\n') {
                return Ok(Some(self.line + 1));
            }
            self.consume(&[byte]);
        }
        Ok(None)
    }

    /// Consumes `bytes` from the input and counts their lines, which end with LF, CRLF or CR.
    fn consume(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            if self.last_byte == b'\n' || (self.last_byte == b'\r' && byte != b'\n') {
                self.line += 1;
            }
            self.last_byte = byte;
        }
        self.input.consume(bytes.len());
    }
}

/// Returns the only valid quoted form of `field`.
fn quote(field: &[u8]) -> Vec<u8> {
    let mut quoted = vec![b'"'];
    for &byte in field {
        if byte == b'"' {
            quoted.push(b'"');
        }
        quoted.push(byte);
    }
    quoted.push(b'"');
    quoted
}

/// Converts a field into a JSON number with the same digits, or into null if it is empty.
fn number(name: &str, field: &str) -> Result<JsonText, RecordError> {
    if field.is_empty() {
        return Ok(serde_json::Value::Null.into());
    }
    match field.parse::<JsonText>() {
        Ok(json) if matches!(json.as_str().as_bytes(), [b'-' | b'0'..=b'9', ..]) => Ok(json),
        _ => Err(RecordError::field(name, "is not a JSON number")),
    }
}
