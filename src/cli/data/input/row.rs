//! The rows that CSV and database dumps have in common.

use super::dialect::Signs;
use super::record::RecordError;
use std::io;

/// Maximum size of a row. After a missing quote, the rest of the input can be one row.
pub(super) const MAX_ROW_BYTES: usize = 64 << 20;

/// Maximum size of the fields of a row as JSON strings. Only control characters take more than twice their bytes.
const MAX_ESCAPED_BYTES: usize = 2 * MAX_ROW_BYTES;

/// Maximum number of fields in a row.
pub(super) const MAX_FIELDS: usize = 1 << 16;

pub(super) struct Row {
    pub(super) first_line: usize,
    /// `None` is the NULL of a database dump, or an empty CSV field without quotes.
    pub(super) fields: Result<Vec<Option<String>>, RecordError>,
}

impl Row {
    pub(super) fn new(first_line: usize, fields: Result<Vec<Option<String>>, RecordError>) -> Row {
        let escaped_bytes = |byte| match byte {
            b'"' | b'\\' | b'\t' | b'\n' | b'\r' => 2,
            ..b' ' => 6,
            _ => 1,
        };
        let bytes = fields.iter().flatten().flatten().flat_map(|field| field.bytes());
        if bytes.map(escaped_bytes).sum::<usize>() > MAX_ESCAPED_BYTES {
            return Row { first_line, fields: Err(RecordError::TooLargeAsJson(MAX_ESCAPED_BYTES)) };
        }
        Row { first_line, fields }
    }
}

/// Splits the input into rows and fields.
pub(super) trait Rows: Send {
    /// Reads the next row that is not an empty line, and adds what it shows to `signs`. After an error, no row can be trusted.
    fn read(&mut self, signs: &mut Signs) -> io::Result<Option<Row>>;

    /// States that the last row was the header, and had this many fields.
    fn end_header(&mut self, _width: usize) {}
}
