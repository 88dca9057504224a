//! Finds the row of a table that names its columns.

use super::dialect::{Dialect, Signs};
use super::numbers::json_number;
use super::record::{MAX_SHOWN_CHARACTERS, RecordError};
use super::row::{Row, Rows};
use super::template::KeyTemplate;
use std::collections::BTreeSet;
use std::io;

/// Maximum number of rows above the header.
pub(super) const MAX_TITLE_ROWS: usize = 20;

pub(super) struct Header {
    pub(super) line: usize,
    /// Without surrounding spaces. Any number of them can be empty.
    pub(super) names: Vec<String>,
    /// Whether rows with text precede the header.
    pub(super) has_title: bool,
}

/// How a row below the header compares with it.
pub(super) enum Likeness {
    Data,
    /// The header again, as in concatenated files.
    Copy,
    /// The header or data: it has another letter case, or only one name.
    Doubtful,
}

/// Why a row is not a usable header.
#[derive(Debug, thiserror::Error)]
enum HeaderError {
    #[error(transparent)]
    Malformed(#[from] RecordError),
    #[error("the CSV header has two columns named {0:?}")]
    Duplicate(String),
    #[error(
        "the CSV header has no column {name:?}, only {columns:.MAX_SHOWN_CHARACTERS$}; check the name, --delimiter and --format, and that a row names the columns and is wider than any title above it"
    )]
    Missing { name: String, columns: String },
    #[error("the first row must name the columns, and end with LF or CRLF; in PostgreSQL, use COPY with HEADER")]
    Absent,
    #[error(
        "the row looks like another header than that on line {0}; remove the title, or import each table separately. If the \
         row is data, spell --key as line {0} does, and remove the empty rows below that line"
    )]
    Second(usize),
}

impl Header {
    /// Reads up to the first row that has the columns of `template`, and more columns than the rows above it. Otherwise it
    /// can be data, such as `ID,Indonesia` below `code,name`. Returns `None` if the input has no text.
    pub(super) fn find(
        rows: &mut dyn Rows,
        dialect: Dialect,
        signs: &mut Signs,
        template: &KeyTemplate,
    ) -> io::Result<Option<Header>> {
        // The widest of the other rows is most likely the intended header.
        let mut widest: Option<(usize, io::Error)> = None;
        for _ in 0..=MAX_TITLE_ROWS {
            let Some(row) = rows.read(signs)? else { break };
            let line = row.first_line;
            match names_of(row, dialect, template) {
                Ok(names) if names.iter().all(String::is_empty) => {}
                Ok(names) => {
                    let width = names.iter().rposition(|name| !name.is_empty()).map_or(0, |last| last + 1);
                    if widest.as_ref().is_some_and(|(other, _)| width <= *other) {
                        continue;
                    }
                    let header = Header { line, names, has_title: widest.is_some() };
                    let Err(error) = template.fields().try_for_each(|name| header.position(name).map(drop)) else {
                        rows.end_header(header.names.len());
                        return Ok(Some(header));
                    };
                    widest = Some((width, error));
                }
                Err(error) if widest.is_none() => return Err(at_line(line, &error)),
                Err(_) => {}
            }
        }
        widest.map_or(Ok(None), |(_, error)| Err(error))
    }

    /// Fails if two columns have the same name.
    pub(super) fn check_unique(&self) -> io::Result<()> {
        let mut names = BTreeSet::new();
        match self.names.iter().find(|name| !name.is_empty() && !names.insert(name.as_str())) {
            Some(name) => Err(at_line(self.line, &HeaderError::Duplicate(format!("{name:.MAX_SHOWN_CHARACTERS$}")))),
            None => Ok(()),
        }
    }

    /// Returns how a later row compares with the header. Fails if it is another header, because then the rows after it have
    /// other columns.
    pub(super) fn compare(&self, row: &Row, rows_before: usize, template: &KeyTemplate) -> io::Result<Likeness> {
        let Ok(fields) = &row.fields else { return Ok(Likeness::Data) };
        // Each of several concatenated files can start with a byte-order mark, which hides the quotes after it.
        let texts = Vec::from_iter(fields.iter().map(|field| {
            let text = field.as_deref().unwrap_or_default();
            text.strip_prefix('\u{feff}').map_or(text, |rest| rest.trim_matches('"')).trim()
        }));
        if !template.fields().all(|name| texts.iter().any(|text| is_same_name(text, name.trim()))) {
            return Ok(Likeness::Data);
        }
        let own = named_columns(self.names.iter().map(String::as_str));
        let other = named_columns(texts.iter().copied());
        if own == other {
            return Ok(if own.len() > 1 && texts == self.names { Likeness::Copy } else { Likeness::Doubtful });
        }
        let other_names = BTreeSet::from_iter(other.iter().map(|(_, name)| name));
        let has_all_names = own.iter().all(|(_, name)| other_names.contains(name));

        // The name of a key column alone proves nothing: ID is also Idaho and Indonesia.
        let distance = row.first_line.saturating_sub(self.line);
        let is_spelled_better = template.fields().all(|name| texts.contains(&name.trim()))
            && !template.fields().all(|name| self.names.iter().any(|column| column == name.trim()));
        let follows_title = ((rows_before == 0 && distance > 1) || is_spelled_better)
            && distance <= MAX_TITLE_ROWS
            && texts.iter().all(|text| json_number(text).is_none());
        if has_all_names || follows_title {
            return Err(at_line(row.first_line, &HeaderError::Second(self.line)));
        }
        Ok(Likeness::Data)
    }

    /// Returns the position of the column `name`, or else of the only one whose name differs just in letter case.
    pub(super) fn position(&self, name: &str) -> io::Result<usize> {
        let name = name.trim();
        if let Some(position) = self.names.iter().position(|column| column == name) {
            return Ok(position);
        }
        let mut similar = self.names.iter().enumerate().filter(|(_, column)| is_same_name(column, name));
        if let (Some((position, _)), None) = (similar.next(), similar.next()) {
            return Ok(position);
        }
        Err(at_line(self.line, &HeaderError::Missing { name: name.to_owned(), columns: format!("{:?}", self.names) }))
    }
}

fn names_of(row: Row, dialect: Dialect, template: &KeyTemplate) -> Result<Vec<String>, HeaderError> {
    let fields = row.fields?;
    // Databases write no header by default, and a template such as {1} could match the first row.
    let has_numeric_name = template.fields().any(|name| name.parse::<u64>().is_ok());
    let is_data = |field: &Option<String>| field.as_ref().is_none_or(|name| name.contains('\r'));
    if dialect.is_dump() && (has_numeric_name || fields.iter().any(is_data)) {
        return Err(HeaderError::Absent);
    }
    Ok(fields.into_iter().map(|name| name.unwrap_or_default().trim().to_owned()).collect())
}

fn is_same_name(one: &str, other: &str) -> bool {
    one.chars().flat_map(char::to_uppercase).eq(other.chars().flat_map(char::to_uppercase))
}

/// Returns the position of each name that is not empty, and the name in upper case.
fn named_columns<'a>(names: impl Iterator<Item = &'a str>) -> Vec<(usize, String)> {
    names.map(str::to_uppercase).enumerate().filter(|(_, name)| !name.is_empty()).collect()
}

fn at_line(line: usize, error: &HeaderError) -> io::Error {
    io::Error::other(format!("line {line}: {error}"))
}
