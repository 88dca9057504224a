//! Parsing and formatting of durations and sizes.

use super::Bounds;
use super::value::{Input, Setting};
use bytesize::ByteSize;
use dunlin_api::BareUnit;
use std::time::Duration;

/// A number of bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size(pub u64);

/// The text is not a size.
#[derive(Debug, thiserror::Error)]
#[error("expected a whole number of bytes, or a size such as 64KiB or 1.5GB")]
pub struct SizeError;

/// Parses a size. A fraction of bytes is refused, because it means that the unit was forgotten.
pub fn parse_size(text: &str) -> Result<ByteSize, SizeError> {
    let has_multiplier = text.trim_end().trim_end_matches(['b', 'B']).ends_with(char::is_alphabetic);
    if text.contains('.') && !has_multiplier {
        return Err(SizeError);
    }
    text.parse().map_err(|_| SizeError)
}

/// Parses the duration of a command-line option, in which a bare number is seconds.
pub fn parse_duration(text: &str) -> Option<Duration> {
    dunlin_api::parse_duration(text, BareUnit::Seconds).ok()
}

/// Formats a duration, for example as `2s` or `1m 30s`.
pub fn duration_text(duration: Duration) -> String {
    humantime::format_duration(duration).to_string()
}

fn parse_millis(text: &str) -> Option<u64> {
    dunlin_api::parse_duration(text, BareUnit::Milliseconds).ok()?.as_millis().try_into().ok()
}

impl Setting for Duration {
    fn read(input: &Input) -> Option<Self> {
        let millis = input.number().or_else(|| parse_millis(input.text()?))?;
        input.bounds.contains(millis).then(|| Duration::from_millis(millis))
    }

    fn allowed(bounds: Bounds) -> String {
        let [min, max] = [bounds.min, bounds.max].map(|millis| duration_text(Duration::from_millis(millis)));
        format!("a duration from {min} to {max} (such as 500ms, 2s or 10m; a bare number is milliseconds)")
    }
}

impl Setting for Size {
    fn read(input: &Input) -> Option<Self> {
        let bytes = input.number().or_else(|| Some(parse_size(input.text()?).ok()?.as_u64()))?;
        input.bounds.contains(bytes).then_some(Size(bytes))
    }

    fn allowed(bounds: Bounds) -> String {
        // Nothing is lost by rounding, because every size bound is a whole number of KiB, MiB, GiB or TiB.
        let [min, max] = [bounds.min, bounds.max].map(|bytes| format!("{:.0}", ByteSize(bytes)).replace(' ', ""));
        format!("a size from {min} to {max} (a bare number is bytes)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Sources;

    #[test]
    fn durations_accept_units_and_bare_milliseconds() {
        let valid =
            [("500ms", 500), ("2 s", 2_000), ("1.5s", 1_500), ("10m", 600_000), ("7d", 604_800_000), ("250", 250)];
        for (text, millis) in valid {
            assert_eq!(parse_millis(text), Some(millis), "{text}");
        }
        let overflows = ["99999999999999999999", "18446744073709551615h", "18446744073709551615s1000ms"];
        for text in ["", "s", "-1s", "1.5", "10us", "2 moons", "30M"].into_iter().chain(overflows) {
            assert_eq!(parse_millis(text), None, "{text}");
        }
    }

    #[test]
    fn sizes_accept_units_and_bare_bytes() {
        let size = |text: &str| {
            let flags = vec![("storage-cache-bytes".into(), text.into())];
            Sources { flags, ..Sources::default() }.read().ok().map(|settings| settings.storage.cache_bytes.0)
        };
        let valid =
            [("7", 7), ("7B", 7), ("2 KiB", 2 << 10), ("64MiB", 64 << 20), ("1TiB", 1 << 40), ("5MB", 5_000_000)];
        for (text, bytes) in valid {
            assert_eq!(size(text), Some(bytes), "{text}");
        }
        for text in ["", "MiB", "-1", "2TiB", "64XB", "99999999999999999999GiB"] {
            assert_eq!(size(text), None, "{text}");
        }
    }

    #[test]
    fn fraction_of_a_size_needs_a_unit() {
        assert_eq!(parse_size("1.5 kB").unwrap(), ByteSize(1500));
        for text in ["1.5", "1.5B", "1.5 b"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn bounds_are_shown_with_units() {
        assert!(Size::allowed(Bounds::between(0, 64 << 20)).starts_with("a size from 0B to 64MiB "));
        assert!(Duration::allowed(Bounds::between(10, 3_600_000)).starts_with("a duration from 10ms to 1h "));
    }
}
