//! Determines what the quotes and backslashes of a table mean.
//!
//! Without `--quotes`, a table is CSV unless it shows otherwise. Tabs and `|` are also the delimiters of programs that do not
//! quote, and backslashes can be the escapes of a database dump. A row whose meaning no row shows is refused.

use super::numbers::Decimal;
use std::collections::BTreeMap;

/// The text of a row has several meanings.
#[derive(Debug, thiserror::Error)]
#[error(
    "line {0}: {1}, which is ambiguous. Pass --quotes postgres for the CSV or TSV of a spreadsheet, Python, sqlite3 or \
     PostgreSQL, --quotes mysql for the CSV of MySQL, --quotes text for the default format of COPY or INTO OUTFILE, or \
     --quotes none for psql -A and the list and tabs modes of sqlite3"
)]
pub(super) struct Ambiguous(pub(super) usize, pub(super) &'static str);

/// The meaning of quotes and backslashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Quotes {
    /// Quotes enclose a field, and an empty field is an empty string
    Csv,
    /// The CSV of PostgreSQL and sqlite3: like csv, but an empty field without quotes is null
    Postgres,
    /// The CSV of MySQL: quotes enclose a field, a backslash starts an escape, and \N is null
    Mysql,
    /// The text format of PostgreSQL and MySQL: a backslash starts an escape, \N is null, and quotes are ordinary characters
    Text,
    /// Quotes and backslashes are ordinary characters
    None,
}

/// How a table is written.
#[derive(Clone, Copy)]
pub(super) struct Dialect {
    pub(super) delimiter: u8,
    /// The meaning that the user has named.
    pub(super) quotes: Option<Quotes>,
    pub(super) is_named_csv: bool,
}

/// What the rows have shown, which also applies to the rows before them.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Signs {
    /// A row fits the header only if quotes enclose its fields.
    pub(super) needs_quotes: bool,
    /// A field has quotes for the reasons that spreadsheets and databases have: it is empty, or has a quote or a comma.
    pub(super) has_usual_quotes: bool,
    /// Quotes enclose a plain word. Not even sqlite3 adds those, although it quotes spaces, `'` and all but ASCII.
    pub(super) has_quoted_word: bool,
    /// A quote is where no writer of CSV puts one.
    pub(super) has_literal_quote: bool,
    pub(super) has_literal_backslash: bool,
    /// The decimal marks by the name of their column.
    pub(super) marks: BTreeMap<String, Decimal>,
}

impl Dialect {
    /// Returns whether a backslash starts an escape.
    pub(super) fn is_dump(self) -> bool {
        matches!(self.quotes, Some(Quotes::Text | Quotes::Mysql))
    }

    /// Returns whether quotes enclose fields, or `None` if that is ambiguous.
    pub(super) fn has_quoting(self, signs: &Signs) -> Option<bool> {
        if let Some(quotes) = self.quotes {
            return Some(!matches!(quotes, Quotes::Text | Quotes::None));
        }
        if signs.needs_quotes || self.is_named_csv || !matches!(self.delimiter, b'\t' | b'|') {
            return Some(true);
        }
        match (signs.has_usual_quotes, signs.has_literal_quote) {
            (false, true) => Some(false),
            (true, false) => Some(true),
            (false, false) if self.delimiter == b'|' && !signs.has_quoted_word => Some(true),
            _ => None,
        }
    }

    /// Returns whether a database could have written each backslash in the `source` of a row.
    pub(super) fn has_only_escapes(self, signs: &Signs, source: &[u8]) -> bool {
        // Of the dumps that look like CSV, only that of MySQL has escapes, and none of them is a letter such as \n.
        let is_csv = signs.needs_quotes || self.delimiter == b',' || (self.is_named_csv && self.delimiter != b'\t');
        let escapes: &[u8] = if is_csv { b"\\\"0" } else { b"\\\"01234567bfnrtvxZ" };
        let is_boundary = |byte: Option<&u8>| byte.is_none_or(|byte| [self.delimiter, b'\r', b'\n'].contains(byte));
        let mut bytes = source.iter().enumerate();
        while let Some((at, _)) = bytes.find(|(_, byte)| **byte == b'\\') {
            let is_escape = match bytes.next().map(|(_, byte)| byte) {
                Some(b'N' | b'.') => is_boundary(source.split_at(at).0.last()) && is_boundary(source.get(at + 2)),
                Some(byte) => escapes.contains(byte) || is_boundary(Some(byte)),
                None => false,
            };
            if !is_escape {
                return false;
            }
        }
        true
    }
}
