//! Converts the fields of `--numbers` into JSON numbers with the same digits.

use super::record::RecordError;
use dunlin_model::filter::JsonText;

/// The separators of thousands that are never a decimal mark.
const GROUP_SEPARATORS: [char; 5] = [' ', '\u{a0}', '\u{202f}', '\'', '\u{2019}'];

/// Maximum number of characters of a field in an error.
const MAX_SHOWN_CHARACTERS: usize = 40;

/// The mark before the fraction of a number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Decimal {
    /// As in 1,234.5
    Point,
    /// As in 1.234,5
    Comma,
}

/// A reader of the numbers of one table, which must all have the same decimal mark.
pub(super) struct Numbers {
    given: Option<Decimal>,
    seen: Option<Decimal>,
}

impl Numbers {
    pub(super) fn new(given: Option<Decimal>) -> Numbers {
        Numbers { given, seen: None }
    }

    /// Converts a field of the column `name`. An empty one becomes null.
    pub(super) fn convert(&mut self, name: &str, field: &str) -> Result<JsonText, RecordError> {
        let field = field.trim();
        if field.is_empty() {
            return Ok(serde_json::Value::Null.into());
        }
        let shown = || format!("{field:.MAX_SHOWN_CHARACTERS$}");
        let invalid = || RecordError::NotNumber { name: name.to_owned(), text: shown() };
        let ambiguous = || RecordError::AmbiguousDecimal { name: name.to_owned(), text: shown() };
        if let Some(decimal) = self.given {
            return decimal.parse(field).ok_or_else(invalid);
        }
        let (decimal, number) = match (Decimal::Point.parse(field), Decimal::Comma.parse(field)) {
            (None, None) => return Err(invalid()),
            (Some(one), Some(other)) if one == other => return Ok(one),
            (Some(_), Some(_)) => return Err(ambiguous()),
            (Some(number), None) => (Decimal::Point, number),
            (None, Some(number)) => (Decimal::Comma, number),
        };
        if *self.seen.get_or_insert(decimal) == decimal { Ok(number) } else { Err(ambiguous()) }
    }
}

impl Decimal {
    fn parse(self, text: &str) -> Option<JsonText> {
        let (mark, other_mark) = match self {
            Decimal::Point => ('.', ','),
            Decimal::Comma => (',', '.'),
        };
        let (sign, digits) = match text.strip_prefix(['-', '\u{2212}']) {
            Some(digits) => ("-", digits),
            None => ("", text.strip_prefix('+').unwrap_or(text)),
        };
        let (whole, fraction) = digits.split_at(digits.find(mark).unwrap_or(digits.len()));
        let mut groups = whole.split(|character| character == other_mark || GROUP_SEPARATORS.contains(&character));
        let first = groups.next()?;
        let mut number = format!("{sign}{first}");
        for group in groups {
            if !(1..=3).contains(&first.len()) || group.len() != 3 || !group.bytes().all(|byte| byte.is_ascii_digit()) {
                return None;
            }
            number.push_str(group);
        }
        number.push_str(&fraction.replacen(mark, ".", 1));
        json_number(&number).filter(|_| !first.starts_with('-'))
    }
}

/// Returns `text` if it is a number in the syntax of JSON.
pub(super) fn json_number(text: &str) -> Option<JsonText> {
    if matches!(text.as_bytes(), [b'-' | b'0'..=b'9', ..]) { text.parse().ok() } else { None }
}
