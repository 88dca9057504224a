//! Compares instruction counts with the accepted baseline.

use super::valgrind;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::process::Command;

/// The baseline. It is checked in so that a change in the counts appears in the diff.
const ACCEPTED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/counts.json");

/// The workspace manifest, from which the build profile is read.
const MANIFEST: &str = include_str!("../../../../../Cargo.toml");

/// Smallest relative change that is reported. Inlining differences from unrelated changes usually stay below it.
const THRESHOLD_PERCENT: f64 = 2.0;

/// Smallest absolute change that is reported. Counts vary by one or two instructions between runs.
const THRESHOLD_INSTRUCTIONS: u64 = 2;

/// Instruction counts and the toolchain that produced them.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Counts {
    /// Counts are comparable only if their toolchains are equal.
    pub(crate) toolchain: Toolchain,
    /// Instructions per operation, by case label.
    pub(crate) instructions: BTreeMap<String, u64>,
}

/// Everything other than the source code that affects the counts.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Toolchain {
    rustc: String,
    profile: String,
    architecture: String,
    valgrind: String,
}

impl Toolchain {
    /// Returns the installed toolchain.
    pub(crate) fn current() -> Result<Self, String> {
        let rustc = Command::new("rustc").arg("--version").output();
        let rustc = rustc.map_err(|error| format!("cannot run rustc --version: {error}"))?;
        Ok(Self {
            rustc: String::from_utf8_lossy(&rustc.stdout).trim().to_owned(),
            profile: dist_profile(MANIFEST),
            architecture: std::env::consts::ARCH.to_owned(),
            valgrind: valgrind::version()?,
        })
    }

    /// Returns a warning for each component that differs from `accepted`.
    pub(crate) fn differences(&self, accepted: &Self) -> impl Iterator<Item = String> {
        let pairs = [
            ("rustc", &self.rustc, &accepted.rustc),
            ("profile", &self.profile, &accepted.profile),
            ("architecture", &self.architecture, &accepted.architecture),
            ("valgrind", &self.valgrind, &accepted.valgrind),
        ];
        let differing = pairs.into_iter().filter(|(_, now, accepted)| now != accepted && !accepted.is_empty());
        differing
            .map(|(what, now, accepted)| format!("not comparable: {what} is {now}, but the baseline used {accepted}"))
    }
}

impl Counts {
    /// Reads the baseline. Returns empty counts if there is none.
    pub(crate) fn accepted() -> Result<Self, String> {
        match fs::read_to_string(ACCEPTED) {
            Ok(text) => serde_json::from_str(&text).map_err(|error| format!("{ACCEPTED}: {error}")),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(format!("{ACCEPTED}: {error}")),
        }
    }

    /// Saves these counts as the new baseline.
    pub(crate) fn accept(&self) -> Result<(), String> {
        fs::write(ACCEPTED, self.json()? + "\n").map_err(|error| format!("{ACCEPTED}: {error}"))
    }

    pub(crate) fn json(&self) -> Result<String, String> {
        serde_json::to_string_pretty(self).map_err(|error| error.to_string())
    }

    /// Returns a one-line summary of the changes from the baseline.
    pub(crate) fn verdict(&self, accepted: &Self) -> String {
        let before = |label: &String| accepted.instructions.get(label).copied();
        let moved = self.instructions.iter().filter(|(label, now)| moved_percent(**now, before(label)).is_some());
        match moved.count() {
            0 => format!("no count changed by more than {THRESHOLD_PERCENT} %"),
            moved => {
                format!("{moved} of {} counts changed by more than {THRESHOLD_PERCENT} %", self.instructions.len())
            }
        }
    }
}

/// Formats one table row. The change is shown only if it exceeds both thresholds.
pub(crate) fn row(label: &str, now: u64, accepted: Option<u64>) -> String {
    let moved = moved_percent(now, accepted).map_or_else(String::new, |percent| format!(" {percent:>+8.1} %"));
    let accepted = accepted.map_or_else(|| "new".to_owned(), |accepted| accepted.to_string());
    format!("{label:<52} {now:>13} {accepted:>13}{moved}")
}

fn moved_percent(now: u64, accepted: Option<u64>) -> Option<f64> {
    let accepted = accepted?;
    let percent = (now as f64 - accepted as f64) / accepted.max(1) as f64 * 100.0;
    let moved = percent.abs() > THRESHOLD_PERCENT && now.abs_diff(accepted) > THRESHOLD_INSTRUCTIONS;
    moved.then_some(percent)
}

/// Returns the settings of `[profile.dist]`, which `just instructions` builds with, on one line.
fn dist_profile(manifest: &str) -> String {
    let section = manifest.lines().skip_while(|line| line.trim() != "[profile.dist]").skip(1);
    let settings = section.take_while(|line| !line.starts_with('['));
    let settings = settings.map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    settings.collect::<Vec<_>>().join(", ")
}
