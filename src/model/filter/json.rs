//! Equality, order and hashing of JSON values. Numbers are exact decimals, so 1 and 1.0 are the same number.

use super::json_text::{JsonText, Tokens, unescape};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Maximum number of nested levels of arrays and objects in an operand.
pub const MAX_OPERAND_DEPTH: usize = 16;

/// The lowest first byte of a sort key. The types sort in the order of the following constants.
pub(super) const FIRST_TYPE: u8 = NULL;
const NULL: u8 = 2;
const BOOL: u8 = 3;
const NUMBER: u8 = 4;
const STRING: u8 = 5;
const ARRAY: u8 = 6;
const OBJECT: u8 = 7;

/// A JSON value in a canonical form. Strings and member names are WTF-8.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Json {
    Null,
    Bool(bool),
    Number(Decimal),
    String(Vec<u8>),
    Array(Vec<Json>),
    Object(BTreeMap<Vec<u8>, Json>),
    /// A value that is nested too deeply to equal any part of an operand.
    TooDeep,
}

/// The number `sign * 0.digits * 10^exponent`. All fields of zero are zero or empty.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Decimal {
    sign: i8,
    /// Saturates at the limits of its type.
    exponent: i64,
    /// ASCII digits without leading and trailing zeros.
    digits: Box<str>,
}

impl Json {
    pub(super) fn of_operand(operand: &JsonText) -> Json {
        Json::parse(&mut operand.tokens(), 0)
    }

    /// Consumes one value that is within `depth` arrays and objects of the field.
    pub(super) fn parse(tokens: &mut Tokens<'_>, depth: usize) -> Json {
        // `contains` compares the operand one level below the field.
        if depth > MAX_OPERAND_DEPTH + 1 {
            tokens.skip_value();
            return Json::TooDeep;
        }
        match tokens.token() {
            "null" => Json::Null,
            "true" => Json::Bool(true),
            "false" => Json::Bool(false),
            "[" => {
                Json::Array(std::iter::from_fn(|| tokens.has_item().then(|| Json::parse(tokens, depth + 1))).collect())
            }
            "{" => {
                let mut members = BTreeMap::new();
                while tokens.has_item() {
                    members.insert(unescape(tokens.token()).into_owned(), Json::parse(tokens, depth + 1));
                }
                Json::Object(members)
            }
            string if string.starts_with('"') => Json::String(unescape(string).into_owned()),
            number => Json::Number(Decimal::parse(number)),
        }
    }

    /// Returns bytes that are the same for equal values, and that sort like numbers and strings do. Index files store
    /// them, so a change needs a new `TERM_VERSION`.
    pub(super) fn sort_key(&self) -> Vec<u8> {
        match self {
            Json::Null | Json::TooDeep => vec![NULL],
            Json::Bool(flag) => vec![BOOL, u8::from(*flag)],
            Json::Number(number) => number.sort_key(),
            Json::String(text) => string_sort_key(text),
            Json::Array(_) => [&[ARRAY][..], &self.digest().to_le_bytes()].concat(),
            Json::Object(_) => [&[OBJECT][..], &self.digest().to_le_bytes()].concat(),
        }
    }

    /// Returns a hash that is the same for equal values.
    fn digest(&self) -> u64 {
        match self {
            Json::Null | Json::TooDeep => 0,
            Json::Bool(flag) => 1 + u64::from(*flag),
            Json::Number(Decimal { sign, exponent, digits }) => {
                let seed = xxh3_64_with_seed(&exponent.to_le_bytes(), 3 + u64::from(*sign < 0));
                xxh3_64_with_seed(digits.as_bytes(), seed)
            }
            Json::String(text) => xxh3_64_with_seed(text, 5),
            Json::Array(items) => {
                items.iter().fold(6, |seed, item| xxh3_64_with_seed(&item.digest().to_le_bytes(), seed))
            }
            Json::Object(members) => {
                members.iter().map(|(name, value)| xxh3_64_with_seed(name, value.digest())).fold(7, u64::wrapping_add)
            }
        }
    }
}

pub(super) fn string_sort_key(text: &[u8]) -> Vec<u8> {
    [&[STRING], text].concat()
}

impl Decimal {
    /// Parses a valid JSON number.
    fn parse(text: &str) -> Decimal {
        let (sign, text) = text.strip_prefix('-').map_or((1, text), |magnitude| (-1, magnitude));
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (integer, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let digits = [integer, fraction].concat();
        let digits = digits.trim_start_matches('0');
        if digits.is_empty() {
            return Decimal::default();
        }
        let exponent = exponent.parse().unwrap_or(if exponent.starts_with('-') { i64::MIN } else { i64::MAX });
        let exponent = exponent.saturating_add(digits.len() as i64 - fraction.len() as i64);
        Decimal { sign, exponent, digits: digits.trim_end_matches('0').into() }
    }

    /// Returns the type, the sign, the exponent and the digits. A small exponent takes one byte.
    fn sort_key(&self) -> Vec<u8> {
        let mut magnitude = vec![(self.exponent.clamp(-127, 127) + 128) as u8];
        if self.exponent.unsigned_abs() >= 127 {
            magnitude.extend(self.exponent.to_be_bytes());
        }
        magnitude.extend(self.digits.bytes());
        let mut key = vec![NUMBER, (self.sign + 2) as u8];
        if self.sign < 0 {
            key.extend(magnitude.iter().map(|byte| !byte));
            // Further digits make a negative number smaller.
            key.push(u8::MAX);
        } else {
            key.extend(magnitude);
        }
        key
    }

    /// Returns `None` if the number has a fraction, or is out of range.
    pub(super) fn to_integer(&self) -> Option<i64> {
        if self.digits.is_empty() {
            return Some(0);
        }
        let zeros = u32::try_from(self.exponent.checked_sub(self.digits.len() as i64)?).ok()?;
        let magnitude = self.digits.parse::<i128>().ok()?.checked_mul(10_i128.checked_pow(zeros)?)?;
        i64::try_from(magnitude * i128::from(self.sign)).ok()
    }

    pub(super) fn compare(&self, other: &Decimal) -> Ordering {
        let magnitude = (self.exponent, &self.digits).cmp(&(other.exponent, &other.digits));
        self.sign.cmp(&other.sign).then(if self.sign < 0 { magnitude.reverse() } else { magnitude })
    }
}
