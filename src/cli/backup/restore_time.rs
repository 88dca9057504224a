//! The option `--at`.

use dunlin_model::base::WallTime;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The value of `--at`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RestoreTime {
    At(SystemTime),
    Ago(Duration),
}

impl FromStr for RestoreTime {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = match text.strip_suffix("ago") {
            Some(duration) => humantime::parse_duration(duration.trim()).ok().map(RestoreTime::Ago),
            None if text == "now" => Some(RestoreTime::Ago(Duration::ZERO)),
            None => OffsetDateTime::parse(text, &Rfc3339).ok().map(|time| RestoreTime::At(time.into())),
        };
        parsed.ok_or(
            "expected a time with its zone, such as 2027-01-03T14:05:00Z or 2027-01-03T15:05:00+01:00, or '10m ago'",
        )
    }
}

impl RestoreTime {
    pub(crate) fn resolve(self, now: WallTime) -> WallTime {
        match self {
            RestoreTime::At(time) => wall_time(time),
            RestoreTime::Ago(duration) => {
                WallTime(now.0.saturating_sub(duration.as_millis().try_into().unwrap_or(u64::MAX)))
            }
        }
    }
}

pub(crate) fn wall_time(time: SystemTime) -> WallTime {
    WallTime(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64)
}
