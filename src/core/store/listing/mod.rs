//! Lists the keys of a store in order, one page at a time.
//!
//! ```text
//!  Log::key_snapshot()  -->  KeyLister::page(snapshot, query)  -->  KeyPage
//!  (on the log's thread)     (on any thread)
//! ```
//!
//! Within the range it covers, a page holds each key exactly once whose newest record in the snapshot has a live
//! version, unless the key's partition was dropped after that record.
//!
//! [`KeyFinder`] also applies the query's filter, with a scan or an index (docs/internals/find.md).
//!
//! # Cost
//!
//! A snapshot copies the list of sealed segments (100 bytes each) and up to 2,048 entries per unsealed segment. A page
//! reads one 16 KiB block per key file and does a binary search in each in-memory chunk. It then pays for each entry
//! that it returns or skips: tombstones, superseded records and keys of other partitions. The cost does not grow with
//! the total number of keys.
//!
//! The block index of each key file (40 bytes per 600 keys or so) stays cached while its segment exists. Bloom filters
//! are not used, because they do not support range queries.

mod finder;
#[cfg(test)]
mod finder_tests;
mod indexes;
mod lister;
mod memory_index;
mod page;
mod snapshot;
#[cfg(test)]
mod tests;

pub use finder::{KeyFinder, Search, indexes_of};
pub use indexes::IndexStatus;
pub use lister::{KeyLister, ListError, MAX_OPEN_KEY_FILES};
pub use page::{KeyPage, KeyQuery, PageEnd};
pub use snapshot::KeySnapshot;
