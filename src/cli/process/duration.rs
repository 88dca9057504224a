//! The durations of command-line options. In all of them, a bare number is seconds.

use anyhow::{Result, ensure};
use dunlin_api::{BareUnit, parse_duration};
use dunlin_model::base::limits::MAX_TIMEOUT_MS;
use std::time::Duration;

/// Parses a duration.
pub(crate) fn duration(text: &str) -> Result<Duration> {
    Ok(parse_duration(text, BareUnit::Seconds)?)
}

/// Converts the value of `--timeout` into the request parameter, in which a bare number would be milliseconds.
pub(crate) fn request_timeout(text: &str) -> Result<String> {
    let millis = duration(text)?.as_millis();
    ensure!(
        (1..=MAX_TIMEOUT_MS.into()).contains(&millis),
        "expected a duration from 1ms to 60s, such as 500ms; a bare number is seconds"
    );
    Ok(format!("{millis}ms"))
}
