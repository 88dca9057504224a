//! Splits CSV (RFC 4180) into rows.
//!
//! `csv_core` accepts any input, so a missing quote would merge rows without an error. This module therefore compares
//! each quoted field with the bytes that it came from, to which the higher-level `csv` crate gives no access.

use super::dialect::{Ambiguous, Dialect, Signs};
use super::dump::ends_with_escape;
use super::record::RecordError;
use super::row::{MAX_FIELDS, MAX_ROW_BYTES, Row, Rows};
use csv_core::{ReadFieldResult, Reader, ReaderBuilder};
use std::io::{self, BufRead};

/// Number of bytes of a field that are decoded in one step.
const DECODE_BUFFER_BYTES: usize = 1024;

/// A reader of rows without backslash escapes.
pub(super) struct CsvRows<R> {
    input: R,
    parser: Reader,
    dialect: Dialect,
    /// Whether `parser` removes quotes.
    has_quoting: bool,
    has_removed_quotes: bool,
    /// Whether a row may have had escapes, so that a later line can be its rest.
    may_have_escapes: bool,
    /// The line of `last_byte`.
    line: usize,
    last_byte: u8,
    /// Whether spaces around fields are removed. After the header, they are only if it has some too, as in `id, name`.
    trims: bool,
    was_last_row_padded: bool,
    /// The number of fields of the header, or 0 before its end.
    width: usize,
    /// The next row, if it has been read ahead.
    next: Option<Fields>,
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
    /// What the fields show, provided that they are a row of CSV.
    signs: Signs,
}

impl<R: BufRead + Send> Rows for CsvRows<R> {
    fn read(&mut self, signs: &mut Signs) -> io::Result<Option<Row>> {
        let Some(row) = self.read_fields()? else { return Ok(None) };
        if self.dialect.quotes.is_none() && self.has_ambiguous_backslash(&row, signs)? {
            return Err(io::Error::other(Ambiguous(row.first_line, "a backslash may start an escape")));
        }
        if self.dialect.quotes.is_none() && self.has_ambiguous_quote(&row, signs) {
            return Err(io::Error::other(Ambiguous(row.first_line, "a quote may be a part of its field")));
        }
        let fields = if row.has_invalid_quotes {
            Err(RecordError::Quoting(row.last_line))
        } else {
            let decode = |field: Option<Vec<u8>>| field.map(String::from_utf8).transpose();
            row.values.into_iter().map(decode).collect::<Result<_, _>>().map_err(|_| RecordError::NotUtf8)
        };
        Ok(Some(Row::new(row.first_line, fields)))
    }

    fn end_header(&mut self, width: usize) {
        self.trims = self.was_last_row_padded;
        self.width = width;
    }
}

impl<R: BufRead> CsvRows<R> {
    pub(super) fn new(input: R, dialect: Dialect, signs: &Signs) -> Self {
        let has_quoting = dialect.has_quoting(signs) != Some(false);
        CsvRows {
            input,
            parser: ReaderBuilder::new().delimiter(dialect.delimiter).quoting(has_quoting).build(),
            dialect,
            has_quoting,
            has_removed_quotes: false,
            may_have_escapes: false,
            line: 0,
            last_byte: b'\n',
            trims: true,
            was_last_row_padded: false,
            width: 0,
            next: None,
        }
    }

    fn read_fields(&mut self) -> io::Result<Option<Fields>> {
        if let Some(row) = self.next.take() {
            return Ok(Some(row));
        }
        let Some(first_line) = self.skip_line_breaks()? else { return Ok(None) };
        let mut row = Fields { first_line, ..Fields::default() };
        self.was_last_row_padded = false;
        while !self.read_field(&mut row)? {}
        row.last_line = self.line;
        Ok(Some(row))
    }

    /// Records what the backslashes of `row` show, and returns whether their meaning is still open.
    fn has_ambiguous_backslash(&mut self, row: &Fields, signs: &mut Signs) -> io::Result<bool> {
        signs.has_literal_backslash |=
            row.signs.has_literal_backslash && !row.has_invalid_quotes && row.values.len() == self.width;
        if signs.has_literal_backslash || !row.source.contains(&b'\\') {
            return Ok(false);
        }
        signs.has_literal_backslash = !self.dialect.has_only_escapes(signs, &row.source)
            || (!self.may_have_escapes && self.ends_field_with_literal_backslash(row)?);
        self.may_have_escapes = !signs.has_literal_backslash;
        Ok(self.may_have_escapes)
    }

    /// Records what the quotes of `row` show, and returns whether the parser may have misread them or earlier ones.
    fn has_ambiguous_quote(&mut self, row: &Fields, signs: &mut Signs) -> bool {
        if self.dialect.delimiter == b',' || !row.source.contains(&b'"') {
            return false;
        }
        let fits = |line: &[u8]| line.split(|byte| *byte == self.dialect.delimiter).count() == self.width;
        let mut lines = row.source.split(|byte| matches!(byte, b'\r' | b'\n')).filter(|line| !line.is_empty());
        if !row.has_quotes || row.has_invalid_quotes || (self.width > 0 && row.values.len() != self.width) {
            signs.has_literal_quote |= lines.next().is_some_and(fits);
        } else if self.width > 0 && !lines.all(fits) {
            signs.needs_quotes = true;
        } else {
            // If each line is a whole row too, two stray quotes could have merged them.
            let may_be_merged = self.width > 0 && row.last_line > row.first_line;
            signs.has_usual_quotes |= self.width == 0 || row.signs.has_usual_quotes || may_be_merged;
            signs.has_literal_quote |= row.signs.has_literal_quote || may_be_merged;
            signs.has_quoted_word |= row.signs.has_quoted_word;
        }
        self.has_removed_quotes |= row.has_quotes;
        self.has_removed_quotes && self.dialect.has_quoting(signs) != Some(true)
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
        while self.trims && self.dialect.delimiter != b' ' && self.input.fill_buf()?.first() == Some(&b' ') {
            self.consume(b" ");
            self.was_last_row_padded = true;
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
            let is_terminator = |byte: &u8| *byte == self.dialect.delimiter || matches!(byte, b'\r' | b'\n');
            let terminator = usize::from(source.last().is_some_and(is_terminator));
            let spaces = source.iter().rev().skip(terminator).take_while(|byte| **byte == b' ').count();
            field.truncate(field.len().saturating_sub(spaces));
            self.was_last_row_padded |= spaces > 0;
        }
        let is_quoted = self.has_quoting && source.trim_ascii_start().starts_with(b"\"");
        row.has_quotes |= is_quoted;
        row.has_invalid_quotes |= is_quoted && !is_quoted_form(source, &field);
        let before_quote = field.iter().position(|byte| *byte == b'"').and_then(|at| field.get(..at));
        row.signs.has_usual_quotes |= is_quoted && (field.is_empty() || field.contains(&b'"') || field.contains(&b','));
        row.signs.has_quoted_word |= is_quoted && field.iter().all(|byte| byte.is_ascii_graphic() && *byte != b'\'');
        row.signs.has_literal_quote |= !is_quoted && before_quote.is_some();
        // A doubled quote proves CSV, unless a backslash precedes it: MySQL writes \"" at the end of a field.
        row.signs.has_literal_backslash |= is_quoted && before_quote.is_some_and(|text| !ends_with_escape(text));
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

/// Returns whether `source` is `field` between quotes, with each of its own quotes doubled.
fn is_quoted_form(source: &[u8], field: &[u8]) -> bool {
    let quotes = |bytes: &[u8]| bytes.iter().filter(|byte| **byte == b'"').count();
    quotes(source) == 2 * quotes(field) + 2 && source.get(field.len() + quotes(field) + 1) == Some(&b'"')
}
