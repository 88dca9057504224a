//! The files of value indexes. A sealed segment has one, with the entries of all definitions. See docs/internals/find.md.

mod definitions;
mod files;

pub(crate) use definitions::{Coverage, Definitions};
pub(crate) use files::{IndexFile, IndexFiles};
