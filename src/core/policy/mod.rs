//! Floor 1: what a cluster has agreed on beside its layout: one small document that every node holds whole.
//!
//! ```text
//!   "namespace/logs/"  (time, writer)  "{...}"          Policies::merge: of each entry the later version
//!   "token/4f1c..."    (time, writer)  removed          a removal stays as a mark, for as long as it may be needed
//! ```
//!
//! Owns: names, versions, the merge, the limits. Must not know: what an entry says. It is text, so that a node hands on
//! what only a later program understands (decision 0050). Invariant: merging is the same in any order and any number
//! of times, and brings back nothing that was removed.

mod document;
mod entry;

pub use document::{MAX_DOCUMENT_BYTES, MAX_ENTRIES, MAX_TOMBSTONES, Policies, PolicyError};
pub use entry::{MAX_NAME_BYTES, MAX_VALUE_BYTES, PolicyEntry, PolicyVersion};
