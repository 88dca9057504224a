//! Detects that this node's disk was rolled back, copied or provisioned again (rollback rule).
//!
//! A disk cannot tell that it is old, so peers record how far it has advanced. [`RunHistory`] is the durable state, and
//! `RunTracker` exchanges it with the peers. See docs/internals/rollback.md. The tracker also keeps a removed node
//! from exchanging data (removal rule).

mod announcer;
mod history;
mod removal;
mod tracker;

#[cfg(test)]
mod tests;

pub use announcer::AppendedRecords;
pub use history::RunHistory;
pub use removal::Removal;
pub use tracker::{ModeConflict, RunInput, StoreCheck};
pub(super) use tracker::{RunEffect, RunTracker};
