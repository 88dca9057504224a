//! Formatting and parsing of wall-clock times.

use dunlin_model::base::WallTime;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use time::OffsetDateTime;
use time::format_description::well_known::Iso8601;
use utoipa::ToSchema;

/// The last millisecond of the year 9999, the latest time that either format supports. Later times, which can come from
/// peers or from disk, are clamped to it.
const MAX_MS: u64 = 253_402_300_799_999;

/// A UTC time in RFC 3339 format with milliseconds, such as `1994-11-06T08:49:37.123Z`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ToSchema)]
#[schema(value_type = String, format = DateTime)]
pub struct Timestamp(pub WallTime);

/// The text is not a time with a zone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected a time with its zone, such as 2027-01-03T14:05:00Z or 2027-01-03T15:05:00+01:00")]
pub struct TimeError;

/// Parses an RFC 3339 or ISO 8601 time with any offset.
pub fn parse_time(text: &str) -> Result<SystemTime, TimeError> {
    // Only RFC 3339 allows lower case, and a space before the time.
    let text = text.trim().to_ascii_uppercase().replacen(' ', "T", 1);
    OffsetDateTime::parse(&text, &Iso8601::DEFAULT).map(SystemTime::from).map_err(|_| TimeError)
}

impl Timestamp {
    /// Returns the time in the format of `Last-Modified` (RFC 9110): `Sun, 06 Nov 1994 08:49:37 GMT`.
    pub fn http_date(self) -> String {
        httpdate::fmt_http_date(self.system_time())
    }

    fn system_time(self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.0.0.min(MAX_MS))
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        humantime::format_rfc3339_millis(self.system_time()).fmt(f)
    }
}

impl Serialize for Timestamp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Timestamp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Timestamp, D::Error> {
        let time = parse_time(&String::deserialize(deserializer)?).map_err(Error::custom)?;
        let elapsed = time.duration_since(UNIX_EPOCH).map_err(Error::custom)?;
        Ok(Timestamp(WallTime(u64::try_from(elapsed.as_millis()).unwrap_or(MAX_MS))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_times_are_formatted_correctly() {
        let at = |ms| Timestamp(WallTime(ms));
        assert_eq!(at(0).to_string(), "1970-01-01T00:00:00.000Z");
        assert_eq!(at(951_782_400_000).to_string(), "2000-02-29T00:00:00.000Z");
        assert_eq!(at(784_111_777_123).to_string(), "1994-11-06T08:49:37.123Z");
        assert_eq!(at(784_111_777_123).http_date(), "Sun, 06 Nov 1994 08:49:37 GMT");
    }

    #[test]
    fn time_may_have_any_offset() {
        let parse = |text: &str| serde_json::from_value::<Timestamp>(text.into()).ok();
        for text in ["1994-11-06T08:49:37.123Z", "1994-11-06T10:49:37.123+02:00", "1994-11-06 03:19:37.123-05:30"] {
            assert_eq!(parse(text), Some(Timestamp(WallTime(784_111_777_123))), "{text}");
        }
        assert_eq!(parse("1994-11-06T08:49:37"), None);
    }

    #[test]
    fn time_may_be_written_as_date_prints_it() {
        let expected = UNIX_EPOCH + Duration::from_millis(784_111_777_123);
        for text in ["1994-11-06T14:19:37.123+0530", "1994-11-06T08:49:37,123000000+00:00", "1994-11-06t08:49:37.123z"]
        {
            assert_eq!(parse_time(text), Ok(expected), "{text}");
        }
        assert_eq!(parse_time("1994-11-06"), Err(TimeError));
    }

    #[test]
    fn time_after_year_9999_is_clamped() {
        let latest = Timestamp(WallTime(u64::MAX));
        assert_eq!(latest.to_string(), "9999-12-31T23:59:59.999Z");
        assert_eq!(latest.http_date(), "Fri, 31 Dec 9999 23:59:59 GMT");
    }
}
