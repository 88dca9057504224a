//! The grammar of durations, which the API, the settings and the commands share.

use std::time::Duration;

/// Longer durations are rejected unparsed, because humantime panics on sums such as `u64::MAX` seconds plus `1000ms`.
const MAX_DURATION_TEXT_BYTES: usize = 24;

/// The unit of a duration that is only a number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BareUnit {
    /// Seconds.
    Seconds,
    /// Milliseconds.
    Milliseconds,
}

/// Why a text is not a duration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    /// The text has the unit `M`.
    #[error("M can mean minutes or months; write m for minutes, or a number of days such as 30d")]
    AmbiguousUnit,
    /// The text is malformed, too large, or not a whole number of milliseconds.
    #[error("expected a duration such as 500ms, 30s, 10m, 1h30m or 7d")]
    Invalid,
}

/// Parses a duration such as `500ms`, `1.5s`, `1h 30m` or `7d`, or a bare number. The result is a whole number of
/// milliseconds that fits in a `u64`.
pub fn parse_duration(text: &str, bare: BareUnit) -> Result<Duration, DurationError> {
    let text = text.trim();
    let duration = if text.bytes().all(|byte| byte.is_ascii_digit()) {
        let number = text.parse().map_err(|_| DurationError::Invalid)?;
        match bare {
            BareUnit::Seconds => Duration::from_secs(number),
            BareUnit::Milliseconds => Duration::from_millis(number),
        }
    } else if text.len() > MAX_DURATION_TEXT_BYTES {
        return Err(DurationError::Invalid);
    } else if text.split(|character: char| !character.is_alphabetic()).any(|unit| unit == "M") {
        return Err(DurationError::AmbiguousUnit);
    } else {
        humantime::parse_duration(text).map_err(|_| DurationError::Invalid)?
    };
    match u64::try_from(duration.as_millis()) {
        Ok(millis) if Duration::from_millis(millis) == duration => Ok(duration),
        _ => Err(DurationError::Invalid),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_has_units_or_is_a_bare_number() {
        for (text, seconds) in [("90", 90), (" 90s ", 90), ("1.5h", 5400), ("1h30m", 5400), ("2 weeks", 1_209_600)] {
            assert_eq!(parse_duration(text, BareUnit::Seconds), Ok(Duration::from_secs(seconds)), "{text}");
        }
        assert_eq!(parse_duration("90", BareUnit::Milliseconds), Ok(Duration::from_millis(90)));
        for text in ["", "+5", "1,5h", "900us", "18446744073709551615"] {
            assert_eq!(parse_duration(text, BareUnit::Seconds), Err(DurationError::Invalid), "{text}");
        }
    }

    #[test]
    fn capital_m_is_ambiguous() {
        for text in ["30M", "30 M", "1h30M", "1M5s"] {
            assert_eq!(parse_duration(text, BareUnit::Seconds), Err(DurationError::AmbiguousUnit), "{text}");
        }
    }
}
