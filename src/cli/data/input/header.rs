//! Finds the row of a table that names its columns.

use super::csv::Quotes;
use super::record::RecordError;
use super::row::{Row, Rows};
use super::template::KeyTemplate;
use std::collections::BTreeSet;
use std::io;

/// Maximum number of rows above the header.
pub(super) const MAX_TITLE_ROWS: usize = 20;

/// Maximum number of characters of the column names in an error.
const MAX_SHOWN_CHARACTERS: usize = 500;

pub(super) struct Header {
    pub(super) line: usize,
    /// Without surrounding spaces. Any number of them can be empty.
    pub(super) names: Vec<String>,
    /// Whether rows with text precede the header.
    pub(super) has_title: bool,
}

/// Why a row is not a usable header.
#[derive(Debug, thiserror::Error)]
enum HeaderError {
    #[error(transparent)]
    Malformed(#[from] RecordError),
    #[error("the CSV header has two columns named {0:?}")]
    Duplicate(String),
    #[error(
        "the CSV header has no column {name:?}, only {columns:.MAX_SHOWN_CHARACTERS$}; check the name, --delimiter and --format, and that a row names the columns"
    )]
    Missing { name: String, columns: String },
    #[error("the first row must name the columns, and end with LF or CRLF; in PostgreSQL, use COPY with HEADER")]
    Absent,
}

impl Header {
    /// Reads up to the first row that has the columns of `template`. Returns `None` if the input has no text.
    pub(super) fn find(rows: &mut dyn Rows, quotes: Quotes, template: &KeyTemplate) -> io::Result<Option<Header>> {
        // The widest of the other rows is most likely the intended header.
        let mut widest: Option<(usize, io::Error)> = None;
        for _ in 0..=MAX_TITLE_ROWS {
            let Some(row) = rows.read()? else { break };
            let line = row.first_line;
            let (width, error) = match names_of(row, quotes, template) {
                Ok(names) if names.iter().all(String::is_empty) => continue,
                Ok(names) => {
                    let header = Header { line, names, has_title: widest.is_some() };
                    let Err(error) = template.fields().try_for_each(|name| header.position(name).map(drop)) else {
                        rows.end_header();
                        return Ok(Some(header));
                    };
                    (header.names.iter().filter(|name| !name.is_empty()).count(), error)
                }
                Err(error) if widest.is_none() => (usize::MAX, at_line(line, &error)),
                Err(_) => continue,
            };
            if widest.as_ref().is_none_or(|(other, _)| width > *other) {
                widest = Some((width, error));
            }
        }
        widest.map_or(Ok(None), |(_, error)| Err(error))
    }

    /// Fails if two columns have the same name.
    pub(super) fn check_unique(&self) -> io::Result<()> {
        let mut names = BTreeSet::new();
        match self.names.iter().find(|name| !name.is_empty() && !names.insert(name.as_str())) {
            Some(name) => Err(at_line(self.line, &HeaderError::Duplicate(name.clone()))),
            None => Ok(()),
        }
    }

    /// Returns the position of the column `name`, or else of the only one whose name differs just in letter case.
    pub(super) fn position(&self, name: &str) -> io::Result<usize> {
        let name = name.trim();
        if let Some(position) = self.names.iter().position(|column| column == name) {
            return Ok(position);
        }
        let lowercase = name.to_lowercase();
        let mut similar = self.names.iter().enumerate().filter(|(_, column)| column.to_lowercase() == lowercase);
        if let (Some((position, _)), None) = (similar.next(), similar.next()) {
            return Ok(position);
        }
        Err(at_line(self.line, &HeaderError::Missing { name: name.to_owned(), columns: format!("{:?}", self.names) }))
    }
}

fn names_of(row: Row, quotes: Quotes, template: &KeyTemplate) -> Result<Vec<String>, HeaderError> {
    let fields = row.fields?;
    // Databases write no header by default, and a template such as {1} could match the first row.
    let has_numeric_name = template.fields().any(|name| name.parse::<u64>().is_ok());
    let is_data = |field: &Option<String>| field.as_ref().is_none_or(|name| name.contains('\r'));
    if quotes.is_dump() && (has_numeric_name || fields.iter().any(is_data)) {
        return Err(HeaderError::Absent);
    }
    Ok(fields.into_iter().map(|name| name.unwrap_or_default().trim().to_owned()).collect())
}

fn at_line(line: usize, error: &HeaderError) -> io::Error {
    io::Error::other(format!("line {line}: {error}"))
}
