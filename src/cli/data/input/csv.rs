//! Reads CSV (RFC 4180) with a header, and converts each row into a JSON object.
//!
//! `csv_core` accepts any input, so a missing quote would merge rows without an error. This module therefore compares
//! each quoted field with the bytes that it came from, to which the higher-level `csv` crate gives no access.

use super::record::{JSON, Location, NewValue, Record, RecordError};
use super::template::KeyTemplate;
use csv_core::{ReadFieldResult, Reader, ReaderBuilder};
use dunlin_model::filter::JsonText;
use std::collections::BTreeSet;
use std::io::{self, BufRead};

/// Maximum size of a row. After a missing quote, the rest of the input can be one row.
const MAX_ROW_BYTES: usize = 64 << 20;

/// Maximum number of fields in a row.
pub(super) const MAX_FIELDS: usize = 1 << 16;

/// Number of bytes of a field that are decoded in one step.
const DECODE_BUFFER_BYTES: usize = 1024;

/// The meaning of a quote at the start of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Quotes {
    /// Quotes enclose a field, as in the files of spreadsheets
    Csv,
    /// Quotes are ordinary characters, as in the tab-separated output of databases
    Text,
    /// The row is refused. This is the default for tabs, with which both meanings are common.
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
    #[error("the CSV header has no column {name:?}, only {columns:?}; check the name, --delimiter and --format")]
    Missing { name: String, columns: Vec<String> },
}

/// A reader of the rows after the header.
pub(super) struct CsvRecords<R> {
    rows: Rows<R>,
    columns: Vec<String>,
    template: KeyTemplate,
    /// The names of the columns that are stored as numbers.
    numbers: Vec<String>,
}

/// Splits the input into rows and fields.
struct Rows<R> {
    input: R,
    parser: Reader,
    quotes: Quotes,
    /// The line of `last_byte`.
    line: usize,
    last_byte: u8,
}

struct Row {
    first_line: usize,
    fields: Result<Vec<String>, RecordError>,
}

impl<R: BufRead> CsvRecords<R> {
    /// Reads the header. Fails if it repeats a name, or lacks a column of `template` or `numbers`.
    pub(super) fn new(
        input: R,
        delimiter: u8,
        quotes: Quotes,
        template: KeyTemplate,
        numbers: Vec<String>,
    ) -> io::Result<Self> {
        let parser = ReaderBuilder::new().delimiter(delimiter).quoting(quotes != Quotes::Text).build();
        let rows = Rows { input, parser, quotes, line: 0, last_byte: b'\n' };
        let mut records = CsvRecords { rows, columns: Vec::new(), template, numbers };
        if let Some(header) = records.rows.read()? {
            let line = header.first_line;
            records.columns =
                records.columns_of(header).map_err(|error| io::Error::other(format!("line {line}: {error}")))?;
        }
        Ok(records)
    }

    /// Reads the next row. Fails if the row exceeds the limits.
    pub(super) fn read(&mut self) -> io::Result<Option<(Location, Record)>> {
        let Some(row) = self.rows.read()? else { return Ok(None) };
        let location = Location::Line(row.first_line);
        Ok(Some((location, self.convert(row).unwrap_or_else(Record::Invalid))))
    }

    fn columns_of(&self, header: Row) -> Result<Vec<String>, HeaderError> {
        let columns = header.fields?;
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

    fn convert(&self, row: Row) -> Result<Record, RecordError> {
        let fields = row.fields?;
        if fields.len() != self.columns.len() {
            return Err(RecordError::FieldCount { found: fields.len(), expected: self.columns.len() });
        }
        // Concatenated files have several headers, each of which can start with a byte-order mark.
        if fields.iter().map(|field| field.trim_start_matches('\u{feff}')).eq(&self.columns) {
            return Err(RecordError::RepeatedHeader);
        }
        let key =
            self.template.key(|name| match self.columns.iter().zip(&fields).find(|(column, _)| *column == name) {
                Some((_, field)) => Ok(field.as_bytes().to_vec()),
                None => Err(RecordError::MissingField(name.to_owned())),
            })?;
        let mut members = Vec::new();
        for (name, field) in self.columns.iter().zip(fields) {
            let value = if self.numbers.contains(name) { number(name, &field)? } else { JsonText::from(field) };
            members.push(format!("{}:{value}", JsonText::from(name.as_str())));
        }
        NewValue::from_bytes(key, format!("{{{}}}", members.join(",")).into_bytes(), Some(JSON)).map(Record::New)
    }
}

impl<R: BufRead> Rows<R> {
    fn read(&mut self) -> io::Result<Option<Row>> {
        let Some(first_line) = self.skip_line_breaks()? else { return Ok(None) };
        let mut fields = Vec::new();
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
                    source.clear();
                    fields.push(String::from_utf8(std::mem::take(&mut field)).map_err(|_| RecordError::NotUtf8));
                    if record_end {
                        break;
                    }
                }
            }
        }
        let fields = match self.quotes {
            Quotes::Unknown if has_quotes => Err(RecordError::AmbiguousQuote(self.line)),
            Quotes::Csv if !has_valid_quotes => Err(RecordError::Quoting(self.line)),
            _ => fields.into_iter().collect(),
        };
        Ok(Some(Row { first_line, fields }))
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
