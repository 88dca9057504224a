//! Reads the text format of PostgreSQL's `COPY` and of MySQL's `SELECT INTO OUTFILE`, whose fields can have quotes.
//!
//! Both databases drop the backslash of an unknown escape, but neither writes one. Such a row is refused, because it
//! shows that the input has literal backslashes.

use super::dialect::{Dialect, Quotes, Signs};
use super::record::RecordError;
use super::row::{MAX_FIELDS, MAX_ROW_BYTES, Row, Rows};
use std::io::{self, BufRead, Read};

const NULL: &[u8] = br"\N";
const END_OF_DATA: &[u8] = br"\.";

/// A reader of rows with backslash escapes.
pub(super) struct DumpRows<R> {
    input: R,
    dialect: Dialect,
    lines_read: usize,
    /// Whether the first line ends with CRLF. Otherwise a CR is data, which MySQL does not escape.
    has_crlf: bool,
    has_ended: bool,
}

impl<R: BufRead> DumpRows<R> {
    pub(super) fn new(input: R, dialect: Dialect) -> Self {
        DumpRows { input, dialect, lines_read: 0, has_crlf: false, has_ended: false }
    }

    /// Returns the bytes before the next line break that is not escaped, or `None` at the end of the input.
    fn read_source(&mut self) -> io::Result<Option<Vec<u8>>> {
        let first_line = self.lines_read + 1;
        let mut source = Vec::new();
        loop {
            let limit = (MAX_ROW_BYTES + 1 - source.len()) as u64;
            if self.input.by_ref().take(limit).read_until(b'\n', &mut source)? == 0 {
                return Ok(if source.is_empty() { None } else { Some(source) });
            }
            if source.len() > MAX_ROW_BYTES {
                return Err(io::Error::other(format!("line {first_line}: the row exceeds {MAX_ROW_BYTES} bytes")));
            }
            self.lines_read += 1;
            if self.lines_read == 1 {
                self.has_crlf = source.ends_with(b"\r\n");
            }
            let Some(mut line) = source.strip_suffix(b"\n") else { return Ok(Some(source)) };
            if self.has_crlf {
                line = match line.strip_suffix(b"\r") {
                    Some(line) => line,
                    // MySQL escapes only the first character of its line terminator.
                    None if self.dialect.quotes == Some(Quotes::Mysql) => continue,
                    None => line,
                };
            }
            if !ends_with_escape(line) {
                return Ok(Some(line.to_vec()));
            }
        }
    }
}

impl<R: BufRead + Send> Rows for DumpRows<R> {
    fn read(&mut self, _: &mut Signs) -> io::Result<Option<Row>> {
        loop {
            let first_line = self.lines_read + 1;
            let Some(source) = self.read_source()? else { return Ok(None) };
            // In an SQL file, comments and a command of psql follow the last table.
            let is_trailer = source.starts_with(b"--") || source.starts_with(br"\unrestrict ");
            if source.is_empty() || (self.has_ended && is_trailer) {
                continue;
            }
            if self.has_ended {
                return Err(io::Error::other(format!(
                    "line {first_line}: the input continues after the end marker of the table; import one table at a time"
                )));
            }
            if source != END_OF_DATA {
                return Ok(Some(Row::new(first_line, split(&source, self.dialect))));
            }
            self.has_ended = true;
        }
    }
}

/// Returns whether `bytes` end with a backslash that would escape the next byte.
pub(super) fn ends_with_escape(bytes: &[u8]) -> bool {
    bytes.iter().rev().take_while(|byte| **byte == b'\\').count() % 2 == 1
}

fn split(mut rest: &[u8], dialect: Dialect) -> Result<Vec<Option<String>>, RecordError> {
    let mut fields = Vec::new();
    while fields.len() < MAX_FIELDS {
        fields.push(take_field(&mut rest, dialect)?);
        if rest.split_off_first().is_none() {
            return Ok(fields);
        }
    }
    Err(RecordError::TooManyFields(MAX_FIELDS))
}

/// Removes and decodes the bytes before the next delimiter.
fn take_field(rest: &mut &[u8], dialect: Dialect) -> Result<Option<String>, RecordError> {
    if let Some(after) = rest.strip_prefix(NULL)
        && after.first().is_none_or(|next| *next == dialect.delimiter)
    {
        *rest = after;
        return Ok(None);
    }
    let is_enclosed = dialect.quotes == Some(Quotes::Mysql) && rest.starts_with(b"\"");
    let end = if is_enclosed { b'"' } else { dialect.delimiter };
    *rest = rest.split_at(usize::from(is_enclosed)).1;
    let mut field = Vec::new();
    while let Some((&byte, after)) = rest.split_first()
        && byte != end
    {
        *rest = after;
        field.push(if byte == b'\\' { take_escape(rest, dialect)? } else { byte });
    }
    if is_enclosed && (rest.split_off_first().is_none() || rest.first().is_some_and(|next| *next != dialect.delimiter))
    {
        return Err(RecordError::MysqlQuoting);
    }
    String::from_utf8(field).map(Some).map_err(|_| RecordError::NotUtf8)
}

/// Removes and decodes the bytes that follow a backslash.
fn take_escape(rest: &mut &[u8], dialect: Dialect) -> Result<u8, RecordError> {
    match *rest {
        // Only PostgreSQL has octal escapes.
        [b'0', ..] if dialect.quotes == Some(Quotes::Mysql) => return take_number(rest, 8, 1),
        [b'0', b'0'..=b'7', ..] => return Err(RecordError::AmbiguousOctal),
        [b'0'..=b'7', ..] => return take_number(rest, 8, 3),
        _ => {}
    }
    match rest.split_off_first().copied() {
        Some(byte) if byte == dialect.delimiter || matches!(byte, b'\\' | b'\n' | b'\r' | b'\t') => Ok(byte),
        Some(b'"') if dialect.quotes == Some(Quotes::Mysql) => Ok(b'"'),
        Some(b'b') => Ok(0x08),
        Some(b'f') => Ok(0x0c),
        Some(b'n') => Ok(b'\n'),
        Some(b'r') => Ok(b'\r'),
        Some(b't') => Ok(b'\t'),
        Some(b'v') => Ok(0x0b),
        Some(b'x') => take_number(rest, 16, 2),
        Some(b'Z') => Ok(0x1a),
        _ => Err(RecordError::UnknownEscape),
    }
}

fn take_number(rest: &mut &[u8], radix: u32, max_digits: usize) -> Result<u8, RecordError> {
    let digits: String =
        rest.iter().take(max_digits).map(|byte| char::from(*byte)).take_while(|digit| digit.is_digit(radix)).collect();
    *rest = rest.split_at(digits.len()).1;
    u8::from_str_radix(&digits, radix).map_err(|_| RecordError::UnknownEscape)
}
