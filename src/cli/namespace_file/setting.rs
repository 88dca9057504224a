//! Converts one setting between the HTTP API and the file.
//!
//! The name of a field determines its form, so a new setting needs no code here. A field that ends in `_ms` is a duration,
//! and loses that suffix. A field that ends in `_bytes` is a size.

use anyhow::{Result, anyhow, bail};
use bytesize::{GB, GIB, KB, KIB, MB, MIB, TB, TIB};
use dunlin_api::{NamespaceRequest, SCHEMA_FIELDS};
use dunlin_host::settings::{parse_duration, parse_size};
use dunlin_model::policy::Namespace;
use serde_json::{Map, Value, json};

const DURATION_SUFFIX: &str = "_ms";
const SIZE_SUFFIX: &str = "_bytes";

const DURATION_UNITS: [(&str, u64); 4] = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000)];
const SIZE_UNITS: [(&str, u64); 8] =
    [("TiB", TIB), ("TB", TB), ("GiB", GIB), ("GB", GB), ("MiB", MIB), ("MB", MB), ("KiB", KIB), ("kB", KB)];

/// The settings of one namespace by their names in the API.
pub(super) type Settings = Map<String, Value>;

/// Returns the names in the API of all settings.
pub(super) fn fields() -> impl Iterator<Item = &'static str> {
    SCHEMA_FIELDS.into_iter().chain(Namespace::FIELDS)
}

/// Returns the name of a field in the file.
pub(super) fn name_of(field: &str) -> &str {
    field.strip_suffix(DURATION_SUFFIX).unwrap_or(field)
}

/// Returns the value of a field in the file. A duration or a size has the largest unit that is exact.
pub(super) fn readable(field: &str, value: &Value) -> Value {
    let with_unit = |number: u64, units: &[(&str, u64)]| {
        let (unit, size) = units.iter().find(|(_, size)| number > 0 && number.is_multiple_of(*size))?;
        Some(format!("{}{unit}", number / size))
    };
    match value.as_u64() {
        Some(ms) if field.ends_with(DURATION_SUFFIX) => {
            with_unit(ms, &DURATION_UNITS).unwrap_or_else(|| format!("{ms}ms")).into()
        }
        // A size with a unit is parsed as a floating-point number, and the integers of TOML are signed.
        Some(bytes) if field.ends_with(SIZE_SUFFIX) && bytes >> f64::MANTISSA_DIGITS > 0 => bytes.to_string().into(),
        Some(bytes) if field.ends_with(SIZE_SUFFIX) => with_unit(bytes, &SIZE_UNITS).map_or(bytes.into(), Value::from),
        _ => value.clone(),
    }
}

/// Returns the field for a setting of the file, and its value as the API would list it.
pub(super) fn parse(name: &str, given: Value) -> Result<(&'static str, Value)> {
    let Some(field) = fields().find(|field| name_of(field) == name) else {
        bail!("unknown setting; the settings are {}", Vec::from_iter(fields().map(name_of)).join(", "));
    };
    let value = match given {
        Value::String(text) if text == "none" && field.ends_with(DURATION_SUFFIX) && field != "ttl_ms" => {
            bail!(r#"expected a duration such as "7d"; for no {name}, leave the setting out"#)
        }
        given if field.ends_with(DURATION_SUFFIX) => duration_ms(&given)?,
        Value::String(text) if field.ends_with(SIZE_SUFFIX) => {
            let size = parse_size(&text).map_err(|_| anyhow!(r#"expected a size such as "10GiB""#))?;
            size.as_u64().into()
        }
        Value::Number(count) if matches!(field, "r" | "w") => count.to_string().into(),
        given => given,
    };
    let parsed: NamespaceRequest = serde_json::from_value(json!({field: value}))?;
    Ok((field, json!(parsed).get(field).cloned().unwrap_or(value)))
}

fn duration_ms(given: &Value) -> Result<Value> {
    // A bare number is seconds in an option, and milliseconds in a node's configuration file.
    let text = given.as_str().filter(|text| text.contains(char::is_alphabetic)).unwrap_or_default();
    if text == "none" {
        return Ok(given.clone());
    }
    let ms = parse_duration(text).and_then(|duration| u64::try_from(duration.as_millis()).ok());
    ms.map(Value::from).ok_or_else(|| anyhow!(r#"expected a duration with a unit, such as "90s", "10m" or "7d""#))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_and_sizes_are_readable_and_exact() {
        for (field, value, expected) in [
            ("ttl_ms", json!(1_800_000), json!("30m")),
            ("ttl_ms", json!(400 * 86_400_000_u64), json!("400d")),
            ("ttl_ms", json!(86_400_001), json!("86400001ms")),
            ("ttl_ms", json!("none"), json!("none")),
            ("max_bytes", json!(10_u64 << 30), json!("10GiB")),
            ("max_bytes", json!(5_000_000), json!("5MB")),
            ("max_bytes", json!(1025), json!(1025)),
            ("max_bytes", json!(0), json!(0)),
            ("max_bytes", json!(u64::MAX), json!("18446744073709551615")),
        ] {
            assert_eq!(readable(field, &value), expected);
            assert_eq!(parse(name_of(field), expected).unwrap(), (field, value));
        }
    }

    #[test]
    fn history_of_none_is_refused_with_advice() {
        let error = parse("history", json!("none")).unwrap_err().to_string();
        assert!(error.ends_with("for no history, leave the setting out"), "{error}");
    }

    #[test]
    fn quorum_takes_the_form_that_the_api_lists() {
        for given in [json!(1), json!("1"), json!("one")] {
            assert_eq!(parse("r", given).unwrap(), ("r", json!("1")));
        }
    }
}
