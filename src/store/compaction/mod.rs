//! Compaction: reclaims the space of superseded records by rewriting sealed segments.
//!
//! ```text
//!  Log::begin_compaction --> Compaction::step --> Log::install --> Compaction::relocations --> Log::retire
//!                            (estimate, copy)     (add output)     (update the index)          (remove inputs)
//! ```
//!
//! A crash at any point leaves the logical contents of the log unchanged: no current record is lost and no old record
//! is resurrected.
//!
//! # Running a compaction
//!
//! Only one compaction may run at a time. The [`Compaction`] methods may run on any thread.
//!
//! 1. Call `Log::begin_compaction`. The node must process the results of all earlier appends before the first step, or
//!    their records would appear superseded.
//! 2. Call [`Compaction::step`] until it returns `Copied` or `Nothing`. Its callback checks records against the node's
//!    index. A superseded record stays superseded, but a current one may be overwritten at any time.
//! 3. Call `Log::install`, then pass all [`Compaction::relocations`] to the node.
//! 4. Call `Log::retire`. The input files are deleted when the next compaction begins, so that reads in flight can
//!    finish. See also [`Compaction::take_retired`].
//!
//! After an error, call `Log::abandon`. A corrupt segment is skipped until `Log::prioritize_compaction` is called for
//! it or the store is reopened. Recovery deletes the files of an interrupted compaction.
//!
//! # Resource use
//!
//! Segments converge to a live fraction of at least [`DEFAULT_LIVE_FRACTION`], so the log takes at most 1.43 times the size
//! of the current records, plus the inputs and output of one compaction. Memory holds the keys of one output and one
//! block per input key file.
//!
//! A tombstone is kept while another segment holds an older record of its key (log-ordering rule), or if checking that
//! would need more than [`MAX_COMPACTION_KEY_FILES`] key files. [`Compaction::use_merged_files`] avoids that limit.

mod choice;
mod copy;

mod error;
mod estimate;
mod output;
mod relocate;
mod source;

#[cfg(test)]
mod tests;
mod work;

pub use error::CompactionError;
pub(crate) use output::remove_output;
pub(crate) use source::Source;
pub use source::{MAX_COMPACTION_KEY_FILES, RecordRef};
pub use work::{Compaction, CompactionOptions, DEFAULT_LIVE_FRACTION, Progress};
