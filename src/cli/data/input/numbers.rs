//! Converts the fields of `--numbers` into JSON numbers with the same digits.

use super::record::RecordError;
use dunlin_model::filter::JsonText;
use std::collections::BTreeMap;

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

/// Converts a field of the column `name`. An empty one becomes null.
///
/// Unless the mark is `given`, it is the first that a number of the column has `shown`.
pub(super) fn convert(
    name: &str,
    field: &str,
    given: Option<Decimal>,
    shown: &mut BTreeMap<String, Decimal>,
) -> Result<JsonText, RecordError> {
    let field = field.trim();
    if field.is_empty() {
        return Ok(serde_json::Value::Null.into());
    }
    let text = || format!("{field:.MAX_SHOWN_CHARACTERS$}");
    let parse = |mark: Decimal| mark.parse(field).filter(|_| given.is_none_or(|given| given == mark));
    let mark = match (parse(Decimal::Point), parse(Decimal::Comma)) {
        (None, None) => return Err(RecordError::NotNumber { name: name.to_owned(), text: text() }),
        (Some(one), Some(other)) if one == other => return Ok(one),
        (Some(_), Some(_)) => shown.get(name).copied(),
        (Some(_), None) => Some(*shown.entry(name.to_owned()).or_insert(Decimal::Point)),
        (None, Some(_)) => Some(*shown.entry(name.to_owned()).or_insert(Decimal::Comma)),
    };
    mark.and_then(parse).ok_or_else(|| RecordError::AmbiguousDecimal { name: name.to_owned(), text: text() })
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
        let whole = if whole.is_empty() && !fraction.is_empty() { "0" } else { whole };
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

/// Returns the number in a field such as `$1,200.50` or `5,5 EUR`, or else 0. It prefers a decimal point.
pub(super) fn amount(field: &str) -> f64 {
    let text = field.trim_matches(|character: char| !character.is_ascii_digit() && character != '-');
    let number = Decimal::Point.parse(text).or_else(|| Decimal::Comma.parse(text));
    number.and_then(|number| number.as_str().parse().ok()).unwrap_or_default()
}

/// Returns `text` if it is a number in the syntax of JSON.
pub(super) fn json_number(text: &str) -> Option<JsonText> {
    if matches!(text.as_bytes(), [b'-' | b'0'..=b'9', ..]) { text.parse().ok() } else { None }
}
