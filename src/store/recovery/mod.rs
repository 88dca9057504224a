//! Crash recovery, which runs every time a store is opened.
//!
//! ```text
//!  directory_scan     -->  plan                      -->  replay
//!  (read the files)        (choose valid records)         (rebuild the tables, write the manifest)
//! ```

mod damage;
pub(crate) mod directory_scan;
mod error;
mod index_builder;
pub(crate) mod open;
pub(crate) mod plan;
mod recent_records;
pub(crate) mod recovered;
mod replay;
