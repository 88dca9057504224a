//! The options `--at` and `--since`.

use crate::process::duration::duration;
use anyhow::anyhow;
use dunlin_api::parse_time;
use dunlin_model::base::WallTime;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The value of `--at` or `--since`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RestoreTime {
    At(SystemTime),
    Ago(Duration),
}

impl FromStr for RestoreTime {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.strip_suffix("ago") {
            Some(elapsed) => duration(elapsed).map(RestoreTime::Ago),
            None if text == "now" => Ok(RestoreTime::Ago(Duration::ZERO)),
            None => parse_time(text).map(RestoreTime::At).map_err(|error| anyhow!("{error}, or '10m ago'")),
        }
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
