//! Splits CSV (RFC 4180) into rows.
//!
//! `csv_core` accepts any input, so a missing quote would merge rows without an error. This module therefore compares
//! each quoted field with the bytes that it came from, to which the higher-level `csv` crate gives no access.

use super::dump::{ends_with_escape, has_escapes};
use super::record::RecordError;
use super::row::{MAX_FIELDS, MAX_ROW_BYTES, Row, Rows};
use csv_core::{ReadFieldResult, Reader, ReaderBuilder};
use std::io::{self, BufRead};

/// Number of bytes of a field that are decoded in one step.
const DECODE_BUFFER_BYTES: usize = 1024;

const AMBIGUOUS_ESCAPES: &str = "the backslashes look like the escapes of MySQL's INTO OUTFILE; import the input with \
                                 --quotes mysql if they are, or with --quotes csv to keep them";

/// The meaning of quotes and backslashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Quotes {
    /// Quotes enclose a field, as in the files of spreadsheets, and an empty field is an empty string
    Csv,
    /// The CSV of PostgreSQL: like csv, but an empty field without quotes is null
    Postgres,
    /// The CSV of MySQL: quotes enclose a field, a backslash starts an escape, and \N is null
    Mysql,
    /// The text format of PostgreSQL and MySQL: a backslash starts an escape, \N is null, and quotes are ordinary characters
    Text,
    /// Quotes and backslashes are ordinary characters
    None,
    /// Like `Csv`, but an empty field without quotes, or what seem to be the escapes of MySQL, is refused. This is the default for commas.
    #[value(skip)]
    DefaultCsv,
    /// Like `DefaultCsv`, but a row with escapes is refused. This is the default for delimiters other than commas and tabs.
    #[value(skip)]
    AssumedCsv,
    /// A row with quotes or escapes is refused. This is the default for tabs, with which all meanings are common.
    #[value(skip)]
    Unknown,
}

/// A reader of rows without backslash escapes.
pub(super) struct CsvRows<R> {
    input: R,
    parser: Reader,
    delimiter: u8,
    quotes: Quotes,
    /// The line of `last_byte`.
    line: usize,
    last_byte: u8,
    /// Whether spaces around fields are removed. After the header, they are only if it has some too, as in `id, name`.
    trims: bool,
    was_last_row_padded: bool,
    last_row_width: usize,
    /// The number of fields of the header, or 0 before its end.
    width: usize,
    /// The next row, if it has been read ahead.
    next: Option<Fields>,
    /// Whether the input has had a backslash that MySQL does not write.
    has_literal_backslash: bool,
}

/// The fields of a row, and how they were written.
#[derive(Default)]
struct Fields {
    first_line: usize,
    last_line: usize,
    values: Vec<Option<Vec<u8>>>,
    source: Vec<u8>,
    has_quotes: bool,
    has_invalid_quotes: bool,
    is_padded: bool,
}

impl Quotes {
    /// Returns whether a backslash starts an escape.
    pub(super) fn is_dump(self) -> bool {
        matches!(self, Quotes::Text | Quotes::Mysql)
    }

    /// Returns whether the user has not named a meaning.
    pub(super) fn is_default(self) -> bool {
        matches!(self, Quotes::DefaultCsv | Quotes::AssumedCsv | Quotes::Unknown)
    }

    pub(super) fn has_nulls(self) -> bool {
        self.is_dump() || self == Quotes::Postgres
    }
}

impl<R: BufRead + Send> Rows for CsvRows<R> {
    fn read(&mut self) -> io::Result<Option<Row>> {
        let Some(row) = self.read_fields()? else { return Ok(None) };
        let first_line = row.first_line;
        self.was_last_row_padded = row.is_padded;
        self.last_row_width = row.values.len();
        if self.quotes == Quotes::DefaultCsv && !self.has_literal_backslash && row.source.contains(&b'\\') {
            if has_only_mysql_escapes(&row.source, self.delimiter) && !self.ends_field_with_literal_backslash(&row)? {
                return Err(io::Error::other(format!("line {first_line}: {AMBIGUOUS_ESCAPES}")));
            }
            self.has_literal_backslash = true;
        }
        let delimiter = self.delimiter;
        let line = || Vec::from_iter(row.values.iter().flatten().map(Vec::as_slice)).join(&delimiter);
        let quotes = self.quotes;
        let fields = match quotes {
            Quotes::Unknown if row.has_quotes => Err(RecordError::AmbiguousQuote(row.last_line)),
            Quotes::Csv | Quotes::Postgres | Quotes::DefaultCsv | Quotes::AssumedCsv if row.has_invalid_quotes => {
                Err(RecordError::Quoting(row.last_line))
            }
            Quotes::Unknown | Quotes::AssumedCsv
                if has_escapes(&line(), delimiter) && !self.ends_field_with_literal_backslash(&row)? =>
            {
                Err(RecordError::AmbiguousBackslash)
            }
            _ => row
                .values
                .into_iter()
                .map(|field| field.map(String::from_utf8).transpose().map_err(|_| RecordError::NotUtf8))
                .collect(),
        };
        Ok(Some(Row::new(first_line, fields)))
    }

    fn end_header(&mut self) {
        self.trims = self.was_last_row_padded;
        self.width = self.last_row_width;
    }
}

impl<R: BufRead> CsvRows<R> {
    pub(super) fn new(input: R, delimiter: u8, quotes: Quotes) -> Self {
        CsvRows {
            input,
            parser: ReaderBuilder::new().delimiter(delimiter).quoting(quotes != Quotes::None).build(),
            delimiter,
            quotes,
            line: 0,
            last_byte: b'\n',
            trims: true,
            was_last_row_padded: false,
            last_row_width: 0,
            width: 0,
            next: None,
            has_literal_backslash: false,
        }
    }

    fn read_fields(&mut self) -> io::Result<Option<Fields>> {
        if let Some(row) = self.next.take() {
            return Ok(Some(row));
        }
        let Some(first_line) = self.skip_line_breaks()? else { return Ok(None) };
        let mut row = Fields { first_line, ..Fields::default() };
        while !self.read_field(&mut row)? {}
        row.last_line = self.line;
        Ok(Some(row))
    }

    /// Returns whether a field ends with a backslash, as `D:\` does, and the row would not fit the header if that were an escape.
    fn ends_field_with_literal_backslash(&mut self, row: &Fields) -> io::Result<bool> {
        let has_odd_end = |field: &Option<Vec<u8>>| field.as_deref().is_some_and(ends_with_escape);
        if row.has_invalid_quotes || row.values.len() != self.width {
            return Ok(false);
        }
        let Some(position) = row.values.iter().position(has_odd_end) else { return Ok(false) };
        if position + 1 < self.width {
            return Ok(true);
        }
        // After an escaped line break, the next line would be the rest of the last field, with no delimiter of its own.
        self.next = self.read_fields()?;
        Ok(self.next.as_ref().is_none_or(|next| {
            next.first_line == row.last_line + 1 && !next.values.iter().rev().skip(1).all(has_odd_end)
        }))
    }

    /// Adds the next field to `row`, and returns whether it is the last.
    fn read_field(&mut self, row: &mut Fields) -> io::Result<bool> {
        // The parser would take a quote after a space for an ordinary character.
        while self.trims && self.delimiter != b' ' && self.input.fill_buf()?.first() == Some(&b' ') {
            self.consume(b" ");
            row.is_padded = true;
        }
        // The parser would skip the line break of a row that has only spaces, and wait for the next row.
        if row.values.is_empty() && matches!(self.input.fill_buf()?.first(), None | Some(b'\r' | b'\n')) {
            return Ok(true);
        }
        let start = row.source.len();
        let mut field = Vec::new();
        let mut buffer = [0; DECODE_BUFFER_BYTES];
        let is_last = loop {
            let input = self.input.fill_buf()?;
            let (result, consumed, decoded) = self.parser.read_field(input, &mut buffer);
            row.source.extend_from_slice(input.split_at(consumed).0);
            field.extend_from_slice(buffer.split_at(decoded).0);
            self.consume(row.source.split_at(row.source.len() - consumed).1);
            if row.source.len() > MAX_ROW_BYTES || row.values.len() >= MAX_FIELDS {
                return Err(io::Error::other(format!(
                    "line {}: the row exceeds {MAX_ROW_BYTES} bytes or {MAX_FIELDS} fields; check its quotes",
                    row.first_line
                )));
            }
            match result {
                ReadFieldResult::InputEmpty | ReadFieldResult::OutputFull => {}
                ReadFieldResult::End => break true,
                ReadFieldResult::Field { record_end } => break record_end,
            }
        };
        let source = row.source.split_at(start).1;
        if self.trims {
            let is_terminator = |byte: &u8| *byte == self.delimiter || matches!(byte, b'\r' | b'\n');
            let terminator = usize::from(source.last().is_some_and(is_terminator));
            let spaces = source.iter().rev().skip(terminator).take_while(|byte| **byte == b' ').count();
            field.truncate(field.len().saturating_sub(spaces));
            row.is_padded |= spaces > 0;
        }
        let is_quoted = source.trim_ascii_start().starts_with(b"\"");
        row.has_quotes |= is_quoted;
        row.has_invalid_quotes |= is_quoted && !source.starts_with(&quote(&field));
        row.values.push(if field.is_empty() && !is_quoted { None } else { Some(field) });
        Ok(is_last)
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

/// Returns whether MySQL could have written each backslash in the `source` of a row.
fn has_only_mysql_escapes(source: &[u8], delimiter: u8) -> bool {
    let is_boundary = |byte: Option<&u8>| byte.is_none_or(|byte| *byte == delimiter || matches!(byte, b'\r' | b'\n'));
    let mut bytes = source.iter().enumerate();
    while let Some((at, _)) = bytes.find(|(_, byte)| **byte == b'\\') {
        let is_escape = match bytes.next().map(|(_, byte)| *byte) {
            Some(b'N') => is_boundary(source.split_at(at).0.last()) && is_boundary(source.get(at + 2)),
            Some(byte) => byte == delimiter || matches!(byte, b'\\' | b'"' | b'0' | b'\r' | b'\n'),
            None => false,
        };
        if !is_escape {
            return false;
        }
    }
    true
}
