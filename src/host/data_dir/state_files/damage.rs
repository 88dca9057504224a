//! The problems that a file can have.

use super::table::{FileSpec, Loss};
use super::trailer::FORMAT;
use dunlin_store::DiskError;
use std::fmt;

/// The problem of one copy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Defect {
    /// The copy does not exist, although it has existed.
    #[error("is missing")]
    Missing,
    /// The checksum is missing or wrong.
    #[error("is corrupt")]
    Corrupt,
    /// The copy was written under another name, or by another node.
    #[error("is another file, or belongs to another node")]
    Misplaced,
    /// The catalog has a higher generation.
    #[error("is older than the other files")]
    Outdated,
    /// The checksum is valid, but the format version is not that of this binary.
    #[error("has the unsupported format {0}, and this binary reads format {FORMAT}")]
    UnknownFormat(u32),
    /// A disk call failed.
    #[error("is unreadable: {}", .0.detail)]
    Unreadable(DiskError),
}

/// The defects of one file of the table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    /// The file.
    pub spec: &'static FileSpec,
    /// The name and the defect of each damaged copy.
    pub defects: Vec<(String, Defect)>,
    /// Whether no copy is usable.
    pub is_lost: bool,
}

impl Damage {
    /// Returns whether the node must not start.
    pub fn is_fatal(&self) -> bool {
        match self.spec.loss {
            Loss::Fatal => self.is_lost,
            Loss::FatalUntilDeleted => {
                self.is_lost && self.defects.iter().any(|(_, defect)| *defect != Defect::Missing)
            }
            Loss::Reset | Loss::KeepAsMarker => false,
        }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let defects = Vec::from_iter(self.defects.iter().map(|(name, defect)| format!("{name} {defect}")));
        let advice =
            if self.is_lost { self.spec.advice } else { "A starting node rewrites it from the newest valid copy" };
        write!(f, "{}. {advice}", defects.join(", and "))
    }
}

/// The reason that a state file cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// No copy is usable, and the table does not allow a reset.
    #[error("{0}")]
    Lost(Damage),
    /// Another release wrote the file. Ignoring it could break Paxos promises.
    #[error("{0} {1}. Use the release of Dunlin that wrote this directory")]
    Unsupported(String, Defect),
    /// The value does not have the expected type.
    #[error("{0} has invalid contents: {1}")]
    Invalid(&'static str, serde_json::Error),
    /// A file was to be written before the directory had an owner.
    #[error("the directory belongs to no node")]
    NoOwner,
    /// A disk call failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}
