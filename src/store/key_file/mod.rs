//! Key files: the sorted list of keys and record locations stored next to each sealed segment.
//!
//! A [`KeyRun`] collects the entries in memory while a segment is written, and [`write_key_file`] stores them when it
//! is sealed. Recovery, compaction and key listing read them back through [`KeyFile`] and [`Merge`].
//!
//! The files of value indexes have the same format, with a term before each key. So do merged files.
//!
//! A reader either returns exactly the entries that were written or fails. An open file keeps its block index in
//! memory, and a cursor holds one block.

mod block;
mod block_list;
mod cursor;
mod entry;
mod error;
mod filter;
mod layout;
mod merge;

mod chunk;
mod newest;
mod reader;
mod run;
mod summary;

#[cfg(test)]
mod tests;
mod writer;

pub(crate) use cursor::{KeyCursor, ReadFeedback, SegmentFilter};
pub(crate) use entry::{EntryKind, KeyEntry};
pub(crate) use error::KeyFileError;
pub(crate) use merge::{Merge, SeenObjects};

pub use newest::NewestEntry;
pub(crate) use newest::{EntryPlacement, NewestCursor, Traversal};
pub(crate) use reader::{Descriptor, KeyFile};
pub(crate) use run::KeyRun;
pub(crate) use summary::{Summary, summarize};

pub(crate) use writer::{KeyFileWriter, write_index_file, write_key_file};
