//! The rows that CSV and database dumps have in common.

use super::record::RecordError;
use std::io;

/// Maximum size of a row. After a missing quote, the rest of the input can be one row.
pub(super) const MAX_ROW_BYTES: usize = 64 << 20;

/// Maximum number of fields in a row.
pub(super) const MAX_FIELDS: usize = 1 << 16;

pub(super) struct Row {
    pub(super) first_line: usize,
    /// `None` is the NULL of a database dump, or an empty CSV field without quotes.
    pub(super) fields: Result<Vec<Option<String>>, RecordError>,
}

/// Splits the input into rows and fields.
pub(super) trait Rows: Send {
    /// Reads the next row that is not an empty line. An error means that the rest of the input cannot be read.
    fn read(&mut self) -> io::Result<Option<Row>>;

    /// States that the last row was the header.
    fn end_header(&mut self) {}
}
