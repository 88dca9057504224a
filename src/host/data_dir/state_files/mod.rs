//! The small files that a node keeps beside its store. See docs/internals/state-files.md.
//!
//! A [`StateFile`] is a JSON object with a checksum, a format version, a generation and a second copy. The [`table`] states
//! what the loss of each file means. A [`StateDirectory`] reads, writes, checks and repairs the files on any `Disk`.

mod copies;
mod damage;
mod directory;
mod file;
pub mod table;
#[cfg(test)]
mod tests;
mod trailer;

pub use copies::replace_files;
pub use damage::{Damage, Defect, StateError};
pub use directory::{Scope, StateDirectory};
pub use file::{Contents, StateFile};
pub use trailer::{Owner, without_checksum};
