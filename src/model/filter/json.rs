//! Equality, order and hashing of JSON values. All three treat 1 and 1.0 as the same number.

use serde_json::{Number, Value};
use std::cmp::Ordering;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Floats of at least this magnitude differ from every 64-bit integer.
const INTEGER_RANGE: f64 = 1e20;

/// Returns the number as an integer if it is one. Converting to a float instead would merge integers above 2^53.
fn as_integer(number: &Number) -> Option<i128> {
    let is_integer = |float: &f64| float.fract() == 0.0 && float.abs() < INTEGER_RANGE;
    number.as_i128().or_else(|| number.as_f64().filter(is_integer).map(|float| float as i128))
}

pub(super) fn compare_numbers(left: &Number, right: &Number) -> Option<Ordering> {
    match (as_integer(left), as_integer(right)) {
        (Some(left), Some(right)) => Some(left.cmp(&right)),
        _ => left.as_f64()?.partial_cmp(&right.as_f64()?),
    }
}

pub(super) fn equal(left: &Value, right: &Value) -> bool {
    match (left, right) {
        (Value::Number(left), Value::Number(right)) => compare_numbers(left, right) == Some(Ordering::Equal),
        (Value::Array(left), Value::Array(right)) => {
            left.len() == right.len() && left.iter().zip(right).all(|(left, right)| equal(left, right))
        }
        (Value::Object(left), Value::Object(right)) => {
            left.len() == right.len()
                && left.iter().all(|(name, left)| right.get(name).is_some_and(|right| equal(left, right)))
        }
        _ => left == right,
    }
}

/// Returns a hash that is the same for [`equal`] values. Index files store it, so it is part of their format.
pub(super) fn hash(value: &Value) -> u64 {
    match value {
        Value::Null => 0,
        Value::Bool(flag) => 1 + u64::from(*flag),
        Value::Number(number) => match as_integer(number) {
            Some(integer) => xxh3_64_with_seed(&integer.to_le_bytes(), 3),
            None => xxh3_64_with_seed(&number.as_f64().unwrap_or_default().to_le_bytes(), 4),
        },
        Value::String(text) => xxh3_64_with_seed(text.as_bytes(), 5),
        Value::Array(items) => items.iter().fold(6, |seed, item| xxh3_64_with_seed(&hash(item).to_le_bytes(), seed)),
        Value::Object(fields) => fields
            .iter()
            .map(|(name, field)| xxh3_64_with_seed(name.as_bytes(), hash(field)))
            .fold(7, u64::wrapping_add),
    }
}
