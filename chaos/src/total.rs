//! What has been run on one state of the core, over as many days as it takes.

use dunlin_sim::Counters;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The core that this harness is built with: a hash of its sources, without comments and tests.
const CORE: &str = env!("CORE");

/// A file that adds up the runs of a harness, as long as the core stands still.
pub(crate) struct Total {
    file: PathBuf,
    harness: Harness,
    /// As it was when this run began.
    before: Record,
    now: Record,
    /// What the file held when this run read or wrote it last.
    filed: Record,
}

/// Which harness has run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Harness {
    /// `chaos sim`: a run is a cluster.
    Clusters,
    /// `chaos crash`: a run is a state of a disk.
    Stores,
}

/// One run of a harness.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stretch {
    /// The first seed.
    pub(crate) first: u64,
    /// The last seed that was begun.
    pub(crate) last: u64,
    /// So many clusters or states: filters leave seeds out, and a store has many states.
    pub(crate) runs: u64,
    /// So many of them broke a promise.
    pub(crate) broken: u64,
    /// How long it took.
    pub(crate) seconds: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
struct Record {
    core: String,
    clusters: Vec<Stretch>,
    stores: Vec<Stretch>,
    /// What the clusters have seen, and how often.
    seen: Counters,
}

/// Why a run cannot be counted.
#[derive(Debug)]
pub(crate) enum TotalError {
    /// The file cannot be read or written.
    File(PathBuf, std::io::Error),
    /// It holds something else.
    Format(PathBuf, serde_json::Error),
    /// Some of these seeds have been counted.
    Counted(Stretch),
    /// Another run has written to it meanwhile: its count would be lost, and what it has found broken.
    Shared(PathBuf),
}

impl Total {
    /// Begins anew if the core is another.
    pub(crate) fn open(file: &Path, harness: Harness, first: u64, last: u64) -> Result<Self, TotalError> {
        let filed = Record::read(file)?;
        let before = if filed.core == CORE { filed.clone() } else { Record { core: CORE.into(), ..Record::default() } };
        match before.of(harness).iter().find(|stretch| stretch.first <= last && first <= stretch.last) {
            Some(counted) => Err(TotalError::Counted(counted.clone())),
            None => Ok(Self { file: file.into(), harness, now: before.clone(), before, filed }),
        }
    }

    /// Counts what this run has come to by now, in place of what it had come to before.
    pub(crate) fn write(&mut self, stretch: Stretch, seen: &Counters) -> Result<(), TotalError> {
        if Record::read(&self.file)? != self.filed {
            return Err(TotalError::Shared(self.file.clone()));
        }
        self.now = self.before.clone();
        self.now.seen.merge(seen);
        match self.harness {
            Harness::Clusters => self.now.clusters.push(stretch),
            Harness::Stores => self.now.stores.push(stretch),
        }
        let text =
            serde_json::to_string_pretty(&self.now).map_err(|error| TotalError::Format(self.file.clone(), error))?;
        let new = self.file.with_extension("new");
        let written = std::fs::write(&new, text + "\n").and_then(|()| std::fs::rename(&new, &self.file));
        written.map_err(|error| TotalError::File(self.file.clone(), error))?;
        self.filed = self.now.clone();
        Ok(())
    }
}

impl Total {
    /// What all clusters have seen, and how many they are.
    pub(crate) fn clusters_seen(&self) -> (&Counters, u64) {
        (&self.now.seen, self.now.clusters.iter().map(|stretch| stretch.runs).sum())
    }
}

impl Record {
    fn read(file: &Path) -> Result<Self, TotalError> {
        match std::fs::read(file) {
            Ok(text) => serde_json::from_slice(&text).map_err(|error| TotalError::Format(file.into(), error)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(TotalError::File(file.into(), error)),
        }
    }

    fn of(&self, harness: Harness) -> &[Stretch] {
        match harness {
            Harness::Clusters => &self.clusters,
            Harness::Stores => &self.stores,
        }
    }
}

impl fmt::Display for Total {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sum = |harness, part: fn(&Stretch) -> u64| self.now.of(harness).iter().map(part).sum::<u64>();
        let (clusters, stores) = (sum(Harness::Clusters, |s| s.runs), sum(Harness::Stores, |s| s.runs));
        let broken = sum(Harness::Clusters, |s| s.broken) + sum(Harness::Stores, |s| s.broken);
        write!(f, "on the core {CORE} in all: {clusters} clusters, {stores} states of stores, {broken} broken")
    }
}

impl fmt::Display for TotalError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TotalError::File(file, error) => write!(f, "{}: {error}", file.display()),
            TotalError::Format(file, error) => write!(f, "{} is not a file of totals: {error}", file.display()),
            TotalError::Shared(file) => {
                write!(f, "another run has written to {} meanwhile: one run at a time may count there", file.display())
            }
            TotalError::Counted(Stretch { first, last, .. }) => {
                write!(f, "{first}..{last} have been counted on this core: take other seeds")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stretch(first: u64, last: u64, runs: u64) -> Stretch {
        Stretch { first, last, runs, broken: 0, seconds: 1 }
    }

    #[test]
    fn runs_add_up_and_none_counts_twice() -> Result<(), TotalError> {
        let directory = tempfile::tempdir().map_err(|error| TotalError::File(PathBuf::new(), error))?;
        let file = directory.path().join("total.json");
        let mut seen = Counters::default();
        seen.count("crash");

        let mut total = Total::open(&file, Harness::Clusters, 0, 99)?;
        total.write(stretch(0, 49, 50), &seen)?;
        total.write(stretch(0, 99, 100), &seen)?;
        let mut total = Total::open(&file, Harness::Clusters, 100, 199)?;
        total.write(stretch(100, 199, 70), &seen)?;
        assert_eq!(total.now.seen.get("crash"), 2);
        assert!(total.to_string().contains("170 clusters"), "{total}");

        assert!(matches!(Total::open(&file, Harness::Clusters, 199, 300), Err(TotalError::Counted(_))));
        assert!(Total::open(&file, Harness::Stores, 0, 99).is_ok());
        Ok(())
    }

    #[test]
    fn a_run_does_not_overwrite_what_another_has_counted_meanwhile() -> Result<(), TotalError> {
        let directory = tempfile::tempdir().map_err(|error| TotalError::File(PathBuf::new(), error))?;
        let file = directory.path().join("total.json");
        let mut slow = Total::open(&file, Harness::Stores, 0, 9)?;
        let broken = Stretch { broken: 1, ..stretch(0, 9, 10) };
        Total::open(&file, Harness::Clusters, 0, 9)?.write(broken.clone(), &Counters::default())?;
        assert!(matches!(slow.write(stretch(0, 9, 10), &Counters::default()), Err(TotalError::Shared(_))));
        assert_eq!(Record::read(&file)?.clusters, [broken]);
        Ok(())
    }

    #[test]
    fn another_core_begins_anew() -> Result<(), TotalError> {
        let directory = tempfile::tempdir().map_err(|error| TotalError::File(PathBuf::new(), error))?;
        let file = directory.path().join("total.json");
        let mut total = Total::open(&file, Harness::Clusters, 0, 9)?;
        total.before.core = "another".into();
        total.write(stretch(0, 9, 10), &Counters::default())?;
        assert_eq!(Total::open(&file, Harness::Clusters, 0, 9)?.now.clusters, []);
        Ok(())
    }
}
