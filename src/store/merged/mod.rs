//! Merged files: the entries of many sealed segments in one sorted file, so that a search by key reads a logarithmic
//! number of files. See docs/internals/listing.md.
//!
//! A *family* is the set of merged files for the key files, or for the index files. Merged files are a cache:
//! a reader gets the same result from them as from the files of the segments.

mod choice;
mod family;
mod files;
mod job;
mod merger;

pub(crate) use family::{Family, KEYS_FAMILY};
pub use files::MergedFiles;
pub(crate) use files::Sources;
pub use merger::{MergeError, MergeOptions};
pub(crate) use merger::{MergeInput, Merger};
