//! Lists the keys of a store in order, one page at a time.
//!
//! ```text
//!  Log::key_snapshot()  -->  KeyFinder::page(snapshot, search)  -->  KeyPage
//!  (on the log's thread)     (on any thread)
//! ```
//!
//! Within the range it covers, a page holds each key exactly once whose newest record in the snapshot has a live
//! version, unless the key's partition was dropped after that record.
//!
//! [`KeyFinder`] also applies the query's filter and order, with a scan or an index (docs/internals/find.md).
//!
//! # Cost
//!
//! A snapshot copies fewer than 128 entries per unsealed segment. A page reads one block per merged file and per
//! unmerged key file, and does a binary search in each in-memory chunk. It then pays for each entry that it returns or
//! skips: tombstones, superseded records and keys of other partitions.
//!
//! The block indexes of those files stay in memory. Bloom filters are not used, because they do not support range
//! queries.

mod copies;
mod finder;
#[cfg(test)]
mod finder_tests;
mod indexes;
mod lister;
mod memory_index;
mod merge;
mod ordered;
mod page;
mod query;
#[cfg(test)]
mod range_tests;
mod search;
mod snapshot;
mod sorted;
#[cfg(test)]
mod tests;

pub use copies::{CopyDetail, CopyRequest, KeyCopy};
pub use finder::{KeyFinder, indexes_of};
pub use indexes::IndexStatus;
use lister::KeyLister;
pub use lister::{ListError, MAX_OPEN_KEY_FILES};
pub use page::{Candidate, KeyPage, PageEnd};
pub use query::{FieldOrder, KeyQuery, is_opaque};
pub use search::Search;
pub use snapshot::KeySnapshot;
